//! Limits of restarts, which the leader and the agents apply alike.

use std::time::Duration;

/// Largest number of restarts that are counted. Counting needs the records of all ended tasks, which are kept
/// for this purpose. A higher `max_attempts` means unlimited.
pub const MAX_COUNTED_RESTARTS: u32 = 1_000;
/// Shortest delay, unless the restart policy has a longer one.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// Longest delay, unless the restart policy has a longer one.
const MAX_DELAY: Duration = Duration::from_secs(5 * 60);
/// Running time after which earlier failures no longer count.
pub const STABLE_RUN_TIME: Duration = Duration::from_secs(60);

/// Returns the time between the end of a process that ran for `run_time`, and its next start. `policy_delay`
/// is the delay of the restart policy. `previous_delay` is the delay that preceded the process, if it was
/// itself a restart after a failure.
#[must_use]
pub fn calculate_restart_delay(
    policy_delay: Duration,
    run_time: Duration,
    previous_delay: Option<Duration>,
) -> Duration {
    if run_time >= STABLE_RUN_TIME {
        return policy_delay;
    }
    let min_delay = policy_delay.max(MIN_DELAY);
    previous_delay
        .map_or(min_delay, |delay| delay.saturating_mul(2).clamp(min_delay, MAX_DELAY.max(min_delay)))
}
