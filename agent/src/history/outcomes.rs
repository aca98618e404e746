//! Tracks the latest successes and failures of each route's requests. A streak of failures shows that a site
//! is broken even if it has too few visitors for a meaningful error rate.

use wharf_proto::history::FAILURE_STREAK;
use wharf_proto::v1::RouteOutcomes;
use wharf_routes::control::{CLIENT_LEFT, RouteCounters, SLOW_BUCKET};

/// Longest reason of a failure that is reported, in characters.
const MAX_CAUSE_CHARS: usize = 200;

/// Numbers of a route's requests by their result.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    pub(super) requests: u64,
    successes: u64,
    /// Requests with a status of 500 or above.
    pub(super) errors: u64,
    /// Slow requests whose client gave up before the response.
    pub(super) unanswered: u64,
    /// Reason of the proxy for the last error.
    cause: String,
}

impl Results {
    /// Adds the counters of one of the route's backends.
    pub(super) fn add(&mut self, route: &RouteCounters) {
        for (kind, counts) in &route.requests {
            self.requests += counts.count;
            match kind.code {
                // A client that leaves at once says nothing about the site, so only the slow requests count.
                CLIENT_LEFT => self.unanswered += counts.count.saturating_sub(counts.buckets[SLOW_BUCKET]),
                500.. => self.errors += counts.count,
                _ => self.successes += counts.count,
            }
        }
        if !route.last_problem.is_empty() {
            self.cause = route.last_problem.chars().take(MAX_CAUSE_CHARS).collect();
        }
    }

    /// Returns the requests since `earlier`. If the counters have fallen, the proxy has restarted, so all its
    /// requests are new.
    pub(super) fn subtract(&self, earlier: Option<&Results>) -> Results {
        let Some(earlier) = earlier.filter(|earlier| earlier.requests <= self.requests) else {
            return self.clone();
        };
        Results {
            requests: self.requests - earlier.requests,
            successes: self.successes.saturating_sub(earlier.successes),
            errors: self.errors.saturating_sub(earlier.errors),
            unanswered: self.unanswered.saturating_sub(earlier.unanswered),
            cause: self.cause.clone(),
        }
    }

    /// Records these requests, which have ended between `start` and `end`, in `outcomes`. Its `streak` lists
    /// the times of the failures since the last success. The order of the requests is unknown, so any success
    /// among them ends the streak.
    pub(super) fn update_outcomes(&self, outcomes: &mut RouteOutcomes, start: u64, end: u64) {
        let failures = self.errors + self.unanswered;
        if failures > 0 {
            outcomes.last_failure = start;
            outcomes.is_unanswered = self.unanswered > self.errors;
            outcomes.cause = if outcomes.is_unanswered { String::new() } else { self.cause.clone() };
            // Adds one entry for each failure, and keeps the newest `FAILURE_STREAK` entries.
            outcomes.streak.extend((0..failures).take(FAILURE_STREAK).map(|_| start));
            outcomes.streak.drain(..outcomes.streak.len().saturating_sub(FAILURE_STREAK));
        }
        if self.successes > 0 {
            outcomes.last_success = end;
            outcomes.streak.clear();
        }
    }
}
