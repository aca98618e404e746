//! `wharf rollout`: shows, promotes and reverts updates of a service, and restarts its tasks. To promote is
//! to continue an update that waits after its first new tasks (the canaries).
//!
//! Each change first records the state of the service (`before`), so that the wait for its tasks can ignore
//! earlier failures.

use crate::commands::{
    source,
    stacks::{
        follow::{self, Scope},
        releases::{
            self,
            undo::{self, UndoOptions},
        },
    },
};
use crate::{
    cli::{Format, RolloutCommand},
    client::{Client, into_services, list_request, request_id},
    failure::{Failure, NOT_FOUND, Result},
    names,
    output::{self, Table, print_line, strip_digest, time::format_age},
};
use std::{
    collections::BTreeMap,
    io::{Write, stdout},
    time::{Duration, Instant},
};
use wharf_client::{
    release_changes::{Builds, describe_images, fetch_builds, find_moved_digests},
    rollout::{find_last_release, find_open_scope, recall_state},
};
use wharf_cluster::{
    diff::Disclosure,
    model::{MASK, ReleaseOutcome, RolloutState},
};
use wharf_proto::display::{compare_versions, find_release_of};
use wharf_proto::v1::{
    GetRequest, Kind, PromoteRolloutRequest, Release, RestartServiceRequest, Service, TemplateVersion,
};
use wharf_units::text::clean_output_line;

