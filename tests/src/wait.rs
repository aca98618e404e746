//! Polls for a condition until a deadline.

use std::{
    fmt::Debug,
    thread::sleep,
    time::{Duration, Instant},
};

/// Factor of all deadlines. Tests name the time that a step may take on an idle machine. A deadline only ends
/// a test that has failed, so a test that checks a duration measures it.
const DEADLINE_FACTOR: u64 = 2;

/// Waits until `condition` returns a value, and returns it. `what` describes the condition.
///
/// # Panics
/// If `condition` returns no value in time.
pub fn wait_for<T>(what: &str, seconds: u64, mut condition: impl FnMut() -> Option<T>) -> T {
    let (start, seconds) = (Instant::now(), seconds * DEADLINE_FACTOR);
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(start.elapsed().as_secs() < seconds, "timeout after {seconds} s: {what}");
        pause(start);
    }
}

/// Waits until the value that `read` returns satisfies `is_expected`, and returns it. `what` describes the
/// condition.
///
/// # Panics
/// If no value satisfies it in time. The message contains the last value.
pub fn wait_until<T: Debug>(
    what: &str,
    seconds: u64,
    mut read: impl FnMut() -> T,
    is_expected: impl Fn(&T) -> bool,
) -> T {
    let (start, seconds) = (Instant::now(), seconds * DEADLINE_FACTOR);
    loop {
        let value = read();
        if is_expected(&value) {
            return value;
        }
        assert!(
            start.elapsed().as_secs() < seconds,
            "timeout after {seconds} s: {what}; last value: {value:#?}"
        );
        pause(start);
    }
}

/// Sleeps between two checks of a condition: for a tenth of the time since the start, because most checks run
/// a program that needs as much of the processors as the cluster under test.
fn pause(start: Instant) {
    sleep((start.elapsed() / 10).clamp(Duration::from_millis(100), Duration::from_secs(1)));
}
