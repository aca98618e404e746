//! Keeps the restart condition `any` of a service that has got it as the default of an earlier version, for
//! its keys under `deploy`. Otherwise an unchanged file would replace healthy tasks after an upgrade.

use crate::v1::{PlanIntent, ServiceSpec, SpecAmendments, StackSpec, service_spec::Mode};
use std::collections::BTreeSet;
use wharf_model::{Condition, RestartOrigin, ServiceName, Strategy, keywords::Keyword};
use wharf_replicated::state::State;

/// Returns the amendments with which the services in `state` keep their restart conditions.
#[must_use]
pub fn keep_restart_policies(state: &State, spec: &StackSpec, intent: &PlanIntent) -> SpecAmendments {
    let has_earlier_default = |name: &str| {
        state.service_named(&ServiceName::new(&spec.name, name)).is_some_and(|known| {
            !known.spec.mode.is_job()
                && known.spec.restart_origin == RestartOrigin::Unknown
                && known.spec.always_restarts()
        })
    };
    // A job, and a service whose end others await, must complete. They never get the condition `any`.
    let dependencies = spec.services.values().flat_map(|service| &service.depends_on);
    let awaited =
        dependencies.filter(|(_, dependency)| dependency.condition == Condition::Completed.keyword());
    let awaited: BTreeSet<&String> = awaited.map(|(name, _)| name).collect();
    let keeps = |name: &&String| {
        spec.services.get(*name).is_some_and(|wanted| !is_job(wanted))
            && !awaited.contains(*name)
            && has_earlier_default(name)
    };
    // In other files, `any` stems from a key such as `restart: always`, and its removal must take effect.
    let may_be_default = intent.has_swarm_keys || spec.services.values().any(has_wharf_keys);
    let completing = if may_be_default { &intent.completing_services[..] } else { &[] };
    SpecAmendments {
        always_restarting_services: completing.iter().filter(keeps).cloned().collect(),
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
