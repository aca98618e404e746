//! Rates nodes by the preferred affinities of a service, and by those that its stack has about it.

use wharf_model::{Distance, ids::ServiceId};
use wharf_replicated::state::{Candidate, NodeLoad, State};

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
pub(crate) struct Neighbours {
    service: ServiceId,
    preferences: Vec<(ServiceId, Preference)>,
}

impl Neighbours {
    /// Collects the preferences from the affinities of `candidate`, and from the affinities that other
    /// services of its stack have about it.
    pub(crate) fn new(state: &State, candidate: Candidate<'_>) -> Self {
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
    pub(crate) fn count_missed(&self, load: &NodeLoad) -> u64 {
        let has_task = |service: ServiceId| load.count_wanted_tasks(service) > 0;
        let missed = self.preferences.iter().filter(|(other, preference)| match preference {
            Preference::Present => !has_task(*other),
            Preference::Absent => has_task(*other),
            Preference::PresentAlone => !has_task(*other) || has_task(self.service),
        });
        missed.count() as u64
    }
}
