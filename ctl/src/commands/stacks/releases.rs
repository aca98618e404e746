//! `wharf rollout history` for a stack, and `wharf rollout undo`: lists releases, and takes them back.

use super::{
    follow::{self, Scope, StateBeforeChange},
    plan,
};
use crate::{
    cli::Format,
    client::{Client, list_request, request_id},
    commands::{confirm, services::rollout::is_requested_rollback},
    failure::{Failure, Result},
    output::{self, print_line, sanitize, time::format_age},
};
use std::io::{IsTerminal, stdin};
use wharf_proto::{
    display::{describe_kept, describe_origin, shorten_image_digest},
    v1::{GetRequest, Kind, PlanUndoRequest, Release, ReleaseService, Stack, UndoPlan, UndoRolloutRequest},
};

/// Largest number of services whose changes the table describes for one release, without `-o wide`.
const MAX_SERVICES: usize = 5;

/// Prints the releases of a stack, oldest first.
///
/// # Errors
/// If the stack does not exist, or the cluster stores no releases.
pub(crate) async fn print_history(client: &Client, stack: &str, format: Format) -> Result<()> {
    let releases = require_releases(client, stack).await?;
    let limit = match format {
        Format::Json | Format::Yaml => return output::print_value(&releases, format),
        Format::Name => {
            return releases.iter().try_for_each(|release| print_line(&release.number.to_string()));
        }
        Format::Table => MAX_SERVICES,
        Format::Wide => usize::MAX,
    };
    let rows = releases.iter().map(|release| {
        vec![
            release.number.to_string(),
            format_age(release.created),
            sanitize(&release.outcome),
            sanitize(&describe_origin(release)),
            sanitize(&describe_release(release, limit)),
        ]
    });
    let table = output::fit_table(vec!["RELEASE", "AGE", "OUTCOME", "ORIGIN", "CHANGES"], rows.collect());
    print_line(table.render().trim_end())
}

/// Returns the releases of a stack, which has at least one.
async fn require_releases(client: &Client, stack: &str) -> Result<Vec<Release>> {
    let request = GetRequest { names: vec![stack.to_owned()], all: true, ..list_request(Kind::Stack) };
    let releases = client.list::<Stack>(&request).await?.pop().unwrap_or_default().releases;
    if releases.is_empty() {
        return Err(Failure::failed(format!(
            "stack {stack} has no releases, which need a Compose file and upgraded controllers; name one of its \
             services instead: {stack}/SERVICE"
        )));
    }
    Ok(releases)
}

/// Describes what a release has changed in its first `limit` services, and why it has its outcome.
fn describe_release(release: &Release, limit: usize) -> String {
    let mut parts = Vec::from_iter(release.commit.iter().map(|commit| commit.subject.clone()));
    parts.extend(release.services.iter().take(limit).map(describe_change));
    if release.services.len() > limit {
        parts.push(format!("{} more services", release.services.len() - limit));
    }
    parts.extend(release.objects.iter().cloned());
    parts.extend(release.kept.iter().map(describe_kept));
    if !release.reason.is_empty() {
        parts.push(format!("{}: {}", release.outcome, release.reason));
    }
    parts.join("; ")
}

fn describe_change(change: &ReleaseService) -> String {
    let name = change.name.split_once('/').map_or(change.name.as_str(), |(_, name)| name);
    if matches!(change.action.as_str(), "create" | "remove") || change.differences.is_empty() {
        return format!("{} {name}", change.action);
    }
    let digest = shorten_image_digest(&change.image);
    let differences = change.differences.iter().map(|difference| {
        if difference.starts_with("image: ") && !digest.is_empty() {
            format!("{difference} {digest}")
        } else {
            difference.clone()
        }
    });
    format!("{name} ({})", Vec::from_iter(differences).join(", "))
}

