//! Clock of the leader. Every proposed command is stamped with its time, the *cluster's time*. It normally
//! equals the median of the controllers' system clocks ("the clocks"), but never goes back.
//!
//! All `elapsed` values are readings of one monotonic clock, measured from an arbitrary fixed moment.

use std::time::Duration;

use wharf_model::ids::Timestamp;

use crate::base::clock::millis;

/// While the cluster's time is ahead of the controllers' clocks, it passes 10 % more slowly than real time.
const SLOWDOWN_DIVISOR: u32 = 10;
/// If the clocks jump ahead by more than this, the cluster's time follows only after `JUMP_DELAY`. The jump
/// may be a mistake, and only an admin can set the cluster's time back.
const MAX_JUMP: Duration = Duration::from_secs(24 * 3600);
const JUMP_DELAY: Duration = Duration::from_secs(600);

/// Clock of the leader, which never goes back.
///
/// A new leader's clock may be behind the latest timestamp in the state. If time stood still until the clock
/// has caught up, restarts, rollouts and everything else with a delay would stop too. Instead, time continues
/// from the latest timestamp a little slower, until the clocks have caught up. The same happens when the
/// clocks are set back while this controller leads. If they jump far ahead while it leads, time continues at
/// its normal speed for a while.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderClock {
    /// Cluster's time at the monotonic time `base_elapsed`. The current time is extrapolated from this pair.
    base: Timestamp,
    /// Monotonic time to which `base` belongs.
    base_elapsed: Duration,
    clocks: ClockTrust,
}

/// Whether the cluster's time currently follows the controllers' clocks.
///
/// ```text
/// Unread --first reading--> Followed --ahead by more than MAX_JUMP--> Jumped
///                              ^                                        |
///                              +--set back, or JUMP_DELAY has passed----+
/// ```
#[derive(Clone, Copy, Debug, Default)]
enum ClockTrust {
    /// The clocks were not read yet. They may be any time ahead, because the cluster may have been off.
    #[default]
    Unread,
    Followed,
    /// The clocks have been far ahead since this monotonic time.
    Jumped(Duration),
}

impl LeaderClock {
    /// Creates the clock of a new leader. `latest` is the latest timestamp in the state, and `elapsed` the
    /// time since an arbitrary fixed moment.
    #[must_use]
    pub fn new(latest: Timestamp, elapsed: Duration) -> Self {
        LeaderClock { base: latest, base_elapsed: elapsed, clocks: ClockTrust::Unread }
    }

    /// Returns the current time. `median` is the time of the controllers' clocks (see `find_median_clock`),
    /// and `elapsed` the time since the fixed moment of [`LeaderClock::new`].
    #[must_use]
    pub fn now(&mut self, median: Timestamp, elapsed: Duration) -> Timestamp {
        let passed = elapsed.saturating_sub(self.base_elapsed);
        let has_jumped = median > self.base.plus(passed).plus(MAX_JUMP);
        self.clocks = match self.clocks {
            ClockTrust::Followed if has_jumped => ClockTrust::Jumped(elapsed),
            ClockTrust::Jumped(since) if has_jumped && elapsed < since + JUMP_DELAY => {
                ClockTrust::Jumped(since)
            }
            _ => ClockTrust::Followed,
        };
        // The clocks are far ahead, which may be a mistake: ignore them for now.
        if let ClockTrust::Jumped(_) = self.clocks {
            return self.now_without_clocks(elapsed);
        }
        // The clocks are behind: advance at 90 % of real time, until they have caught up.
        let slowed_time = self.base.plus(passed - passed / SLOWDOWN_DIVISOR);
        if median <= slowed_time {
            return slowed_time;
        }
        // The normal case: follow the clocks.
        self.base = median;
        self.base_elapsed = elapsed;
        median
    }

