//! Decides whether the failure of a service is rolled back.

use super::{
    data_risks::shares_all_data_with_canary,
    plan::{explain_no_change, limit_restored_routes, plan_rollback},
    points::returns::plan_automatic_return,
    scope::list_abandoned,
    targets::Scope,
};
use std::collections::BTreeSet;
use thiserror::Error;
use wharf_model::{
    Author, FailureAction, NO_EARLIER_VERSION, Progress, Release, ReleaseOrigin, ReleaseOutcome, Service,
    ServiceName,
};
use wharf_replicated::{
    access::{Rights, check_foreign_volumes},
    command::{Command, Failure, Rollback},
    handlers::{check_command, check_quotas},
    state::{State, dependency::is_one_shot},
};

/// Reason why a wanted rollback is not possible. Its text follows the reason of the failure.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum RollbackObstacle {
    #[error("{NO_EARLIER_VERSION}")]
    NoEarlierVersion,
    #[error("it is not rolled back, because somebody has changed the stack")]
    ChangedByHand,
    #[error("it can't go back: {0}")]
    Refused(String),
    #[error("its release was taken back already")]
    AlreadyUndone,
}

/// Returns the command that follows the failure of a service's new tasks: a rollback, or else the verdict
/// that its release has failed.
pub(crate) fn plan_failure(state: &State, service: &Service, message: &str) -> Command {
    if let Some(rollback) = plan_automatic_return(state, service, message) {
        return Command::RollBack { rollback: Box::new(rollback) };
    }
    let (message, lacks_earlier_version) = match plan_automatic_rollback(state, service, message) {
        Ok(Some(rollback)) => return Command::RollBack { rollback },
        Ok(None) => (message.to_owned(), false),
        Err(obstacle) => (format!("{message}; {obstacle}"), obstacle == RollbackObstacle::NoEarlierVersion),
    };
    let pauses = service.active_update_config().failure_action != FailureAction::Continue
        || service.runs_canary()
        || service.is_installing_image();
    Command::FailRelease {
        service: service.id,
        version: service.version,
        message,
        pauses,
        lacks_earlier_version,
    }
}

/// Returns the rollback after the failure of a service, or `None` if nobody wants one.
///
/// # Errors
/// When a rollback is wanted, but not possible.
pub(crate) fn plan_automatic_rollback(
    state: &State,
    service: &Service,
    message: &str,
) -> Result<Option<Box<Rollback>>, RollbackObstacle> {
    let Some(stack) = state.stack(&service.name.stack) else { return Ok(None) };
    let name = &*service.name.service;
    let releases = list_abandoned(state, stack, name);
    // A restart only continues the release before it, if that is unfinished.
    let cause = stack
        .list_changes(name)
        .find(|(release, _)| releases.contains(&release.number) && release.origin != ReleaseOrigin::Restart);
    let is_wanted = match cause {
        _ if releases.is_empty() => false,
        // Nobody watches these.
        Some((release, _)) if matches!(release.origin, ReleaseOrigin::Commit | ReleaseOrigin::Image) => true,
        // Swarm never removes a service that a client has created.
        Some((release, change)) if release.origin == ReleaseOrigin::Service && change.before.is_none() => {
            false
        }
        _ => asks_for_rollback(service, /* is_changed */ cause.is_some()),
    };
    if !is_wanted {
        return Ok(None);
    }
    if stack.begins_with_any(&releases) {
        return Err(RollbackObstacle::NoEarlierVersion);
    }
    if let Some((commit, _)) = cause.filter(|(release, _)| release.commit.is_some())
        && stack.releases.iter().any(|later| later.number > commit.number && is_by_hand(later))
    {
        return Err(RollbackObstacle::ChangedByHand);
    }
    let forces_subject = shares_all_data_with_canary(state, service);
    let scope =
        Scope { state, stack, releases: &releases, subject: Some(name), forces_subject, returned: None };
    let failure = Failure { service: name.to_owned(), message: message.to_owned() };
    let (mut rollback, targets) = plan_rollback(scope, /* chosen */ None, Some(&failure))
        .map_err(|rejection| RollbackObstacle::Refused(rejection.to_string()))?;
    if targets
        .iter()
        .any(|(name, target)| target.reverted.is_some_and(|first| has_never_worked(scope, name, first)))
    {
        return Err(RollbackObstacle::NoEarlierVersion);
    }
    if let Some(reason) = explain_no_change(scope, &rollback) {
        return Err(RollbackObstacle::Refused(reason));
    }
    check_automatic_rights(scope, &mut rollback, &service.name)?;
    Ok(Some(Box::new(rollback)))
}

