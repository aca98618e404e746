//! Rollouts: moves a limited number of slots at a time from the old template to the new one, watches the new
//! tasks, and pauses or rolls back when too many of them fail.
//!
//! The `wanted` tasks of a slot should run and have not ended. The `unreplaced` ones have ended by
//! themselves. `context.current` contains the tasks that match the current template. The desired state
//! `Shutdown` stops a task, or marks an ended one as replaced.
//!
//! # States
//!
//! ```text
//!  new template --> Updating -- all slots are updated --> Completed
//!                      |
//!                      +-- too many failures, and no rollback --> Paused
//!                      | too many failures, and its release is rolled back
//!                      v
//!  undo ---------> RollingBack -- all slots are restored --> RolledBack
//!                      |
//!                      +-- too many failures --> RollbackPaused
//! ```
//!
//! A paused rollout completes if all slots come to work with the new template after all.
//!
//! A new template or an undo starts a new rollout from any state. An update also pauses if its rollback is
//! impossible: its author may not run the previous template, or a port or network of that template is gone.
//!
//! This module proposes the transitions, and `handlers/services.rs` applies them. The progress of each slot
//! is not stored. `progress` derives it from the slot's tasks, so a new leader continues where the last
//! leader stopped.

mod progress;

pub(super) use progress::find_trial_end;

use super::{
    backoff,
    budget::{self, Change},
    context::{Context, SlotTasks},
    first_writes, handover,
    rebalanced::{SlotMove, continue_move},
    reconciliation::{ReconciliationBuilder, Start},
    restart::{self, SlotResult},
    verdict,
};
use progress::{SlotProgress, find_slot_progress};
use std::sync::Arc;
use wharf_model::{
    DesiredState, FailureAction, Rollout, RolloutState, Slot, Task, TaskState,
    ids::{Millis, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_replicated::state::dependency;

/// Shortest time for which the tasks of a paused rollout have to run before it counts as repaired. A task
/// that keeps crashing also runs for a moment, and `monitor` may be 0.
const MIN_REPAIR_MONITOR: Millis = Millis::from_secs(5);

/// Slot after its orchestrator has reconciled it.
pub(super) struct ReconciledSlot<'a> {
    pub(super) slot: SlotTasks<'a>,
    pub(super) result: SlotResult,
    /// False if no task of the new template could run in the slot now, because its node is down or cordoned,
    /// for example. The rollout completes without such slots.
    pub(super) can_update: bool,
}

/// Continues the service's rollout, and starts to update slots whose tasks have an older template.
/// `has_all_tasks` is false while the service has too few slots, or slots that wait for a task: the rollout
/// does not complete then.
pub(super) fn continue_rollout(
    context: &Context<'_>,
    slots: &[ReconciledSlot<'_>],
    has_all_tasks: bool,
    changes: &mut ReconciliationBuilder,
) {
    add_monitored_slots(context, slots, changes);
    for reconciled in slots {
        stop_replaced_tasks(context, &reconciled.slot, changes);
    }
    if context.is_paused() {
        if has_all_tasks {
            complete_repaired_rollout(context, slots, changes);
        }
        return;
    }
    let active = context.service.rollout.as_ref().filter(|rollout| rollout.state.is_active());
    if active.is_some()
        && let Some(message) = progress::find_failure(context, slots)
        && handle_failure(context, &message, changes)
    {
        return;
    }

    if active.is_some()
        && let Some(deadline) = progress::find_next_health_deadline(context, slots)
    {
        changes.reconcile_at(context.service.id, deadline);
    }

    if active.is_some() && awaits_dependencies(context, slots) {
        return;
    }

    let RolloutProgress { slots_in_progress, outdated, are_all_done } =
        continue_slots(context, slots, changes);
    start_outdated_slots(context, outdated, &slots_in_progress, changes);
    if has_all_tasks
        && are_all_done
        && let Some(rollout) = active
    {
        complete_rollout(context, rollout, slots, changes);
    }
}

/// Lets the slots whose new task has not run for the time of a batch use the budget. Successors that have
/// waited for nodes can get them together, and would otherwise follow each other without that time.
fn add_monitored_slots(
    context: &Context<'_>,
    slots: &[ReconciledSlot<'_>],
    changes: &mut ReconciliationBuilder,
) {
    if context.update_config().batch_time().is_zero() {
        return;
    }
    for reconciled in slots.iter().filter(|reconciled| reconciled.can_update) {
        if let SlotProgress::InProgress { until: Some(_) } = find_slot_progress(context, reconciled) {
            budget::add_monitored_slot(context, reconciled.slot.slot, changes);
        }
    }
}

/// Progress of all slots that can be updated.
struct RolloutProgress<'a> {
    /// Slots of the present batch.
    slots_in_progress: Vec<Slot>,
    outdated: Vec<OutdatedSlot<'a>>,
    /// True if the rollout has nothing left to do in any slot.
    are_all_done: bool,
}

/// Slot whose update has not begun.
struct OutdatedSlot<'a> {
    slot: &'a SlotTasks<'a>,
    /// True if its old task is running.
    is_running: bool,
}

/// Sums up the progress of the slots, and retries their failed replacements.
fn continue_slots<'a>(
    context: &Context<'_>,
    slots: &'a [ReconciledSlot<'a>],
    changes: &mut ReconciliationBuilder,
) -> RolloutProgress<'a> {
    let mut slots_in_progress = Vec::new();
    let mut outdated = Vec::new();
    let mut are_all_done = true;
    for reconciled in slots.iter().filter(|reconciled| reconciled.can_update) {
        match find_slot_progress(context, reconciled) {
            // `Exhausted`: the old task continues, because new ones failed as often as the restart policy
            // allows.
            SlotProgress::Updated | SlotProgress::Exhausted => continue,
            SlotProgress::InProgress { until } => {
                slots_in_progress.push(reconciled.slot.slot);
                if let Some(until) = until {
                    changes.reconcile_at(context.service.id, until);
                }
            }
            // A task is being replaced, for example after a failure, or waits for a node. Other slots are
            // updated meanwhile.
            SlotProgress::Retrying | SlotProgress::AwaitingNode => {}
            SlotProgress::CanRetry { at } => retry_replacement(context, &reconciled.slot, at, changes),
            SlotProgress::Outdated { is_running } => {
                outdated.push(OutdatedSlot { slot: &reconciled.slot, is_running });
            }
        }
        are_all_done = false;
    }
    RolloutProgress { slots_in_progress, outdated, are_all_done }
}

