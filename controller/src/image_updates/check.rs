//! Asks the registry of a service for new images. A node does it, because nodes reach the registries and trust their certificates.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::time::timeout;

use crate::{control_api::agent_errors::describe_interruption, leader::dispatcher::Sessions};
use wharf_cluster::{
    ids::NodeId,
    image_updates::{is_new_image, list_names_to_check},
    model::{ImagePolicy, Service},
    state::State,
};
use wharf_proto::v1::{
    NodeImagesReply, NodeImagesRequest, ProbeImage, node_images_reply::Reply, node_images_request::What,
    open_stream, stream_data::Data,
};

/// Largest number of nodes that are tried.
const MAX_NODES: usize = 3;
/// Longest time for a check through one node.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the nodes to ask. Those with a task of the service have the login for its registry anyway.
pub(super) fn choose_nodes(state: &State, sessions: &Sessions, service: &Service) -> Vec<NodeId> {
    let of_tasks = state.tasks_of(service.id).filter(|task| task.is_wanted()).filter_map(|task| task.node);
    let mut nodes = Vec::new();
    for node in of_tasks.chain(state.nodes().map(|node| node.id)) {
        if !nodes.contains(&node) && sessions.is_responding(node) {
            nodes.push(node);
        }
        if nodes.len() == MAX_NODES {
            break;
        }
    }
    nodes
}

/// Returns the new images of a service with their digests, the best first.
pub(super) async fn find_new_images(
    sessions: &Sessions,
    nodes: &[NodeId],
    service: &Service,
    policy: &ImagePolicy,
) -> Result<Vec<String>> {
    let mut first_error = None;
    for node in nodes {
        let checked = timeout(TIMEOUT, check_at(sessions, *node, service, policy)).await;
        match checked.unwrap_or_else(|_| Err(anyhow!("the registry does not respond in time"))) {
            Ok(found) => return found,
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| anyhow!("no node is ready to ask the registry")))
}

/// Checks through one node. The inner error is an answer of the registry, which other nodes would get too.
async fn check_at(
    sessions: &Sessions,
    node: NodeId,
    service: &Service,
    policy: &ImagePolicy,
) -> Result<Result<Vec<String>>> {
    let mut tags = Vec::new();
    if policy.find_range().is_some() {
        let name = service.spec.template.container.image.clone();
        let reply = ask(sessions, node, ProbeImage { name, versions: policy.follow.clone() }).await?;
        match reply.reply {
            Some(Reply::Tags(found)) => tags = found.tags,
            Some(Reply::Error(reason)) if reply.missing => return Ok(Err(anyhow!(reason))),
            other => bail!(describe_failure(other)),
        }
    }
    let (mut images, mut absence) = (Vec::new(), None);
    for name in list_names_to_check(service, policy, &tags) {
        let reply = ask(sessions, node, ProbeImage { name: name.clone(), versions: String::new() }).await?;
        match reply.reply {
            Some(Reply::Resolved(digest)) => {
                ensure!(is_digest(&digest), "the node has reported an invalid digest");
                images.push(format!("{name}@{digest}"));
            }
            // Registries delete old versions, and list tags whose push is not complete.
            Some(Reply::Error(reason)) if reply.missing => absence = Some(reason),
            other => bail!(describe_failure(other)),
        }
    }
    if let Some(reason) = absence.filter(|_| images.is_empty()) {
        return Ok(Err(anyhow!(reason)));
    }
    images.retain(|image| is_new_image(service, policy, image));
    Ok(Ok(images))
}

async fn ask(sessions: &Sessions, node: NodeId, probe: ProbeImage) -> Result<NodeImagesReply> {
    let request = NodeImagesRequest { nodes: Vec::new(), what: Some(What::Probe(probe)) };
    let mut stream = sessions.open_stream(node, open_stream::What::Images(request)).await?;
    let message = stream.inbound.message().await.map_err(|status| anyhow!(describe_interruption(&status)))?;
    match message.and_then(|message| message.data).context("the node has not answered")? {
        Data::Images(reply) => Ok(reply),
        Data::Error(reason) => bail!(reason),
        _ => bail!(describe_failure(None)),
    }
}

fn describe_failure(reply: Option<Reply>) -> String {
    match reply {
        Some(Reply::Error(reason)) => reason,
        _ => "the node has sent an unexpected answer".to_owned(),
    }
}

fn is_digest(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").or_else(|| text.strip_prefix("sha512:")).unwrap_or_default();
    matches!(digits.len(), 64 | 128) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
