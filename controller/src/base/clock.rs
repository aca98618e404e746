//! Reads the system clock, and converts the timestamps in the cluster's state. Code that decides something
//! gets the time as an argument, so that tests and simulations control it.

use std::time::{SystemTime, UNIX_EPOCH};

use wharf_model::ids::Timestamp;

/// Returns the current time.
#[must_use]
pub fn now() -> Timestamp {
    to_timestamp(SystemTime::now())
}

/// Converts a system time to a timestamp of the cluster's state, in milliseconds since the Unix epoch.
#[must_use]
pub fn to_timestamp(at: SystemTime) -> Timestamp {
    Timestamp(millis(at.duration_since(UNIX_EPOCH).unwrap_or_default()))
}

/// Converts a timestamp of the cluster's state to a system time.
#[must_use]
pub fn to_system_time(at: Timestamp) -> SystemTime {
    UNIX_EPOCH + std::time::Duration::from_millis(at.0)
}

/// Converts a duration to milliseconds, the unit of the cluster's state and of messages.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the median of the controllers' clocks, so that a single wrong clock among three or more changes
/// nothing. Of an even number of clocks, the earlier of the two in the middle counts, because time that has
/// run ahead is hard to take back.
#[must_use]
pub fn find_median_clock(mut clocks: Vec<Timestamp>) -> Option<Timestamp> {
    clocks.sort_unstable();
    clocks.get(clocks.len().checked_sub(1)? / 2).copied()
}
