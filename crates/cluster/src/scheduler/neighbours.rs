//! Lets the scheduler follow the affinities of services. [`crate::feasibility`] checks the required ones.
//! This module ranks nodes by the others, and lets services wait for each other so that the required ones can
//! hold.

use super::group::Group;
use crate::{
    feasibility::Candidate,
    ids::ServiceId,
    model::{Distance, Service},
    state::{NodeLoad, State},
};

/// Wish about the tasks of another service on a node.
#[derive(Clone, Copy)]
enum Wish {
    Present,
    Absent,
    /// The other service wants to be near this one, and has no such neighbour on the node yet. A task then
    /// returns to the node of the tasks that follow it, but not all tasks go there.
    PresentAlone,
}

/// Wishes of a service about the other tasks on its nodes.
pub(super) struct Neighbours {
    service: ServiceId,
    wishes: Vec<(ServiceId, Wish)>,
}

impl Neighbours {
    /// Collects the wishes from the affinities of `candidate`, and from the affinities that its stack has
    /// about it.
    pub(super) fn new(state: &State, candidate: Candidate<'_>) -> Self {
        let mut wishes = Vec::new();
        if let Some(service) = state.service(candidate.service) {
            for rule in candidate.template.placement.affinities.iter().filter(|rule| !rule.required) {
                let wish = if rule.distance == Distance::Near { Wish::Present } else { Wish::Absent };
                wishes.extend(state.find_neighbour(service, rule).map(|other| (other.id, wish)));
            }
            for (owner, rule) in state.list_affinities_about(service) {
                let wish = if rule.distance == Distance::Near { Wish::PresentAlone } else { Wish::Absent };
                wishes.push((owner.id, wish));
            }
        }
        Neighbours { service: candidate.service, wishes }
    }

    /// Returns the number of wishes that a node with this load does not meet.
    pub(super) fn count_missed(&self, load: &NodeLoad) -> u64 {
        let has_task = |service: ServiceId| load.count_wanted_tasks(service) > 0;
        let missed = self.wishes.iter().filter(|(other, wish)| match wish {
            Wish::Present => !has_task(*other),
            Wish::Absent => has_task(*other),
            Wish::PresentAlone => !has_task(*other) || has_task(self.service),
        });
        missed.count() as u64
    }
}

/// Returns why a group waits for a service that it must be near.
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

fn awaits_first_node(state: &State, service: &Service) -> bool {
    let has_unplaced = |version: &u64| state.unplaced_tasks_of(service.id, *version).next().is_some();
    service.templates.keys().any(has_unplaced) && !state.has_placed_task(service)
}