/// Begins the update of as many outdated slots as the parallelism allows. A slot that serves also waits for
/// the other changes that use the budget.
fn start_outdated_slots(
    context: &Context<'_>,
    mut outdated: Vec<OutdatedSlot<'_>>,
    slots_in_progress: &[Slot],
    changes: &mut ReconciliationBuilder,
) {
    let stop_together =
        outdated.iter().any(|outdated| outdated.slot.wanted().any(|task| must_stop_together(context, task)))
            || (!outdated.is_empty() && context.is_swapping_data());
    let parallelism = if stop_together { usize::MAX } else { context.service.parallelism() };
    let free = parallelism.saturating_sub(slots_in_progress.len());
    if free == 0 || outdated.is_empty() {
        return;
    }
    let mut used = budget::list_used_slots(context, changes);
    used.extend(slots_in_progress);
    // Slots without a running task come first, because their replacement interrupts no task.
    outdated.sort_by_key(|outdated| (outdated.is_running, outdated.slot.slot));
    for next in outdated.into_iter().take(free) {
        used.insert(next.slot.slot);
        if next.is_running && used.len() > parallelism {
            budget::wait(context, changes);
            break;
        }
        // The number of tasks that are created at a time is limited. The next reconciliation creates the
        // rest.
        if !changes.can_create_task() {
            changes.reconcile_at(context.service.id, context.now);
            break;
        }
        start_replacement(context, next.slot, changes);
    }
}

/// Returns whether no new task can start before this old task, and all like it, have left their data.
fn must_stop_together(context: &Context<'_>, old: &Task) -> bool {
    context.state.blocks_own_dependency(old) || first_writes::are_all_misplaced(context, old)
}

