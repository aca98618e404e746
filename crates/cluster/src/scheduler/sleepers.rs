//! Keeps the room of sleeping services that only one node can run, so that they can always wake. [`crate::sleep`] finds it.

use super::{Decisions, MAX_PLACEMENTS, cluster_view::ClusterView, group::Group};
use crate::{
    feasibility::is_protected,
    model::Task,
    sleep::{KeptRoom, list_kept_rooms},
};
use std::sync::Arc;

/// Keeps the room of all sleeping services, before any group is placed.
pub(super) fn keep_all_room(view: &mut ClusterView<'_>) {
    let rooms = list_kept_rooms(view.state());
    keep_room(view, rooms);
}

/// Adds `rooms` to the loads of their nodes.
pub(super) fn keep_room(view: &mut ClusterView<'_>, rooms: Vec<KeptRoom>) {
    for room in rooms {
        if let Some(position) = view.find(room.node) {
            room.add_to(view.load_mut(position));
            view.claims.kept_rooms.push(room);
        }
    }
}

/// Removes the selected rooms from the loads of their nodes, and returns them.
pub(super) fn release_room(
    view: &mut ClusterView<'_>,
    is_selected: impl Fn(&KeptRoom) -> bool,
) -> Vec<KeptRoom> {
    let released: Vec<KeptRoom> = view.claims.kept_rooms.extract_if(.., |room| is_selected(room)).collect();
    for room in &released {
        if let Some(position) = view.find(room.node) {
            room.remove_from(view.load_mut(position));
        }
    }
    released
}

/// Places tasks that have found no other node in the room of services that they could displace if those were awake. Returns this
/// room, which the caller keeps again after its search for victims.
pub(super) fn take_room_by_priority(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    unplaced: &mut Vec<&Task>,
    decisions: &mut Decisions,
) -> Vec<KeptRoom> {
    if unplaced.is_empty() {
        return Vec::new();
    }
    let state = group.state;
    let released = release_room(view, |KeptRoom { service, .. }| {
        state.find_priority(service) < state.find_priority(group.service)
            && !is_protected(state, service, &service.spec.template)
    });
    unplaced.retain(|task| {
        let mut rooms = released.iter().filter(|_| decisions.placed.len() < MAX_PLACEMENTS);
        let node = rooms.find_map(|room| view.place_task_on(room.node, task.id, group.candidate(task.slot)));
        decisions.placed.extend(node.map(|node| (task.id, node)));
        node.is_none()
    });
    released
}

/// Adds to the reason why `task` has no node that it would fit into the room of sleeping services.
pub(super) fn add_to_reason(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    task: &Task,
    reason: Arc<str>,
) -> Arc<str> {
    let released = release_room(view, |_| true);
    let mut positions = released.iter().filter_map(|room| view.find(room.node));
    let would_fit = positions.any(|position| view.check(position, group.candidate(task.slot)).is_ok());
    keep_room(view, released);
    if would_fit { format!("{reason}; a sleeping service keeps its room").into() } else { reason }
}
