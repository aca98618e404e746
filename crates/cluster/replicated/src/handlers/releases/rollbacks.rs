//! Carries out a rollback that the leader has planned: gives the stack the planned spec as a new release.

use super::{derive_failure, derive_pause, recording::record};
use crate::{
    access::{Action, Refusal, User},
    audit::entry_for_service,
    command::{Command, Failure, Rollback, UnstartedImage},
    event::{Event, NewRollout},
    handlers::{
        keep_scaled_numbers, projects,
        rules::{EventsResult, Handler, Rules},
        services::{restore_spec, stacks::derive_contents},
    },
    replay::records::describe_joint_rollback,
    state::{
        Rejection, State,
        services::{canaries::list_other_versions, failed_task::find_failed_task},
        volumes::redact_volume,
    },
};
use std::sync::Arc;
use wharf_model::{
    Acceptance, AuditEntry, INGRESS_NETWORK, Release, ReleaseOrigin, ReleaseOutcome, RollbackCause, Rollout,
    Service, ServiceName, Stack, StackSpec,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Takes releases back. If the plan is outdated, a user's request is rejected. The leader's own rollback is
/// ignored, and planned again.
pub(crate) fn roll_back(rollback: &Rollback) -> Handler<'_> {
    let stack = rollback.spec.name.as_str();
    let check = move |user: User| check_rights(user, rollback);
    let audit = move |state: &State| match &rollback.named {
        Some(name) => entry_for_service(state, "service.undo", &ServiceName::new(stack, name)),
        None => AuditEntry::new("stack.undo", stack).in_stack(stack),
    };
    let level = if rollback.restores.is_some() { Level::RESTORE_POINTS } else { Level::RELEASES };
    let rules = Rules::for_users(level, check, audit).with_secrets(redact_rollback);
    rules.with_effects(move |state| match derive_rollback(state, rollback) {
        Err(_) if rollback.failure.is_some() => Ok(Vec::new()),
        result => result,
    })
}

/// Removes the passwords of the volumes in a command that carries a rollback.
pub(crate) fn redact_rollback(command: &mut Command) {
    if let Command::RollBack { rollback } | Command::JudgeCanary { rollback: Some(rollback), .. } = command {
        rollback.spec.volumes.values_mut().for_each(redact_volume);
    }
}

