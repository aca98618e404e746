//! Decides which logs a request for a service or task gets, and when they are complete.

use super::{
    super::{service_or_task::ServiceOrTask, task_start},
    task::note,
};
use wharf_model::{Activity, Task, TaskState, ids::TaskId};
use wharf_proto::v1::LogEntry;
use wharf_replicated::state::State;

impl ServiceOrTask {
    /// Returns the tasks that have logs, because their programs have started.
    pub(super) fn tasks_with_logs(self, state: &State) -> Vec<TaskId> {
        match self {
            ServiceOrTask::Service(id) => {
                state.tasks_of(id).filter(|task| has_started(task)).map(|task| task.id).collect()
            }
            ServiceOrTask::Task(id) => match state.task(id) {
                Some(task) if has_started(task) => vec![task.id],
                _ => Vec::new(),
            },
        }
    }

    /// Returns whether this is a service that is scaled to zero until a request wakes it.
    pub(super) fn is_asleep(self, state: &State) -> bool {
        let ServiceOrTask::Service(id) = self else { return false };
        state.service(id).is_some_and(|service| state.activity(service) == Activity::Asleep)
    }

    /// Returns whether no task has started yet and one is about to start.
    pub(super) fn is_waiting_for_first_task(self, state: &State) -> bool {
        // A task for which the scheduler has recorded an obstacle, such as an unmet dependency, will not
        // start soon. The obstacle is stored with the service, and not with the task.
        let is_unplaced = |task: &Task| {
            task.node.is_none()
                && state
                    .service(task.service)
                    .is_some_and(|service| service.unplaced.contains_key(&task.template_version))
        };
        let is_starting = |task: &Task| task_start::is_starting(task) && !is_unplaced(task);
        let is_any_starting = match self {
            ServiceOrTask::Service(id) => state.tasks_of(id).any(|task| is_starting(task)),
            ServiceOrTask::Task(id) => state.task(id).is_some_and(|task| is_starting(task)),
        };
        is_any_starting && self.tasks_with_logs(state).is_empty()
    }

    /// Returns whether no more lines can follow when the streams of all tasks have ended. The stream of a
    /// standalone container ends when its program exits, even if the program may be started again.
    pub(super) fn has_ended(self, state: &State) -> bool {
        let is_standalone = |id| state.service(id).is_some_and(|service| service.is_standalone());
        match self {
            ServiceOrTask::Service(id) => state.service(id).is_none() || is_standalone(id),
            ServiceOrTask::Task(id) => {
                state.task(id).is_none_or(|task| task.is_final() || is_standalone(task.service))
            }
        }
    }

    /// Returns a note that explains why there are no logs, if `tasks` is empty.
    pub(super) fn explain_empty(self, state: &State, tasks: &[TaskId]) -> Option<LogEntry> {
        if !tasks.is_empty() {
            return None;
        }
        match self {
            ServiceOrTask::Service(id) if self.is_asleep(state) => {
                let text = "the service is asleep; a request wakes it, and so does wharf exec";
                Some(note(&state.service(id)?.name.to_string(), "", text))
            }
            // A job that was rolled back is not run again for its previous version, so it has no tasks.
            ServiceOrTask::Service(id) if state.service(id)?.skips_run() => {
                let name = state.service(id)?.name.to_string();
                let text = format!(
                    "a rollback has removed its tasks; for their logs: wharf logs --since 24h {name}"
                );
                Some(note(&name, "", &text))
            }
            ServiceOrTask::Service(id) => {
                let newest = state.tasks_of(id).max_by_key(|task| task.id);
                let reason =
                    newest.map(|task| format!(": {}", explain_state(state, task))).unwrap_or_default();
                let name = state.service(id)?.name.to_string();
                Some(note(&name, "", &format!("no task has started yet{reason}")))
            }
            ServiceOrTask::Task(id) => {
                let task = state.task(id)?;
                let node = task.node.map(|node| state.node_name(node)).unwrap_or_default();
                let text = format!("the task has not started: {}", explain_state(state, task));
                Some(note(&state.task_name(task), &node, &text))
            }
        }
    }
}

fn explain_state(state: &State, task: &Task) -> String {
    let view = crate::access::views::convert_task(state, task);
    if view.message.is_empty() { view.state } else { view.message }
}

/// Returns whether a task's program was started, now or earlier.
fn has_started(task: &Task) -> bool {
    let status = &task.status;
    task.node.is_some()
        && (status.has_started() || matches!(status.state, TaskState::Starting | TaskState::Running))
}
