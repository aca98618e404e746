//! Finds the last change of a service, so that a later command gives the verdict that the command which made
//! it would have given.

use super::{Scope, StateBeforeChange, list_stack_services, record_state, request_verdicts};
use crate::{Client, Result};
use std::collections::BTreeSet;
use wharf_model::ReleaseOutcome;
use wharf_proto::v1::{Release, Service, Stack};

/// Returns the state of a stack as it was before the last change of a service.
///
/// # Errors
/// If a request fails.
pub async fn recall_state(client: &Client, service: &Service) -> Result<StateBeforeChange> {
    let mut before = record_state(client, &[&service.stack]).await?;
    // The tasks that exist now may stem from the change.
    before.ended = BTreeSet::new();
    before.running = BTreeSet::new();
    let stacks: Vec<Stack> = client.list(&request_verdicts(&service.stack)).await?;
    let releases = stacks.first().map(|stack| &stack.releases[..]).unwrap_or_default();
    match find_last_release(releases, &service.name) {
        // Scaling makes no release. It ignores the rollouts and verdicts before it.
        Some(release) if has_changed_after(service, release, releases) => {}
        found => {
            before.rollouts.clear();
            if let Some(release) = found {
                before.releases.forget_since(release.number);
            }
        }
    }
    Ok(before)
}

/// Returns all services of the last release of a service, if that is open and has others. Until they work,
/// the failure of one can take back all.
///
/// # Errors
/// If a request fails.
pub async fn find_open_scope(client: &Client, service: &Service) -> Result<Option<Scope>> {
    let stacks: Vec<Stack> = client.list(&request_verdicts(&service.stack)).await?;
    let last = stacks.first().and_then(|stack| find_last_release(&stack.releases, &service.name));
    let Some(release) = last.filter(|release| release.outcome() == Some(ReleaseOutcome::Open)) else {
        return Ok(None);
    };
    let changed = BTreeSet::from_iter(release.services.iter().map(|change| &change.name));
    let services = list_stack_services(client, &service.stack).await?.into_iter();
    let names =
        services.filter(|other| !other.removing && changed.contains(&other.name)).map(|other| other.name);
    let names = Vec::from_iter(names);
    Ok((names.len() > 1).then_some(Scope::Services(names)))
}

/// Returns the last release that has changed a service. A rollback by the cluster belongs to the release that
/// it takes back.
#[must_use]
pub fn find_last_release<'a>(releases: &'a [Release], service: &str) -> Option<&'a Release> {
    let own = || {
        releases.iter().rev().filter(|release| release.services.iter().any(|change| change.name == service))
    };
    let last = own().next()?;
    let is_taken_back = |release: &&Release| {
        release.undone_by == last.number && release.outcome() == Some(ReleaseOutcome::RolledBack)
    };
    own().find(is_taken_back).or(Some(last))
}

/// Returns whether a user has given another command for a service after the verdict on a release, and after
/// its rollback. That may be an `apply` of the version to which the service has returned.
fn has_changed_after(service: &Service, release: &Release, releases: &[Release]) -> bool {
    let rollback = releases.iter().find(|other| other.number == release.undone_by);
    let last = rollback.unwrap_or(release);
    let is_accepted = rollback.is_some() && service.rollout.as_ref().is_some_and(|rollout| rollout.accepted);
    // The autoscaler must not hide the failure of a release.
    let scaled_at =
        service.scaling.as_ref().and_then(|scaling| scaling.changes.last()).map(|change| change.at);
    let is_scaled_by_hand = service.updated > last.since && scaled_at != Some(service.updated);
    last.outcome() != Some(ReleaseOutcome::Open) && (is_accepted || is_scaled_by_hand)
}
