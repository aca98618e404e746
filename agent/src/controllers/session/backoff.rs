//! Computes the delay before the next attempt to start a session, so that many agents do not reconnect at the
//! same time.

use std::ops::RangeInclusive;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tonic::Code;

use super::SessionError;

const FIRST_DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Delay for a node that was removed from the cluster: an administrator has to act first.
const REMOVED_NODE_DELAY: Duration = Duration::from_secs(15);
/// Delays for a node whose identity is already in use in another session. That session may be an earlier one
/// of this agent, which ends soon, or belong to a copy of the node, which keeps running.
const IDENTITY_IN_USE_DELAYS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
/// Number of redirects in a row that are followed without a delay.
const MAX_FAST_REDIRECTS: u32 = 3;

/// Counts failures and redirects in a row.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: usize,
    redirects: u32,
}

impl Backoff {
    /// Forgets the failures, because a controller has accepted a session.
    pub fn reset(&mut self) {
        *self = Backoff::default();
    }

    /// Returns the delay before the next session, given the error with which the last one ended:
    ///
    /// * no delay for the first few redirects to the leader;
    /// * a long, constant delay if the cluster has removed the node or does not know it;
    /// * otherwise an exponential backoff, which is slower if another session uses the node's identity.
    pub fn next_delay(&mut self, end: &SessionError) -> Duration {
        if let SessionError::Redirected(_) = end
            && self.redirects < MAX_FAST_REDIRECTS
        {
            self.redirects += 1;
            return Duration::ZERO;
        }
        if let SessionError::Removed | SessionError::Failed { code: Code::PermissionDenied, .. } = end {
            return add_jitter(REMOVED_NODE_DELAY);
        }
        let (first, longest) = match end {
            SessionError::Failed { code: Code::AlreadyExists, .. } => {
                (*IDENTITY_IN_USE_DELAYS.start(), *IDENTITY_IN_USE_DELAYS.end())
            }
            _ => (FIRST_DELAY, MAX_DELAY),
        };
        // The longest delay is reached well within 16 steps. When the steps are used up, it stays.
        let delays =
            ExponentialBuilder::new().with_min_delay(first).with_max_delay(longest).with_max_times(16);
        let delay = delays.build().nth(self.failures).unwrap_or(longest);
        self.failures = self.failures.saturating_add(1);
        add_jitter(delay)
    }
}

/// Returns a random duration between half of the delay and all of it.
fn add_jitter(delay: Duration) -> Duration {
    delay.mul_f64(0.5 + fastrand::f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_up_to_a_limit_and_the_first_redirects_have_none() {
        let mut backoff = Backoff::default();
        let redirect = SessionError::Redirected("b:7400".into());
        for _ in 0..MAX_FAST_REDIRECTS {
            assert!(backoff.next_delay(&redirect).is_zero());
        }
        assert!(!backoff.next_delay(&redirect).is_zero());
        backoff.reset();
        let first = backoff.next_delay(&SessionError::Closed);
        assert!(first >= FIRST_DELAY / 2 && first <= FIRST_DELAY);
        for _ in 0..100 {
            assert!(backoff.next_delay(&SessionError::Closed) <= MAX_DELAY);
        }
        // Without a leader to follow, the delay is the same as after a failure.
        assert!(backoff.next_delay(&SessionError::from_redirect(String::new())) >= MAX_DELAY / 2);
    }

    #[test]
    fn an_agent_whose_identity_is_in_use_retries_less_and_less_often() {
        let mut backoff = Backoff::default();
        let in_use = || SessionError::from(tonic::Status::already_exists("in use"));
        assert!(backoff.next_delay(&in_use()) <= *IDENTITY_IN_USE_DELAYS.start());
        // The delay doubles each time, so it reaches the limit of 60 s after these attempts.
        for _ in 0..6 {
            backoff.next_delay(&in_use());
        }
        assert!(backoff.next_delay(&in_use()) >= *IDENTITY_IN_USE_DELAYS.end() / 2);
    }
}
