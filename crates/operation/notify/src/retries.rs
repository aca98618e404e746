//! Exponential backoff for the retries of a notification target.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

use crate::{Failure, FailureKind};

const FIRST_DELAY: Duration = Duration::from_secs(1);
/// Longest delay after temporary failures, unless the server asks for more.
const MAX_TEMPORARY_DELAY: Duration = Duration::from_secs(30);
/// Longest delay after refusals. Discord restricts clients that repeat them often.
const MAX_REFUSAL_DELAY: Duration = Duration::from_secs(3600);

/// Backoff after the failures of a target. Temporary failures and refusals have separate backoffs. Otherwise,
/// a reverse proxy's 404 at the end of a long outage would start with a long delay.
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
    /// Returns the time until the next attempt.
    ///
    /// A heartbeat target is pinged at a fixed `interval`, which then limits the backoff. For other targets,
    /// `interval` is zero. A delay that the server has asked for takes precedence over both.
    pub fn choose(&mut self, failure: &Failure, interval: Duration) -> Duration {
        let delay = match failure.kind {
            FailureKind::Temporary => self.temporary.next(),
            // The caller replaces a message whose content is refused with a short note (`write_replacement`).
            // So `Content` means here that the server refuses that note, too.
            FailureKind::Content | FailureKind::Permanent => self.refusals.next(),
        };
        let delay = delay.unwrap_or(MAX_TEMPORARY_DELAY);
        let delay = if interval.is_zero() { delay } else { delay.min(interval) };
        delay.max(failure.retry_after.unwrap_or_default())
    }
}
