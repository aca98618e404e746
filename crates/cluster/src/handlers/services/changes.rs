//! Recognizes that a user applies the previous Compose file to accept a rollback, or to make one.
//!
//! A rollback returns each service to its `Baseline`.

use crate::{
    event::Event,
    level::Level,
    model::{Baseline, Service, StackSpec},
    state::State,
};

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
    // A service that the rollback has removed has no rollout, so the mark is on the release.
    let removal = state.stack(&spec.name).and_then(|stack| stack.find_rolled_back_creation());
    let removal = removal.filter(|(_, _, name)| !spec.services.contains_key(*name));
    let of_release = removal.map(|(rollback, _, name)| Event::ReleaseEnded {
        stack: spec.name.as_str().into(),
        number: rollback.number,
        outcome: rollback.outcome,
        reason: format!("the stack was applied without {name}"),
    });
    accepted.map(|service| Event::RollbackAccepted { id: service.id }).chain(of_release).collect()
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
