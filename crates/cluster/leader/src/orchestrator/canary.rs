//! Reconciles the slots of a service whose update is in its canary phase.
//!
//! A *canary* is a task of the new version that gets a share of the requests. [`crate::canary`] judges the
//! canaries, and *promotes* the update if they work. Until then, only some slots have a canary:
//!
//! * Usually it runs beside the slot's old task, so that a rollback need not start a container.
//! * A canary that writes to volumes replaces the old task, because only one task of a slot may write at a
//!   time. If that data is the slot's own, no old task returns to it, because it may have been converted.
//!
//! The old tasks are restarted and moved as if there was no update.

use super::{
    context::{Context, SlotTasks},
    handover, node_trouble,
    reconciliation::ReconciliationBuilder,
    restart, rollout,
};
use crate::releases::shares_all_data_with_canary;
use std::sync::Arc;
use wharf_model::{DesiredState, Slot, Task, TaskState, ids::Timestamp};
use wharf_replicated::state::dependency;

/// Slot with its tasks divided by their versions.
struct DividedSlot<'a, 'b> {
    /// All tasks of the slot.
    all: &'b SlotTasks<'a>,
    /// Tasks that are not canaries.
    old: SlotTasks<'a>,
    /// Includes the canaries of earlier updates.
    canaries: SlotTasks<'a>,
    /// Canary that has the current template and can stay on its node for now.
    usable: Option<&'a Arc<Task>>,
}

/// Reconciles the existing slots of a service that runs a canary.
pub(super) fn reconcile(context: &Context<'_>, slots: &[SlotTasks<'_>], changes: &mut ReconciliationBuilder) {
    let service = context.service;
    let (Some(rollout), Some(settings)) = (&service.rollout, &service.spec.canary) else { return };
    let mut slots: Vec<DividedSlot<'_, '_>> = slots.iter().map(|slot| divide_slot(context, slot)).collect();
    if !context.is_paused()
        && let Some(message) = find_failure(context, &slots, rollout.started)
    {
        rollout::handle_failure(context, &message, changes);
        return;
    }
    let writes_data = service.writes_data(service.template_version);
    // Dependencies are updated first, so the first canary does not start until they are ready.
    let awaits_dependency = slots.iter().all(|slot| slot.usable.is_none())
        && dependency::find_unmet(context.state, service).is_some();
    let count = if context.is_paused() || awaits_dependency {
        0
    } else {
        settings.count_tasks(u32::try_from(slots.len()).unwrap_or(u32::MAX), writes_data) as usize
    };
    // The first `count` slots run a canary. Slots with a usable canary sort first. Slots without a running
    // old task follow: a canary interrupts nothing there, and may have changed their data already.
    slots.sort_by_cached_key(|slot| {
        (slot.usable.is_none(), slot.old.wanted().any(|task| task.status.state == TaskState::Running))
    });
    for (position, slot) in slots.iter().enumerate() {
        if position < count {
            reconcile_slot_with_canary(context, slot, writes_data, changes);
        } else if has_data_of_canary(context, slot) {
            restart::reconcile_slot(context, slot.all, changes);
        } else {
            stop_canaries(slot, /* kept */ None, changes);
            keep_old_task(context, &slot.old, changes);
        }
    }
}

/// Returns whether old tasks must stay away from the data of a canary: the update has paused for its sake, or
/// has an outside image that may convert it. The project's own builds have to suit each other.
fn guards_data(context: &Context<'_>) -> bool {
    let Context { state, service, .. } = *context;
    let old = service.rollout.as_ref().and_then(|rollout| context.template(rollout.from));
    let may_convert = !service.spec.rollback_hints.is_built
        && old.is_some_and(|old| old.container.image != service.spec.template.container.image);
    service.runs_canary()
        && (may_convert || context.is_paused())
        && !shares_all_data_with_canary(state, service)
}

/// Returns whether a canary has replaced the old task of a slot, and may have changed the slot's own data.
fn has_data_of_canary(context: &Context<'_>, slot: &DividedSlot<'_, '_>) -> bool {
    let Context { state, service, .. } = *context;
    let is_replaced = slot.old.wanted().next().is_none()
        && slot.all.tasks.last().is_some_and(|task| service.is_canary(task));
    let may_have_written = |task: &Task| {
        task.node.is_some()
            && !task.status.never_started
            && state
                .list_task_data(task)
                .iter()
                .any(|mount| mount.is_writable && state.may_be_written(&mount.data))
    };
    is_replaced
        && guards_data(context)
        && (slot.canaries.tasks.iter().any(|task| may_have_written(task))
            || find_writing_canary(context, slot.all.slot).is_some())
}

