//! The scheduler's part of affinities. [`crate::feasibility`] rejects nodes that break a required affinity.
//! This module ranks the remaining nodes by the preferred affinities, and lets services wait for each other
//! so that the required affinities can be met.

use super::group::Group;
use crate::{
    feasibility::Candidate,
    ids::ServiceId,
    model::{Distance, Service},
    state::{NodeLoad, State},
};

/// What a service prefers about the tasks of another service on its node.
#[derive(Clone, Copy)]
enum Preference {
    /// The node has a task of the other service.
    Present,
    /// The node has no task of the other service.
    Absent,
    /// The node has a task of the other service, and none of this service yet. It applies if the other
    /// service wants to be near this one. So one task joins the tasks that follow this service, but not all
    /// tasks go to that node.
    PresentAlone,
}

/// Preferences of a service about the other tasks on its nodes.
pub(super) struct Neighbours {
    service: ServiceId,
    preferences: Vec<(ServiceId, Preference)>,
}

impl Neighbours {
    /// Collects the preferences from the affinities of `candidate`, and from the affinities that other
    /// services of its stack have about it.
    pub(super) fn new(state: &State, candidate: Candidate<'_>) -> Self {
        let mut preferences = Vec::new();
        if let Some(service) = state.service(candidate.service) {
            for rule in candidate.template.placement.affinities.iter().filter(|rule| !rule.required) {
                let preference =
                    if rule.distance == Distance::Near { Preference::Present } else { Preference::Absent };
                preferences.extend(state.find_neighbour(service, rule).map(|other| (other.id, preference)));
            }
            for (owner, rule) in state.list_affinities_about(service) {
                let preference = if rule.distance == Distance::Near {
                    Preference::PresentAlone
                } else {
                    Preference::Absent
                };
                preferences.push((owner.id, preference));
            }
        }
        Neighbours { service: candidate.service, preferences }
    }

    /// Returns the number of preferences that a node with this load does not meet.
    pub(super) fn count_missed(&self, load: &NodeLoad) -> u64 {
        let has_task = |service: ServiceId| load.count_wanted_tasks(service) > 0;
        let missed = self.preferences.iter().filter(|(other, preference)| match preference {
            Preference::Present => !has_task(*other),
            Preference::Absent => has_task(*other),
            Preference::PresentAlone => !has_task(*other) || has_task(self.service),
        });
        missed.count() as u64
    }
}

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
