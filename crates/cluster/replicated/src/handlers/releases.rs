//! Commands about releases, and the release that other commands record when they change a stack.
//!
//! These handlers decide nothing. The leader judges releases and plans rollbacks (see
//! `wharf_leader::releases`).
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

pub(crate) mod recording;
pub(super) mod rollbacks;

use super::rules::{Handler, Rules};
use crate::{
    command::ProgressReport,
    event::Event,
    state::{State, services::failed_task::find_failed_task},
};
use std::sync::Arc;
use wharf_model::{
    Progress, ReleaseOutcome, RollbackCause, Rollout, RolloutState, Service, ids::ServiceId, level::Level,
};

/// Records the progress of services. Reports that are no news any more are ignored.
pub(crate) fn record_progress<'a>(name: &'a str, reports: &'a [ProgressReport]) -> Handler<'a> {
    Rules::for_controllers(Level::RELEASES).with_events(move |state| {
        let Some(stack) = state.stack(name) else { return Vec::new() };
        let is_news = |report: &&ProgressReport| {
            stack.list_watched_changes(&report.service).any(|(release, change)| {
                release.number == report.release && change.progress < report.progress
            })
        };
        let reports: Vec<ProgressReport> = reports.iter().filter(is_news).cloned().collect();
        if reports.is_empty() {
            Vec::new()
        } else {
            vec![Event::ReleaseProgressed { stack: name.into(), reports }]
        }
    })
}

/// Records that a service has failed in its releases, which are not rolled back. With `pauses`, its rollout
/// stops. The command is ignored unless the service still has this `version`.
pub(crate) fn fail(
    id: ServiceId,
    version: u64,
    message: &str,
    pauses: bool,
    lacks_earlier_version: bool,
) -> Handler<'_> {
    let level = if lacks_earlier_version { Level::PAUSE_CAUSES } else { Level::RELEASES };
    Rules::for_controllers(level).with_events(move |state| {
        let found = state.service(id).filter(|service| service.version == version && !service.removing);
        let Some(service) = found else { return Vec::new() };
        let mut events = derive_failure(state, service, message);
        if pauses {
            events.extend(derive_pause(state, service, message, lacks_earlier_version));
        }
        events
    })
}

/// Returns the events that mark a service as failed in the releases that wait for it.
fn derive_failure(state: &State, service: &Service, message: &str) -> Vec<Event> {
    let Some(stack) = state.stack(&service.name.stack) else { return Vec::new() };
    let name = &*service.name.service;
    let failed_task = match find_failed_task(state, service) {
        Some(RollbackCause::Task(task, _)) => Some(task),
        _ => {
            // A task that still runs may not have logged the cause.
            let started = state.tasks_of(service.id).filter(|task| task.status.has_started());
            let current = started.filter(|task| task.template_version == service.template_version);
            current.max_by_key(|task| (task.is_final(), task.id)).map(|task| task.id)
        }
    };
    let mut events = Vec::new();
    for (release, _) in stack.list_watched_changes(name).filter(|(_, change)| change.is_pending()) {
        let report = ProgressReport {
            release: release.number,
            service: name.to_owned(),
            progress: Progress::Failed,
            task: failed_task,
        };
        events.push(Event::ReleaseProgressed { stack: service.name.stack.clone(), reports: vec![report] });
        // The first failure of a release is the likely cause of later ones.
        if release.outcome == ReleaseOutcome::Open {
            events.push(Event::ReleaseEnded {
                stack: service.name.stack.clone(),
                number: release.number,
                outcome: ReleaseOutcome::Failed,
                reason: format!("service {name}: {message}"),
            });
        }
    }
    events
}

/// Returns the event that pauses the rollout of a service, if that is replacing tasks.
pub(super) fn derive_pause(
    state: &State,
    service: &Service,
    message: &str,
    lacks_earlier_version: bool,
) -> Option<Event> {
    let rollout = service.rollout.as_ref()?;
    let paused = match rollout.state {
        RolloutState::Updating => RolloutState::Paused,
        RolloutState::RollingBack => RolloutState::RollbackPaused,
        _ => return None,
    };
    let rollout = Rollout {
        state: paused,
        since: state.now(),
        message: Arc::from(message),
        lacks_earlier_version: Some(lacks_earlier_version),
        ..rollout.clone()
    };
    Some(Event::RolloutChanged { id: service.id, rollout })
}
