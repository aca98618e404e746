//! Rollbacks up to feature level 7, which the state machine computes itself. Old logs are replayed with these
//! rules, so they must not change.
//!
//! A rollback restores only templates. If one service is rolled back, the others of its change (its
//! companions) return too, and services that the change has created are removed.
//! `joint_rollback.rs` decides which services these are. A restored job does not run again.

#![allow(clippy::disallowed_fields, reason = "replays old log entries")]

use super::joint_rollback::{choose_rollback_version, plan_joint_rollback};
use crate::{
    access::{Action, Refusal, User, is_route_label, limit_routes},
    audit::entry_for_service,
    command::Command,
    directories::mount_current_volumes,
    event::{Event, NewRollout},
    handlers::{
        derive_events, networks,
        releases::recording::record_release,
        rules::{EventsResult, Handler, Rules},
        services::{choose_template_version, derive_rollout_state, find_service, update_stack_versions},
    },
    state::{Rejection, State, apply, dependency::is_one_shot, services::failed_task::find_failed_task},
};
use std::sync::Arc;
use wharf_model::{
    Baseline, ReleaseOrigin, RollbackCause, Rollout, RolloutState, Service, ServiceName, ServiceSpec,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Cause of a rollback.
#[derive(Clone, Copy)]
enum Cause<'a> {
    /// A user has undone the update.
    Request,
    /// The update has failed for this reason.
    Failure(&'a str),
}

/// Rolls a service back to the template version `to`, or by default to the previous version.
pub(crate) fn undo(name: &ServiceName, to: Option<u64>) -> Handler<'_> {
    let check = move |user: User| user.check_rollback(name, to);
    let audit = move |state: &State| entry_for_service(state, "service.undo", name);
    Rules::for_users(Level::FIRST, check, audit).with_effects(move |state| {
        let service = find_service(state, name)?;
        if to.is_none() && is_undone(state, service) {
            return Err(Rejection::Precondition(format!(
                "service {name}: the last update failed and was undone automatically, so there is nothing to undo. To choose an \
                 older version: wharf rollout history {name}"
            )));
        }
        // Without a requested version, the service returns to the one before its last rollout, or else to the
        // next older one.
        let before_rollout =
            service.rollout.as_ref().map(|rollout| choose_rollback_version(state, service, rollout.from));
        let before_rollout = before_rollout.filter(|version| *version != service.template_version);
        let next_older =
            service.templates.keys().rev().find(|version| **version < service.template_version).copied();
        let Some(to) = to.or(before_rollout).or(next_older) else {
            return Err(Rejection::Precondition(format!("service {name} has no older version to return to")));
        };
        if to == service.template_version {
            return Err(Rejection::Precondition(format!("service {name} already has version {to}")));
        }
        let mut events = update_stack_versions(state, [name.stack.clone()]);
        events.extend(restore_template(state, service, to, Cause::Request)?);
        // Services that were changed together with this one can be rolled back with it.
        let events = extend_rollback(state, service, Cause::Request, events);
        // The command may have crossed the rise of the level, and no change may lack its release.
        Ok(record_release(state, ReleaseOrigin::Undo, events))
    })
}

/// Returns whether the cluster has rolled the last update back by itself. The "previous" version is then the
/// one that failed, so a rollback must not return to it by default.
fn is_undone(state: &State, service: &Service) -> bool {
    // Logs below feature level 5 do return to the failed version. Tests activate the planted bug to prove
    // that the simulation detects it.
    state.level() >= Level::AUTOMATIC_ROLLBACK_FLAG
        && service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback)
        && !planted_bugs::is_active(Bug::FailedVersionRestored)
}

