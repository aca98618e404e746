//! Rolls back all services that were updated together, such as an application and its worker.
//!
//! A *change* is such a set of updates, usually from one `wharf apply`. If one service is rolled back, the
//! others (its companions) return too, and services that the change has created are removed.
//! [`crate::change`] decides which services these are. This file derives the events.
//!
//! A restored job must not run again: the data may have a newer schema now, so an earlier migration could
//! fail or destroy it. `Event::RunSkipped` prevents that run.
//!
//! The *baseline* of a service is its state before the change: absent, running a template version, or having
//! completed one, as a job does. A *one-shot* service runs once for each version, like a migration.

use super::{derive_automatic_rollback, restore_template};
use crate::{
    event::{Event, NewRollout},
    level::Level,
    model::{Baseline, RollbackCause, Rollout, RolloutState, Service, StackSpec},
    state::{State, apply, change::plan_joint_rollback, dependency::is_one_shot},
};
use std::sync::Arc;

/// Cause of a rollback.
#[derive(Clone, Copy)]
pub(super) enum Cause<'a> {
    /// A user has undone the update.
    Request,
    /// The update has failed for this reason.
    Failure(&'a str),
}

/// Returns the events that mark automatic rollbacks as accepted. `events` are those that apply the stack
/// `spec`.
///
/// A user accepts a rollback by applying a spec with the version to which the service has returned. This
/// starts no rollout, so without the mark, the service would keep showing a failed update.
pub(super) fn accept_rollbacks(state: &State, spec: &StackSpec, events: &[Event]) -> Vec<Event> {
    let has_new_rollout = |service: &Service| {
        events.iter().any(
            |event| matches!(event, Event::ServiceUpdated { id, rollout: Some(_), .. } if *id == service.id),
        )
    };
    if state.level() < Level::ACCEPTED_ROLLBACKS {
        return Vec::new();
    }
    let accepted = state.services_of(&spec.name).filter(|service| {
        service.rollout.as_ref().is_some_and(|rollout| rollout.is_automatic && !rollout.is_accepted)
            && spec.services.contains_key(&*service.name.service)
            && !has_new_rollout(service)
    });
    accepted.map(|service| Event::RollbackAccepted { id: service.id }).collect()
}

/// Adds the rest of the change to `events`, which roll `failed` back.
pub(super) fn extend_rollback(
    state: &State,
    failed: &Service,
    cause: Cause<'_>,
    mut events: Vec<Event>,
) -> Vec<Event> {
    if state.level() < Level::CHANGE_RECORDS {
        return events;
    }
    // The events are applied to a copy of the state, so that each service sees the ports and networks that
    // the earlier ones have taken.
    let mut after = state.clone();
    for event in &events {
        apply(&mut after, event);
    }
    let plan = plan_joint_rollback(state, failed);
    for (service, to) in plan.restored {
        let companion_events = restore_companion(&after, service, to, failed, cause);
        for event in &companion_events {
            apply(&mut after, event);
        }
        events.extend(companion_events);
    }
    // Services that the change has created are removed, with the jobs that their labels declare.
    let is_removed = |service: &&Arc<Service>| {
        plan.removed.iter().any(|removed| removed.id == service.id || service.is_declared_by(removed))
    };
    let removed = state.services_of(&failed.name.stack).filter(is_removed);
    let removals = removed.map(|service| Event::ServiceRemoving { id: service.id, volumes: false });
    let skips = list_skipped_runs(&after, &events);
    events.into_iter().chain(skips).chain(removals).collect()
}

/// Returns the events that roll `service` back to the template version `to`, because `failed` is rolled back.
/// If that is impossible, its update is paused.
fn restore_companion(
    state: &State,
    service: &Service,
    to: u64,
    failed: &Service,
    cause: Cause<'_>,
) -> Vec<Event> {
    let Some(rollout) = &service.rollout else { return Vec::new() };
    let restored = match cause {
        Cause::Request => restore_template(state, service, to, cause),
        Cause::Failure(reason) => {
            let message =
                format!("it was to change together with {}, which has failed: {reason}", failed.name);
            let cause = RollbackCause::Service(failed.name.to_string().into());
            derive_automatic_rollback(state, service, rollout, to, (message.into(), Some(cause)))
        }
    };
    restored.unwrap_or_else(|obstacle| {
        let message = format!("{} was rolled back, but it can't go back: {obstacle}", failed.name).into();
        let rollout = Rollout { state: RolloutState::Paused, since: state.now(), message, ..rollout.clone() };
        vec![Event::RolloutChanged { id: service.id, rollout }]
    })
}

/// Returns the events that skip the run of each job that `events` revert.
///
/// Users also roll back by applying the previous Compose file. This is recognized when a job returns to its
/// baseline together with another service of the same change, whose update has not completed. The job then
/// must not run again, as in any other rollback.
pub(super) fn skip_reverted_jobs(state: &State, events: &[Event]) -> Vec<Event> {
    // Services that return to the template version of their baseline. Jobs with a schedule or parameters
    // (`has_runs`) do not run because of an update, so they are left out.
    let reverted = events.iter().filter_map(|event| {
        let Event::ServiceUpdated { id, spec, template_version, rollout: Some(_) } = event else {
            return None;
        };
        state.service(*id).filter(|service| {
            service.change.baseline.version() == Some(*template_version)
                && spec.mode == service.spec.mode
                && !spec.has_runs()
        })
    });
    let (jobs, servers): (Vec<_>, Vec<_>) =
        reverted.partition(|service| matches!(service.change.baseline, Baseline::Completed(_)));
    // `overlaps` means that one command has changed both services.
    let is_unfinished = |job: &Service| {
        servers.iter().any(|server| server.has_open_update() && server.change.overlaps(&job.change))
    };
    jobs.into_iter().filter(|job| is_unfinished(job)).map(|job| Event::RunSkipped { id: job.id }).collect()
}

/// Turns the events that apply an earlier spec of a stack into a rollback.
pub(crate) fn convert_to_rollback(state: &State, mut events: Vec<Event>) -> Vec<Event> {
    let mut after = state.clone();
    events.retain(|event| !matches!(event, Event::RunSkipped { .. } | Event::RollbackAccepted { .. }));
    for event in &mut events {
        if let Event::ServiceUpdated { rollout: Some(kind), .. } = event {
            *kind = NewRollout::Rollback;
        }
        apply(&mut after, event);
    }
    let skips = list_skipped_runs(&after, &events);
    events.into_iter().chain(skips).collect()
}

/// Returns the events that skip the run of each job which a rollback has restored. `after` is the state after
/// the rollback's `events`.
fn list_skipped_runs(after: &State, events: &[Event]) -> Vec<Event> {
    // A job that had completed before the change is skipped if it returns to that version, or is one-shot.
    let has_run_before = |service: &Service| match service.change.baseline {
        Baseline::Completed(version) => {
            !service.spec.has_runs() && (version == service.template_version || is_one_shot(after, service))
        }
        Baseline::Unknown | Baseline::Absent | Baseline::Running(_) => false,
    };
    let jobs = events.iter().filter_map(|event| match event {
        Event::ServiceUpdated { id, rollout: Some(NewRollout::Rollback), .. } => {
            after.service(*id).filter(|service| has_run_before(service))
        }
        // The failed change had removed this job.
        Event::ServiceCreated { id, .. } => after.service(*id).filter(|service| is_one_shot(after, service)),
        _ => None,
    });
    jobs.map(|job| Event::RunSkipped { id: job.id }).collect()
}
