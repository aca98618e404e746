//! `wharf rollout`: shows, promotes and reverts updates of a service, and restarts its tasks. To promote is
//! to continue an update that waits after its first new tasks (the canaries).
//!
//! Each change first records the state of the service (`before`), so that the wait for its tasks can ignore
//! earlier failures.

use crate::commands::{
    source,
    stacks::{
        follow::{self, Scope},
        releases,
    },
};
use crate::{
    cli::{Format, RolloutCommand},
    client::{Client, into_services, list_request, request_id},
    failure::{Failure, Result},
    names,
    output::{self, Table, print_line, sanitize, strip_digest, time::format_age},
};
use std::{
    collections::BTreeMap,
    io::{Write, stdout},
    time::Duration,
};
use wharf_cluster::model::RolloutState;
use wharf_proto::display::{compare_versions, find_release_of, shorten_image_digest};
use wharf_proto::v1::{
    GetRequest, Kind, PromoteRolloutRequest, Release, RestartServiceRequest, Service, TemplateVersion,
};

/// Runs a subcommand of `wharf rollout`.
///
/// # Errors
/// If the cluster rejects the request, or the update fails.
pub(crate) async fn run(client: &Client, command: RolloutCommand, wait_timeout: Duration) -> Result<()> {
    match command {
        RolloutCommand::Status { service, now } => {
            show_status(client, names::resolve_service(client, &service).await?, now, wait_timeout).await
        }
        RolloutCommand::History { name, output } => {
            if let Some(stack) = names::find_stack(client, &name).await? {
                return releases::print_history(client, &stack, output).await;
            }
            let service = get_service(client, &names::resolve_service(client, &name).await?).await?;
            let releases = follow::list_releases(client, &service.stack).await?;
            print_history(&service, &source::list_commits(client, &service.stack).await, &releases, output)
        }
        RolloutCommand::Promote { service, detach } => {
            let service = names::resolve_service(client, &service).await?;
            let before = follow::record_state_of_services(client, std::slice::from_ref(&service)).await?;
            let request = PromoteRolloutRequest { request_id: request_id(), service: service.clone() };
            client.write(request, async |mut api, request| api.promote_rollout(request).await).await?;
            if detach {
                return Ok(());
            }
            follow::wait_until_running(client, &Scope::Services(vec![service]), &before, wait_timeout).await
        }
        RolloutCommand::Undo { name, to, yes, detach } => {
            let (scope, before) = match names::find_stack(client, &name).await? {
                Some(stack) => releases::undo_stack(client, stack, to, yes).await?,
                None => {
                    releases::undo_service(client, names::resolve_service(client, &name).await?, to).await?
                }
            };
            if detach {
                return Ok(());
            }
            match follow::wait_until_running(client, &scope, &before.for_rollback(true), wait_timeout).await {
                Ok(()) => Ok(()),
                Err(failure) => Err(releases::add_way_back(client, &scope, &name, failure).await),
            }
        }
        RolloutCommand::Restart { service, detach } => {
            let service = names::resolve_service(client, &service).await?;
            let before = follow::record_state_of_services(client, std::slice::from_ref(&service)).await?;
            let request = RestartServiceRequest { request_id: request_id(), service: service.clone() };
            client.write(request, async |mut api, request| api.restart_service(request).await).await?;
            if detach {
                return Ok(());
            }
            follow::wait_until_running(client, &Scope::Services(vec![service]), &before, wait_timeout).await
        }
    }
}

/// Returns whether a user requested the rollback. Automatic rollbacks have a message with the reason.
pub(crate) fn is_requested_rollback(rollout: &wharf_proto::v1::Rollout) -> bool {
    matches!(rollout.state(), Some(RolloutState::RollingBack | RolloutState::RolledBack))
        && rollout.message.is_empty()
}

