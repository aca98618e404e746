//! Finds the tasks that a change would preempt, by comparing the states before and after its simulation.

use wharf_model::{ServiceName, StopReason, Task};
use wharf_replicated::state::State;

/// Task that would stop for one with a higher priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreemptedTask {
    /// Its service.
    pub service: ServiceName,
    /// Full name of the task.
    pub task: String,
    /// Name of its node.
    pub node: String,
    /// Service that preempts it.
    pub by: ServiceName,
    /// Name of its successor's node; `None` if the successor fits on no node.
    pub new_node: Option<String>,
}

/// Returns the tasks that are wanted in `before` and preempted in `after`, by service.
#[must_use]
pub fn list_preempted(before: &State, after: &State) -> Vec<PreemptedTask> {
    if !after.has_priorities() {
        return Vec::new();
    }
    let describe = |task: &Task| {
        let Some(StopReason::Preempted(by)) = task.stop_reason else { return None };
        let node = before.task(task.id).filter(|task| task.is_wanted())?.node?;
        let successors = after.slot_tasks(task.service, task.slot).filter(|other| other.is_wanted());
        Some(PreemptedTask {
            service: after.service(task.service)?.name.clone(),
            task: after.task_name(task),
            node: after.node_name(node),
            by: after.service(by)?.name.clone(),
            new_node: successors.filter_map(|other| other.node).last().map(|node| after.node_name(node)),
        })
    };
    let mut preempted: Vec<PreemptedTask> = after.tasks().filter_map(|task| describe(task)).collect();
    preempted.sort_by(|left, right| left.service.cmp(&right.service));
    preempted
}
