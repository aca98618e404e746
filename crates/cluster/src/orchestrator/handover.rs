//! Moves a task off a node without downtime, if the node is drained or shuts down and the service's update
//! order is `start-first`. `restart` calls this before it would stop the task.
//!
//! ```text
//! no successor yet                 -> create one; the task stays
//! successor is starting            -> the task stays
//! successor has failed             -> retry by the restart policy; the task stays while attempts are left
//! successor runs, or has no node   -> the caller stops the task
//! ```

use super::{
    context::{Context, SlotTasks},
    lost_tasks,
    reconciliation::ReconciliationBuilder,
    restart::{self, SlotResult},
};
use crate::{
    level::Level,
    model::{Mode, Task, TaskState},
};
use std::sync::Arc;

/// Continues to replace a task that stays until its successor runs. Returns `None` if the slot has no such
/// task, or if it has to stop now: its successor runs, or cannot run on any node, or has failed as often as
/// the restart policy allows. `leaving` are the tasks of the slot that have to leave their nodes, and
/// `remaining` the others.
pub(super) fn replace_successor_first(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    leaving: &[&Arc<Task>],
    remaining: &[&Arc<Task>],
    changes: &mut ReconciliationBuilder,
) -> Option<SlotResult> {
    let (staying, leaving): (Vec<_>, Vec<_>) =
        leaving.iter().copied().partition(|task| awaits_successor(context, task));
    let previous = staying.first()?;
    // Tasks that do not run yet are of no use until then.
    leaving.into_iter().for_each(|task| lost_tasks::release_slot(context, task, changes));
    if let Some(successor) = remaining.iter().max_by_key(|task| task.status.state) {
        // The scheduler has found no node for a task that is `pending`.
        let must_stop = matches!(successor.status.state, TaskState::Pending | TaskState::Running);
        if must_stop {
            return None;
        }
        restart::run_waiting_tasks(context, slot, changes);
        return Some(SlotResult::Replacing);
    }
    if slot.unreplaced().any(|ended| ended.id > previous.id) {
        let result = restart::replace_ended_task(context, slot, changes);
        return (result != SlotResult::Finished).then_some(result);
    }
    // Only a limited number of tasks moves to other nodes in each interval.
    if changes.take_move(|| context.count_remaining_moves()) {
        let version = context.successor_version(previous.template_version);
        changes.create_task(context.service.id, slot.slot, version, context.choose_first_start(slot.slot));
    } else {
        changes.reconcile_at(context.service.id, context.now.plus(context.limits.move_interval));
    }
    Some(SlotResult::Replacing)
}

/// Returns whether a running task has to leave its node, but may stay until its successor runs.
pub(super) fn awaits_successor(context: &Context<'_>, task: &Task) -> bool {
    let service = context.service;
    // Below feature level 5, the state machine accepts no second task of the same template in a slot.
    if context.state.level() < Level::FIFTH || !matches!(service.spec.mode, Mode::Replicated { .. }) {
        return false;
    }
    let is_serving = task.status.state == TaskState::Running && context.is_live(task);
    let node = task.node.and_then(|node| context.state.node(node));
    if !is_serving || !node.is_some_and(|node| node.must_release_tasks()) {
        return false;
    }
    let version = task.template_version;
    !context.state.is_single_attempt(task)
        && !context.has_lost_namespaces(task)
        && service.starts_successor_first(version, context.successor_version(version))
}
