//! Rules for tasks with the restart condition `none`, whose program must start at most once (a *single
//! attempt*). Once the program may have started, only a user's request starts it again, whatever happens to
//! its node. If such a task is lost or stopped before it has a result, it is *interrupted*: it gets no
//! successor until a user decides.

use super::State;
use wharf_model::{DesiredState, RestartCondition, StopReason, Task, TaskState, level::Level};

impl State {
    /// Returns whether the program of a task must start at most once. Containers of `wharf run` or `docker
    /// run`, and jobs that run by a schedule or on request, have their own rules.
    #[must_use]
    pub fn is_single_attempt(&self, task: &Task) -> bool {
        let has_own_rules =
            self.service(task.service).is_none_or(|service| service.is_run() || service.spec.has_runs());
        // Below this level, the state does not tell which tasks have certainly not started.
        self.level() >= Level::SINGLE_ATTEMPTS && !has_own_rules && self.has_no_restarts(task)
    }

    /// Returns whether a task has the restart condition `none`.
    #[must_use]
    pub fn has_no_restarts(&self, task: &Task) -> bool {
        self.template_of(task).is_some_and(|template| template.restart.condition == RestartCondition::None)
    }

    /// Returns whether a task must get no successor with the same settings: it has a single attempt, its
    /// program may have started, and no user has asked for another start.
    #[must_use]
    pub fn is_last_attempt(&self, task: &Task) -> bool {
        // A task with the desired state `Ready` is only prepared. Any other task may be started by its agent
        // at any time, so only the agent's final report proves that it has not started.
        let may_have_started =
            task.node.is_some() && task.desired != DesiredState::Ready && !task.status.never_started;
        may_have_started && self.is_single_attempt(task) && !self.is_restart_requested(task)
    }

    /// Returns whether a task was stopped on purpose, so that its slot may get another task.
    fn is_restart_requested(&self, task: &Task) -> bool {
        if task.desired == DesiredState::Remove {
            return true;
        }
        match task.stop_reason {
            None | Some(StopReason::NodeLost | StopReason::NodeDrained | StopReason::NodeShutDown) => false,
            // The other reasons are deliberate stops, such as a restart, an update or a copy of a volume. A
            // long-running service continues after these, but a job would do its work twice. Not even
            // `Restarted` proves that a user has asked for that, because a task also gets this reason if a
            // drain was undone just before its stop.
            Some(_) => self.service(task.service).is_some_and(|service| !service.spec.mode.is_job()),
        }
    }

    /// Returns whether the slot of a task waits for a user's decision: the task was its last attempt, and was
    /// lost or stopped before its program had ended.
    #[must_use]
    pub fn is_interrupted(&self, task: &Task) -> bool {
        let has_result = match task.status.state {
            TaskState::Complete => true,
            TaskState::Failed | TaskState::Rejected => !task.status.node_trouble && !task.lost,
            _ => false,
        };
        // A later task that was stopped in favour of another task of the slot does not count as a successor.
        let is_successor = |other: &Task| other.id > task.id && !other.has_yielded_slot();
        !has_result
            && !task.is_wanted()
            && self.is_last_attempt(task)
            && !self.slot_tasks(task.service, task.slot).any(|other| is_successor(other))
    }

    /// Returns what a user has to decide about an interrupted task, or `None` for any other task.
    #[must_use]
    pub fn explain_interruption(&self, task: &Task) -> Option<String> {
        let node = task.node?;
        if !self.is_interrupted(task) {
            return None;
        }
        let node = self.node_name(node);
        let fate = if task.is_recoverable() {
            format!("node {node} is down, and the program may still run there")
        } else if task.status.state == TaskState::Orphaned {
            "its result is unknown".to_owned()
        } else {
            "it may have done a part of its work".to_owned()
        };
        Some(format!(
            "{fate}; its restart policy allows no second start; to start it anyway: wharf restart {}",
            self.task_name(task)
        ))
    }
}
