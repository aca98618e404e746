//! Decides when a writer replaces a failing incremental stream with a full one.
//!
//! `btrfs receive` refuses some differences between two snapshots at each attempt, and only a full stream
//! gets past them. But a full stream takes long, and does not help against a full disk or a bad network. So
//! it follows only repeated failures, and the wait for it doubles each time that it fails, too.

use std::time::Duration;

use tokio::time::Instant;

const MIN_FAILURES: u32 = 3;
const FIRST_WAIT: Duration = Duration::from_secs(20);
/// Largest number of times that the wait doubles.
const MAX_DOUBLINGS: u32 = 8;

/// Failures of streams since the last stream that has arrived.
#[derive(Default)]
pub(super) struct StreamFailures {
    /// Number of the failed incremental streams since the last full one, and the time of the first of them.
    incremental: u32,
    since: Option<Instant>,
    /// Number of failed full streams.
    full: u32,
}

impl StreamFailures {
    pub(super) fn note(&mut self, is_full: bool, now: Instant) {
        if is_full {
            *self = StreamFailures { full: (self.full + 1).min(MAX_DOUBLINGS), ..StreamFailures::default() };
        } else {
            self.incremental = self.incremental.saturating_add(1);
            self.since = self.since.or(Some(now));
        }
    }

    pub(super) fn needs_full_stream(&self, now: Instant) -> bool {
        let wait = FIRST_WAIT * 2_u32.pow(self.full);
        self.incremental >= MIN_FAILURES && self.since.is_some_and(|since| now >= since + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_stream_follows_lasting_failures_and_backs_off() {
        let start = Instant::now();
        let mut failures = StreamFailures::default();
        for wait in [FIRST_WAIT, FIRST_WAIT * 2] {
            for _ in 0..MIN_FAILURES {
                assert!(!failures.needs_full_stream(start + wait));
                failures.note(/* is_full */ false, start);
            }
            assert!(!failures.needs_full_stream(start + wait / 2));
            assert!(failures.needs_full_stream(start + wait));
            failures.note(/* is_full */ true, start);
        }
    }
}
