//! The scheduler's part of affinities. [`wharf_replicated::feasibility`] rejects nodes that break a required
//! affinity. This module lets services take turns, so that those that must be far from each other all get a
//! node.

use super::group::Group;
use wharf_model::Distance;

/// Returns whether a group may place only its first task now, because a service that must be far from it has
/// no node either. Otherwise the first of the two would spread over all nodes.
pub(super) fn must_take_turns(group: &Group<'_>) -> bool {
    let state = group.state;
    let service = group.service;
    let rules = group.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Far));
    let own = rules.filter_map(|rule| state.find_neighbour(service, rule));
    let others = state.list_affinities_about(service).filter(|(_, rule)| rule.requires(Distance::Far));
    let has_rival = own.chain(others.map(|(owner, _)| owner)).any(|other| state.awaits_first_node(other));
    has_rival && !state.has_placed_task(service)
}
