//! Moves a serving replica off its node as an update would replace it: within the service's `budget`, and in
//! its order. `restart` calls this before it would stop the task.
//!
//! ```text
//! no successor yet                    -> create one, if the budget allows it; the task stays
//! successor cannot take over yet      -> the task stays
//! successor has failed                -> retry by the restart policy; the task stays
//! successor can take over,
//!   or is no longer awaited           -> the caller stops the task, if the budget allows it
//! ```
//!
//! A task that uses the namespaces of another one stops before that owner, and its successor gets a node only
//! after the owner's. So in a paced drain it waits for the budget alone, and the two move as a pair.
//!
//! A drain that is not paced and a machine that shuts down ignore the budget. Their tasks wait for successors
//! only if the order is `start-first`.

use super::{
    budget::{self, Change},
    context::{Context, SlotTasks},
    lost_tasks,
    reconciliation::ReconciliationBuilder,
    replacement::{self, Prospect},
    restart::{self, SlotResult},
    rollout::can_take_over,
};
use std::sync::Arc;
use wharf_model::{
    DesiredState, Slot, Task, TaskState,
    planted_bugs::{self, Bug},
};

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
    let Some(&previous) = staying.last() else {
        return drop_unfit_successors(context, leaving, remaining, changes);
    };
    let version = context.successor_version(previous);
    // The other leaving tasks cannot bridge the time until the successor runs, so they go at once.
    let unfit = remaining.iter().copied().filter(|task| is_unfit_successor(context, task, version));
    let dropped: Vec<_> = leaving_now.into_iter().chain(unfit).collect();
    for task in &dropped {
        lost_tasks::release_slot(context, task, changes);
    }
    if !dropped.is_empty() {
        return Some(SlotResult::Replacing);
    }
    // The successor is the most advanced of the remaining tasks.
    let successor: Option<&Task> = remaining.iter().max_by_key(|task| task.status.state).map(|task| &***task);
    let follows_owner =
        context.is_in_paced_drain(previous) && !context.list_namespace_owners(previous).is_empty();
    if !follows_owner {
        if successor.is_none() && !has_failed_attempt(context, slot, previous, version) {
            create_successor(context, slot, previous, version, changes);
            return Some(SlotResult::Replacing);
        }
        if wait_for_successor(context, slot, previous, successor, changes) {
            return Some(SlotResult::Replacing);
        }
    }
    let may_stop = !is_paced(context, previous)
        || budget::take_to_stop(context, previous, successor, Change::Move, changes);
    (!may_stop).then_some(SlotResult::Replacing)
}

/// Frees the slot for a successor that can run, if a serving replica has to leave its node at once.
fn drop_unfit_successors(
    context: &Context<'_>,
    leaving: &[&Arc<Task>],
    remaining: &[&Arc<Task>],
    changes: &mut ReconciliationBuilder,
) -> Option<SlotResult> {
    let state = context.state;
    let is_released = |task: &Task| {
        task.node.and_then(|node| state.node(node)).is_some_and(|node| node.must_release_tasks())
            && is_replica_of_server(context, task)
            && replacement::is_serving(context, task)
            && !state.is_single_attempt(task)
    };
    let version = context.successor_version(leaving.iter().find(|task| is_released(task))?);
    let unfit = remaining.iter().find(|task| is_unfit_successor(context, task, version))?;
    lost_tasks::release_slot(context, unfit, changes);
    Some(SlotResult::Replacing)
}

/// Returns whether a task of an update would leave the slot empty, although a task of `version` could fill
/// it: the task has no node, or its update is paused.
fn is_unfit_successor(context: &Context<'_>, task: &Task, version: u64) -> bool {
    let is_held_up = task.status.state == TaskState::Pending
        || (context.is_paused() && task.status.state != TaskState::Running);
    is_held_up && task.template_version != version && !context.service.is_canary(task)
}

