//! `wharf source`: lets stacks follow Git repositories.
//!
//! A *source* is the cluster's record of a repository. It has a main stack of the same name, and possibly
//! *previews*, which are temporary stacks for other branches. Each attempt to apply a commit to one of these
//! stacks is a numbered *deployment*; the newest is the *wanted* one. The controllers do the work. The
//! commands that cause a deployment then follow its progress, unless `--detach` is given.

mod settings;

use crate::{
    cli::{Describe, SourceCommand},
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    output::{advise, advise_wharf, print_line},
    prompts::confirm,
    steps::{
        details, lists, routes,
        sources::{create_source_query, fetch_source, find_stack},
        stacks::plan::print_plan,
    },
};
use futures::StreamExt;
use std::{pin::pin, time::Duration};
use tonic::{Response, Status};
use wharf_client::{
    Transport,
    watch::{Update, Watch},
};
use wharf_model::{DeploymentState, SourceSpec};
use wharf_proto::{
    kinds::FromObject,
    v1::{
        ApproveSourceRequest, Kind, ReadSourceResponse, SetSourceRequest, Source, SourceDeployment,
        SourceRequest, SourceStack, source_api_client::SourceApiClient,
    },
};
use wharf_units::{
    CommandLine,
    text::{clean_message, clean_message_line, clean_output_line, escape_value},
};

/// Value of `min_number` with which the newest deployment is followed, whatever its number is.
const ANY_NUMBER: u64 = 0;

/// Deployment that a subcommand has caused.
struct StartedDeployment {
    stack: String,
    /// Lowest number that the deployment can have, or `ANY_NUMBER`. Only `wharf source set` needs a limit:
    /// right after it, the newest deployment may still be one from before the change.
    min_number: u64,
    /// True if the user does not want to wait for it.
    detach: bool,
}

/// Runs a subcommand of `wharf source`.
///
/// # Errors
/// If the cluster rejects the request, or the deployment fails.
pub(crate) async fn run(client: &Client, command: SourceCommand, wait_timeout: Duration) -> Result<()> {
    let started = match command {
        SourceCommand::Ls { list: args } => {
            return lists::list(client, &list_request(Kind::Source), &args).await;
        }
        SourceCommand::Show { name, show_values } => return show(client, &name, show_values).await,
        SourceCommand::Rm { name } => return remove(client, name).await,
        SourceCommand::Add { name, url, settings } => {
            let current = SourceSpec { url, ..SourceSpec::default() };
            let detach = settings.detach;
            let request = settings::create_request(&name, current.into(), *settings)?;
            call_source_api(client, async |mut api| api.set_source(request.clone()).await).await?;
            let source = fetch_source(client, &name).await?;
            print_line(&format!("source {name} added"))?;
            print_deploy_key(&source)?;
            if !source.error.is_empty() {
                // The user could not add the deploy key before now, so an unreadable repository is not a
                // failure.
                eprintln!(
                    "{}\nThe cluster keeps trying. To follow it: {}",
                    source.error,
                    advise_wharf(["get", "sources", "-w"])
                );
                return Ok(());
            }
            StartedDeployment { stack: name, min_number: ANY_NUMBER, detach }
        }
        SourceCommand::Set { name, url, removed_variables, forget_host_keys, renew_keys, settings } => {
            let source = fetch_source(client, &name).await?;
            let detach = settings.detach;
            if source.name != name {
                return Err(Failure::usage(format!(
                    "{name} is a preview; its settings are those of source {}",
                    source.name
                )));
            }
            let mut current = source.settings.unwrap_or_default();
            current.url = url.unwrap_or(current.url);
            let request = SetSourceRequest {
                expected_version: source.version,
                removed_variables,
                forget_host_keys,
                renew_keys,
                ..settings::create_request(&name, current, *settings)?
            };
            call_source_api(client, async |mut api| api.set_source(request.clone()).await).await?;
            print_line(&format!("source {name} updated"))?;
            // `--renew-keys` has replaced the deploy key, which the repository does not know yet. So the
            // command prints the key for the user to add there, and follows no deployment.
            if renew_keys {
                return print_deploy_key(&fetch_source(client, &name).await?);
            }
            // Deployments take their numbers from the source's version, so the new one has a higher number
            // than the version before this change.
            StartedDeployment { stack: name, min_number: source.version + 1, detach }
        }
        SourceCommand::Deploy { name, accept_loss, detach } => {
            let request = SourceRequest {
                request_id: request_id(),
                name: name.clone(),
                accepts_loss: accept_loss,
                ..Default::default()
            };
            call_source_api(client, async |mut api| api.deploy_source(request.clone()).await).await?;
            StartedDeployment { stack: name, min_number: ANY_NUMBER, detach }
        }
        SourceCommand::Approve { name, commit, show_values, dry_run, yes, detach } => {
            let deployment = show_waiting_plan(client, &name, commit.as_deref(), show_values).await?;
            if dry_run {
                return Ok(());
            }
            confirm("Apply these changes?", yes).await?;
            let request = ApproveSourceRequest { request_id: request_id(), name: name.clone(), deployment };
            call_source_api(client, async |mut api| api.approve_source(request.clone()).await).await?;
            StartedDeployment { stack: name, min_number: ANY_NUMBER, detach }
        }
    };
    let StartedDeployment { stack: name, min_number, detach } = started;
    if detach {
        return Ok(());
    }
    let followed = tokio::time::timeout(wait_timeout, follow(client, &name, min_number)).await;
    followed.map_err(|_| {
        Failure::failed(format!("the deployment goes on; see: {}", advise_wharf(["source", "show", &name])))
    })?
}

