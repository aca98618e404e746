//! Runs a step of an adoption on a node, and reads the records that a node has. Each step can be repeated.

use crate::{
    client::{Client, is_transient},
    failure::{Failure, Result, UNREACHABLE},
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use wharf_model::NodeState;
use wharf_proto::v1::{
    AdoptedProjects, AdoptionPhase, AdoptionRecord, AdoptionRequest, Loss, Node,
    adoption_api_client::AdoptionApiClient, adoption_reply::Reply, adoption_request::Step,
};
use wharf_units::text::clean_output_line;

/// Time for which a step is repeated after a lost connection. An agent restarts within it.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs a step on a node, and returns its replies without the progress.
pub(crate) async fn run(client: &Client, node: &str, step: Step) -> Result<Vec<Reply>> {
    let request = AdoptionRequest { node: node.to_owned(), checks_trust: true, step: Some(step) };
    let mut first_failure = None;
    loop {
        let failure = match run_once(client, &request).await {
            Ok(replies) => return Ok(replies),
            Err(failure) => {
                Failure { message: format!("{node}: {}", clean_output_line(&failure.message)), ..failure }
            }
        };
        let since = first_failure.unwrap_or_else(Instant::now);
        if failure.exit_code != UNREACHABLE || since.elapsed() > RETRY_TIME {
            return Err(failure);
        }
        if first_failure.replace(since).is_none() {
            eprintln!("{}; trying again", failure.message);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn run_once(client: &Client, request: &AdoptionRequest) -> Result<Vec<Reply>> {
    let call = client.call_service(|transport| async move {
        let mut api = AdoptionApiClient::new(transport).max_decoding_message_size(usize::MAX);
        api.run_adoption_step(request.clone()).await
    });
    let mut stream = call.await?;
    let mut replies = Vec::new();
    while let Some(message) = stream.message().await.map_err(convert_status)? {
        match message.reply {
            Some(Reply::Progress(line)) => eprintln!("{}: {line}", request.node),
            other => replies.extend(other),
        }
    }
    Ok(replies)
}

/// Converts the error of a stream. A broken connection has various codes.
fn convert_status(status: Status) -> Failure {
    let is_lost = is_transient(&status) && status.code() != Code::ResourceExhausted;
    let failure = Failure::from(status);
    if is_lost { Failure::unreachable(failure.message) } else { failure }
}

/// Longest wait for the records of a node that a command can do without.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn list_on_node(client: &Client, node: &str) -> Result<Vec<AdoptionRecord>> {
    let mut records = Vec::new();
    for reply in run(client, node, Step::List(AdoptedProjects::default())).await? {
        if let Reply::Record(listed) = reply {
            records.extend(listed.records);
        }
    }
    Ok(records)
}

/// Returns the projects that only a node knows as adopted, as the losses of its removal. The cluster names
/// the others itself. A node that does not answer has none.
pub(crate) async fn list_unstored_losses(client: &Client, node: &Node) -> Vec<Loss> {
    if node.state() != Some(NodeState::Ready) {
        return Vec::new();
    }
    let mut records = list_in_time(client, &node.name).await.unwrap_or_default();
    records.retain(|record| !record.is_replicated && record.phase() > AdoptionPhase::Copying);
    records.iter().map(|record| Loss::of_adoption(&record.name, &node.name)).collect()
}

pub(crate) async fn list_in_time(client: &Client, node: &str) -> Result<Vec<AdoptionRecord>> {
    match timeout(LIST_TIMEOUT, list_on_node(client, node)).await {
        Ok(result) => result,
        Err(_) => Err(Failure::failed(format!("{node}: it does not answer"))),
    }
}
