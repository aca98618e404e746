//! Command that stops tasks, so that tasks with a higher priority fit on their node. The state may have changed since the
//! scheduler's decision, so each displacement is checked again: it happens completely, or not at all.

use crate::{
    command::Displacement,
    event::Event,
    feasibility::{Displacer, Locations, add_if_feasible},
    handlers::rules::{Handler, Rules},
    ids::{ServiceId, TaskId},
    level::Level,
    model::{DesiredState, Task},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Stops the victims of the displacements that still make enough room.
pub(crate) fn displace(displacements: &[Displacement]) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let locations = Locations::new(state);
        let mut events = Vec::new();
        for displacement in
            displacements.iter().filter(|displacement| is_useful(state, displacement, &locations))
        {
            for (id, by) in displacement.victims.iter().copied() {
                events.push(Event::TaskDesired { id, desired: DesiredState::Shutdown });
                events.push(Event::TaskDisplaced { id, by });
            }
            events.extend(
                displacement.tasks.iter().map(|id| Event::RoomClaimed { id: *id, node: displacement.node }),
            );
        }
        events
    })
}

/// Returns whether all victims may be displaced, and all tasks can then start on the node.
fn is_useful(state: &State, displacement: &Displacement, locations: &Locations<'_>) -> bool {
    let Some(node) = state.node(displacement.node) else { return false };
    let mut tasks: Vec<&Task> = Vec::new();
    let mut allowed_victims: BTreeMap<ServiceId, BTreeSet<TaskId>> = BTreeMap::new();
    for id in &displacement.tasks {
        let Some(task) = state.task(*id) else { return false };
        let Some(service) = state.service(task.service) else { return false };
        let displacer = Displacer::new(state, service);
        if !displacer.is_entitled(task) || state.is_blocked_by_lost_node(task, node.id) {
            return false;
        }
        allowed_victims
            .entry(service.id)
            .or_insert_with(|| displacer.list_victims(node.id).iter().map(|victim| victim.id).collect());
        tasks.push(&**task);
    }
    let is_allowed = |(victim, by): &(TaskId, ServiceId)| {
        allowed_victims.get(by).is_some_and(|allowed| allowed.contains(victim))
    };
    let mut load = state.load(node.id);
    for other in state.list_live_tasks(node.id) {
        let is_victim = displacement.victims.iter().any(|(victim, _)| *victim == other.id);
        let is_replaced = tasks.iter().any(|task| (task.service, task.slot) == (other.service, other.slot));
        if is_victim || is_replaced || other.desired > DesiredState::Running {
            state.release_room(&mut load, other);
        }
    }
    displacement.victims.iter().all(is_allowed) && add_if_feasible(&tasks, node, &mut load, locations)
}