/// Connects to the controllers' API for sources, and runs `send` with it.
async fn call_source_api<T>(
    client: &Client,
    send: impl AsyncFn(SourceApiClient<Transport>) -> std::result::Result<Response<T>, Status>,
) -> Result<T> {
    // The `async move` block below must take only a reference, because it may be created several times.
    let send = &send;
    client.call_service(|channel| async move { send(SourceApiClient::new(channel)).await }).await
}

async fn read_details(client: &Client, name: &str, show_values: bool) -> Result<ReadSourceResponse> {
    let request = SourceRequest { name: name.to_owned(), show_values, ..SourceRequest::default() };
    call_source_api(client, async |mut api| api.read_source(request.clone()).await).await
}

fn describe_commit(deployment: &SourceDeployment) -> String {
    let SourceDeployment { author, subject, .. } = deployment;
    let rest = if author.is_empty() { String::new() } else { format!(" by {author}: {subject}") };
    clean_message_line(&format!("{}{rest}", deployment.short_commit()))
}

/// Prints the public SSH key with which the cluster reads the repository. A repository with an HTTP URL needs
/// none.
fn print_deploy_key(source: &Source) -> Result<()> {
    let uses_http = source
        .settings
        .as_ref()
        .is_some_and(|settings| settings.url.starts_with("http") && settings.url.contains("://"));
    if uses_http {
        return Ok(());
    }
    print_line(&format!(
        "\nThe repository needs this deploy key, without the right to write:\n{}\n",
        source.deploy_key
    ))
}

/// Prints a source, the wanted deployment of the stack `name`, the keys, the webhook, and a plan that waits
/// for approval.
async fn show(client: &Client, name: &str, show_values: bool) -> Result<()> {
    let source = fetch_source(client, name).await?;
    details::describe(client, &Describe { words: vec!["source".to_owned(), source.name.clone()] }).await?;
    let stack = find_stack(&source, name);
    if let Some(wanted) = stack.and_then(SourceStack::wanted) {
        print_line(&format!("\nStack {name}, commit {}", describe_commit(wanted)))?;
        // Changes that users have made to the stack without the source.
        let by_hand = stack
            .into_iter()
            .flat_map(|stack| &stack.changes_by_hand)
            .map(|change| format!("by hand: {change}"));
        let mut lines =
            wanted.changes.iter().cloned().chain(by_hand).chain(wanted.message.lines().map(str::to_owned));
        lines.try_for_each(|line| print_line(&format!("  {}", clean_output_line(&line))))?;
        if wanted.has_data_returned {
            print_line("  the data from before this commit is back, and no confirmed write is lost")?;
        }
    }
    print_deploy_key(&source)?;
    source
        .host_keys
        .iter()
        .try_for_each(|key| print_line(&format!("Key of a server: {}", escape_value(key))))?;
    let details = match read_details(client, name, show_values).await {
        Ok(details) => details,
        Err(failure) => {
            eprintln!("The plan and the webhook are not shown: {}", failure.message);
            return Ok(());
        }
    };
    if !details.webhook_secret.is_empty() {
        let url = match details.webhook_url.as_str() {
            "" => format!("https://CONTROLLER:7480/hooks/{}", source.name),
            url => escape_value(url),
        };
        print_line(&format!("URL of the webhook: {url}"))?;
        print_line(&format!("Secret of the webhook: {}", details.webhook_secret))?;
    }
    // The forge is the service that hosts the repository, such as GitHub. The cluster reports deployments to
    // it.
    if !details.forge_error.is_empty() {
        print_line(&format!(
            "The forge lacks the status of a commit: {}",
            clean_output_line(&details.forge_error)
        ))?;
    }
    if let Some(plan) = &details.plan {
        print_line(&format!("\nThis plan waits for: {}", advise_wharf(["source", "approve", name])))?;
        print_plan(name, plan)?;
    }
    Ok(())
}

