//! `wharf rollout undo`: shows the plan for the return of a stack or a service, and makes that change.

use super::require_releases;
use crate::{
    client::{Client, request_id},
    failure::{Failure, Result},
    output::{advise, advise_wharf, print_line, print_sentence},
    prompts::confirm,
    steps::{
        follow::{self, Scope, StateBeforeChange},
        stacks::plan,
    },
};
use std::{
    io::{IsTerminal, stdin},
    time::Duration,
};
use tokio::time::timeout;
use wharf_client::rollout::describe_reason;
use wharf_proto::{
    display::{describe_kept, find_verdict},
    v1::{PlanUndoRequest, Release, UndoPlan, UndoRolloutRequest},
};
use wharf_replicated::diff::Disclosure;
use wharf_units::CommandLine;

/// Timeout of the request for the releases after a failure.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Options of the command.
#[derive(Clone, Copy)]
pub(crate) struct UndoOptions {
    /// Release of the stack, or version of the service.
    pub(crate) to: Option<u64>,
    pub(crate) is_dry_run: bool,
    pub(crate) yes: bool,
    pub(crate) accepts_loss: bool,
    /// True if an undo that changes an image takes no restore point.
    pub(crate) skips_point: bool,
    pub(crate) disclosure: Disclosure,
}

/// Returns a warning if the release to which a stack returns is not known to work.
pub(super) fn warn_of_target(target: &Release) -> Option<String> {
    let finding = match find_verdict(target) {
        "good" => return None,
        "failed" | "rolled back" => "has failed, and may fail again",
        _ => "is not known to work",
    };
    let reason = describe_reason(target);
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    Some(format!("warning: release {} {finding}{reason}", target.number))
}

/// Returns whether the last release is an undo that has not worked.
fn needs_way_back(releases: &[Release]) -> bool {
    releases.last().is_some_and(|undo| undo.origin == "undo" && undo.outcome != "good")
}

/// Adds the way back to the error of an undo, which the cluster does not roll back. `name` is the argument
/// of the command.
pub(crate) async fn add_way_back(
    client: &Client,
    scope: &Scope,
    name: &str,
    mut failure: Failure,
) -> Failure {
    let (stack, name) = match scope {
        Scope::Stack { name: stack, .. } => (stack.as_str(), name.to_owned()),
        Scope::Services(services) => {
            let Some((stack, _)) = services.first().and_then(|service| service.split_once('/')) else {
                return failure;
            };
            (stack, format!("{stack}/"))
        }
    };
    // This is only advice, so errors are ignored.
    let request = PlanUndoRequest { stack: stack.to_owned(), ..Default::default() };
    if let Ok(Ok(releases)) =
        timeout(ADVICE_TIMEOUT, require_releases(client, stack, Disclosure::Harmless)).await
        && needs_way_back(&releases)
        // The error names the return with the data already.
        && releases.iter().all(|release| release.offered_return.is_none())
        && let Ok(Ok(UndoPlan { to, .. })) =
            timeout(ADVICE_TIMEOUT, plan_undo(client, request, Disclosure::Harmless)).await
    {
        let command = advise_wharf(["rollout", "undo", &name, "--to", &to.to_string()]);
        let line = format!("\n  to return to the last release that worked: {command}");
        failure.message.push_str(&line);
    }
    failure
}

/// Shows the plan for the return of a stack to a release, and makes that change. Returns what to wait for,
/// or nothing after a dry run.
///
/// # Errors
/// If there is no such release, the user declines, or the stack has changed since the plan.
pub(crate) async fn undo_stack(
    client: &Client,
    stack: String,
    UndoOptions { to, is_dry_run, yes, accepts_loss, skips_point, disclosure }: UndoOptions,
) -> Result<Option<(Scope, StateBeforeChange)>> {
    let releases = require_releases(client, &stack, Disclosure::Harmless).await?;
    let request = PlanUndoRequest { stack: stack.clone(), to, skips_point, ..Default::default() };
    let mut undo = plan_undo(client, request, disclosure).await?;
    if let Some(planned) = &mut undo.plan {
        planned.has_unshown_loss &= !accepts_loss;
    }
    let undone = Vec::from_iter(undo.undoes.iter().map(u64::to_string)).join(", ");
    if undo.is_rolled_back {
        print_sentence(&format!("The last release of {stack} has failed, and was rolled back already."))?;
    } else {
        print_line(&format!("Returning to release {}, which takes back: {undone}", undo.to))?;
        print_plan(&stack, &undo)?;
        let target = releases.iter().find(|release| release.number == undo.to);
        if let Some(warning) = target.and_then(warn_of_target) {
            print_sentence(&warning)?;
        }
        undo.plan.iter().try_for_each(|planned| plan::check_losses(planned, accepts_loss))?;
    }
    if is_dry_run {
        return Ok(None);
    }
    // Scripts are not asked, because a service that may have converted its data stays.
    confirm("Apply these changes?", yes || undo.is_rolled_back || !stdin().is_terminal()).await?;
    let before = follow::record_state(client, &[&stack]).await?;
    let request = UndoRolloutRequest {
        stack: stack.clone(),
        to: Some(undo.to),
        skips_point,
        accepts_loss,
        expected_version: undo.plan.as_ref().map(|plan| plan.version),
        ..Default::default()
    };
    let release = request_undo(client, &stack, request).await?.unwrap_or_default();
    print_newly_kept(&undo, &release)?;
    let remaining = release.services.into_iter().filter(|change| change.action != "remove");
    let services = remaining.map(|change| change.name).collect();
    Ok(Some((Scope::Stack { name: stack, services }, before)))
}