/// Runs a subcommand of `wharf rollout`.
///
/// # Errors
/// If the cluster rejects the request, or the update fails.
pub(crate) async fn run(client: &Client, command: RolloutCommand, wait_timeout: Duration) -> Result<()> {
    match command {
        RolloutCommand::Status { service, now } => {
            show_status(client, names::resolve_service(client, &service).await?, now, wait_timeout).await
        }
        RolloutCommand::History { name, output, show_values } => {
            let disclosure = Disclosure::from_request(show_values);
            if let Some(stack) = names::find_stack(client, &name).await? {
                return releases::print_history(client, &stack, output, disclosure).await;
            }
            let service = get_service(client, &names::resolve_service(client, &name).await?).await?;
            print_history(client, service, output, disclosure).await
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
        RolloutCommand::Undo { name, to, with_data, no_restore_point, yes, detach, show_values } => {
            let options = UndoOptions {
                to,
                yes,
                skips_point: no_restore_point,
                disclosure: Disclosure::from_request(show_values),
            };
            let (scope, before) = if with_data {
                releases::returns::return_with_data(client, &name, options).await?
            } else if let Some(stack) = names::find_stack(client, &name).await? {
                undo::undo_stack(client, stack, options).await?
            } else {
                undo::undo_service(client, &name, names::resolve_service(client, &name).await?, options)
                    .await?
            };
            if detach {
                return Ok(());
            }
            match follow::wait_until_running(client, &scope, &before.for_rollback(true), wait_timeout).await {
                Ok(()) => Ok(()),
                Err(failure) => Err(undo::add_way_back(client, &scope, &name, failure).await),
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

/// Prints the state of the last rollout. Without `now`, then waits for the last change of the service, and
/// gives the verdict of the command that has made it.
async fn show_status(client: &Client, name: String, now: bool, wait_timeout: Duration) -> Result<()> {
    let service = match get_service(client, &name).await {
        Err(failure) if failure.exit_code == NOT_FOUND && !now => {
            return Err(explain_missing(client, &name).await.unwrap_or(failure));
        }
        found => found?,
    };
    let mut is_rollback = false;
    if let Some(rollout) = &service.rollout {
        let message = if rollout.message.is_empty() {
            String::new()
        } else {
            format!(": {}", clean_output_line(&rollout.message))
        };
        print_line(&format!(
            "{name}: {} (version {} to {}), {} of {} tasks updated{message}",
            rollout.state, rollout.from, rollout.to, service.up_to_date, service.desired
        ))?;
        is_rollback = is_requested_rollback(rollout);
        let has_stopped = matches!(
            rollout.state(),
            Some(RolloutState::RolledBack | RolloutState::Paused | RolloutState::RollbackPaused)
        );
        if now && has_stopped && !is_rollback {
            return Err(Failure::failed(format!("the update of {name} is {}{message}", rollout.state)));
        }
    } else {
        print_line(&format!(
            "{name}: no rollout yet, {} of {} tasks running",
            service.running, service.desired
        ))?;
    }
    if now {
        return Ok(());
    }
    let before = recall_state(client, &service).await?.for_rollback(is_rollback);
    if let Some(scope) = find_open_scope(client, &service).await? {
        let started = Instant::now();
        let Err(failure) = follow::wait_until_running(client, &scope, &before, wait_timeout).await else {
            return Ok(());
        };
        // The failure of another service only counts if it takes this one back.
        let left = wait_timeout.saturating_sub(started.elapsed());
        if left.is_zero() || get_service(client, &name).await.is_err() {
            return Err(failure);
        }
        return follow::wait_until_running(client, &Scope::Services(vec![name]), &before, left).await;
    }
    follow::wait_until_running(client, &Scope::Services(vec![name]), &before, wait_timeout).await
}

/// Returns the verdict on a new service that the rollback of its release has removed.
async fn explain_missing(client: &Client, name: &str) -> Option<Failure> {
    let releases = follow::list_releases(client, name.split_once('/')?.0).await.ok()?;
    let release = find_last_release(&releases, name)?;
    (release.outcome() == Some(ReleaseOutcome::RolledBack)).then(|| {
        let reason = clean_output_line(&release.reason);
        Failure::failed(format!(
            "release {} is rolled back, which has removed {name}: {reason}",
            release.number
        ))
    })
}

/// Prints the versions of a service, oldest first.
async fn print_history(
    client: &Client,
    mut service: Service,
    format: Format,
    disclosure: Disclosure,
) -> Result<()> {
    match format {
        Format::Table | Format::Wide => {
            let pairs = service.history.iter().zip(service.history.iter().skip(1));
            let moved =
                pairs.filter_map(|(earlier, later)| find_moved_digests(get_image(earlier), get_image(later)));
            let digests = moved.flatten().collect();
            let details = VersionDetails {
                commits: source::list_commits(client, &service.stack).await,
                releases: follow::list_releases(client, &service.stack).await?,
                builds: fetch_builds(client, &digests).await,
                disclosure,
            };
            Ok(write!(stdout().lock(), "{}", version_table(&service, &details).render())?)
        }
        Format::Json | Format::Yaml => {
            if disclosure != Disclosure::All {
                for value in service.history.iter_mut().flat_map(TemplateVersion::list_sensitive_values) {
                    MASK.clone_into(value);
                }
            }
            output::print_value(&service.history, format)
        }
        Format::Name => {
            service.history.iter().try_for_each(|version| print_line(&version.version.to_string()))
        }
    }
}

fn get_image(version: &TemplateVersion) -> &str {
    let container = version.template.as_ref().and_then(|template| template.container.as_ref());
    container.map_or("", |container| &container.image)
}

/// What the table of versions shows beyond the service itself.
#[derive(Default)]
pub struct VersionDetails {
    /// Applied commits by the time of their change, which is also the creation time of a version.
    commits: BTreeMap<u64, String>,
    /// Releases of the stack. Each version has the outcome of the release that created it.
    releases: Vec<Release>,
    builds: Builds,
    disclosure: Disclosure,
}

/// Describes the differences of a version from the previous one.
fn describe_version(
    stack: &str,
    previous: &TemplateVersion,
    version: &TemplateVersion,
    details: &VersionDetails,
) -> String {
    let changes = compare_versions(stack, previous, version).into_iter().map(|change| {
        if change.setting == "image" {
            format!("image: {}", describe_images(get_image(previous), get_image(version), &details.builds))
        } else {
            change.disclose(details.disclosure).to_string()
        }
    });
    Vec::from_iter(changes).join("; ")
}

/// Returns a table of the versions of a service, with the differences from the previous version.
pub fn version_table(service: &Service, details: &VersionDetails) -> Table {
    let VersionDetails { commits, releases, .. } = details;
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
        let mut row = vec![
            version.version.to_string(),
            strip_digest(get_image(version)).to_owned(),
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
        let changes = previous.map(|previous| describe_version(&service.stack, previous, version, details));
        row.push(changes.unwrap_or_default());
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