/// Prints the state of the last rollout, and waits until a running one ends. With `now`, does not wait.
async fn show_status(client: &Client, name: String, now: bool, wait_timeout: Duration) -> Result<()> {
    let service = get_service(client, &name).await?;
    let Some(rollout) = &service.rollout else {
        return print_line(&format!(
            "{name}: no rollout yet, {} of {} tasks running",
            service.running, service.desired
        ));
    };
    let message =
        if rollout.message.is_empty() { String::new() } else { format!(": {}", sanitize(&rollout.message)) };
    print_line(&format!(
        "{name}: {} (version {} to {}), {} of {} tasks updated{message}",
        rollout.state, rollout.from, rollout.to, service.up_to_date, service.desired
    ))?;
    // A rollout that has stopped or was rolled back is a failure, unless a user has requested the rollback.
    match rollout.state() {
        Some(RolloutState::RolledBack | RolloutState::Paused | RolloutState::RollbackPaused)
            if !is_requested_rollback(rollout) =>
        {
            return Err(Failure::failed(format!("the update of {name} is {}{message}", rollout.state)));
        }
        Some(state) if state.is_active() && !now => {}
        _ => return Ok(()),
    }
    // The rollout has started before this command, so its previous failures count as well.
    let before = follow::record_state(client, &[&service.stack]).await?;
    let before = before.for_running_change().for_rollback(is_requested_rollback(rollout));
    follow::wait_until_running(client, &Scope::Services(vec![name]), &before, wait_timeout).await
}

fn print_history(
    service: &Service,
    commits: &BTreeMap<u64, String>,
    releases: &[Release],
    format: Format,
) -> Result<()> {
    match format {
        Format::Table | Format::Wide => {
            Ok(write!(stdout().lock(), "{}", version_table(service, commits, releases).render())?)
        }
        Format::Json | Format::Yaml => output::print_value(&service.history, format),
        Format::Name => {
            service.history.iter().try_for_each(|version| print_line(&version.version.to_string()))
        }
    }
}

/// Returns a table of the versions of a service, with the differences from the previous version. If the stack
/// follows a Git repository, `commits` has the applied commits by the time of their change, which is also the
/// creation time of a version. With `releases`, each version has the outcome of the release that created it.
pub fn version_table(service: &Service, commits: &BTreeMap<u64, String>, releases: &[Release]) -> Table {
    let mut headings = vec!["VERSION", "IMAGE", "RUNNING", "AGE", "CURRENT"];
    if !commits.is_empty() {
        headings.push("COMMIT");
    }
    if !releases.is_empty() {
        headings.push("RELEASE");
    }
    headings.push("CHANGES");
    let mut rows = Vec::new();
    let mut previous: Option<&TemplateVersion> = None;
    for version in &service.history {
        let container = version.template.as_ref().and_then(|template| template.container.as_ref());
        let image = container.map_or("", |container| &container.image);
        let changes =
            previous.iter().flat_map(|previous| compare_versions(&service.stack, previous, version));
        let changes = changes.map(|change| match shorten_image_digest(image) {
            digest if change.setting == "image" && !digest.is_empty() => format!("{change} ({digest})"),
            _ => change.to_string(),
        });
        let mut row = vec![
            version.version.to_string(),
            strip_digest(image).to_owned(),
            version.running.to_string(),
            format_age(version.created),
            // `template` is the number of the current version.
            if version.version == service.template { "*".to_owned() } else { String::new() },
        ];
        if !commits.is_empty() {
            row.push(commits.get(&version.created).cloned().unwrap_or_default());
        }
        if !releases.is_empty() {
            let release = find_release_of(releases, &service.name, version);
            row.push(
                release
                    .map(|(release, _)| format!("{} {}", release.number, release.outcome))
                    .unwrap_or_default(),
            );
        }
        row.push(changes.collect::<Vec<_>>().join("; "));
        rows.push(row);
        previous = Some(version);
    }
    output::fit_table(headings, rows)
}

/// Returns the service with this full name.
///
/// # Errors
/// If it does not exist.
pub(super) async fn get_service(client: &Client, name: &str) -> Result<Service> {
    let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
    let found = into_services(client.get(&request).await?).pop();
    found.ok_or_else(|| Failure::missing("service", name))
}
