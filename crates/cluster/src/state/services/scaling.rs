//! Commands and events of services whose number of tasks follows their load. [`crate::scaling`] makes the decisions.

use crate::{
    event::Event,
    ids::ServiceId,
    level::Level,
    model::{Mode, ScalingChange, ScalingObstacle, Service, ServiceName, ServiceSpec},
    orchestrator::ReconcileQueue,
    scaling::count_replicas,
    sleep::{find_needed, has_users},
    state::{
        Rejection, State,
        domain::{Domain, change},
        handler::{Handler, Rules},
        history::Content,
    },
};
use std::sync::Arc;

/// Number of changes that a service remembers.
const KEPT_CHANGES: usize = 10;

/// Changes the number of tasks, unless the service has changed since the decision. The version of the stack stays, because a plan
/// that was made with the old number is still right.
pub(crate) fn scale(id: ServiceId, version: u64, replicas: u32, reason: &Arc<str>) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let is_possible = state.service(id).is_some_and(|service| {
            service.version == version
                && !service.removing
                && service.spec.active_scale().is_some_and(|policy| policy.limit(replicas) == replicas)
                && count_replicas(&service.spec) != replicas
                && (replicas > 0 || !has_become_needed(state, service))
        });
        Vec::from_iter(is_possible.then(|| Event::ServiceScaled { id, replicas, reason: reason.clone() }))
    })
}

/// Returns whether another service needs a service that is about to sleep. A run may have begun since the decision.
fn has_become_needed(state: &State, service: &Service) -> bool {
    state.level() >= Level::SEVENTH
        && has_users(state, service)
        && find_needed(state).contains_key(&service.id)
}

pub(crate) fn explain(id: ServiceId, obstacle: Option<ScalingObstacle>, awake_reason: &str) -> Handler<'_> {
    let is_old = awake_reason.is_empty() && obstacle != Some(ScalingObstacle::Canary);
    let level = if is_old { Level::SIXTH } else { Level::SEVENTH };
    Rules::for_controllers(level).with_events(move |state| {
        let is_new = state.service(id).is_some_and(|service| {
            let known = &service.scaling;
            service.spec.active_scale().is_some()
                && (known.obstacle != obstacle || known.awake_reason != awake_reason)
        });
        Vec::from_iter(is_new.then(|| Event::ScalingExplained {
            id,
            obstacle,
            awake_reason: awake_reason.to_owned(),
        }))
    })
}

/// Checks the number that a user has chosen for a scaled service. 0 stops the service and its scaling, and any other number
/// continues both.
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

/// Forgets what no longer applies when a service gets the spec `next`.
pub(super) fn note_change(service: &mut Service, next: &ServiceSpec) {
    // An update that ends the sleep may be held up, so the previous version may still have to start.
    let may_wake = next.can_sleep()
        || count_replicas(next) > 0 && (service.spec.can_sleep() || service.has_open_update());
    if service.scaling.has_slept && !may_wake {
        Arc::make_mut(&mut service.scaling).has_slept = false;
    }
    if service.spec.scale != next.scale {
        let history = Arc::make_mut(&mut service.scaling);
        history.obstacle = None;
        history.awake_reason.clear();
        history.changes.retain(|_| next.scale.is_some());
    }
}

/// Events about scaling.
pub(crate) struct Scaling;

impl Domain for Scaling {
    fn apply(&self, state: &mut State, event: &Event) {
        let at = state.now;
        match event {
            Event::ServiceScaled { id, replicas, reason } => {
                // The task may be moving to another node just now.
                let falls_asleep = *replicas == 0
                    && state.level() >= Level::SEVENTH
                    && state.tasks_of(*id).any(|task| task.status.running.is_some());
                change(&mut state.services, id, |service| {
                    let from = count_replicas(&service.spec);
                    Arc::make_mut(&mut service.spec).mode = Mode::Replicated { replicas: *replicas };
                    service.version += 1;
                    let history = Arc::make_mut(&mut service.scaling);
                    history.has_slept |= falls_asleep;
                    history.changes.push(ScalingChange { at, from, to: *replicas, reason: reason.clone() });
                    let forgotten = history.changes.len().saturating_sub(KEPT_CHANGES);
                    history.changes.drain(..forgotten);
                });
            }
            Event::ScalingExplained { id, obstacle, awake_reason } => {
                change(&mut state.services, id, |service| {
                    let history = Arc::make_mut(&mut service.scaling);
                    history.obstacle = *obstacle;
                    history.awake_reason.clone_from(awake_reason);
                });
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        match event {
            Event::ServiceScaled { id, replicas, reason } => {
                let service = state.service(*id)?;
                let message = format!("{} to {replicas}: {reason}", count_replicas(&service.spec));
                Some(Content::new("service", &service.name, "scaled", &message))
            }
            Event::ScalingExplained { id, obstacle: Some(obstacle), .. } => {
                let service =
                    state.service(*id).filter(|service| service.scaling.obstacle != Some(*obstacle))?;
                Some(Content::new("service", &service.name, "not scaled", &obstacle.to_string()))
            }
            _ => None,
        }
    }

    fn is_repeatable(&self, _: &State, event: &Event) -> bool {
        matches!(event, Event::ScalingExplained { .. })
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        if let Event::ServiceScaled { id, .. } = event {
            queue.services.insert(*id);
            queue.needs_scheduling = true;
            queue.add_dependents(state, *id);
        }
    }
}