/// Returns whether a rollout must not begin yet, because its dependencies are updated first. No running task
/// is stopped for a new task that would only wait for them, unless they need its data.
fn awaits_dependencies(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> bool {
    // The rollback of an update that has not begun replaces no task, and so needs no dependency.
    let mut tasks = slots.iter().flat_map(|reconciled| reconciled.slot.wanted());
    if context.service.is_rolling_back() && tasks.all(|task| context.current.contains(task)) {
        return false;
    }
    let mut tasks = slots.iter().flat_map(|reconciled| reconciled.slot.wanted());
    !progress::has_started(context, slots)
        && dependency::find_unmet(context.state, context.service).is_some()
        && !tasks.any(|task| context.state.blocks_own_dependency(task))
}

/// Stops the tasks of a slot that are no longer needed, so that one remains. During an update, a slot has a
/// task with the old template and one with the new template. If the service is changed again during the
/// update, it can have several of each. Only the most advanced new task is kept, and the old tasks stop when
/// it can take over. Without a new task, the most advanced old task is kept.
pub(super) fn stop_replaced_tasks(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) {
    // A rebalancing also gives a slot two tasks, and decides by itself which one stops.
    if continue_move(context, slot, changes) == SlotMove::InProgress {
        return;
    }
    // A task that serves on a drained node until its successor can take over is left to `handover`.
    let wanted = slot.wanted().filter(|task| !handover::awaits_successor(context, task));
    let (new_tasks, old_tasks): (Vec<_>, Vec<_>) = wanted.partition(|task| context.current.contains(task));
    let Some(new) = keep_most_advanced(context, new_tasks, changes) else {
        // The most advanced old task continues until the slot is updated.
        keep_most_advanced(context, old_tasks, changes);
        return;
    };
    let is_running = |task: &&Arc<Task>| task.status.state == TaskState::Running;
    if old_tasks.is_empty() && blocks_restart(context, slot, new) {
        // The update of the slot begins again once the old task has its successor.
        changes.set_desired(new, DesiredState::Shutdown);
        return;
    }
    if context.is_paused() && new.desired == DesiredState::Ready && old_tasks.iter().any(is_running) {
        // The rollout is paused, so the running task is kept, and the new one does not replace it.
        changes.set_desired(new, DesiredState::Shutdown);
        return;
    }
    for old in old_tasks {
        if can_take_over(context, new, old)
            && (must_stop_together(context, old)
                || budget::take_to_stop(context, old, Some(&**new), Change::Update, changes)
                || context.is_swapping_data())
        {
            changes.set_desired(old, DesiredState::Shutdown);
        }
    }
    if new.status.state == TaskState::Running {
        // Earlier tasks that ended are now replaced, so they cause no restart.
        for ended in slot.unreplaced().filter(|task| task.id < new.id) {
            changes.set_desired(ended, DesiredState::Shutdown);
        }
    }
}

/// Returns whether the old task of a slot has crashed while `new` could not start. The slot would stay empty
/// for as long as that lasts.
fn blocks_restart(context: &Context<'_>, slot: &SlotTasks<'_>, new: &Task) -> bool {
    let service = context.service;
    let is_restarted = |ended: &Task| {
        ended.id < new.id
            && ended.status.running.is_some()
            && context.successor_version(ended) != new.template_version
            && restart::next_start_time(context, slot, ended).is_some()
    };
    let lacks_node = new.status.state == TaskState::Pending
        && service.has_open_update()
        && !service.waits.contains(&new.template_version);
    (lacks_node || context.state.awaits_point(service))
        && slot.unreplaced().next().is_some_and(|ended| is_restarted(ended))
}

/// Returns whether `old` may stop for `new`. With start-first, `new` must be running. With stop-first, it
/// must have a node and be prepared, unless `old` has no node either. If `new` fits on no node because `old`
/// occupies the resources, the scheduler stops `old`.
pub(super) fn can_take_over(context: &Context<'_>, new: &Task, old: &Task) -> bool {
    // Deliberate bug, which only tests activate.
    if planted_bugs::is_active(Bug::StoppedWithoutReplacement) {
        return true;
    }
    if context.state.awaits_point(context.service) {
        return false;
    }
    // The new task gets no node before then.
    if must_stop_together(context, old) {
        return true;
    }
    if context.state.starts_successor_first(old, new.template_version) {
        return new.status.state == TaskState::Running;
    }
    // The old task stops first. If it has a node, or is a restart that is about to get one, the new task must
    // be prepared (`Ready` or later) by then.
    let is_restart = || {
        let mut tasks = context.state.slot_tasks(old.service, old.slot);
        old.status.state == TaskState::New && tasks.any(|task| task.status.running.is_some())
    };
    (old.node.is_none() && !is_restart()) || new.status.state >= TaskState::Ready
}

/// Returns the most advanced of `tasks`, and stops the others. Among equals, the latest wins. A canary (a
/// task of a version that is still being tested) loses against any other task, because it gets few requests
/// or none.
fn keep_most_advanced<'a>(
    context: &Context<'_>,
    mut tasks: Vec<&'a Arc<Task>>,
    changes: &mut ReconciliationBuilder,
) -> Option<&'a Arc<Task>> {
    tasks.sort_by_key(|task| (!context.service.is_canary(task), task.status.state, task.id));
    let most_advanced = tasks.pop();
    for task in tasks {
        changes.set_desired(task, DesiredState::Shutdown);
    }
    most_advanced
}

/// Creates the task that moves a slot to the new template. The most advanced existing task continues until
/// the new one can take over.
fn start_replacement(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    let service = context.service;
    let old = keep_most_advanced(context, slot.wanted().collect(), changes);
    // With start-first, the new task waits only for tasks of a removed service with the same name. Otherwise
    // it also waits for the end of the slot's old task.
    let start = match old {
        Some(old) if service.starts_successor_first(old.template_version, service.template_version) => {
            context.choose_first_start(slot.slot)
        }
        _ => restart::choose_start(context, slot),
    };
    // An interrupted task may start only once, and was lost or stopped before it ended. If it returned with
    // its node after the new task has ended, the slot would be updated again, and the new process would run
    // twice. So it is stopped for good.
    let interrupted = slot.tasks.iter().copied().filter(|task| context.state.is_interrupted(task));
    for task in slot.unreplaced().chain(interrupted) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
    changes.create_task(service.id, slot.slot, service.template_version, start);
}

