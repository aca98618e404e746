//! Decides when to check a container's health, and whether it is healthy. The functions are pure: the caller
//! passes the time.
//!
//! ```text
//! Starting --a check passes--> Healthy
//!     |                         |   ^
//!     |      `retries` failures |   | a check passes
//!     |                         v   |
//!     +--`retries` failures--> Unhealthy
//! ```

use std::time::Duration;

use wharf_model::{ContainerHealth as Health, HealthCheck};

/// Shortest and longest delay of an *early check*: an additional check that notices sooner that a starting
/// container has become healthy.
const MIN_EARLY_DELAY: Duration = Duration::from_millis(100);
const MAX_EARLY_DELAY: Duration = Duration::from_secs(5);
/// The delay of an early check is this fraction of the container's age.
const EARLY_DELAY_DIVISOR: u32 = 5;

/// Tracks a container's health by the results of its checks.
///
/// Follows Docker's rules. Each check, also the first one, runs `interval` after the previous one, or after
/// the start. Until the start period ends or a check passes, the interval is `start_interval`, and failures
/// do not count. `retries` failures in a row make the container unhealthy.
#[derive(Debug, Clone)]
pub struct HealthTracker {
    interval: Duration,
    start_interval: Duration,
    start_period: Duration,
    retries: u32,
    failures: u32,
    health: Health,
    /// Age of the container at which the next regular check is due. A check before this age is an early
    /// check, whose failure does not count. `None` if there are no early checks.
    next_regular_check: Option<Duration>,
}

impl HealthTracker {
    /// Creates a tracker for a container with this health. A new container is `Starting`.
    pub fn new(check: &HealthCheck, health: Health) -> Self {
        HealthTracker {
            interval: check.interval.to_duration(),
            start_interval: check.start_interval.to_duration(),
            start_period: check.start_period.to_duration(),
            retries: check.retries.max(1),
            failures: 0,
            health,
            next_regular_check: None,
        }
    }

    /// Adds checks between the regular checks until the container is healthy. Their failures do not count, so
    /// a slow program has as much time as without them.
    pub fn check_early(&mut self) {
        // The first regular check that counts would come by this age, however long `interval` is.
        let after_start_period = self.start_period.saturating_add(self.start_interval);
        let first = if self.start_period.is_zero() { self.interval } else { after_start_period };
        self.next_regular_check = (self.health == Health::Starting).then_some(first);
    }

    /// Returns whether a failed check at this age tells users nothing. The first early checks often come
    /// before a good program listens.
    pub fn is_too_early_to_report(&self, age: Duration) -> bool {
        let first_regular = if self.start_period.is_zero() { self.interval } else { self.start_interval };
        self.next_regular_check.is_some() && age < first_regular.min(MAX_EARLY_DELAY)
    }

    /// Returns the current health.
    pub fn health(&self) -> Health {
        self.health
    }