/// Returns the version of a canary whose image has last written the own data of a slot. The record of the
/// data outlives the tasks of a slot that was scaled down.
pub(super) fn find_writing_canary(context: &Context<'_>, slot: Slot) -> Option<u64> {
    let Context { state, service, .. } = *context;
    let rollout = service.rollout.as_ref()?;
    if !guards_data(context) {
        return None;
    }
    let old = &context.template(rollout.from)?.container;
    let mounts = state.list_data_mounts(&service.name, old, slot);
    let mut writers = mounts.iter().filter_map(|mount| state.find_data(&mount.data)?.find_last_writer());
    let writer = writers.find(|writer| writer.slot == slot && *writer.image != *old.image)?;
    let has_image = |version: &u64| {
        context.template(*version).is_some_and(|found| *found.container.image == *writer.image)
    };
    rollout.canary_versions.iter().copied().rfind(has_image)
}

/// Ensures that a slot has one canary. Its old task continues, unless the canary writes data.
fn reconcile_slot_with_canary(
    context: &Context<'_>,
    slot: &DividedSlot<'_, '_>,
    writes_data: bool,
    changes: &mut ReconciliationBuilder,
) {
    // The other canary of the slot is the successor of one that leaves its node.
    if !slot.usable.is_some_and(|usable| context.cannot_stay(usable)) {
        stop_canaries(slot, slot.usable, changes);
    }
    if !writes_data {
        keep_old_task(context, &slot.old, changes);
    }
    if slot.usable.is_none() {
        start_canary(context, slot.all, changes);
    } else if writes_data {
        // The canary replaces the old task, as in an ordinary rolling update.
        restart::reconcile_slot(context, slot.all, changes);
        rollout::stop_replaced_tasks(context, slot.all, changes);
    } else {
        restart::run_waiting_tasks(context, &slot.canaries, changes);
    }
}

/// Stops all canaries of a slot, except for `kept`.
fn stop_canaries(slot: &DividedSlot<'_, '_>, kept: Option<&Arc<Task>>, changes: &mut ReconciliationBuilder) {
    for task in slot.canaries.tasks.iter().filter(|task| kept.is_none_or(|kept| kept.id != task.id)) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
}

fn divide_slot<'a, 'b>(context: &Context<'_>, all: &'b SlotTasks<'a>) -> DividedSlot<'a, 'b> {
    let (canaries, old): (Vec<_>, Vec<_>) =
        all.tasks.iter().copied().partition(|task| context.service.is_canary(task));
    let [canaries, old] = [canaries, old].map(|tasks| SlotTasks { slot: all.slot, tasks });
    let usable = canaries.wanted().find(|task| {
        // A canary that writes data is the only task of its slot, so it leaves its node as any replica does.
        let is_handed_over =
            context.service.writes_data(task.template_version) && handover::awaits_successor(context, task);
        let can_stay = !context.cannot_stay(task) && !node_trouble::is_stuck(context, task);
        context.current.contains(task) && (can_stay || is_handed_over)
    });
    DividedSlot { all, old, canaries, usable }
}

/// Returns a message for users if a canary has ended by itself since the update began at `started`. An end
/// that its node has caused, for example by a full disk, does not count.
fn find_failure(context: &Context<'_>, slots: &[DividedSlot<'_, '_>], started: Timestamp) -> Option<String> {
    let task = slots.iter().flat_map(|slot| slot.canaries.unreplaced()).find(|task| {
        restart::ended_by_itself(task)
            && task.status.since >= started
            && context.current.is_equivalent_version(task.template_version)
            && !node_trouble::has_caused_end(context, task)
    })?;
    let reason = match &*task.status.message {
        "" => String::new(),
        message => format!(": {message}"),
    };
    Some(format!("the canary has ended; {} {}{reason}", context.state.task_name(task), task.status.state))
}

/// Ensures that a slot has one task of an old version. `old` has the slot's tasks without the canaries.
fn keep_old_task(context: &Context<'_>, old: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    if old.tasks.is_empty() {
        let version = context.service.find_proven_version();
        changes.create_task(context.service.id, old.slot, version, context.choose_first_start(old.slot));
    } else {
        restart::reconcile_slot(context, old, changes);
        // If this update has interrupted an earlier one, the slot may have two old tasks. Only one of them
        // stays.
        rollout::stop_replaced_tasks(context, old, changes);
    }
}

/// Creates the canary of a slot. If this reconciliation may create no more tasks, it requests another
/// reconciliation.
fn start_canary(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    let service = context.service;
    if changes.can_create_task() {
        changes.create_task(
            service.id,
            slot.slot,
            service.template_version,
            context.choose_first_start(slot.slot),
        );
    } else {
        changes.reconcile_at(service.id, context.now);
    }
}