/// Checks what a rollback restores, as if the user had written it. An admin may have done so.
fn check_rights(user: User, rollback: &Rollback) -> Result<(), Refusal> {
    user.rights.check(Action::Deploy, &rollback.spec.name)?;
    // A return replaces data of services that do not change.
    if rollback.restores.is_some() && rollback.failure.is_none() {
        user.check_stack(&rollback.spec)?;
    }
    // If the rollback is rejected, there is nothing to check, and the state machine gives the reason.
    for event in &derive_rollback(user.state, rollback).unwrap_or_default() {
        match event {
            Event::ServiceCreated { name, spec, .. } => user.check_single_spec(name, spec)?,
            Event::ServiceUpdated { id, spec, .. } => {
                if let Some(service) = user.state.service(*id) {
                    user.check_single_spec(&service.name, spec)?;
                }
            }
            Event::NetworkRecorded { name, .. } if **name == *INGRESS_NETWORK => {}
            // These objects also concern the services that do not change.
            Event::NetworkRecorded { .. } | Event::VolumeRecorded { .. } | Event::FileStored { .. } => {
                return user.check_stack(&rollback.spec);
            }
            Event::StackUpdated { stack, volumes }
                if user.state.stack(stack).is_some_and(|stack| stack.volumes != *volumes) =>
            {
                return user.check_stack(&rollback.spec);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the events of a rollback, or why it is not possible.
pub fn derive_rollback(state: &State, rollback: &Rollback) -> EventsResult {
    let stack = check_plan(state, rollback)?;
    // A user undoes what the cluster has rolled back already. That only accepts the rollback.
    if state.level() >= Level::ACCEPTING_UNDOS
        && rollback.failure.is_none()
        && rollback.undoes.is_empty()
        && rollback.spec.services == state.list_declared_specs(&stack.name)
    {
        return Ok(crate::handlers::services::changes::accept_rollbacks(state, &rollback.spec, &[]));
    }
    let name: Arc<str> = stack.name.as_str().into();
    let mut spec = rollback.spec.clone();
    keep_scaled_numbers(state, &mut spec);
    check_files(state, &spec)?;

    let mut events = vec![Event::StackUpdated { stack: name.clone(), volumes: spec.volumes.clone() }];
    events.extend(derive_contents(state, &spec, |state, service, wanted| {
        restore_spec(state, service, wanted.clone())
    })?);
    let mut skips = Vec::new();
    let mut credits = Vec::new();
    for event in &mut events {
        let (id, short_name) = match event {
            Event::ServiceUpdated { id, rollout: Some(kind), .. } => {
                *kind = NewRollout::Rollback;
                if !rollback.author.is_admin() {
                    credits.push(Event::TemplateCredited { id: *id, author: rollback.author.clone() });
                }
                (*id, state.service(*id).map(|service| service.name.service.clone()))
            }
            Event::ServiceCreated { id, name, .. } => (*id, Some(name.service.clone())),
            _ => continue,
        };
        if short_name.is_some_and(|short_name| rollback.skipped.contains(&*short_name)) {
            skips.push(Event::RunSkipped { id });
        }
    }
    let failed = rollback.failure.as_ref().and_then(|failure| {
        Some((&**state.service_named(&ServiceName::new(&name, &failure.service))?, failure))
    });
    if let Some((service, failure)) = failed {
        let explanations = explain_rollouts(state, rollback, (service, failure), &events);
        events.extend(explanations);
    }
    events.extend(skips);
    events.extend(credits);
    events.extend(projects::apply_stack(state, &spec)?);

    let answer = if undoes_commit(stack, rollback) { Acceptance::Given } else { Acceptance::Awaited };
    let release = Release {
        acceptance: rollback.failure.is_some().then_some(answer),
        origin: if rollback.failure.is_some() { ReleaseOrigin::Rollback } else { ReleaseOrigin::Undo },
        undoes: rollback.undoes.clone(),
        kept: rollback.kept.clone(),
        ..Release::default()
    };
    // The failure comes first, because the new release supersedes the failed service.
    let mut all =
        failed.map_or_else(Vec::new, |(service, failure)| derive_failure(state, service, &failure.message));
    all.extend(record(state, release, events));
    all.extend(rollback.undoes.iter().filter_map(|number| {
        let earlier = stack.release(*number).filter(|release| !release.outcome.is_taken_back())?;
        let (outcome, reason) = match &rollback.failure {
            Some(Failure { service, message }) => {
                (ReleaseOutcome::RolledBack, format!("service {service}: {message}"))
            }
            None => (ReleaseOutcome::Undone, earlier.reason.clone()),
        };
        Some(Event::ReleaseEnded { stack: name.clone(), number: *number, outcome, reason })
    }));
    Ok(all)
}

/// Returns the stack, if what the plan assumes is still true.
fn check_plan<'a>(state: &'a State, rollback: &Rollback) -> Result<&'a Stack, Rejection> {
    let name = &rollback.spec.name;
    let stack = state.stack(name).ok_or_else(|| Rejection::missing("stack", name))?;
    let has_started = |UnstartedImage { service, image, since }: &UnstartedImage| {
        let service = state.service_named(&ServiceName::new(name, service));
        service.is_some_and(|service| state.may_have_run(service, image, *since))
    };
    // The cluster only returns as long as no client has been admitted.
    let is_usable = |number: u64| {
        stack.release(number).and_then(|release| release.point.as_deref()).is_some_and(|point| {
            let is_lossless = point.is_closed() && point.obstacle.is_none();
            point.is_kept()
                && (rollback.failure.is_none()
                    || is_lossless
                    || planted_bugs::is_active(Bug::OpenPointReturns))
        })
    };
    if !rollback.restores.is_none_or(is_usable)
        || stack.version != rollback.version
        || rollback.unstarted.iter().any(has_started)
    {
        return Err(Rejection::Conflict(format!(
            "stack {name} has changed since the plan was made: plan again"
        )));
    }
    Ok(stack)
}

/// Checks that the secrets and configs still have the versions that the services name.
fn check_files(state: &State, spec: &StackSpec) -> Result<(), Rejection> {
    let mut files = spec.services.values().flat_map(|service| &service.template.container.files);
    match files.find(|file| state.file_version(file.kind, &file.source, &file.version).is_none()) {
        Some(file) => Err(Rejection::Precondition(format!(
            "the earlier content of {} {} was removed: apply the stack instead",
            file.kind, file.source
        ))),
        None => Ok(()),
    }
}

/// A source reports its failed commit itself, so nobody has to accept such a rollback.
fn undoes_commit(stack: &Stack, rollback: &Rollback) -> bool {
    rollback.undoes.iter().filter_map(|number| stack.release(*number)).any(|release| release.commit.is_some())
}

/// Returns the events that tell in each rollout why the cluster has started it. `events` change the services.
/// If the failed service keeps its tasks, its update pauses.
fn explain_rollouts(
    state: &State,
    rollback: &Rollback,
    (failed, failure): (&Service, &Failure),
    events: &[Event],
) -> Vec<Event> {
    let after = state.with_events(events);
    let mut explanations = Vec::new();
    for event in events {
        let Event::ServiceUpdated { id, rollout: Some(_), .. } = event else { continue };
        let Some((before, restored)) = state.service(*id).zip(after.service(*id)) else { continue };
        let Some(rollout) = &restored.rollout else { continue };
        let (message, cause) = if *id == failed.id {
            (failure.message.clone(), find_failed_task(state, failed))
        } else {
            (
                describe_joint_rollback(state, &failed.name, &failure.message),
                Some(RollbackCause::Service(failed.name.to_string().into())),
            )
        };
        let canary_versions =
            before.rollout.as_ref().map(|update| list_other_versions(before, update, rollout.to));
        let rollout = Rollout {
            from: before.template_version,
            message: message.into(),
            is_automatic: true,
            canary_versions: canary_versions.unwrap_or_default(),
            cause,
            ..rollout.clone()
        };
        explanations.push(Event::RolloutChanged { id: *id, rollout });
    }
    if let Some(staying) =
        after.service(failed.id).filter(|found| found.template_version == failed.template_version)
    {
        let message = match rollback.kept.get(&failure.service) {
            Some(reason) => format!("{}; it stays, because {reason}", failure.message),
            None => failure.message.clone(),
        };
        explanations.extend(derive_pause(state, staying, &message, /* lacks_earlier_version */ false));
    }
    explanations
}