/// Checks that everybody whose changes are taken back may do that by hand. Otherwise, a user could restore an
/// admin's privileged service by making a release fail. `name` is the service that has failed.
pub(super) fn check_automatic_rights(
    scope: Scope<'_>,
    rollback: &mut Rollback,
    name: &ServiceName,
) -> Result<(), RollbackObstacle> {
    let state = scope.state;
    let all_rights = list_rights(scope);
    if !all_rights.iter().all(Rights::is_admin) {
        limit_restored_routes(state, rollback);
    }
    let command = Command::RollBack { rollback: Box::new(rollback.clone()) };
    check_foreign_volumes(state, &command).map_err(|refusal| RollbackObstacle::Refused(refusal.0))?;
    let checked = all_rights.iter().try_for_each(|rights| check_command(state, rights, &command));
    checked.map_err(|refusal| {
        RollbackObstacle::Refused(format!(
            "{refusal}; or an admin can take the update back: wharf rollout undo {name}"
        ))
    })?;
    check_quotas(state, &command).map_err(|refusal| RollbackObstacle::Refused(refusal.0))
}

/// Returns whether the settings of a service ask for a rollback. The default does not apply to a mere
/// restart, which has changed nothing that could return.
fn asks_for_rollback(service: &Service, is_changed: bool) -> bool {
    let spec = &service.spec;
    // A client of Swarm's API keeps the hints when it sets `failure_action`.
    let is_default = spec.rollback_hints.is_default && spec.docker_settings.is_empty();
    service.runs_canary()
        || service.is_installing_image()
        || match spec.update.failure_action {
            FailureAction::Rollback => true,
            FailureAction::Pause => is_default && is_changed,
            FailureAction::Continue => false,
        }
}

fn is_by_hand(release: &Release) -> bool {
    matches!(release.origin, ReleaseOrigin::Apply | ReleaseOrigin::Service | ReleaseOrigin::Undo)
}

/// Returns whether the version that a service had before the release `number` was its first one, and failed.
/// A stack that has never had a good release does not return to a job that has never completed either.
fn has_never_worked(scope: Scope<'_>, name: &str, number: u64) -> bool {
    let Scope { state, stack, .. } = scope;
    let previous =
        stack.list_changes(name).find(|(release, change)| release.number < number && change.replaces_tasks);
    let is_job_of_new_stack = || {
        scope.find_service(name).is_some_and(|service| is_one_shot(state, service))
            && stack.releases.iter().all(|release| release.outcome != ReleaseOutcome::Good)
    };
    previous.is_some_and(|(_, change)| {
        change.before.is_none()
            && (change.progress == Progress::Failed
                || (change.progress != Progress::Done && is_job_of_new_stack()))
    })
}

/// Returns the rights of the users and the source that have made the releases. Admins are left
/// out.
fn list_rights(scope: Scope<'_>) -> Vec<Rights> {
    let Scope { state, stack, .. } = scope;
    let releases = || scope.releases.iter().filter_map(|number| stack.release(*number));
    let names: BTreeSet<&String> = releases().flat_map(|release| release.services.keys()).collect();
    let mut authors: Vec<&Author> = Vec::new();
    for author in names.into_iter().filter_map(|name| Some(&scope.find_service(name)?.spec.author)) {
        if !author.is_admin() && !authors.contains(&author) {
            authors.push(author);
        }
    }
    let has_commit = releases().any(|release| release.commit.is_some());
    let source = state.find_source_of(&stack.name).filter(|_| has_commit);
    let of_source = source.map(|source| Rights::of_source(state, source, &stack.name));
    authors.into_iter().map(Rights::of_author).chain(of_source).collect()
}
