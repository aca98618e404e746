//! Jobs: services whose tasks run until a number of them has completed, on any nodes or once on every node.
//! When its template changes, a job is executed again: each slot needs another completed task. The *current
//! execution* consists of the tasks since that change. Tasks of previous executions are removed.

use super::{
    context::{Context, SlotTasks},
    global, job_rollback,
    reconciliation::ReconciliationBuilder,
    restart,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{DesiredState, RolloutState, Service, Slot, Task, TaskState};
use wharf_replicated::state::dependency::{has_finished, updates_by_running};

/// Reconciles a job with `completions` slots, of which at most `concurrent` have a task at a time (0: all).
/// Free capacity goes first to the slots whose task has failed, and then to the slots that have not had a
/// task yet.
pub(super) fn reconcile_replicated(
    context: &Context<'_>,
    completions: u32,
    concurrent: u32,
    changes: &mut ReconciliationBuilder,
) {
    let mut slots: BTreeMap<Slot, SlotTasks<'_>> = context.slots().map(|slot| (slot.slot, slot)).collect();
    // Slots are numbered from 1, so these are the slots above `completions`.
    let surplus = slots.split_off(&Slot::Replica(completions.saturating_add(1)));
    global::remove_slots(surplus.into_values(), changes);
    let max_active = if concurrent == 0 { completions } else { concurrent };
    let has_job_started = has_current_execution_started(context);
    let mut active_slots = 0;
    let mut failed_slots = Vec::new();
    for slot in slots.values() {
        match SlotState::of(context, slot) {
            SlotState::Complete => stop_remaining_tasks(slot, changes),
            SlotState::Active => {
                active_slots += 1;
                restart::reconcile_slot(context, slot, changes);
            }
            SlotState::Failed => failed_slots.push(slot),
            SlotState::NotStarted => {}
        }
        remove_previous_executions(context, slot, has_job_started, changes);
    }
    for slot in failed_slots {
        // A slot that gets its next task only after a restart delay counts as active, too.
        if active_slots < max_active
            && restart::replace_ended_task(context, slot, changes) == restart::SlotResult::Replacing
        {
            active_slots += 1;
        }
    }
    for slot_id in (1..=completions).map(Slot::Replica) {
        if active_slots >= max_active {
            break;
        }
        let existing = slots.get(&slot_id);
        if existing.is_some_and(|slot| SlotState::of(context, slot) != SlotState::NotStarted) {
            continue;
        }
        if !changes.can_create_task() {
            // A reconciliation creates a limited number of tasks. The next one creates the others.
            changes.reconcile_at(context.service.id, context.now);
            break;
        }
        create_first_task(context, slot_id, existing, changes);
        active_slots += 1;
    }
    finish_rollout(context, changes);
}

/// Reconciles a job with one task on every suitable node.
pub(super) fn reconcile_global(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let mut slots: BTreeMap<Slot, SlotTasks<'_>> = context.slots().map(|slot| (slot.slot, slot)).collect();
    let has_job_started = has_current_execution_started(context);
    for node in context.state.nodes() {
        let slot_id = Slot::Node(node.id);
        let can_get_task = global::can_get_task(context, node);
        let existing = slots.remove(&slot_id);
        if context.service.skips_run_on(node) {
            // A rollback has restored the job, so it does not run again on nodes that existed at that time.
            if let Some(slot) = &existing {
                job_rollback::settle_slot(context, slot, changes);
            }
            continue;
        }
        let slot_state = existing.as_ref().map_or(SlotState::NotStarted, |slot| SlotState::of(context, slot));
        match (&existing, slot_state) {
            (Some(slot), SlotState::Complete) => stop_remaining_tasks(slot, changes),
            (Some(slot), SlotState::Active | SlotState::Failed) => {
                global::reconcile_node(context, slot, node, can_get_task, changes);
            }
            // In the remaining arms, the slot has not started the current execution.
            _ if !can_get_task => {}
            _ if changes.can_create_task() => create_first_task(context, slot_id, existing.as_ref(), changes),
            _ => changes.reconcile_at(context.service.id, context.now),
        }
        if let Some(slot) = &existing {
            remove_previous_executions(context, slot, has_job_started, changes);
        }
    }
    global::remove_slots(slots.into_values(), changes);
    finish_rollout(context, changes);
}

/// State of a job's slot in the current execution of the job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotState {
    /// A task has completed.
    Complete,
    /// A task runs or is to run.
    Active,
    /// All tasks have ended without completing.
    Failed,
    /// The slot has no task of this execution, but may have some of previous ones.
    NotStarted,
}

impl SlotState {
    fn of(context: &Context<'_>, slot: &SlotTasks<'_>) -> SlotState {
        let mut current = slot.tasks.iter().filter(|task| is_in_current_execution(context, task)).peekable();
        if current.peek().is_none() {
            return SlotState::NotStarted;
        }
        let mut is_active = false;
        for task in current {
            if task.status.state == TaskState::Complete {
                return SlotState::Complete;
            }
            is_active |= task.is_wanted();
        }
        if is_active { SlotState::Active } else { SlotState::Failed }
    }
}

