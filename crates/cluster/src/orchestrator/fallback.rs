//! Starts the previous version of a service that has slept, while its update is held up. A service that never sleeps would still have
//! its old tasks.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
    restart,
};
use crate::{
    dependency,
    model::{DesiredState, Rollout, RolloutState, Task, TaskState},
};

/// Returns the rollout of a service that has slept, if it is in this state and has a previous version.
fn find_rollout<'a>(context: &Context<'a>, state: RolloutState) -> Option<&'a Rollout> {
    let service = context.service;
    service.rollout.as_ref().filter(|rollout| {
        service.scaling.has_slept
            && rollout.state == state
            && rollout.from != rollout.to
            && service.templates.contains_key(&rollout.from)
    })
}

/// Returns the template version for the first task of a slot.
pub(super) fn choose_version(context: &Context<'_>) -> u64 {
    let (state, service) = (context.state, context.service);
    let held = find_rollout(context, RolloutState::Updating).filter(|rollout| {
        let is_new = |task: &Task| task.template_version == rollout.to && task.created >= rollout.started;
        !state.tasks_of(service.id).any(|task| is_new(task))
            && dependency::find_unmet(state, service).is_some()
    });
    held.map_or_else(|| service.find_proven_version(), |rollout| rollout.from)
}

/// Gives a slot a task of the previous version, if the update is paused and nothing runs there. Returns whether it did.
pub(super) fn restore_slot(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let Some(rollout) = find_rollout(context, RolloutState::Paused) else { return false };
    let is_covered = |task: &Task| match task.template_version == rollout.from {
        // The restart policy decides what follows such a task.
        true => task.is_wanted() || task.is_recoverable() || task.created >= rollout.since,
        false => task.is_wanted() && task.status.state == TaskState::Running,
    };
    // The new version may have changed the data, so only a user may return to the previous version.
    let may_have_written = context.service.writes_data(rollout.to);
    if may_have_written || slot.tasks.iter().any(|task| is_covered(task)) || !changes.can_create_task() {
        return false;
    }
    for task in slot.wanted().chain(slot.unreplaced()) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
    changes.create_task(context.service.id, slot.slot, rollout.from, restart::choose_start(context, slot));
    true
}
