//! Puts a [`Wait`] into words for users.

use super::{Unmet, Wait};
use crate::state::{State, eligibility::lacks_matching_node};
use wharf_model::{Condition, Service, Task};

impl Wait<'_> {
    /// Returns the text for the tasks of `waiting`, such as "waiting for db to be healthy".
    #[must_use]
    pub fn describe(&self, state: &State, waiting: &Service) -> String {
        let awaited = match *self {
            Wait::Dependency(other, unmet) => format!("{} {}", other.name.service, describe_unmet(unmet)),
            Wait::MissingService(name) => format!("{name}: there is no such service"),
            Wait::Replacement { is_rollback: true } => "the rollback".to_owned(),
            Wait::Replacement { is_rollback: false } => "the current version of the job".to_owned(),
            Wait::Sleeper(other) if other.name.stack == waiting.name.stack => {
                format!("{} to be healthy", other.name.service)
            }
            Wait::Sleeper(other) => format!("{} to be healthy", other.name),
            Wait::Neighbour(other) => format!("{} to get a node", other.name),
            Wait::PreStart(task) => format!("{} to run pre_start", state.task_name(task)),
            Wait::Point => "the restore point".to_owned(),
            Wait::PathReport(path) => {
                format!("the node of another task to tell whether {path} is a directory on its own disk")
            }
            Wait::Node { reason, .. } => return reason.to_owned(),
            Wait::Task(task) => return describe_task(state, task, waiting),
            Wait::Room { is_preempted: true } => {
                return "waits until other tasks have stopped to make room for it".to_owned();
            }
            Wait::Room { is_preempted: false } => {
                return "waits until the previous task has ended and released its resources".to_owned();
            }
            Wait::PortNode(node, other) => {
                return format!(
                    "its ports at an address belong with those of {}, which can run only on {}",
                    other.name, node.name
                );
            }
        };
        format!("waiting for {awaited}")
    }
}

impl State {
    /// Returns the text for a prepared task that waits for the end of another task.
    #[must_use]
    pub fn explain_wait(&self, task: &Task) -> Option<String> {
        let wait = self.find_task_wait(task).filter(|wait| matches!(wait, Wait::Task(_)))?;
        Some(wait.describe(self, self.service(task.service)?))
    }
}

fn describe_unmet(unmet: Unmet<'_>) -> String {
    let name_goal = |condition: Condition| match condition {
        Condition::Started => "to start",
        Condition::Healthy => "to be healthy",
        Condition::Completed => "to complete",
    };
    match unmet {
        Unmet::Condition(goal) => name_goal(goal).to_owned(),
        Unmet::Updating(goal) => format!("{}: it is being updated", name_goal(goal)),
        Unmet::Stopped(goal) => format!("{}: it is stopped", name_goal(goal)),
        Unmet::Paused(goal) => format!("{}: its update has failed and is paused", name_goal(goal)),
        Unmet::Failed(goal, Task { status, .. }) => {
            let reason = if status.message.is_empty() { status.state.name() } else { &*status.message };
            format!("{}: it has failed ({reason})", name_goal(goal))
        }
        Unmet::Rollback => "to be rolled back".to_owned(),
        Unmet::ReplacedRun => "to end: a replaced version still runs".to_owned(),
    }
}

/// Names the `awaited` task, and says so if it is not about to end.
fn describe_task(state: &State, awaited: &Task, waiting: &Service) -> String {
    let name = state.task_name(awaited);
    let Some(node) = awaited.node else { return format!("waits until the previous task {name} has ended") };
    let node_name = state.node_name(node);
    let is_update_held = || {
        state.service(awaited.service).is_some_and(|other| {
            other.is_paused() || !other.unplaced.is_empty() || lacks_matching_node(state, other)
        })
    };
    if state.is_down(node) {
        format!(
            "waits for node {node_name}, which is down but may still run the previous task {name} on the \
             same data; if the machine is off: wharf node down {node_name}"
        )
    } else if awaited.service != waiting.id && awaited.is_wanted() && is_update_held() {
        format!(
            "waits until {name} on {node_name} has left its data, but the update of that service cannot go on"
        )
    } else {
        format!("waits until the previous task {name} on {node_name} has ended")
    }
}
