//! Applies the events of autoscaling, and keeps its history. A service that autoscaling has scaled to zero
//! replicas *sleeps*, until it is needed and *wakes*.

use crate::{
    event::Event,
    state::{
        ReconcileQueue, State,
        domain::{Domain, change},
        history::Content,
    },
};
use std::sync::Arc;
use wharf_model::{Mode, ScalingChange, Service, ServiceSpec, count_replicas};

/// Number of changes that a service remembers.
const KEPT_CHANGES: usize = 10;

/// Clears the parts of the scaling history that no longer apply when a service gets the spec `next`.
pub(super) fn note_change(service: &mut Service, next: &ServiceSpec) {
    // `has_slept` records that the service has run, although its tasks are gone. It is needed as long as the
    // service may still wake. That includes an update that turns sleep off: it may be held up, so that the
    // previous version has to start.
    let may_wake = next.can_sleep()
        || (count_replicas(next) > 0 && (service.spec.can_sleep() || service.has_open_update()));
    if service.scaling.has_slept && !may_wake {
        Arc::make_mut(&mut service.scaling).has_slept = false;
    }
    if service.spec.scale != next.scale {
        let history = Arc::make_mut(&mut service.scaling);
        history.obstacle = None;
        history.awake_reason.clear();
        if next.scale.is_none() {
            history.changes.clear();
        }
    }
}

/// Events about scaling.
pub(crate) struct Scaling;

impl Domain for Scaling {
    fn apply(&self, state: &mut State, event: &Event) {
        let at = state.now;
        match event {
            Event::ServiceScaled { id, replicas, reason } => {
                // The service has slept if any of its tasks has ever run. The task need not be running now,
                // because it may be moving to another node.
                let falls_asleep =
                    *replicas == 0 && state.tasks_of(*id).any(|task| task.status.running.is_some());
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