/// Shows the plan that waits for approval, and returns the number of its deployment. If `commit` is given,
/// the plan must be for a commit with this prefix.
async fn show_waiting_plan(
    client: &Client,
    name: &str,
    commit: Option<&str>,
    show_values: bool,
) -> Result<u64> {
    let details = read_details(client, name, show_values).await?;
    let source = fetch_source(client, name).await?;
    // The two requests may have seen different deployments, so check that the plan belongs to the wanted one.
    let waiting = find_stack(&source, name)
        .and_then(SourceStack::wanted)
        .filter(|wanted| wanted.number == details.deployment);
    let (Some(plan), Some(waiting)) = (&details.plan, waiting) else {
        return Err(Failure::conflict(format!(
            "no plan of {name} waits for approval; see: {}",
            advise_wharf(["source", "show", name])
        )));
    };
    if commit.is_some_and(|commit| commit.is_empty() || !waiting.commit.starts_with(commit)) {
        return Err(Failure::conflict(format!(
            "the plan is that of commit {}; nothing was approved",
            waiting.short_commit()
        )));
    }
    print_line(&format!("Commit {}", describe_commit(waiting)))?;
    print_plan(name, plan)?;
    Ok(details.deployment)
}

async fn remove(client: &Client, name: String) -> Result<()> {
    let source = fetch_source(client, &name).await?;
    let request = SourceRequest { request_id: request_id(), name, ..Default::default() };
    call_source_api(client, async |mut api| api.remove_source(request.clone()).await).await?;
    print_line(&format!("source {} removed", request.name))?;
    // `applied` is the time at which a deployment changed the stack, or 0 if it did not.
    let was_applied = |deployment: &SourceDeployment| deployment.applied != 0;
    let deployed_stacks = source.stacks.iter().filter(|stack| stack.deployments.iter().any(was_applied));
    let stacks: Vec<&str> = deployed_stacks.map(|stack| stack.name.as_str()).collect();
    if !stacks.is_empty() {
        eprintln!(
            "Its stacks keep running. To remove them: {}",
            advise(&CommandLine::wharf(["down"]).args(stacks))
        );
    }
    Ok(())
}

/// Returns whether the newest deployment has done nothing, and only shows the result of an earlier one. That
/// follows a change of settings which do not concern the stack.
fn repeats_failure(stack: &SourceStack) -> bool {
    let Some((wanted, earlier)) = stack.deployments.split_first() else { return false };
    let last = earlier.iter().find(|last| last.applied != 0);
    wanted.applied == 0
        && last.is_some_and(|last| {
            last.commit == wanted.commit && last.state == wanted.state && last.message == wanted.message
        })
}

/// Prints the states of a stack's newest deployment, until it has ended or waits for approval. Deployments
/// before `min_number` are ignored.
async fn follow(client: &Client, name: &str, min_number: u64) -> Result<()> {
    let mut updates = pin!(Watch::new(client, create_source_query(name)).updates());
    let mut printed = String::new();
    while let Some(update) = updates.next().await {
        let source = match update? {
            Update::Set(object) => Source::from_object(object).unwrap_or_default(),
            Update::Removed(_) => break,
            Update::Listed => continue,
        };
        if !source.error.is_empty() {
            return Err(Failure::failed(&source.error));
        }
        let wanted = find_stack(&source, name).and_then(SourceStack::wanted);
        let Some(wanted) = wanted.filter(|wanted| wanted.number >= min_number) else { continue };
        let commit = describe_commit(wanted);
        let message = clean_message(&wanted.message);
        let line = match wanted.state() {
            Some(DeploymentState::Failed | DeploymentState::RolledBack) => {
                if find_stack(&source, name).is_some_and(repeats_failure) {
                    return print_line(&format!(
                        "The stack stays as it is, because commit {} has failed before; to try it again: {}",
                        wanted.short_commit(),
                        advise_wharf(["source", "deploy", name])
                    ));
                }
                return Err(Failure::failed(format!("{} {commit}\n{message}", wanted.state)));
            }
            Some(DeploymentState::Waiting) => {
                return print_line(&format!(
                    "waiting {commit}\nTo see and apply its plan: {}",
                    advise_wharf(["source", "approve", name])
                ));
            }
            Some(DeploymentState::Deployed | DeploymentState::Unchanged) => {
                for warning in &wanted.warnings {
                    eprintln!("{warning}");
                }
                print_line(&format!("{} {commit}", wanted.state))?;
                // It names builds that are held back.
                if !message.is_empty() {
                    print_line(&format!("but {message}"))?;
                }
                return routes::print_stack_routes(client, name).await;
            }
            // In the remaining states, the command keeps following. A message then means trouble: while the
            // commit is being deployed, it is the reason for a rollback, and before that, a temporary error.
            Some(DeploymentState::Deploying) if !message.is_empty() => format!("rolling back {commit}"),
            _ if !message.is_empty() => format!("{message}; trying again"),
            _ => format!("{} {commit}", wanted.state),
        };
        if line != printed {
            print_line(&line)?;
            printed = line;
        }
    }
    Err(Failure::failed(format!("{name} follows no source any more")))
}
