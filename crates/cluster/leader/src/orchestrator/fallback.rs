//! Starts the previous version of a service in a slot where nothing runs, while the service's update is
//! blocked.
//!
//! An update is blocked ("held up") while it is paused or waits for a dependency. Usually the old tasks keep
//! serving meanwhile. But if the service was scaled to zero ("has slept"), if a task was lost, or if
//! autoscaling adds slots, there is no old task. The slot would then stay empty until the update continues.
//! During a pause, `last_good` has the version.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
    restart,
};
use wharf_model::{DesiredState, Rollout, RolloutState, Task, TaskState};
use wharf_replicated::state::dependency;

/// Returns the rollout of a service, if it is in this state and the template that it replaces still exists.
fn find_rollout<'a>(context: &Context<'a>, state: RolloutState) -> Option<&'a Rollout> {
    let service = context.service;
    service.rollout.as_ref().filter(|rollout| {
        rollout.state == state && rollout.from != rollout.to && service.templates.contains_key(&rollout.from)
    })
}

/// Returns the template version for the first task of a new slot. This is normally the current version, or
/// the previous one while canaries run. But if the update still waits for a dependency and the slot is needed
/// now, it gets an earlier version.
pub(super) fn choose_version(context: &Context<'_>) -> u64 {
    if let Some(rollout) = find_rollout(context, RolloutState::Updating)
        && let Some(version) = find_earlier_version(context, rollout)
        && awaits_dependency(context, rollout)
    {
        return version;
    }
    context.service.find_proven_version()
}

/// Returns the version for a slot that is needed now:
///
/// * With autoscaling, it is the newest version that serves in another slot.
/// * If the service wakes up from zero tasks, it is the version before the update.
///
/// Otherwise a user has added the slot. The result is then `None`, and the slot waits for the update.
fn find_earlier_version(context: &Context<'_>, rollout: &Rollout) -> Option<u64> {
    let service = context.service;
    if service.spec.active_scale().is_some() {
        let is_serving = |task: &Task| task.is_wanted() && task.node.is_some() && !service.is_canary(task);
        let serving = context.state.tasks_of(service.id).filter(|task| is_serving(task));
        if let Some(version) = serving.map(|task| task.template_version).max() {
            return Some(version);
        }
    }
    service.scaling.has_slept.then_some(rollout.from)
}

/// Returns whether an update has created no task yet, and waits for a dependency.
fn awaits_dependency(context: &Context<'_>, rollout: &Rollout) -> bool {
    let is_new = |task: &Task| task.template_version == rollout.to && task.created >= rollout.started;
    !context.state.tasks_of(context.service.id).any(|task| is_new(task))
        && dependency::find_unmet(context.state, context.service).is_some()
}

/// Gives a slot a task of the previous version, if nothing runs there and the update is held up. Returns
/// whether it did.
pub(super) fn restore_slot(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let version =
        find_version_during_pause(context, slot).or_else(|| find_version_before_untried(context, slot));
    let fitting = version.filter(|version| !context.state.is_outdated(context.service, *version));
    let Some(version) = fitting else { return false };
    if !changes.can_create_task() {
        return false;
    }
    for task in slot.wanted().chain(slot.unreplaced()) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
    changes.create_task(context.service.id, slot.slot, version, restart::choose_start(context, slot));
    true
}

/// Handles this sequence: an update has created the slot's only task, and a second update came before that
/// version ever started. The task waits for the dependencies of the second update, which may never be met.
/// Returns the *baseline*, the version that ran before both updates.
fn find_version_before_untried(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<u64> {
    let state = context.state;
    let service = context.service;
    let is_held_up = |task: &Task| {
        task.node.is_none()
            && dependency::is_untried(state, service, task.template_version)
            && dependency::find_unmet_for_version(state, service, task.template_version).is_some()
    };
    let is_stranded = service.has_open_update()
        && slot.wanted().next().is_some()
        && slot.wanted().all(|task| is_held_up(task));
    if !is_stranded {
        return None;
    }
    state.find_baseline(service).version().filter(|version| service.templates.contains_key(version))
}

/// Returns the last good version, if the update of a service that has slept is paused, and a slot has no
/// working task. Other services still have earlier tasks in most slots.
fn find_version_during_pause(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<u64> {
    let rollout = find_rollout(context, RolloutState::Paused)?;
    if !context.service.scaling.has_slept {
        return None;
    }
    let version = context.find_good_version(slot.slot)?;
    let fills_slot = |task: &Task| {
        if task.template_version == version {
            // A task that was created during the pause counts even if it has ended: the slot was restored
            // already, and the restart policy decides what follows.
            task.is_wanted() || task.is_recoverable() || task.created >= rollout.since
        } else {
            task.is_wanted() && task.status.state == TaskState::Running
        }
    };
    if slot.tasks.iter().any(|task| fills_slot(task)) { None } else { Some(version) }
}
