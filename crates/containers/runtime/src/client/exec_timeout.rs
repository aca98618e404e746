//! Timeout of a command in a container. Time in which the agent was delayed does not count. This module reads
//! no clock: callers pass the elapsed time.

use std::time::Duration;

/// Number of intervals that a timeout is divided into.
const INTERVALS: u32 = 8;
/// Longest total wait, as a multiple of the timeout.
const MAX_WAIT_FACTOR: u32 = 10;

/// Timeout of a command, divided into intervals.
///
/// An interval counts if the command was running at its end and the agent noticed that in time. An overloaded
/// agent may start the command late or notice its exit late, and the whole machine may be suspended: such
/// time does not count.
#[derive(Debug)]
pub(super) struct ExecTimeout {
    timeout: Duration,
    /// Number of counted intervals.
    counted: u32,
    /// Total length of all intervals, counted or not.
    waited: Duration,
}

/// Result of [`ExecTimeout::add_interval`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IntervalResult {
    /// Time is left.
    Continue,
    /// The command has used all its time.
    TimedOut,
    /// The longest total wait has passed, but too few intervals counted.
    Overloaded,
}

impl ExecTimeout {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            // Each interval lasts at least 1 ms.
            timeout: timeout.max(Duration::from_millis(INTERVALS.into())),
            counted: 0,
            waited: Duration::ZERO,
        }
    }

    /// Returns the length of an interval.
    pub(super) fn interval(&self) -> Duration {
        self.timeout / INTERVALS
    }

    /// Adds an interval that lasted `elapsed`. `is_running` is true if the command was running at its end.
    pub(super) fn add_interval(&mut self, elapsed: Duration, is_running: bool) -> IntervalResult {
        self.waited += elapsed;
        // An interval of more than twice the intended length means that the agent was delayed.
        if is_running && elapsed <= self.interval() * 2 {
            self.counted += 1;
        }
        if self.counted >= INTERVALS {
            IntervalResult::TimedOut
        } else if self.waited >= self.timeout * MAX_WAIT_FACTOR {
            IntervalResult::Overloaded
        } else {
            IntervalResult::Continue
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn exec_timeout() -> ExecTimeout {
        let exec_timeout = ExecTimeout::new(INTERVAL * INTERVALS);
        assert_eq!(exec_timeout.interval(), INTERVAL);
        exec_timeout
    }

    /// Adds equal intervals until the result is final. Returns the result and the number of intervals.
    fn run_intervals(
        exec_timeout: &mut ExecTimeout,
        elapsed: Duration,
        is_running: bool,
    ) -> (IntervalResult, u32) {
        let mut intervals = 1;
        loop {
            match exec_timeout.add_interval(elapsed, is_running) {
                IntervalResult::Continue => intervals += 1,
                end => return (end, intervals),
            }
        }
    }

    #[test]
    fn a_running_command_times_out_after_its_timeout() {
        assert_eq!(run_intervals(&mut exec_timeout(), INTERVAL, true), (IntervalResult::TimedOut, INTERVALS));
        assert_eq!(
            run_intervals(&mut exec_timeout(), INTERVAL + INTERVAL / 3, true),
            (IntervalResult::TimedOut, INTERVALS)
        );
    }

    #[test]
    fn time_before_the_start_of_the_command_does_not_count() {
        let mut exec_timeout = exec_timeout();
        for _ in 0..20 {
            assert_eq!(exec_timeout.add_interval(INTERVAL, false), IntervalResult::Continue);
        }
        assert_eq!(run_intervals(&mut exec_timeout, INTERVAL, true), (IntervalResult::TimedOut, INTERVALS));
    }

    #[test]
    fn a_command_that_was_never_observed_does_not_time_out() {
        assert_eq!(
            run_intervals(&mut exec_timeout(), INTERVAL, false),
            (IntervalResult::Overloaded, INTERVALS * MAX_WAIT_FACTOR)
        );
    }

    #[test]
    fn intervals_that_were_observed_late_do_not_count() {
        assert_eq!(run_intervals(&mut exec_timeout(), INTERVAL * 4, true).0, IntervalResult::Overloaded);
        let mut exec_timeout = exec_timeout();
        for _ in 1..INTERVALS {
            assert_eq!(exec_timeout.add_interval(INTERVAL, true), IntervalResult::Continue);
        }
        // The machine was suspended, or the agent was stopped.
        assert_ne!(exec_timeout.add_interval(Duration::from_secs(3), true), IntervalResult::TimedOut);
        assert_eq!(exec_timeout.add_interval(INTERVAL, true), IntervalResult::TimedOut);
    }

    #[test]
    fn intervals_of_a_zero_timeout_are_not_empty() {
        assert!(!ExecTimeout::new(Duration::ZERO).interval().is_zero());
    }
}
