//! Decides when a target is tried again.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

use crate::{Failure, FailureKind};

const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Longest delay after temporary failures, unless the server asks for more.
const MAX_TEMPORARY_DELAY: Duration = Duration::from_secs(30);
/// Longest delay after refusals. Discord restricts clients that repeat them often.
const MAX_REFUSAL_DELAY: Duration = Duration::from_secs(3600);

/// Growing delays after the failures of a target. Refusals have their own, because a proxy can answer 404 at
/// the end of a long outage.
pub struct RetryDelays {
    temporary: ExponentialBackoff,
    refusals: ExponentialBackoff,
}

impl Default for RetryDelays {
    fn default() -> Self {
        let start = |limit| {
            ExponentialBuilder::new()
                .with_min_delay(FIRST_DELAY)
                .with_max_delay(limit)
                .without_max_times()
                .build()
        };
        RetryDelays { temporary: start(MAX_TEMPORARY_DELAY), refusals: start(MAX_REFUSAL_DELAY) }
    }
}

impl RetryDelays {
    /// Returns the time until the next attempt. `interval` is the interval of calls, or zero.
    pub fn choose(&mut self, failure: &Failure, interval: Duration) -> Duration {
        let delay = match failure.kind {
            FailureKind::Temporary => self.temporary.next(),
            // The note that replaces a refused message was refused, too.
            FailureKind::Content | FailureKind::Permanent => self.refusals.next(),
        };
        let delay = delay.unwrap_or(MAX_TEMPORARY_DELAY);
        let delay = if interval.is_zero() { delay } else { delay.min(interval) };
        delay.max(failure.retry_after.unwrap_or_default())
    }
}
