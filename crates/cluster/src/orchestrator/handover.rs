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

/// Takes the next step in the table above. `leaving` are the tasks of the slot that have to leave their
/// nodes, and `remaining` are its other tasks that should run.
///
/// Returns `None` if the caller has to go on as usual: no leaving task may stay, or the task has to stop now.
pub(super) fn replace_successor_first(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    leaving: &[&Arc<Task>],
    remaining: &[&Arc<Task>],
    changes: &mut ReconciliationBuilder,
) -> Option<SlotResult> {
    let (staying, leaving_now): (Vec<_>, Vec<_>) =
        leaving.iter().copied().partition(|task| awaits_successor(context, task));
    let previous = staying.first()?;
    // The other leaving tasks cannot bridge the time until the successor runs, so they go at once.
    for task in leaving_now {
        lost_tasks::release_slot(context, task, changes);
    }
    // The successor is the most advanced of the remaining tasks.
    if let Some(successor) = remaining.iter().max_by_key(|task| task.status.state) {
        // `Pending` means that the scheduler has found no node for it, so waiting would block the drain.
        let must_stop_previous = matches!(successor.status.state, TaskState::Pending | TaskState::Running);
        if must_stop_previous {
            return None;
        }
        restart::run_waiting_tasks(context, slot, changes);
        return Some(SlotResult::Replacing);
    }
    // A newer task that has ended is a failed successor.
    if slot.unreplaced().any(|ended| ended.id > previous.id) {
        return match restart::replace_ended_task(context, slot, changes) {
            // The restart policy allows no further attempt.
            SlotResult::Finished => None,
            result => Some(result),
        };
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
    if context.state.level() < Level::DRAIN_HANDOVER || !matches!(service.spec.mode, Mode::Replicated { .. })
    {
        return false;
    }
    let is_serving = task.status.state == TaskState::Running && context.is_live(task);
    let node = task.node.and_then(|node| context.state.node(node));
    if !is_serving || !node.is_some_and(|node| node.must_release_tasks()) {
        return false;
    }
    let version = task.template_version;
    // A process that may start only once gets no successor, and a task whose shared namespaces are gone
    // cannot serve.
    !context.state.is_single_attempt(task)
        && !context.has_lost_namespaces(task)
        && service.starts_successor_first(version, context.successor_version(version))
}
