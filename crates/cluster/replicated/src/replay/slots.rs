//! Rules for slots up to feature level 4. Old logs are replayed with them, so they must not change.
//!
//! Below level 4, `State::is_occupied` decides whether a task has to wait: every task that has not ended
//! blocks its slot, unless its node is down. Tasks that the same command starts do not count.

use crate::{
    command::NewTask,
    event::Event,
    handlers::tasks::{breaks_placement_rules, create_in_slots, derive_desired, is_slot_occupied},
    state::State,
};
use wharf_model::{DesiredState, ids::TaskId, level::Level};

/// Creates tasks below level 5, where no task on a drained node gets its replacement before it is stopped.
/// Below level 4, no task does.
pub(crate) fn create(state: &State, tasks: &[NewTask]) -> Vec<Event> {
    if state.level() >= Level::MISPLACED_TASK_HANDOVER {
        return create_in_slots(state, tasks, breaks_placement_rules, is_slot_occupied);
    }
    create_in_slots(
        state,
        tasks,
        /* is_leaving */ |_, _| false,
        |state, task, _| state.is_occupied(task.service, task.slot, /* except */ None),
    )
}

/// Sets desired states below level 4.
pub(crate) fn set_desired(state: &State, tasks: &[(TaskId, DesiredState)]) -> Vec<Event> {
    derive_desired(state, tasks, |state, task, _| !state.is_occupied(task.service, task.slot, Some(task.id)))
}