/// Creates another new task in a slot whose old task continues because the last new one failed. `start_time`
/// is the earliest start that the restart policy allows.
fn retry_replacement(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    start_time: Timestamp,
    changes: &mut ReconciliationBuilder,
) {
    let target = context.service.template_version;
    // If the last attempt failed during its preparation, the next one is not even created before its backoff
    // ends.
    let last = slot.unreplaced().filter(|task| task.template_version == target).last();
    let preparation_time = last.and_then(|ended| backoff::find_next_preparation_time(slot, ended));
    if let Some(later) = preparation_time.filter(|time| *time > context.now) {
        changes.reconcile_at(context.service.id, later);
        return;
    }
    for failed in slot.unreplaced().filter(|task| task.template_version == target) {
        changes.set_desired(failed, DesiredState::Shutdown);
    }
    let start = if start_time > context.now {
        Start::Later { not_before: Some(start_time) }
    } else {
        restart::choose_start(context, slot)
    };
    changes.create_task(context.service.id, slot.slot, target, start);
}

/// Reacts to too many failed tasks: pauses the rollout, rolls its release back, or ignores them. Returns
/// whether the rollout stops.
pub(super) fn handle_failure(
    context: &Context<'_>,
    message: &str,
    changes: &mut ReconciliationBuilder,
) -> bool {
    // Nobody watches an automatic image update, and canaries exist so that a failing version can be given up.
    let stops = context.update_config().failure_action != FailureAction::Continue
        || context.service.is_installing_image()
        || context.service.runs_canary();
    if stops {
        verdict::fail(context, message, changes);
    }
    stops
}

/// Completes a paused rollout once every slot has run the new template for the `monitor` time since the
/// pause, for example because somebody has repaired the data. While an old task remains, a user decides.
fn complete_repaired_rollout(
    context: &Context<'_>,
    slots: &[ReconciledSlot<'_>],
    changes: &mut ReconciliationBuilder,
) {
    let Context { state, service, now, .. } = *context;
    let Some(rollout) = &service.rollout else { return };
    if service.runs_canary() || dependency::is_one_shot(state, service) {
        return;
    }
    let find_start = |reconciled: &ReconciledSlot<'_>| {
        let mut wanted = reconciled.slot.wanted();
        let task = wanted.next().filter(|_| wanted.next().is_none())?;
        let works = task.status.state == TaskState::Running
            && context.current.contains(task)
            && context.is_live(task);
        task.status.running.filter(|_| works)
    };
    let starts: Option<Vec<Timestamp>> = slots.iter().map(find_start).collect();
    let Some(latest) = starts.into_iter().flatten().max() else { return };
    let until = latest.max(rollout.since).plus(context.update_config().monitor.max(MIN_REPAIR_MONITOR));
    if until > now {
        changes.reconcile_at(service.id, until);
    } else if rollout.state == RolloutState::Paused {
        changes.set_rollout(service.id, rollout.to, RolloutState::Completed, "");
    } else {
        // The message of a finished rollback marks it as automatic.
        let reason = if rollout.is_automatic { &*rollout.message } else { "" };
        changes.set_rollout(service.id, rollout.to, RolloutState::RolledBack, reason);
    }
}

/// Completes a rollout whose slots are all updated, once the latest new task is known to work.
fn complete_rollout(
    context: &Context<'_>,
    rollout: &Rollout,
    slots: &[ReconciledSlot<'_>],
    changes: &mut ReconciliationBuilder,
) {
    // A new task that has not run yet, or whose node is not ready, has not shown that the new version works.
    if progress::has_unobserved_task(context, slots) || verdict::is_premature(context) {
        return;
    }
    if dependency::updates_by_running(context.state, context.service)
        && slots.iter().any(|reconciled| reconciled.can_update && reconciled.slot.wanted().next().is_some())
    {
        return;
    }
    if let Some(until) = progress::find_monitoring_end(context, slots).filter(|until| *until > context.now) {
        changes.reconcile_at(context.service.id, until);
        return;
    }
    let (state, reason) = match rollout.state {
        // An automatic rollback keeps its reason. The message is empty if a user requested the rollback.
        RolloutState::RollingBack => (RolloutState::RolledBack, &*rollout.message),
        _ => (RolloutState::Completed, ""),
    };
    changes.set_rollout(context.service.id, rollout.to, state, reason);
}