/// Returns the events that restore the template version `to`, if that is still possible. `cause` tells a
/// user's request from an automatic rollback after a failure.
fn restore_template(state: &State, service: &Service, to: u64, cause: Cause<'_>) -> EventsResult {
    let template = service.templates.get(&to).ok_or_else(|| {
        let versions: Vec<String> = service.templates.keys().map(u64::to_string).collect();
        let name = &service.name;
        Rejection::not_found(format!(
            "service {name} has no version {to}; available versions: {}",
            versions.join(", ")
        ))
    })?;
    let mut spec = ServiceSpec { template: (*template.spec).clone(), ..(*service.spec).clone() };
    spec.allowed_sources.clone_from(service.find_allowed_sources(to));
    // Routes are declared by the labels of the template and of the service together, and nobody has checked
    // the older template with the present labels. So if a non-admin user (an author) has written either, the
    // routes are marked as needing permits.
    let has_routes = spec.template.container.labels.keys().any(|label| is_route_label(label));
    if has_routes && !(template.author.is_admin() && spec.author.is_admin()) {
        limit_routes(&mut spec);
    }
    // Relative paths that the older template mounts may have become volumes since, which it then has to
    // mount. An automatic rollback skips this, because a changed template would replace the older tasks that
    // still run.
    if matches!(cause, Cause::Request) && state.level() >= Level::PROJECT_DIRECTORIES {
        mount_current_volumes(state, service, &mut spec.template.container);
    }
    let mut template_version = to;
    if spec.template != *template.spec {
        template_version = choose_template_version(service, &spec.template);
        // With these volumes, the older template equals the current one, so there is nothing to do.
        if template_version == service.template_version {
            return Ok(Vec::new());
        }
        // The new template will get the author of the spec, and must not gain an admin's rights by that.
        spec.author.share_with(&template.author);
    }
    let mut events = networks::derive_rollback(state, service, &spec)?;
    let rollout = Some(NewRollout::Rollback);
    events.push(Event::ServiceUpdated { id: service.id, spec: Arc::new(spec), template_version, rollout });
    Ok(events)
}

/// Returns the events that end the rollout of a service with a return to its previous template. If that is
/// impossible, the rollout is paused instead.
pub(crate) fn roll_back(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    message: &Arc<str>,
) -> Vec<Event> {
    // The command has crossed the rise of the level. The leader decides again.
    if state.level() >= Level::RELEASES {
        return Vec::new();
    }
    let cause = find_failed_task(state, service);
    let to = choose_rollback_version(state, service, rollout.from);
    match derive_automatic_rollback(state, service, rollout, to, (message.clone(), cause)) {
        Ok(events) => extend_rollback(state, service, Cause::Failure(message), events),
        // The older template was deleted, so the rollout keeps its state.
        Err(Rejection::NotFound(_)) => Vec::new(),
        // A port or network that the older template needs is not available any more: a user has to decide.
        Err(reason) => {
            let message = format!("{message}; it can't go back: {reason}").into();
            derive_rollout_state(state, service, rollout, RolloutState::Paused, &message)
        }
    }
}

/// Returns the events that end `rollout` with a return to the template version `to`, for the reason
/// `message`.
fn derive_automatic_rollback(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    to: u64,
    (message, cause): (Arc<str>, Option<RollbackCause>),
) -> EventsResult {
    let mut events = restore_template(state, service, to, Cause::Failure(&message))?;
    // The rollback is a rollout in the opposite direction.
    let rollout = Rollout {
        state: RolloutState::RollingBack,
        from: rollout.to,
        to,
        started: state.now(),
        since: state.now(),
        message,
        // Each of `is_automatic` and `cause` is set only from its feature level on.
        is_automatic: state.level() >= Level::AUTOMATIC_ROLLBACK_FLAG,
        canary_versions: crate::state::services::canaries::list_other_versions(service, rollout, to),
        cause: if state.level() >= Level::ROLLBACK_CAUSES { cause } else { None },
        is_accepted: false,
        lacks_earlier_version: None,
    };
    events.push(Event::RolloutChanged { id: service.id, rollout });
    Ok(events)
}

/// Adds the rest of the change to `events`, which roll `failed` back.
fn extend_rollback(state: &State, failed: &Service, cause: Cause<'_>, mut events: Vec<Event>) -> Vec<Event> {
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

impl User<'_> {
    /// Checks the spec to which a rollback returns. An admin may have written it.
    pub(crate) fn check_rollback(&self, name: &ServiceName, to: Option<u64>) -> Result<(), Refusal> {
        self.check_service(Action::Deploy, name)?;
        let events = derive_events(self.state, &Command::UndoRollout { service: name.clone(), to });
        // If the rollback is rejected, there is nothing to check, and the state machine gives the reason.
        for event in &events.unwrap_or_default() {
            if let Event::ServiceUpdated { id, spec, .. } = event {
                // Other services of the stack can be rolled back too, so each is checked under its own name.
                let updated_name = self.state.service(*id).map_or(name, |service| &service.name);
                self.check_single_spec(updated_name, spec)?;
            }
        }
        Ok(())
    }
}
