//! Shared timer of the router's periodic checks, so that an idle agent wakes up once for all of them.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the next time that is a multiple of `period` after the common epoch.
pub(super) fn find_next_tick(period: Duration) -> Instant {
    let epoch = *EPOCH;
    let periods = epoch.elapsed().div_duration_f64(period).floor();
    epoch + period.mul_f64(periods + 1.0)
}

/// Waits for at most `period`. A loop that calls this function runs once in each period.
pub(super) async fn wait_for_tick(period: Duration) {
    sleep_until(find_next_tick(period)).await;
}