/// Returns whether the last change of a job's template changed only placement rules.
fn has_only_new_rules(service: &Service) -> bool {
    let version = service.template_version;
    service.rollout.as_ref().is_some_and(|rollout| {
        rollout.to == version
            && rollout.from != version
            && service.has_equivalent_templates(rollout.from, version)
    })
}

/// Returns whether a task belongs to the current execution of the job. A change of the placement rules alone
/// does not execute the job again.
pub(super) fn is_in_current_execution(context: &Context<'_>, task: &Task) -> bool {
    let service = context.service;
    let version = service.template_version;
    let is_current = if has_only_new_rules(service) {
        survives_new_rules(context, task)
    } else {
        // A rollback uses an old version number again. Earlier tasks of this version belong to a previous
        // execution.
        task.template_version == version && task.created >= context.rollout_start(version)
    };
    is_current && task.desired != DesiredState::Remove
}

/// Returns whether a task still belongs to the current execution after a change of only the placement rules.
fn survives_new_rules(context: &Context<'_>, task: &Task) -> bool {
    if !context.current.is_equivalent_version(task.template_version) {
        return false;
    }
    // Each version with other settings has executed the job again, so the task must be newer than all of
    // them.
    let mut other_versions =
        context.service.templates.iter().filter(|(other, _)| !context.current.is_equivalent_version(**other));
    let is_newer = other_versions.all(|(_, template)| template.created <= task.created);
    // A task that has not ended must also meet the new rules. The exception is a process that may start only
    // once: nothing could replace it.
    is_newer && (task.is_final() || context.current.contains(task) || context.state.is_last_attempt(task))
}

/// Stops the remaining tasks of a completed slot.
pub(super) fn stop_remaining_tasks(slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    for task in slot.tasks.iter().filter(|task| !task.is_final()) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
}

/// Removes the tasks of previous executions from a slot. A running one may continue until the slot's
/// successor has a node, in these cases:
///
/// * No slot has started the current execution (`has_job_started` is false).
/// * The slot's successor exists, and waits for a node.
/// * The task's version differs only in placement rules, so it does the same work.
///
/// Otherwise other slots have started, and the successor may come much later because of `concurrent`. The
/// previous task is then removed, so that it does not run beside the new version.
fn remove_previous_executions(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    has_job_started: bool,
    changes: &mut ReconciliationBuilder,
) {
    type Tasks<'a> = Vec<&'a Arc<Task>>;
    let (current, previous): (Tasks<'_>, Tasks<'_>) =
        slot.tasks.iter().copied().partition(|task| is_in_current_execution(context, task));
    let has_placed_successor = current.iter().any(|task| task.node.is_some());
    let may_continue = |task: &Task| {
        !has_job_started
            || !current.is_empty()
            || context.current.is_equivalent_version(task.template_version)
    };
    for task in previous {
        if has_placed_successor || task.status.state != TaskState::Running || !may_continue(task) {
            changes.set_desired(task, DesiredState::Remove);
        }
    }
}

/// Returns whether any task of the current execution has a node.
fn has_current_execution_started(context: &Context<'_>) -> bool {
    let mut tasks = context.state.tasks_of(context.service.id);
    tasks.any(|task| task.node.is_some() && is_in_current_execution(context, task))
}

/// Creates the first task of the current execution in a slot. `existing` contains the tasks of previous
/// executions, if there are any.
fn create_first_task(
    context: &Context<'_>,
    slot_id: Slot,
    existing: Option<&SlotTasks<'_>>,
    changes: &mut ReconciliationBuilder,
) {
    let start = existing
        .map_or_else(|| context.choose_first_start(slot_id), |slot| restart::choose_start(context, slot));
    changes.create_task(context.service.id, slot_id, context.service.template_version, start);
}

/// Completes the rollout of a job. Jobs need no gradual update, because all slots start again with the new
/// template. If the update causes a run, the rollout ends with the verdict on that run.
pub(super) fn finish_rollout(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let Some(rollout) = &context.service.rollout else { return };
    let ends_with_run = updates_by_running(context.state, context.service);
    let state = match rollout.state {
        RolloutState::Updating if ends_with_run && context.state.awaits_verdict(context.service) => return,
        // A later attempt has succeeded.
        RolloutState::Paused if ends_with_run && has_finished(context.state, context.service) => {
            RolloutState::Completed
        }
        RolloutState::Updating => RolloutState::Completed,
        RolloutState::RollingBack => RolloutState::RolledBack,
        _ => return,
    };
    let message = if state == RolloutState::RolledBack {
        // An automatic rollback keeps its reason. The message is empty if a user requested the rollback.
        &*rollout.message
    } else if context.service.spec.has_runs() {
        "the next run uses this version"
    } else if context.service.skips_run() {
        "a rollback does not run the job again"
    } else if has_only_new_rules(context.service) {
        "only placement rules changed, so completed tasks do not run again"
    } else if ends_with_run {
        ""
    } else {
        "the job starts a new run"
    };
    changes.set_rollout(context.service.id, rollout.to, state, message);
}
