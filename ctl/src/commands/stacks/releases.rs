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
use std::{
    io::{IsTerminal, stdin},
    time::Duration,
};
use tokio::time::timeout;
use wharf_client::rollout::describe_reason;
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome, find_verdict, shorten_image_digest},
    v1::{GetRequest, Kind, PlanUndoRequest, Release, ReleaseService, Stack, UndoPlan, UndoRolloutRequest},
};

/// Largest number of characters for the changes of one release in the table, without `-o wide`.
const MAX_CHANGES_WIDTH: usize = 80;
/// Timeout of the request for the releases after a failure.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);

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
        Format::Table => MAX_CHANGES_WIDTH,
        Format::Wide => usize::MAX,
    };
    let rows = releases.iter().map(|release| {
        vec![
            release.number.to_string(),
            format_age(release.created),
            sanitize(&describe_outcome(release)),
            sanitize(&describe_origin(&releases, release)),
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

/// Describes why a release has its outcome, what stays, and its changes in about `limit` characters.
fn describe_release(release: &Release, limit: usize) -> String {
    let mut changes = Vec::from_iter(release.commit.iter().map(|commit| commit.subject.clone()));
    // Usually all services get another build, which would fill the row before it names them.
    let is_brief = limit < usize::MAX;
    let is_build = |difference: &String| is_brief && difference.starts_with("image: another build of ");
    let rebuilt = release.services.iter().filter(|change| change.differences.iter().any(is_build));
    let rebuilt = Vec::from_iter(rebuilt.map(get_short_name));
    if !rebuilt.is_empty() {
        changes.push(format!("another build of {}", rebuilt.join(", ")));
    }
    for change in &release.services {
        let mut rest = change.clone();
        rest.differences.retain(|difference| !is_build(difference));
        if change.differences.is_empty() || !rest.differences.is_empty() {
            changes.push(describe_change(&rest));
        }
    }
    changes.extend(release.objects.iter().cloned());
    let mut changes = changes.join("; ");
    if let Some((end, _)) = changes.char_indices().nth(limit) {
        changes.truncate(end);
        changes.push_str("... (see -o wide)");
    }
    let mut parts = vec![describe_reason(release).to_owned()];
    parts.extend(release.kept.iter().map(describe_kept));
    parts.push(changes);
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

/// Returns a warning if the release to which a stack returns is not known to work.
fn warn_of_target(target: &Release) -> Option<String> {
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
    if let Ok(Ok(releases)) = timeout(ADVICE_TIMEOUT, require_releases(client, stack)).await
        && needs_way_back(&releases)
        && let Ok(Ok(UndoPlan { to, .. })) = timeout(ADVICE_TIMEOUT, plan_undo(client, &request)).await
    {
        let line =
            format!("\n  to return to the last release that worked: wharf rollout undo {name} --to {to}");
        failure.message.push_str(&line);
    }
    failure
}

fn get_short_name(change: &ReleaseService) -> &str {
    change.name.split_once('/').map_or(change.name.as_str(), |(_, name)| name)
}

fn describe_change(change: &ReleaseService) -> String {
    let name = get_short_name(change);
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
    let releases = require_releases(client, &stack).await?;
    let undo = plan_undo(client, &PlanUndoRequest { stack: stack.clone(), to, ..Default::default() }).await?;
    let planned = undo.plan.unwrap_or_default();
    let undone = Vec::from_iter(undo.undoes.iter().map(u64::to_string)).join(", ");
    print_line(&format!("Returning to release {}, which takes back: {undone}", undo.to))?;
    plan::print_plan(&stack, &planned)?;
    for kept in &undo.kept {
        print_line(&sanitize(&describe_kept(kept)))?;
    }
    if let Some(warning) = releases.iter().find(|release| release.number == undo.to).and_then(warn_of_target)
    {
        print_line(&sanitize(&warning))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn create_release(number: u64, outcome: &str, progress: &str) -> Release {
        let change = ReleaseService {
            name: "shop/web".to_owned(),
            action: "update".to_owned(),
            progress: progress.to_owned(),
            ..ReleaseService::default()
        };
        Release { number, outcome: outcome.to_owned(), services: vec![change], ..Release::default() }
    }

    fn create_history() -> Vec<Release> {
        vec![
            create_release(2, "good", "done"),
            Release { reason: "exit code 1".to_owned(), ..create_release(3, "rolled back", "failed") },
            create_release(4, "undone", "done"),
            create_release(5, "undone", "failed"),
            create_release(6, "undone", "started"),
            Release {
                origin: "undo".to_owned(),
                undoes: vec![4, 5, 6],
                ..create_release(7, "failed", "failed")
            },
        ]
    }

    #[test]
    fn the_history_shows_what_has_worked_and_where_an_undo_went() {
        let releases = create_history();
        assert_eq!(
            Vec::from_iter(releases.iter().map(describe_outcome)),
            ["good", "rolled back", "good, undone", "failed, undone", "unfinished, undone", "failed"]
        );
        assert_eq!(describe_origin(&releases, &releases[5]), "return to 3");
        let partial = Release { undoes: vec![4, 6], ..releases[5].clone() };
        assert_eq!(describe_origin(&releases, &partial), "undo of 4, 6");
        assert_eq!(describe_release(&releases[1], usize::MAX), "exit code 1; update web");
        assert_eq!(describe_release(&releases[1], 6), "exit code 1; update... (see -o wide)");
    }

    #[test]
    fn a_row_names_builds_briefly_and_no_failure_of_another_release() {
        let mut release =
            Release { reason: "exit code 1".to_owned(), ..create_release(6, "rolled back", "started") };
        release.services[0].differences =
            vec!["image: another build of app".to_owned(), "user: a -> b".to_owned()];
        assert_eq!(
            describe_release(&release, MAX_CHANGES_WIDTH),
            "taken back together with a release that has failed; another build of web; web (user: a -> b)"
        );
    }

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