/// Shows the plan for the return of a service to a version, and makes that change. `name` is the argument of
/// the command, and `service` the full name. Returns what to wait for, or nothing after a dry run.
///
/// # Errors
/// If the cluster rejects the request, or the user does not confirm it.
pub(crate) async fn undo_service(
    client: &Client,
    name: &str,
    service: String,
    UndoOptions { to, is_dry_run, yes, accepts_loss, skips_point, disclosure }: UndoOptions,
) -> Result<Option<(Scope, StateBeforeChange)>> {
    let stack = service.split_once('/').unwrap_or_default().0;
    let request = PlanUndoRequest { service: service.clone(), to, skips_point, ..Default::default() };
    let mut undo = match plan_undo(client, request, disclosure).await {
        Ok(undo) => undo,
        Err(_) if follow::list_releases(client, stack).await?.is_empty() => UndoPlan::default(),
        Err(failure) => return Err(failure),
    };
    if name == stack {
        eprintln!("to undo the whole stack: {}", advise_wharf(["rollout", "undo", &format!("{stack}/")]));
    }
    let has_loss = undo.plan.as_mut().is_some_and(|plan| std::mem::take(&mut plan.has_unshown_loss));
    if undo.is_rolled_back {
        print_sentence(&format!("The last update of {service} has failed, and was rolled back already."))?;
    } else {
        print_plan(stack, &undo)?;
        print_others(stack, &undo);
    }
    let asks = !yes && stdin().is_terminal() && undo.plan.is_some() && !undo.is_rolled_back;
    if has_loss && !accepts_loss {
        return Err(refuse_risk(&service, to));
    }
    if is_dry_run {
        return Ok(None);
    }
    confirm("Apply these changes?", !asks).await?;
    let before = follow::record_state(client, &[stack]).await?;
    // A consent is for this plan only. Otherwise, a script need not fail because of another change.
    let is_bound_to_plan = asks || has_loss;
    let request = UndoRolloutRequest {
        service: service.clone(),
        to,
        expected_version: undo.plan.as_ref().filter(|_| is_bound_to_plan).map(|plan| plan.version),
        skips_point,
        accepts_loss,
        ..Default::default()
    };
    if let Some(release) = request_undo(client, stack, request).await?
        && !undo.is_rolled_back
    {
        print_newly_kept(&undo, &release)?;
    }
    Ok(Some((Scope::Services(vec![service]), before)))
}

/// Returns the error for an undo that risks data without consent.
fn refuse_risk(service: &str, to: Option<u64>) -> Failure {
    let version = to.into_iter().flat_map(|to| ["--to".to_owned(), to.to_string()]);
    let command = CommandLine::wharf(["rollout", "undo", service]).args(version).arg("--accept-loss");
    Failure::failed(format!(
        "the earlier version of {service} may damage its data or leave it behind, so nothing was changed\n  if the \
         warning above does not apply, or you have restored a backup: {}",
        advise(&command)
    ))
}

pub(super) fn print_plan(stack: &str, undo: &UndoPlan) -> Result<()> {
    if let Some(planned) = &undo.plan {
        plan::print_plan(stack, planned)?;
    }
    undo.kept.iter().try_for_each(|kept| print_sentence(&describe_kept(kept)))
}

/// Names the services that stay, although the plan did not say so. A database may have started since.
fn print_newly_kept(undo: &UndoPlan, release: &Release) -> Result<()> {
    let mut newly_kept = release.kept.iter().filter(|kept| !undo.kept.contains(kept));
    newly_kept.try_for_each(|kept| print_sentence(&describe_kept(kept)))
}

/// Names the other services of the release that the undo of one service leaves as they are.
fn print_others(stack: &str, undo: &UndoPlan) {
    let is_unexplained = |other: &&String| undo.kept.iter().all(|kept| kept.name != **other);
    let others = Vec::from_iter(undo.others.iter().filter(is_unexplained).map(String::as_str));
    if !others.is_empty() {
        let stack = format!("{stack}/");
        eprintln!(
            "release {} has also changed {}, which this undo leaves as it is; to take back all of it, choose an \
             earlier release in {}, and run: {}",
            undo.release,
            others.join(", "),
            advise_wharf(["rollout", "history", &stack]),
            advise_wharf(["rollout", "undo", &stack, "--to", "NUMBER"])
        );
    }
}

pub(super) async fn plan_undo(
    client: &Client,
    request: PlanUndoRequest,
    disclosure: Disclosure,
) -> Result<UndoPlan> {
    let request = &PlanUndoRequest { show_values: disclosure == Disclosure::All, ..request };
    client.call(|mut api| async move { api.plan_undo(request.clone()).await }).await
}

/// Sends an undo, and returns the release that it has made, if any.
pub(super) async fn request_undo(
    client: &Client,
    stack: &str,
    request: UndoRolloutRequest,
) -> Result<Option<Release>> {
    let request = UndoRolloutRequest { request_id: request_id(), ..request };
    let response = client.write(request, async |mut api, request| api.undo_rollout(request).await).await?;
    let releases = follow::list_releases(client, stack).await?;
    Ok(releases.into_iter().find(|release| release.number == response.version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::services::rollout::releases::tests::create_history;

    #[test]
    fn a_return_to_a_failed_release_warns_and_names_the_way_back() {
        let releases = create_history();
        let warning = "warning: release 3 has failed, and may fail again: exit code 1";
        assert_eq!(warn_of_target(&releases[1]).unwrap(), warning);
        assert_eq!(warn_of_target(&releases[2]), None);
        assert!(needs_way_back(&releases));
        assert!(!needs_way_back(&releases[..4]));
    }
}
