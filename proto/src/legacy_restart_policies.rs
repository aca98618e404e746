//! Keeps the restart policies of stacks that a client from before feature level 8 has created.
//!
//! The default restart policy of a service depends on its own keys. The older clients gave all services of a
//! file the policy `any` if one of them had Swarm's keys in `deploy`. Before level 7, Wharf's own keys, such
//! as a canary, had the same effect. The same file now gives `on-failure`. Applying it again must neither
//! replace healthy tasks, nor let a server stay down after exit code 0. So existing services keep `any`.

use crate::v1::{PlanIntent, ServiceSpec, SpecAmendments, StackSpec};
use std::collections::BTreeSet;
use wharf_cluster::{
    keywords::Keyword,
    model::{Condition, RestartCondition, ServiceName, Strategy},
    state::State,
};

/// Returns the amendments with which the services in `state` keep the policy `any`.
#[must_use]
pub fn keep_restart_policies(state: &State, spec: &StackSpec, intent: &PlanIntent) -> SpecAmendments {
    let mut always_restarting_services = list_changed_defaults(spec, intent);
    always_restarting_services.retain(|name| {
        let existing = state.service_named(&ServiceName::new(&spec.name, name));
        existing.is_some_and(|service| service.spec.template.restart.condition == RestartCondition::Any)
    });
    SpecAmendments { always_restarting_services, ..SpecAmendments::default() }
}

/// Returns the services that keep the policy `any` if they have it.
#[must_use]
pub fn list_changed_defaults(spec: &StackSpec, intent: &PlanIntent) -> Vec<String> {
    // In other files, `any` stems from a key such as `restart: always`, which the user has removed.
    if !intent.has_swarm_keys && !spec.services.values().any(has_wharf_keys) {
        return Vec::new();
    }
    // If other services wait for one to complete, it gets the new policy, because a service that always
    // restarts never completes.
    let dependencies = spec.services.values().flat_map(|service| &service.depends_on);
    let awaited =
        dependencies.filter(|(_, dependency)| dependency.condition == Condition::Completed.keyword());
    let awaited: BTreeSet<&String> = awaited.map(|(name, _)| name).collect();
    let is_candidate = |name: &&String| spec.services.contains_key(*name) && !awaited.contains(*name);
    intent.completing_services.iter().filter(is_candidate).cloned().collect()
}

/// Returns whether a service uses one of the keys that Wharf adds to `deploy`.
fn has_wharf_keys(service: &ServiceSpec) -> bool {
    let placement = service.template.as_ref().and_then(|template| template.placement.as_ref());
    service.scale.is_some()
        || service.canary.is_some()
        || !service.parameters.is_empty()
        || placement.is_some_and(|placement| {
            placement.priority != 0
                || !placement.affinities.is_empty()
                || placement.strategy == Strategy::Binpack.keyword()
        })
}