/// Returns whether a successor of this version has failed, so that the restart policy decides about the next.
fn has_failed_attempt(context: &Context<'_>, slot: &SlotTasks<'_>, previous: &Task, version: u64) -> bool {
    let is_attempt = |ended: &Task| {
        // Only a paced drain records when it has begun.
        let is_recent = if is_paced(context, previous) {
            replacement::is_failed_attempt(context, previous, ended)
        } else {
            ended.id > previous.id
        };
        is_recent && ended.template_version == version
    };
    slot.unreplaced().next().is_some_and(|ended| is_attempt(ended))
}

fn create_successor(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    previous: &Task,
    version: u64,
    changes: &mut ReconciliationBuilder,
) {
    if !changes.can_create_task() {
        changes.reconcile_at(context.service.id, context.now);
        return;
    }
    if is_paced(context, previous) && !budget::take_to_begin(context, slot.slot, changes) {
        return;
    }
    // The failures of an earlier change must not be taken for attempts of this one.
    for ended in slot.unreplaced() {
        changes.set_desired(ended, DesiredState::Shutdown);
    }
    let start = if context.state.starts_successor_first(previous, version) {
        context.choose_first_start(slot.slot)
    } else {
        restart::choose_start(context, slot)
    };
    changes.create_task(context.service.id, slot.slot, version, start);
}

/// Starts or restarts the successor while `previous` has to wait for it. Returns false if the wait is over.
fn wait_for_successor(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    previous: &Task,
    successor: Option<&Task>,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let open = replacement::find(context, slot);
    if open.as_ref().is_some_and(|open| open.prospect != Prospect::Awaited) {
        return false;
    }
    match successor {
        Some(successor) => {
            let is_delayed = successor.hold_until.is_some_and(|until| until > context.now);
            if open.is_none() || (can_take_over(context, successor, previous) && !is_delayed) {
                return false;
            }
            restart::run_waiting_tasks(context, slot, changes);
        }
        None if restart::replace_ended_task(context, slot, changes) == SlotResult::Finished => return false,
        None => {}
    }
    if let Some(open) = open {
        changes.reconcile_at(context.service.id, open.next_check);
    }
    true
}

/// Returns whether a task that has to leave its node does so within the budget: its drain is paced, or it is
/// only misplaced.
fn is_paced(context: &Context<'_>, task: &Task) -> bool {
    let node = task.node.and_then(|node| context.state.node(node));
    // Deliberate bug, which only tests activate.
    let keeps_pace = !planted_bugs::is_active(Bug::DrainTakesAll);
    node.is_some_and(|node| (node.is_paced() && keeps_pace) || !node.must_release_tasks())
}

/// Returns whether a task belongs to a replicated service, or to one that is becoming global.
fn is_replica_of_server(context: &Context<'_>, task: &Task) -> bool {
    matches!(task.slot, Slot::Replica(_)) && !context.service.spec.mode.is_job()
}

/// Returns whether a serving task has to leave its node, but may stay until its successor can take over.
pub(super) fn awaits_successor(context: &Context<'_>, task: &Task) -> bool {
    let state = context.state;
    let Some(node) = task.node.and_then(|node| state.node(node)) else { return false };
    // Unless it is paused, the rollout replaces the tasks that are only misplaced.
    let has_to_leave = node.must_release_tasks() || (context.is_paused() && context.cannot_stay(task));
    if !has_to_leave || !is_replica_of_server(context, task) || !replacement::is_serving(context, task) {
        return false;
    }
    // A process that may start only once gets no successor. A task cannot serve without its namespaces or its
    // data. And no successor starts while another writer of its directories is left.
    let goes_at_once = state.is_single_attempt(task)
        || context.has_lost_namespaces(task)
        || context.lacks_directory(task, node.id)
        || state.follows_other_writers(task);
    !goes_at_once
        && (is_paced(context, task) || state.starts_successor_first(task, context.successor_version(task)))
}
