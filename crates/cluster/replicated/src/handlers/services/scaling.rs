//! Commands of autoscaling. `wharf_leader::scaling` makes the decisions.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    sleep::{find_needed, has_users},
    state::{Rejection, State},
};
use std::sync::Arc;
use wharf_model::{
    ScalingObstacle, Service, ServiceName, ServiceSpec, count_replicas, ids::ServiceId, level::Level,
};

/// Changes the number of tasks, unless the service has changed since the decision. The version of the stack
/// stays, because a plan that was made with the old number is still right.
pub(crate) fn scale(id: ServiceId, version: u64, replicas: u32, reason: &Arc<str>) -> Handler<'_> {
    let handler = Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let Some(service) = state.service(id) else { return Vec::new() };
        let is_outdated = service.version != version || service.removing || state.is_stopped(service);
        let is_within_limits =
            service.spec.active_scale().is_some_and(|policy| policy.limit(replicas) == replicas);
        if is_outdated || !is_within_limits || count_replicas(&service.spec) == replicas {
            return Vec::new();
        }
        vec![Event::ServiceScaled { id, replicas, reason: reason.clone() }]
    });
    handler.ignore_if(Level::SLEEP_DEPENDENCY_CHECK, move |state| {
        replicas == 0 && state.service(id).is_some_and(|service| has_become_needed(state, service))
    })
}

/// Returns whether another service needs a service that is about to sleep, that is, to be scaled to zero. A
/// job that depends on it may have started since the leader's decision.
fn has_become_needed(state: &State, service: &Service) -> bool {
    // `has_users` is a quick test whether any service depends on this one, and `find_needed` the full one.
    has_users(state, service) && find_needed(state).contains_key(&service.id)
}

/// Stores why the number of replicas does not follow the load, and why a service that could sleep is awake.
pub(crate) fn explain(id: ServiceId, obstacle: Option<ScalingObstacle>, awake_reason: &str) -> Handler<'_> {
    let fits_sixth_level = awake_reason.is_empty() && obstacle != Some(ScalingObstacle::Canary);
    let level = if fits_sixth_level { Level::SIXTH } else { Level::SEVENTH };
    Rules::for_controllers(level).with_events(move |state| {
        let is_new = state.service(id).is_some_and(|service| {
            let stored = &service.scaling;
            service.spec.active_scale().is_some()
                && (stored.obstacle != obstacle || stored.awake_reason != awake_reason)
        });
        if !is_new {
            return Vec::new();
        }
        vec![Event::ScalingExplained { id, obstacle, awake_reason: awake_reason.to_owned() }]
    })
}

/// Checks the number that a user has chosen for a scaled service. 0 stops the service and its scaling, and
/// any other number continues both.
pub(super) fn accept_number(name: &ServiceName, spec: &mut ServiceSpec) -> Result<(), Rejection> {
    let replicas = count_replicas(spec);
    let Some(policy) = spec.scale.as_deref_mut() else { return Ok(()) };
    if replicas > 0 && policy.limit(replicas) != replicas {
        return Err(Rejection::Precondition(format!(
            "service {name} scales by itself between {} and {} tasks: choose a number in this range, 0 to stop it, or change \
             deploy.x-wharf-scale",
            policy.min, policy.max
        )));
    }
    policy.suspended = replicas == 0;
    Ok(())
}
