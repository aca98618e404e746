//! Reserves capacity for sleeping services, that is, services that autoscaling has reduced to zero tasks.
//!
//! If only one node can run such a service, other tasks must not fill that node, or the service could not
//! wake. So the scheduler adds an imaginary task to the node's load ([`wharf_replicated::sleep`] finds
//! these). The reservation is released for the service itself, and for tasks with a higher priority that fit
//! nowhere else.

use super::{Decisions, MAX_PLACEMENTS, cluster_view::ClusterView, group::Group};
use std::sync::Arc;
use wharf_model::Task;
use wharf_replicated::{
    feasibility::is_protected,
    sleep::{ReservedCapacity, list_reserved_capacity},
};

/// Keeps the capacity of all sleeping services, before any group is placed.
pub(super) fn reserve_all_capacity(view: &mut ClusterView<'_>) {
    let reservations = list_reserved_capacity(view.state());
    reserve_capacity(view, reservations);
}

/// Adds `reservations` to the loads of their nodes.
pub(super) fn reserve_capacity(view: &mut ClusterView<'_>, reservations: Vec<ReservedCapacity>) {
    for reserved in reservations {
        if let Some(position) = view.find(reserved.node) {
            reserved.add_to(view.load_mut(position));
            view.claims.reserved_capacity.push(reserved);
        }
    }
}

/// Removes the selected reservations from the loads of their nodes, and returns them.
pub(super) fn release_capacity(
    view: &mut ClusterView<'_>,
    is_selected: impl Fn(&ReservedCapacity) -> bool,
) -> Vec<ReservedCapacity> {
    let released: Vec<ReservedCapacity> =
        view.claims.reserved_capacity.extract_if(.., |reserved| is_selected(reserved)).collect();
    for reserved in &released {
        if let Some(position) = view.find(reserved.node) {
            reserved.remove_from(view.load_mut(position));
        }
    }
    released
}

/// Places `unplaced` tasks in the capacity of sleeping services that they could preempt if those were awake.
/// Removes the placed tasks from `unplaced`.
///
/// Returns the released reservations. `Group::place_tasks` restores them after its search for victims.
pub(super) fn take_capacity_by_priority(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    unplaced: &mut Vec<&Task>,
    decisions: &mut Decisions,
) -> Vec<ReservedCapacity> {
    if unplaced.is_empty() {
        return Vec::new();
    }
    let state = group.state;
    let released = release_capacity(view, |ReservedCapacity { service, .. }| {
        state.find_priority(service) < state.find_priority(group.service)
            && !is_protected(state, service, &service.spec.template)
    });
    unplaced.retain(|task| {
        if decisions.placed.len() >= MAX_PLACEMENTS {
            return true;
        }
        let node = released
            .iter()
            .find_map(|reserved| view.place_task_on(reserved.node, task.id, group.candidate(task.slot)));
        if let Some(node) = node {
            decisions.placed.push((task.id, node));
        }
        node.is_none()
    });
    released
}

/// Extends the reason why `task` has no node, if it would fit without the reservations of sleeping services.
pub(super) fn add_to_reason(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    task: &Task,
    reason: Arc<str>,
) -> Arc<str> {
    let released = release_capacity(view, |_| true);
    let mut positions = released.iter().filter_map(|reserved| view.find(reserved.node));
    let would_fit = positions.any(|position| view.check(position, group.candidate(task.slot)).is_ok());
    reserve_capacity(view, released);
    if would_fit { format!("{reason}; a sleeping service keeps its room").into() } else { reason }
}
