//! Restarts of tasks by their node, while no controller answers. The program of a task then starts again by
//! the restart policy of its service. The controllers never learn of the end, so to them the task has been
//! running all the time. The functions are pure.

use std::time::Duration;

use wharf_model::{RestartCondition, RestartPolicy, TaskState, calculate_restart_delay, ids::Timestamp};

/// Restarts of a task's program by its node.
#[derive(Debug, Clone, Default)]
pub struct LocalRestarts {
    /// Times of the restarts.
    times: Vec<Timestamp>,
    /// Delay before the last restart.
    last_delay: Option<Duration>,
}

impl LocalRestarts {
    /// Returns when the program may start again, or `None` if the policy allows no restart. The task ended at
    /// the time `ended` in the state `state`, after its program had run for `run_time`.
    #[must_use]
    pub fn find_next_start(
        &self,
        policy: &RestartPolicy,
        state: TaskState,
        ended: Timestamp,
        run_time: Duration,
    ) -> Option<Timestamp> {
        let meets_condition = match policy.condition {
            RestartCondition::None => false,
            RestartCondition::OnFailure => state == TaskState::Failed,
            RestartCondition::Any => matches!(state, TaskState::Failed | TaskState::Complete),
        };
        // Only restarts within the policy's window count towards `max_attempts`. A window of 0 is unlimited.
        let is_in_window = |time: &&Timestamp| {
            policy.window.is_zero() || ended.duration_since(**time) < policy.window.to_duration()
        };
        let restarts = self.times.iter().filter(is_in_window).count();
        let has_attempts_left = policy.max_attempts.is_none_or(|max| restarts < max as usize);
        if !meets_condition || !has_attempts_left {
            return None;
        }
        let delay = calculate_restart_delay(policy.delay.to_duration(), run_time, self.last_delay);
        Some(ended.plus(delay))
    }

    /// Records a restart `now`, after an end at `ended`.
    pub fn record(&mut self, now: Timestamp, ended: Timestamp) {
        self.times.push(now);
        self.last_delay = Some(now.duration_since(ended));
    }

    /// Returns whether a restart was recorded.
    #[must_use]
    pub fn has_restarted(&self) -> bool {
        !self.times.is_empty()
    }

    /// Describes the restarts for users; empty if there were none.
    #[must_use]
    pub fn describe(&self) -> String {
        match self.times.len() {
            0 => String::new(),
            1 => "restarted by its node while no controller answered".to_owned(),
            count => format!("restarted {count} times by its node while no controller answered"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::ids::Millis;

    fn policy(condition: RestartCondition, max_attempts: Option<u32>) -> RestartPolicy {
        RestartPolicy { condition, delay: Millis(0), max_attempts, window: Millis(0) }
    }

    #[test]
    fn the_restart_policy_decides_which_programs_start_again() {
        use RestartCondition::{Any, None, OnFailure};
        use TaskState::{Complete, Failed, Rejected};
        let restarts = LocalRestarts::default();
        let cases = [
            (Any, Complete, true),
            (Any, Failed, true),
            (OnFailure, Complete, false),
            (OnFailure, Failed, true),
        ];
        for (condition, state, expected) in
            cases.into_iter().chain([(None, Failed, false), (Any, Rejected, false)])
        {
            let next = restarts.find_next_start(
                &policy(condition, Option::None),
                state,
                Timestamp(5),
                Duration::ZERO,
            );
            assert_eq!(next.is_some(), expected, "{condition:?}, {state}");
        }
    }

    #[test]
    fn restarts_are_delayed_and_counted() {
        let mut restarts = LocalRestarts::default();
        let twice = policy(RestartCondition::Any, Some(2));
        let mut now = Timestamp(0);
        let short_run = Duration::from_millis(10);
        for expected in [1_000, 2_000] {
            let next = restarts.find_next_start(&twice, TaskState::Failed, now, short_run).unwrap();
            assert_eq!(next.millis_since(now), expected);
            restarts.record(next, now);
            now = next;
        }
        assert_eq!(restarts.find_next_start(&twice, TaskState::Failed, now, short_run), None);
        assert_eq!(restarts.describe(), "restarted 2 times by its node while no controller answered");
        let always = policy(RestartCondition::Any, None);
        assert_eq!(
            restarts.find_next_start(&always, TaskState::Failed, now, Duration::from_secs(60)),
            Some(now),
            "it was stable"
        );
        let window = RestartPolicy { window: Millis(1_000), ..twice };
        assert!(
            restarts.find_next_start(&window, TaskState::Failed, now.plus_millis(1_000), short_run).is_some()
        );
    }
}
