//! Ensures that slots have a task: replaces tasks that cannot stay on their node, restarts ended tasks by the
//! restart policy, and lets prepared tasks (desired state `Ready`) run when their turn has come. A lost task
//! is one whose slot was taken away because its node is down. It may still run there.
//!
//! The `wanted` tasks of a slot should run and have not ended. The `unreplaced` ones have ended by
//! themselves, and have no successor yet. A *last attempt* is a task whose process may start at most once,
//! and may have started. It gets no successor.

use super::{
    backoff,
    context::{Context, SlotTasks},
    first_writes, handover, lost_tasks, node_trouble,
    reconciliation::{ReconciliationBuilder, Start},
    stop_order,
};
use std::{sync::Arc, time::Duration};
use wharf_model::{
    DesiredState, MAX_COUNTED_RESTARTS, RestartCondition, RestartPolicy, Task, TaskState,
    ids::{NodeId, Timestamp},
};

/// Result of reconciling a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotResult {
    /// The slot has a task.
    HasTask,
    /// The slot gets another task, now or later.
    Replacing,
    /// The task has ended and is not replaced.
    Finished,
}

/// Ensures that a slot has a task. The first case that applies is handled:
///
/// 1. A lost task has returned with its node: one task keeps the slot.
/// 2. A task has to leave its node: it waits for its dependents, hands over to a successor, or is replaced at
///    once.
/// 3. The slot has no wanted task: the restart policy decides.
/// 4. Otherwise, a prepared task starts when its turn has come.
pub(super) fn reconcile_slot(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> SlotResult {
    if lost_tasks::resolve_returned_tasks(context, slot, changes) {
        return SlotResult::Replacing;
    }
    let must_leave = |task: &Task| context.cannot_stay(task) || node_trouble::is_stuck(context, task);
    let (leaving, remaining): (Vec<_>, Vec<_>) = slot.wanted().partition(|task| must_leave(task));
    // On a drained node, tasks that depend on these stop first.
    if let Some(delay) = leaving.iter().find_map(|task| stop_order::find_drain_delay(context, task)) {
        delay.reconcile_afterwards(context, changes);
        return SlotResult::Replacing;
    }
    // A task on a drained node may serve until its successor can take over.
    if let Some(result) = handover::replace_successor_first(context, slot, &leaving, &remaining, changes) {
        return result;
    }
    if !leaving.is_empty() {
        replace_leaving_tasks(context, slot, &leaving, &remaining, changes);
        return SlotResult::Replacing;
    }
    if remaining.is_empty() {
        return replace_ended_task(context, slot, changes);
    }
    run_waiting_tasks(context, slot, changes);
    SlotResult::HasTask
}

/// Takes the slot from the `leaving` tasks, and creates a successor unless a `remaining` task fills the slot.
fn replace_leaving_tasks(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    leaving: &[&Arc<Task>],
    remaining: &[&Arc<Task>],
    changes: &mut ReconciliationBuilder,
) {
    let Some(oldest) = leaving.first() else { return };
    // Many nodes can fail at the same time, so only a limited number of their tasks moves in each interval.
    if oldest.node.is_some_and(|node| has_failed(context, node))
        && !changes.take_move(|| context.count_remaining_moves())
    {
        changes.reconcile_at(context.service.id, context.now.plus(context.limits.move_interval));
        return;
    }
    for task in leaving {
        lost_tasks::release_slot(context, task, changes);
    }
    let version = context.successor_version(oldest);
    if remaining.is_empty() && !context.has_had_last_attempt(slot, version) {
        // If the task was still waiting for its restart delay, the successor waits for the rest of it.
        let hold_until =
            oldest.hold_until.filter(|until| *until > context.now && !is_return(context, oldest, version));
        let start = choose_delayed_start(context, slot, hold_until);
        changes.create_task(context.service.id, slot.slot, version, start);
    }
}

/// Returns whether the slot of `previous` returns to the last good version, which has not earned its delay.
fn is_return(context: &Context<'_>, previous: &Task, version: u64) -> bool {
    !context.service.has_equivalent_templates(previous.template_version, version)
        && context.is_update_held()
        && context.find_good_version(previous.slot) == Some(version)
}

/// Returns whether a node is down, has left or shuts down.
fn has_failed(context: &Context<'_>, node: NodeId) -> bool {
    !context.is_reachable(node) || context.state.node(node).is_some_and(|node| node.description.shutting_down)
}

/// Creates the next task in a slot without a task, or keeps a lost task whose node has returned.
pub(super) fn replace_ended_task(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> SlotResult {
    // Jobs and global services call this function directly, without `reconcile_slot`.
    if lost_tasks::resolve_returned_tasks(context, slot, changes) {
        return SlotResult::Replacing;
    }
    let Some(latest) = slot.tasks.last() else { return SlotResult::Finished };
    // The oldest ended task had the slot. Later tasks may have been failed attempts to replace it.
    let first_ended = slot.unreplaced().next();
    // During a rollout, the successor has the same template version as the task that had the slot.
    let version = context.successor_version(first_ended.unwrap_or(latest));
    if context.has_had_last_attempt(slot, version) {
        return SlotResult::Finished;
    }
    let start_time = match first_ended {
        Some(ended) => match next_start_time(context, slot, ended) {
            Some(_) if is_return(context, ended, version) => context.now,
            Some(time) => time,
            None => return SlotResult::Finished,
        },
        // No task ended by itself, so there is no restart delay.
        None => context.now,
    };
    // If the last task failed during its preparation, the next preparation is delayed as well.
    let preparation_time =
        slot.unreplaced().last().and_then(|ended| backoff::find_next_preparation_time(slot, ended));
    if let Some(later) = preparation_time.filter(|time| *time > context.now) {
        changes.reconcile_at(context.service.id, later);
        return SlotResult::Replacing;
    }
    // One reconciliation creates only a limited number of tasks. The next one creates the others.
    if !changes.can_create_task() {
        changes.reconcile_at(context.service.id, context.now);
        return SlotResult::Replacing;
    }
    let hold_until = (start_time > context.now).then_some(start_time);
    // This desired state marks an ended task as replaced.
    for ended in slot.unreplaced() {
        changes.set_desired(ended, DesiredState::Shutdown);
    }
    let start = choose_delayed_start(context, slot, hold_until);
    changes.create_task(context.service.id, slot.slot, version, start);
    SlotResult::Replacing
}

/// Returns when a new task may run: at once, or after the end of the slot's other tasks.
pub(super) fn choose_start(context: &Context<'_>, slot: &SlotTasks<'_>) -> Start {
    choose_delayed_start(context, slot, /* not_before */ None)
}

/// Returns when a new task may run: at once, or after `not_before` and the end of the slot's other tasks.
fn choose_delayed_start(context: &Context<'_>, slot: &SlotTasks<'_>, not_before: Option<Timestamp>) -> Start {
    // A task on a node that is down may still run. If it writes data, it depends on the successor's node
    // whether both may run. The successor has no node yet, so it is only prepared for now.
    let may_write = |task: &Task| !task.is_final() && context.service.writes_data(task.template_version);
    let is_occupied = slot.tasks.iter().any(|task| context.is_live(task) || may_write(task));
    // A task of a removed service with the same name may still write too.
    let is_free = !is_occupied && context.choose_first_start(slot.slot) == Start::Now;
    if is_free && not_before.is_none() { Start::Now } else { Start::Later { not_before } }
}

/// Lets prepared tasks run if their time has come and no other task of the slot has to end first.
pub(super) fn run_waiting_tasks(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) {
    for task in slot.wanted().filter(|task| task.desired == DesiredState::Ready) {
        if let Some(until) = task.hold_until.filter(|until| *until > context.now) {
            changes.reconcile_at(context.service.id, until);
            continue;
        }
        // Its successor gets a version that fits the data.
        if context.state.is_outdated(context.service, task.template_version) {
            changes.set_desired(task, DesiredState::Shutdown);
        }
        if context.state.is_held_back(context.service, task.template_version)
            || first_writes::delay_start(context, task, changes)
        {
            continue;
        }
        // Only one task of a slot is let run. A task without a node may never get one, so it leaves the turn
        // to a task of its slot that has a node.
        let leaves_turn = task.node.is_none() && slot.wanted().any(|other| other.node.is_some());
        if !leaves_turn && context.state.find_task_wait(task).is_none() {
            changes.set_desired(task, DesiredState::Running);
        }
    }
}

/// Returns the earliest start of a successor of `ended`, or `None` if the restart policy allows no successor.
pub(super) fn next_start_time(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    ended: &Task,
) -> Option<Timestamp> {
    let template = context.template(ended.template_version)?;
    let policy = &template.restart;
    let completed = ended.status.state == TaskState::Complete;
    if context.state.is_last_attempt(ended) {
        return None;
    }
    // If the node caused the end, the restart policy and its delay do not apply. An orphaned task is replaced
    // at once, and after trouble such as a full disk, only the backoff applies.
    if ended.status.state == TaskState::Orphaned {
        return Some(context.now);
    }
    if node_trouble::has_caused_end(context, ended) {
        let policy_delay = Duration::ZERO;
        return Some(ended.status.since.plus(backoff::find_restart_delay(slot, ended, policy_delay)));
    }
    let is_restarted = match policy.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure if completed => context.service.spec.always_restarts_with(template),
        RestartCondition::OnFailure => !(has_ended_its_work(ended) && context.state.runs_once(ended)),
        RestartCondition::Any => !(completed && context.service.spec.mode.is_job()),
    };
    if !is_restarted || has_used_all_attempts(context, slot, ended, policy) {
        return None;
    }
    let delay = backoff::find_restart_delay(slot, ended, policy.delay.to_duration());
    Some(ended.status.since.plus(delay))
}

/// Returns whether the program of a task has run, and neither a health check nor its machine has stopped it.
fn has_ended_its_work(task: &Task) -> bool {
    let status = &task.status;
    status.has_started() && !status.unhealthy && !status.hindrances.ended_with_machine
}

/// Returns whether the slot of `ended` has had the policy's `max_attempts` restarts within its `window`.
fn has_used_all_attempts(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    ended: &Task,
    policy: &RestartPolicy,
) -> bool {
    let Some(max_attempts) = policy.max_attempts.filter(|max| *max <= MAX_COUNTED_RESTARTS) else {
        return false;
    };
    // A rollback uses a template again, and then starts a new count.
    let rollout_start = context.rollout_start(ended.template_version);
    let attempts = slot.tasks.iter().filter(|task| {
        let is_attempt = task.template_version == ended.template_version
            && task.created >= rollout_start
            && ended_by_itself(task)
            && !task.status.node_trouble;
        let is_in_window = policy.window.is_zero()
            || ended.status.since.duration_since(task.status.since) < policy.window.to_duration();
        is_attempt && is_in_window
    });
    // The first attempt was no restart, so one more attempt than `max_attempts` is allowed.
    attempts.count() > max_attempts as usize
}

/// Returns whether a task ended without being asked to.
pub(super) fn ended_by_itself(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}
