//! Commands that start and end a *hold*, which keeps tasks away from volumes while their data is copied or
//! replaced. A new leader releases all holds, except those of the restores that it finishes
//! (`controller/src/leader/decide/dispatcher/node_updates.rs`).

use super::{find_volume, volume_data::check_not_busy};
use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    state::{State, volumes::check_users_start_again},
};
use std::collections::BTreeSet;
use wharf_model::{DesiredState, ids::TaskId, level::Level};

/// Holds all volumes in `names`, or none of them, and stops their tasks. `number` identifies the hold for
/// `release`.
pub(crate) fn hold(names: &[String], number: u64) -> Handler<'_> {
    Rules::for_controllers(Level::FIFTH).with_effects(move |state| {
        let mut events = Vec::new();
        let mut tasks = BTreeSet::new();
        for name in names {
            let volume = find_volume(state, name)?;
            check_not_busy(state, volume)?;
            check_users_start_again(state, volume)?;
            events.push(Event::VolumeHeld { name: volume.name.clone(), hold: Some(number) });
            tasks.extend(find_tasks_to_stop(state, name));
        }
        events.extend(tasks.into_iter().map(|id| Event::TaskDesired { id, desired: DesiredState::Shutdown }));
        Ok(events)
    })
}

/// Ends the hold with this `number`, so that tasks can use its volumes again.
pub(crate) fn release(number: u64) -> Handler<'static> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let held = state.volumes().filter(|volume| volume.hold == Some(number));
        held.map(|volume| Event::VolumeHeld { name: volume.name.clone(), hold: None }).collect()
    })
}

/// Returns the tasks that use a volume and were not asked to stop yet.
pub(super) fn find_tasks_to_stop<'a>(state: &'a State, name: &'a str) -> impl Iterator<Item = TaskId> + 'a {
    state.tasks_using_volume(name).filter(|task| task.desired <= DesiredState::Running).map(|task| task.id)
}
