//! `wharf rollout`: shows, promotes and reverts updates of a service, and restarts its tasks. To promote is
//! to continue an update that waits after its first new tasks (the canaries).
//!
//! Each change first records the state of the service (`before`), so that the wait for its tasks can ignore
//! earlier failures.

mod releases;

use crate::{
    cli::{Format, RolloutCommand},
    client::{Client, request_id},
    failure::{Failure, NOT_FOUND, Result},
    names,
    output::{self, print_line},
    steps::{
        follow::{self, Scope},
        sources,
        stacks::plan::show_operation,
        versions::{VersionDetails, get_image, get_service, is_requested_rollback, version_table},
    },
};
use releases::undo::{self, UndoOptions};
use std::{
    io::{Write, stdout},
    time::{Duration, Instant},
};
use wharf_client::{
    release_changes::{fetch_builds, find_moved_digests},
    rollout::{find_last_release, find_open_scope, recall_state},
};
use wharf_model::{MASK, ReleaseOutcome, RolloutState};
use wharf_proto::v1::{Operation, PromoteRolloutRequest, Service, TemplateVersion};
use wharf_replicated::diff::Disclosure;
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
        RolloutCommand::Undo {
            name,
            to,
            with_data,
            accept_loss,
            no_restore_point,
            dry_run,
            yes,
            detach,
            show_values,
        } => {
            let options = UndoOptions {
                to,
                is_dry_run: dry_run,
                yes,
                accepts_loss: accept_loss,
                skips_point: no_restore_point,
                disclosure: Disclosure::from_request(show_values),
            };
            let started = if with_data {
                releases::returns::return_with_data(client, &name, options).await?
            } else if let Some(stack) = names::find_stack(client, &name).await? {
                undo::undo_stack(client, stack, options).await?
            } else {
                undo::undo_service(client, &name, names::resolve_service(client, &name).await?, options)
                    .await?
            };
            let Some((scope, before)) = started else { return Ok(()) };
            if detach {
                return Ok(());
            }
            match follow::wait_until_running(client, &scope, &before, wait_timeout).await {
                Ok(()) => Ok(()),
                Err(failure) => Err(undo::add_way_back(client, &scope, &name, failure).await),
            }
        }
        RolloutCommand::Restart { service, dry_run, detach } => {
            let service = names::resolve_service(client, &service).await?;
            let before = follow::record_state_of_services(client, std::slice::from_ref(&service)).await?;
            let operation = Operation { restarted: vec![service.clone()], ..Operation::default() };
            show_operation(client, operation, dry_run, /* accepts_loss */ false).await?;
            if dry_run {
                return Ok(());
            }
            client.restart_services(std::slice::from_ref(&service)).await?;
            if detach {
                return Ok(());
            }
            follow::wait_until_running(client, &Scope::Services(vec![service]), &before, wait_timeout).await
        }
    }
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
        let has_stopped = matches!(
            rollout.state(),
            Some(RolloutState::RolledBack | RolloutState::Paused | RolloutState::RollbackPaused)
        );
        if now && has_stopped && !is_requested_rollback(rollout) {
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
    let before = recall_state(client, &service).await?;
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
                commits: sources::list_commits(client, &service.stack).await,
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