    /// Returns the current time without regard to the controllers' clocks, by advancing at the speed of real
    /// time. This is for when these clocks are unknown or not trusted.
    #[must_use]
    pub fn now_without_clocks(&mut self, elapsed: Duration) -> Timestamp {
        let passed = millis(elapsed.saturating_sub(self.base_elapsed));
        // Keeps the remaining fraction of a millisecond for the next call.
        self.base = self.base.plus_millis(passed);
        self.base_elapsed += Duration::from_millis(passed);
        self.base
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::find_median_clock;

    fn second(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn time_continues_when_the_clock_is_behind() {
        let mut clock = LeaderClock::new(Timestamp(100_000), second(5));
        assert_eq!(clock.now(Timestamp(40_000), second(5)), Timestamp(100_000));
        // In ten seconds, the cluster's time advances by nine, until the clocks are ahead of it.
        assert_eq!(clock.now(Timestamp(50_000), second(15)), Timestamp(109_000));
        assert_eq!(clock.now(Timestamp(200_000), second(16)), Timestamp(200_000));
    }

    #[test]
    fn time_continues_when_the_clock_is_set_back() {
        let mut clock = LeaderClock::new(Timestamp(100_000), second(5));
        assert_eq!(clock.now(Timestamp(500_000), second(6)), Timestamp(500_000));
        // The clocks are set back by about 400 seconds, but time does not wait for them.
        assert_eq!(clock.now(Timestamp(101_000), second(6)), Timestamp(500_000));
        assert_eq!(clock.now(Timestamp(111_000), second(16)), Timestamp(509_000));
    }

    #[test]
    fn a_large_jump_of_the_clocks_is_followed_only_if_it_lasts() {
        let days = 70 * millis(MAX_JUMP);
        let mut clock = LeaderClock::new(Timestamp(0), second(0));
        let mut read = |seconds: u64, offset| {
            clock.now(Timestamp(seconds * 1000 + offset), second(seconds)).0 - seconds * 1000
        };
        assert_eq!(read(1, days), days, "the cluster was off");
        assert_eq!([read(2, 2 * days), read(32, 2 * days), read(33, days)], [days; 3]);
        assert_eq!([read(40, 2 * days), read(639, 2 * days), read(640, 2 * days)], [days, days, 2 * days]);
    }

    #[test]
    fn an_offset_of_one_hour_disappears_within_a_day() {
        let hour = 3_600_000;
        let mut clock = LeaderClock::new(Timestamp(hour), second(0));
        let ahead = |clock: &mut LeaderClock, hours: u64| {
            clock.now(Timestamp(hours * hour), second(hours * 3600)).0 - hours * hour
        };
        // Each hour, the clocks gain a tenth of an hour on the cluster's time.
        assert_eq!(ahead(&mut clock, 5), hour / 2);
        assert_eq!(ahead(&mut clock, 24), 0);
    }

    #[test]
    fn time_continues_without_other_clocks() {
        let mut clock = LeaderClock::new(Timestamp(100_000), second(5));
        let mut now = Timestamp(0);
        // 10,000 steps of 0.3 ms are 3 s: no fraction of a millisecond is lost.
        for step in 1..=10_000 {
            now = clock.now_without_clocks(second(5) + Duration::from_micros(step * 300));
        }
        assert_eq!(now, Timestamp(103_000));
        assert_eq!(clock.now(Timestamp(1000), second(8)), Timestamp(103_000));
    }

    #[test]
    fn one_wrong_clock_changes_nothing() {
        let time = |clocks: &[u64]| find_median_clock(clocks.iter().copied().map(Timestamp).collect());
        assert_eq!(time(&[]), None);
        assert_eq!(time(&[7]), Some(Timestamp(7)));
        assert_eq!(time(&[3_600_000, 10]), Some(Timestamp(10)));
        for wrong in [0, 3_600_000] {
            assert_eq!(time(&[wrong, 10, 10]), Some(Timestamp(10)));
            assert_eq!(time(&[10, wrong, 10, 10]), Some(Timestamp(10)));
        }
        // Among five clocks, even two wrong ones change nothing.
        assert_eq!(time(&[0, 3_600_000, 10, 11, 12]), Some(Timestamp(11)));
    }
}
