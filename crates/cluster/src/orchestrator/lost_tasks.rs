//! Tasks on nodes that are down. Such a node may still run its tasks, and may return with them. Until then, a
//! successor fills the slot of each lost task. When the node is ready again, one of the two is kept.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
};
use crate::{
    ids::TaskId,
    level::Level,
    model::{DesiredState, NodeState, Task, TaskState},
};
use std::sync::Arc;

/// Takes the slot from a task that cannot stay on its node. If the node is down and may return with the task,
/// the task is marked as lost. Otherwise it is stopped. That includes tasks that had not started: their agent
/// would start them later, beside their successors. The last attempt of a slot gets no successor, so it may
/// still start.
pub(super) fn release_slot(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) {
    let is_on_lost_node = task.node.is_some_and(|node| !context.is_reachable(node));
    let may_return = is_on_lost_node && may_have_started(context, task) && !context.must_leave_node(task);
    // Below feature level 4, some controllers do not know lost tasks.
    if may_return && context.state.level() >= Level::FOURTH {
        changes.mark_lost(task);
    } else if task.desired == DesiredState::Ready && context.state.is_single_attempt(task) {
        // After `Shutdown`, its record would no longer show that it was never allowed to start.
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
    let present: Vec<&Arc<Task>> = slot.wanted().collect();
    let has_same_settings = |task: &Task, other: &Task| {
        context.service.has_equivalent_templates(task.template_version, other.template_version)
    };
    let is_up_to_date =
        |task: &Task| present.is_empty() || present.iter().any(|other| has_same_settings(other, task));
    let is_successor = |task: &Task| returned.iter().any(|previous| has_same_settings(previous, task));
    let competing_returned = returned.iter().copied().filter(|task| is_up_to_date(task));
    let competing_successors = present.iter().copied().filter(|task| is_successor(task));
    let best = competing_returned
        .chain(competing_successors)
        .filter(|task| !context.cannot_stay(task))
        .min_by_key(|task| rank(context, task, changes));
    let is_best = |task: &Task| best.is_some_and(|best| best.id == task.id);
    for task in returned.iter().filter(|task| !is_best(task)) {
        stop_task(context, task, changes);
    }
    if let Some(kept) = best.filter(|best| best.lost) {
        for task in present.iter().filter(|task| has_same_settings(task, kept)) {
            stop_task(context, task, changes);
        }
        changes.unmark_lost(kept);
    }
    true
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
    /// Tasks of the service on the same node; 0 for a task with data.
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

fn has_started(task: &Task) -> bool {
    task.status.state >= TaskState::Starting
}
