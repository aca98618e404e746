//! Creates and stops tasks as the controllers below feature level 7 do.

use crate::{
    event::Event,
    state::{
        State,
        domain::{Domain, change},
        tasks::events::count_restarts,
    },
};
use wharf_model::{
    DesiredState, StopReason, Task,
    ids::{ServiceId, TaskId},
    level::Level,
};

/// Applies an event with the `domain` of tasks, and gives the task the values of the state's level.
pub(super) fn apply(domain: &dyn Domain, state: &mut State, event: &Event) {
    let level = state.level;
    match event {
        Event::TaskCreated { id, service, slot, template_version, .. } => {
            let is_counted = level >= Level::RESTART_COUNTS && !begins_queued_run(state, *id, *service);
            let restarts =
                if is_counted { count_restarts(state, *service, *slot, *template_version) } else { 0 };
            domain.apply(state, event);
            change(&mut state.tasks, id, |task| task.restarts = restarts);
        }
        Event::TaskDesired { id, desired } if level < Level::MORE_STOP_REASONS => {
            let Some(before) = state.task(*id).cloned() else { return };
            let older_reason = find_older_reason(state, &before, *desired);
            domain.apply(state, event);
            change(&mut state.tasks, id, |task| {
                if level < Level::STOP_REASONS {
                    task.stop_reason = before.stop_reason;
                } else if matches!(
                    task.stop_reason,
                    Some(StopReason::Withdrawn | StopReason::NodeTroubled | StopReason::RunEnded)
                ) {
                    task.stop_reason = older_reason;
                }
                if level < Level::STOP_TIMES {
                    task.stopping = before.stopping;
                }
            });
        }
        _ => domain.apply(state, event),
    }
}

/// Returns whether `id` is the first task of a run with parameters. That of a scheduled run is a restart.
fn begins_queued_run(state: &State, id: TaskId, job: ServiceId) -> bool {
    let mut runs = state.service(job).into_iter().flat_map(|job| &job.executions);
    runs.any(|run| run.slot.is_some() && run.first_task == Some(id))
}

/// Returns the reason that a task gets in place of one that feature level 6 has added.
fn find_older_reason(state: &State, task: &Task, desired: DesiredState) -> Option<StopReason> {
    let reason = state.find_replacement_reason(state.service(task.service)?, task);
    Some(reason.unwrap_or_else(|| state.find_slot_reason(task, desired)))
}