/// Shows the plan for the return of a stack to a release, and makes that change. Returns what to wait for.
///
/// # Errors
/// If there is no such release, the user declines, or the stack has changed since the plan.
pub(crate) async fn undo_stack(
    client: &Client,
    stack: String,
    to: Option<u64>,
    yes: bool,
) -> Result<(Scope, StateBeforeChange)> {
    require_releases(client, &stack).await?;
    let undo = plan_undo(client, &PlanUndoRequest { stack: stack.clone(), to, ..Default::default() }).await?;
    let planned = undo.plan.unwrap_or_default();
    let undone = Vec::from_iter(undo.undoes.iter().map(u64::to_string)).join(", ");
    print_line(&format!("Returning to release {}, which takes back: {undone}", undo.to))?;
    plan::print_plan(&stack, &planned)?;
    for kept in &undo.kept {
        print_line(&sanitize(&describe_kept(kept)))?;
    }
    // Scripts are not asked, as for the undo of a service.
    confirm("Apply these changes?", yes || !stdin().is_terminal()).await?;
    let before = follow::record_state(client, &[&stack]).await?;
    let request = UndoRolloutRequest {
        stack: stack.clone(),
        to: Some(undo.to),
        expected_version: Some(planned.version),
        ..Default::default()
    };
    let release = request_undo(client, &stack, request).await?.unwrap_or_default();
    // A database may have started since the plan.
    for kept in release.kept.iter().filter(|kept| !undo.kept.contains(kept)) {
        print_line(&sanitize(&describe_kept(kept)))?;
    }
    let remaining = release.services.into_iter().filter(|change| change.action != "remove");
    Ok((Scope::Stack { name: stack, services: remaining.map(|change| change.name).collect() }, before))
}

/// Returns a service to a version, and says what happens to the rest of its release. Returns what to wait
/// for.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn undo_service(
    client: &Client,
    service: String,
    to: Option<u64>,
) -> Result<(Scope, StateBeforeChange)> {
    let stack = service.split_once('/').unwrap_or_default().0;
    let before = follow::record_state(client, &[stack]).await?;
    // The plan only adds advice. Older controllers have none, and the undo itself reports any other error.
    let request = PlanUndoRequest { service: service.clone(), to, ..Default::default() };
    let undo = plan_undo(client, &request).await.unwrap_or_default();
    let request = UndoRolloutRequest { service: service.clone(), to, ..Default::default() };
    let Some(release) = request_undo(client, stack, request).await? else {
        print_joint_rollbacks(client, &service).await?;
        return Ok((Scope::Services(vec![service]), before));
    };
    for other in release.services.iter().filter(|other| other.name != service) {
        let effect = if other.action == "remove" { "removed" } else { "rolled back too" };
        eprintln!("{} is {effect}, because it was to change together with {service}", other.name);
    }
    for kept in &release.kept {
        eprintln!("{}", sanitize(&describe_kept(kept)));
    }
    let is_unexplained = |other: &&String| release.kept.iter().all(|kept| kept.name != **other);
    let others = Vec::from_iter(undo.others.iter().filter(is_unexplained).map(String::as_str));
    if !others.is_empty() {
        eprintln!(
            "release {} has also changed {}, which this undo leaves as it is; to take back all of it, choose an \
             earlier release in wharf rollout history {stack}/, and run: wharf rollout undo {stack}/ --to NUMBER",
            undo.release,
            others.join(", ")
        );
    }
    Ok((Scope::Services(vec![service]), before))
}

async fn plan_undo(client: &Client, request: &PlanUndoRequest) -> Result<UndoPlan> {
    client.call(|mut api| async move { api.plan_undo(request.clone()).await }).await
}

/// Sends an undo, and returns the release that it has made. Controllers below feature level 8 make none.
async fn request_undo(client: &Client, stack: &str, request: UndoRolloutRequest) -> Result<Option<Release>> {
    let request = UndoRolloutRequest { request_id: request_id(), ..request };
    let response = client.write(request, async |mut api, request| api.undo_rollout(request).await).await?;
    let releases = follow::list_releases(client, stack).await?;
    Ok(releases.into_iter().find(|release| release.number == response.version))
}

/// Names the other services that were rolled back together with a service, because they were part of the same
/// change. Their rollbacks have the same start time. This is for controllers below feature level 8.
async fn print_joint_rollbacks(client: &Client, name: &str) -> Result<()> {
    let Some((stack, _)) = name.split_once('/') else { return Ok(()) };
    let services = follow::list_stack_services(client, stack).await?;
    let rollbacks: Vec<(&str, u64)> = services
        .iter()
        .filter_map(|service| {
            let rollout = service.rollout.as_ref().filter(|rollout| is_requested_rollback(rollout))?;
            Some((service.name.as_str(), rollout.started))
        })
        .collect();
    for (other, started) in &rollbacks {
        if *other != name && rollbacks.contains(&(name, *started)) {
            eprintln!("{other} is rolled back too, because it was to change together with {name}");
        }
    }
    Ok(())
}
