//! Recognizes that a user applies the previous Compose file to accept a rollback, or to make one.
//!
//! A rollback returns each service to its `Baseline`.

use crate::{
    event::Event,
    replay,
    state::{State, services::baseline::LastChanges},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{Baseline, Service, ServiceChange, Stack, StackSpec, level::Level};

/// Returns the events that mark automatic rollbacks as accepted. `events` are those that apply the stack
/// `spec`.
///
/// A user accepts a rollback by applying a spec with the version to which the service has returned. This
/// starts no rollout, so without the mark, the service would keep showing a failed update.
pub(crate) fn accept_rollbacks(state: &State, spec: &StackSpec, events: &[Event]) -> Vec<Event> {
    let has_new_rollout = |service: &Service| {
        events.iter().any(
            |event| matches!(event, Event::ServiceUpdated { id, rollout: Some(_), .. } if *id == service.id),
        )
    };
    let services = state.services_of(&spec.name).filter(|service| {
        state.awaits_acceptance(service)
            && spec.services.contains_key(&*service.name.service)
            && !has_new_rollout(service)
    });
    // A service that the rollback has removed has no rollout, so the mark is on the release.
    let removal = state.stack(&spec.name).and_then(|stack| stack.find_rolled_back_creation());
    let removal = removal.filter(|(_, _, name)| !spec.services.contains_key(*name));
    let mut accepted = Vec::new();
    let mut releases = BTreeSet::new();
    for service in services {
        match state.find_rollback_release(service).filter(|release| release.acceptance.is_some()) {
            Some(release) => releases.extend([release.number]),
            // This rollback is from before feature level 9.
            None => accepted.push(Event::RollbackAccepted { id: service.id }),
        }
    }
    accepted.extend(
        releases
            .into_iter()
            .map(|number| Event::ReleaseAccepted { stack: spec.name.as_str().into(), number }),
    );
    if let Some((rollback, _, name)) = removal {
        let (stack, number) = (Arc::<str>::from(spec.name.as_str()), rollback.number);
        accepted.push(Event::ReleaseAccepted { stack: stack.clone(), number });
        let reason = format!("the stack was applied without {name}");
        accepted.push(Event::ReleaseEnded { stack, number, outcome: rollback.outcome, reason });
    }
    accepted
}

/// Returns the events that skip the run of each job of `stack` that `events` revert.
///
/// Users also roll back by applying the previous Compose file. This is recognized when a server gives up an
/// unfinished update and returns to its baseline. A job of the same releases then must not run again for a
/// version that it has completed before, as in any other rollback.
pub(super) fn derive_skipped_runs(state: &State, stack: &str, events: &[Event]) -> Vec<Event> {
    if state.level() < Level::RELEASE_BASELINES {
        return replay::reverts::skip_reverted_jobs(state, events);
    }
    let Some(stack) = state.stack(stack) else { return Vec::new() };
    let mut abandoned = BTreeSet::new();
    let mut jobs = Vec::new();
    for event in events {
        let Event::ServiceUpdated { id, spec, template_version, rollout: Some(_) } = event else { continue };
        // Jobs with a schedule or parameters (`has_runs`) do not run because of an update.
        let found = state.service(*id).filter(|service| spec.mode == service.spec.mode && !spec.has_runs());
        let Some(service) = found else { continue };
        let changes = || list_replacements(stack, service);
        let has_completed = |change: &ServiceChange| {
            change.had_completed && change.before.as_ref().is_some_and(|old| old.template == spec.template)
        };
        let LastChanges { baseline, releases } = state.find_last_changes(service);
        if changes().any(|(_, change)| has_completed(change)) {
            jobs.push(service);
        } else if service.has_open_update()
            && baseline == Baseline::Running(*template_version)
            && let Some(releases) = releases
        {
            abandoned.extend(changes().map(|(number, _)| number).filter(|number| releases.contains(number)));
        }
    }
    jobs.retain(|job| list_replacements(stack, job).any(|(number, _)| abandoned.contains(&number)));
    jobs.into_iter().map(|job| Event::RunSkipped { id: job.id }).collect()
}

/// Returns the changes that have replaced the tasks of a service, each with the number of its release.
fn list_replacements<'a>(
    stack: &'a Stack,
    service: &'a Service,
) -> impl Iterator<Item = (u64, &'a ServiceChange)> {
    let changes = stack.list_changes(&service.name.service).filter(|(_, change)| change.replaces_tasks);
    changes.map(|(release, change)| (release.number, change))
}
