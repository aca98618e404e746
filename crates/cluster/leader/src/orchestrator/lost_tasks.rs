//! Tasks on nodes that are down. Such a node may still run its tasks, and may return with them. Until then, a
//! successor fills the slot of each lost task. When the node is ready again, one of the two is kept.
//!
//! A service without restarts has a *single attempt*: its process may start at most once. Once such a task
//! may have started, it is the slot's *last attempt*, and gets no successor.

use super::{
    context::{Context, SlotTasks},
    first_writes,
    reconciliation::ReconciliationBuilder,
};
use std::sync::Arc;
use wharf_model::{
    DesiredState, NodeState, Task, TaskState,
    ids::TaskId,
    planted_bugs::{self, Bug},
};

/// Takes the slot from a task that cannot stay on its node.
///
/// * If its node is down and may return with it, the task is marked as lost. That requires that the task has
///   started, or is a last attempt, which may still start because it has no successor.
/// * Any other task is stopped. If a task that has not started were only marked as lost, its agent could
///   start it later, beside its successor.
pub(super) fn release_slot(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) {
    let is_on_lost_node = task.node.is_some_and(|node| !context.is_reachable(node));
    assert!(!(is_on_lost_node && planted_bugs::is_active(Bug::LostNodePanics)), "the node of a task is lost");
    let may_return = is_on_lost_node && may_have_started(context, task) && !context.must_leave_node(task);
    if may_return {
        changes.mark_lost(task);
    } else if task.desired == DesiredState::Ready && context.state.is_single_attempt(task) {
        // Only the desired state `Ready` proves that the attempt is unused. `Shutdown` would erase that
        // proof, so the record is removed instead.
        changes.set_desired(task, DesiredState::Remove);
    } else {
        changes.set_desired(task, DesiredState::Shutdown);
    }
}

/// Decides which task keeps the slot when the nodes of its lost tasks are ready again: the best of the
/// returned tasks and their successors. The others are stopped. Returns false if no lost task of the slot has
/// returned, so that the caller reconciles the slot as usual.
///
/// Only tasks with the same settings compete, so that an update that continued during the loss is not undone:
/// if all tasks that now fill the slot have other settings than a returned task, the returned task is
/// stopped.
pub(super) fn resolve_returned_tasks(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let is_node_ready = |task: &Task| {
        let node = task.node.and_then(|node| context.state.node(node));
        node.is_some_and(|node| node.status.state == NodeState::Ready)
    };
    let returned: Vec<&Arc<Task>> =
        slot.tasks.iter().copied().filter(|task| task.is_recoverable() && is_node_ready(task)).collect();
    if returned.is_empty() {
        return false;
    }
    // The tasks that fill the slot now.
    let present: Vec<&Arc<Task>> = slot.wanted().collect();
    let best = choose_best_task(context, &returned, &present, changes);
    let is_best = |task: &Task| best.is_some_and(|best| best.id == task.id);
    for task in returned.iter().filter(|task| !is_best(task)) {
        stop_task(context, task, changes);
    }
    // If a returned task has won, it gets its slot back from its successors.
    if let Some(kept) = best.filter(|best| best.lost) {
        for task in present.iter().filter(|task| has_same_settings(context, task, kept)) {
            stop_task(context, task, changes);
        }
        changes.unmark_lost(kept);
    }
    true
}

/// Returns the best of the competing tasks that can stay on their nodes. A `returned` task competes if the
/// slot is empty or a `present` task has the same settings. A present task competes if a returned task has
/// the same settings.
fn choose_best_task<'a>(
    context: &Context<'_>,
    returned: &[&'a Arc<Task>],
    present: &[&'a Arc<Task>],
    changes: &ReconciliationBuilder,
) -> Option<&'a Arc<Task>> {
    let is_up_to_date = |task: &Task| {
        present.is_empty()
            || (present.iter().any(|other| has_same_settings(context, other, task))
                && !planted_bugs::is_active(Bug::ReturnedTaskStopped))
    };
    let is_successor =
        |task: &Task| returned.iter().any(|previous| has_same_settings(context, previous, task));
    let competing_returned = returned.iter().copied().filter(|task| is_up_to_date(task));
    let competing_successors = present.iter().copied().filter(|task| is_successor(task));
    competing_returned
        .chain(competing_successors)
        .filter(|task| !context.cannot_stay(task) && !first_writes::is_left_behind(context, task))
        .min_by_key(|task| rank(context, task, changes))
}

/// Returns whether the templates of two tasks differ at most in their placement rules.
fn has_same_settings(context: &Context<'_>, task: &Task, other: &Task) -> bool {
    context.service.has_equivalent_templates(task.template_version, other.template_version)
}

/// Stops a task that is not kept. The record of a task that never started is deleted.
fn stop_task(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) {
    changes.set_desired(
        task,
        if may_have_started(context, task) { DesiredState::Shutdown } else { DesiredState::Remove },
    );
    // For the next slots, `rank` counts one task fewer on this node.
    if let Some(node) = task.node {
        changes.add_leaving_task(node);
    }
}

/// Criteria for the task that keeps a slot, the most important first. The lowest value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// False if the task has started and may have written data on its node.
    lacks_data: bool,
    /// 0 for a running task, 1 for a starting task, 2 otherwise.
    health: u8,
    /// Number of the service's tasks on the same node, so that they stay spread. It is 0 for a task with
    /// data, so that the spread never decides between two such tasks.
    service_tasks: u32,
    /// Older tasks have lower ids.
    id: TaskId,
}

fn rank(context: &Context<'_>, task: &Task, changes: &ReconciliationBuilder) -> Rank {
    let has_data = has_started(task) && context.service.writes_data(task.template_version);
    let health = match task.status.state {
        TaskState::Running => 0,
        TaskState::Starting => 1,
        _ => 2,
    };
    let service_tasks = task.node.map_or(0, |node| {
        let tasks = context.state.find_load(node).map_or(0, |load| load.count_tasks(context.service.id));
        tasks.saturating_sub(changes.count_leaving_tasks(node))
    });
    Rank {
        lacks_data: !has_data,
        health,
        service_tasks: if has_data { 0 } else { service_tasks },
        id: task.id,
    }
}

fn may_have_started(context: &Context<'_>, task: &Task) -> bool {
    has_started(task) || context.state.is_last_attempt(task)
}

/// Returns whether a task is `Starting` or `Running`, or has ended.
fn has_started(task: &Task) -> bool {
    task.status.state >= TaskState::Starting
}
