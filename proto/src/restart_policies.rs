//! Keeps the default restart policy that a service has got.
//!
//! Without a policy in its Compose files, a service gets a default that follows from its keys under `deploy`.
//! That choice is made once. Otherwise `replicas` or a constraint would replace healthy tasks, run a set-up
//! container in a loop, or let a server stay down after exit code 0. So would the defaults of a new version.

use crate::v1::{PlanIntent, ServiceSpec, SpecAmendments, StackSpec, service_spec::Mode};
use std::collections::BTreeSet;
use wharf_cluster::{
    keywords::Keyword,
    model::{Condition, RestartCondition, ServiceName, Strategy},
    state::State,
};

/// Returns the amendments with which the services in `state` keep their restart conditions.
#[must_use]
pub fn keep_restart_policies(state: &State, spec: &StackSpec, intent: &PlanIntent) -> SpecAmendments {
    keep_conditions(spec, intent, |name| {
        let known = state.service_named(name).filter(|service| !service.spec.mode.is_job())?;
        Some(known.spec.template.restart.condition)
    })
}

/// Does the same as [`keep_restart_policies`] without the state. `find_condition` returns the condition of an
/// existing service that is not a job.
#[must_use]
pub fn keep_conditions(
    spec: &StackSpec,
    intent: &PlanIntent,
    find_condition: impl Fn(&ServiceName) -> Option<RestartCondition>,
) -> SpecAmendments {
    // A job, and a service whose end others await, must complete. They never get the condition `any`.
    let dependencies = spec.services.values().flat_map(|service| &service.depends_on);
    let awaited =
        dependencies.filter(|(_, dependency)| dependency.condition == Condition::Completed.keyword());
    let awaited: BTreeSet<&String> = awaited.map(|(name, _)| name).collect();
    let list_with = |names: &[String], condition: RestartCondition| {
        let keeps = |name: &&String| {
            spec.services.get(*name).is_some_and(|wanted| !is_job(wanted))
                && !awaited.contains(*name)
                && find_condition(&ServiceName::new(&spec.name, name)) == Some(condition)
        };
        Vec::from_iter(names.iter().filter(keeps).cloned())
    };
    // In other files, `any` stems from a key such as `restart: always`, and its removal must take effect.
    let may_be_default = intent.has_swarm_keys || spec.services.values().any(has_wharf_keys);
    let completing = if may_be_default { &intent.completing_services[..] } else { &[] };
    SpecAmendments {
        always_restarting_services: list_with(completing, RestartCondition::Any),
        completing_services: list_with(&intent.restarting_services, RestartCondition::OnFailure),
        ..SpecAmendments::default()
    }
}

/// Returns whether a service uses one of the keys that Wharf adds to `deploy`. Before feature level 7, they
/// counted as Swarm's.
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

fn is_job(service: &ServiceSpec) -> bool {
    matches!(service.mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
}
