//! The scheduler's part of affinities. [`crate::feasibility`] rejects nodes that break a required affinity.
//! This module lets services wait for each other, so that the required affinities can be met.

use super::group::Group;
use crate::{
    model::{Distance, Service},
    state::State,
};

/// Returns why a group, the unplaced tasks of one template version, waits for a service that it must be near.
pub(super) fn find_wait(group: &Group<'_>) -> Option<String> {
    let rules = group.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Near));
    let mut others = rules.filter_map(|rule| group.state.find_neighbour(group.service, rule));
    let other = others.find(|other| awaits_first_node(group.state, other))?;
    Some(format!("waiting for {} to get a node", other.name))
}

/// Returns whether a group may place only its first task now, because a service that must be far from it has
/// no node either. Otherwise the first of the two would spread over all nodes.
pub(super) fn must_take_turns(group: &Group<'_>) -> bool {
    let state = group.state;
    let service = group.service;
    let rules = group.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Far));
    let own = rules.filter_map(|rule| state.find_neighbour(service, rule));
    let others = state.list_affinities_about(service).filter(|(_, rule)| rule.requires(Distance::Far));
    let has_rival = own.chain(others.map(|(owner, _)| owner)).any(|other| awaits_first_node(state, other));
    has_rival && !state.has_placed_task(service)
}

/// Returns whether a service has tasks that wait for a node, and no task that has one.
fn awaits_first_node(state: &State, service: &Service) -> bool {
    let has_unplaced = |version: &u64| state.unplaced_tasks_of(service.id, *version).next().is_some();
    service.templates.keys().any(has_unplaced) && !state.has_placed_task(service)
}
