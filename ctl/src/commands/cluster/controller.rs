//! `wharf controller`: removes controllers, and changes their votes, the leader and the time.

use crate::{
    cli::ControllerCommand,
    client::{Client, list_request, request_id},
    failure::Result,
    output::{print_line, time::now_millis},
    prompts::confirm,
    steps::lists,
};
use std::time::Duration;
use wharf_proto::v1::{
    Kind, RemoveControllerRequest, ResetTimeRequest, SetControllerVotesRequest, TransferLeadershipRequest,
};

/// Runs a subcommand of `wharf controller`.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn run(client: &Client, command: ControllerCommand) -> Result<()> {
    match command {
        ControllerCommand::Ls { list: args } => {
            lists::list(client, &list_request(Kind::Controller), &args).await
        }
        ControllerCommand::Rm { controller, force, yes } => {
            confirm(&format!("Remove controller {controller} from the cluster?"), yes).await?;
            let request =
                RemoveControllerRequest { request_id: request_id(), controller: controller.clone(), force };
            client.write(request, async |mut api, request| api.remove_controller(request).await).await?;
            print_line(&format!(
                "controller {controller} removed; stop its process and delete its data directory"
            ))
        }
        ControllerCommand::Promote { controller } => {
            set_votes(client, &controller, true).await?;
            print_line(&format!("controller {controller} is a voter"))
        }
        ControllerCommand::Demote { controller } => {
            set_votes(client, &controller, false).await?;
            print_line(&format!("controller {controller} is no longer a voter"))
        }
        ControllerCommand::ResetTime => reset_time(client).await,
        ControllerCommand::TransferLeader { controller } => {
            let request =
                TransferLeadershipRequest { request_id: request_id(), controller: controller.clone() };
            client.write(request, async |mut api, request| api.transfer_leadership(request).await).await?;
            print_line(&format!("controller {controller} is the leader"))
        }
    }
}

/// Sets the cluster's time back. That time never decreases by itself, so it stays ahead after the
/// controllers' clocks were wrong. The request contains this machine's clock, with which the cluster compares
/// theirs.
async fn reset_time(client: &Client) -> Result<()> {
    let request = ResetTimeRequest { request_id: request_id(), clock: now_millis() };
    let reply = client.write(request, async |mut api, request| api.reset_time(request).await).await?;
    // `lead` is the number of milliseconds by which the cluster's time was ahead.
    match Duration::from_secs(reply.lead / 1000) {
        Duration::ZERO => print_line("the cluster's time is not ahead of the controllers' clocks"),
        lead => {
            print_line(&format!("the cluster's time was set back by {}", humantime::format_duration(lead)))
        }
    }
}

async fn set_votes(client: &Client, controller: &str, votes: bool) -> Result<()> {
    let request =
        SetControllerVotesRequest { request_id: request_id(), controller: controller.to_owned(), votes };
    client.write(request, async |mut api, request| api.set_controller_votes(request).await).await.map(drop)
}
