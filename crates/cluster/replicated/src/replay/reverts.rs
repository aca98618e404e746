//! Rule of feature levels 7 and 8 for an applied spec that reverts an update. Old logs are replayed with it,
//! so it must not change.

#![allow(clippy::disallowed_fields, reason = "replays old log entries")]

use crate::{event::Event, state::State};
use wharf_model::{Baseline, Service};

/// Returns the events that skip the run of each job that `events` revert.
///
/// Users also roll back by applying the previous Compose file. This is recognized when a job returns to its
/// baseline together with another service of the same change, whose update has not completed. The job then
/// must not run again, as in any other rollback.
pub(crate) fn skip_reverted_jobs(state: &State, events: &[Event]) -> Vec<Event> {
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
