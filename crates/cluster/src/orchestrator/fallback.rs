//! Starts the previous version in a slot where nothing runs, while the update is held up. Usually the old
//! task would still be there, but the service has slept, or the task was lost.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
    restart,
};
use crate::{
    model::{DesiredState, Rollout, RolloutState, Task, TaskState},
    state::dependency,
};

/// Returns the rollout of a service, if it is in this state and has a previous version.
fn find_rollout<'a>(context: &Context<'a>, state: RolloutState) -> Option<&'a Rollout> {
    let service = context.service;
    service.rollout.as_ref().filter(|rollout| {
        rollout.state == state && rollout.from != rollout.to && service.templates.contains_key(&rollout.from)
    })
}

/// Returns the template version for the first task of a slot.
pub(super) fn choose_version(context: &Context<'_>) -> u64 {
    let state = context.state;
    let service = context.service;
    let find_earlier_version = |rollout: &Rollout| {
        let is_serving = |task: &Task| task.is_wanted() && task.node.is_some() && !service.is_canary(task);
        // Slots that a user adds wait for the update. The load needs its slots now.
        let tasks = state.tasks_of(service.id).filter(|_| service.spec.active_scale().is_some());
        let serving = tasks.filter(|task| is_serving(task)).map(|task| task.template_version).max();
        serving.or(service.scaling.has_slept.then_some(rollout.from))
    };
    let is_held_up = |rollout: &Rollout| {
        let is_new = |task: &Task| task.template_version == rollout.to && task.created >= rollout.started;
        !state.tasks_of(service.id).any(|task| is_new(task))
            && dependency::find_unmet(state, service).is_some()
    };
    let earlier = find_rollout(context, RolloutState::Updating)
        .and_then(|rollout| find_earlier_version(rollout).filter(|_| is_held_up(rollout)));
    earlier.unwrap_or_else(|| service.find_proven_version())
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
    let Some(version) = version.filter(|_| changes.can_create_task()) else { return false };
    for task in slot.wanted().chain(slot.unreplaced()) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
    changes.create_task(context.service.id, slot.slot, version, restart::choose_start(context, slot));
    true
}

/// Returns the last good version, if a slot only has a task of an update that was replaced before it began.
/// That task waits for the dependencies of the newer update, which may never be met.
fn find_version_before_untried(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<u64> {
    let state = context.state;
    let service = context.service;
    let good = service.change.baseline.version().filter(|version| service.templates.contains_key(version))?;
    let is_held_up = |task: &Task| {
        task.node.is_none()
            && dependency::is_untried(state, service, task.template_version)
            && dependency::find_unmet_for_version(state, service, task.template_version).is_some()
    };
    let is_stranded = service.has_open_update()
        && slot.wanted().next().is_some()
        && slot.wanted().all(|task| is_held_up(task));
    is_stranded.then_some(good)
}

/// Returns the previous version, if the update of a service that has slept is paused, and a slot has no
/// working task.
fn find_version_during_pause(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<u64> {
    let rollout =
        find_rollout(context, RolloutState::Paused).filter(|_| context.service.scaling.has_slept)?;
    let is_covered = |task: &Task| match task.template_version == rollout.from {
        // The restart policy decides what follows such a task.
        true => task.is_wanted() || task.is_recoverable() || task.created >= rollout.since,
        false => task.is_wanted() && task.status.state == TaskState::Running,
    };
    // The new version may have changed the data, so only a user may return to the previous version.
    let may_have_written = context.service.writes_data(rollout.to);
    (!may_have_written && !slot.tasks.iter().any(|task| is_covered(task))).then_some(rollout.from)
}