    /// Returns the number of failures in a row.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    fn in_start_period(&self, age: Duration) -> bool {
        self.health == Health::Starting && age < self.start_period
    }

    /// Returns whether a failed check counts towards `retries`. Failures in the start period and of early
    /// checks do not.
    fn counts_failure(&self, age: Duration) -> bool {
        !self.in_start_period(age) && self.next_regular_check.is_none_or(|next| age >= next)
    }

    /// Returns the delay before the next check of a container of this age.
    pub fn delay(&self, age: Duration) -> Duration {
        let regular = if self.in_start_period(age) { self.start_interval } else { self.interval };
        let has_early_checks = self.next_regular_check.is_some();
        if has_early_checks {
            regular.min((age / EARLY_DELAY_DIVISOR).clamp(MIN_EARLY_DELAY, MAX_EARLY_DELAY))
        } else {
            regular
        }
    }

    /// Records the result of a check that started when the container had this age. Returns the new health.
    pub fn record(&mut self, age: Duration, passed: bool) -> Health {
        if passed {
            self.failures = 0;
            self.health = Health::Healthy;
            self.next_regular_check = None;
        } else if self.counts_failure(age) {
            if let Some(next) = &mut self.next_regular_check {
                *next = age + self.interval;
            }
            self.failures += 1;
            if self.failures >= self.retries {
                self.health = Health::Unhealthy;
            }
        }
        self.health
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{HealthTest, ids::Millis};

    /// Creates a health check. Times are in milliseconds.
    fn check(start_period: u64) -> HealthCheck {
        HealthCheck {
            test: HealthTest::Shell("true".into()),
            interval: Millis(10_000),
            timeout: Millis(1000),
            retries: 3,
            start_period: Millis(start_period),
            start_interval: Millis(2_000),
        }
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_first_check_comes_after_the_interval() {
        assert_eq!(HealthTracker::new(&check(0), Health::Starting).delay(ms(0)), ms(10_000));
        // In the start period, the shorter `start_interval` applies.
        assert_eq!(HealthTracker::new(&check(60_000), Health::Starting).delay(ms(0)), ms(2_000));
        // An agent that restarts continues with the last known health. A healthy container has left its start
        // period.
        assert_eq!(HealthTracker::new(&check(60_000), Health::Healthy).delay(ms(5_000)), ms(10_000));
    }

    #[test]
    fn a_container_is_unhealthy_after_as_many_failures_in_a_row_as_retries() {
        let mut tracker = HealthTracker::new(&check(0), Health::Healthy);
        assert_eq!(tracker.delay(ms(0)), ms(10_000));
        assert_eq!(tracker.record(ms(10_000), false), Health::Healthy);
        assert_eq!(tracker.record(ms(20_000), false), Health::Healthy);
        assert_eq!(tracker.record(ms(30_000), true), Health::Healthy);
        assert_eq!(tracker.record(ms(40_000), false), Health::Healthy);
        assert_eq!(tracker.record(ms(50_000), false), Health::Healthy);
        assert_eq!(tracker.record(ms(60_000), false), Health::Unhealthy);
        assert_eq!(tracker.failures(), 3);
        assert_eq!(tracker.record(ms(70_000), true), Health::Healthy);
    }

    #[test]
    fn early_checks_find_a_healthy_container_soon_and_leave_a_slow_one_its_time() {
        let run = |healthy_from: Duration| {
            let mut tracker = HealthTracker::new(&check(0), Health::Starting);
            let mut age = ms(0);
            tracker.check_early();
            while tracker.health() == Health::Starting {
                age += tracker.delay(age);
                tracker.record(age, age >= healthy_from);
            }
            (tracker, age)
        };
        let (tracker, age) = run(ms(250));
        assert_eq!((tracker.health(), age, tracker.delay(age)), (Health::Healthy, ms(300), ms(10_000)));
        assert_eq!(run(ms(29_000)).0.health(), Health::Healthy);
        assert_eq!(run(ms(60_000)).0.health(), Health::Unhealthy);
    }

    #[test]
    fn early_checks_count_soon_after_the_start_period_and_do_not_report_their_first_failures() {
        let mut tracker = HealthTracker::new(&HealthCheck { retries: 1, ..check(4_000) }, Health::Starting);
        assert!(!tracker.is_too_early_to_report(ms(100)));
        tracker.check_early();
        assert!(tracker.is_too_early_to_report(ms(100)) && !tracker.is_too_early_to_report(ms(2_000)));
        assert_eq!(tracker.record(ms(4_000), false), Health::Starting);
        assert_eq!(tracker.record(ms(6_000), false), Health::Unhealthy);
    }

    #[test]
    fn a_container_that_never_passes_a_check_becomes_unhealthy() {
        let mut tracker = HealthTracker::new(&check(0), Health::Starting);
        for n in 1..3 {
            assert_eq!(tracker.record(ms(10_000 * n), false), Health::Starting);
        }
        assert_eq!(tracker.record(ms(30_000), false), Health::Unhealthy);
    }

    #[test]
    fn failures_in_the_start_period_do_not_count_until_a_check_has_passed() {
        let mut tracker = HealthTracker::new(&check(60_000), Health::Starting);
        assert_eq!(tracker.delay(ms(5_000)), ms(2_000));
        for n in 1..20 {
            assert_eq!(tracker.record(ms(2_000 * n), false), Health::Starting);
        }
        assert_eq!(tracker.record(ms(41_000), true), Health::Healthy);
        assert_eq!(tracker.delay(ms(42_000)), ms(10_000));
        tracker.record(ms(43_000), false);
        tracker.record(ms(44_000), false);
        assert_eq!(tracker.record(ms(45_000), false), Health::Unhealthy);
    }
}
