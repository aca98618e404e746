//! Lists, pulls and deletes images on nodes. All selected nodes get the request at once.
//!
//! Some requests are special: `Resolve` returns the digest of a tag and `Volumes` the paths that an image
//! declares, for which one answer suffices, and `Refill` is passed to `registry_refill`.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    access::{Call, ResponseStream, refuse},
    base::shared_limit::Holder,
    core::Core,
    features::registry_lookup::{LeaderRegistries, NamedBy, choose_nodes},
    leader::{
        agent_errors,
        agent_queries::{Coverage, name_missing_node},
        dispatcher::{Sessions, require_sessions},
    },
};
use wharf_model::{Node, NodeState, ids::NodeId, image_registry};
use wharf_proto::missing_error;
use wharf_proto::v1::{
    NodeImagesReply, NodeImagesRequest, StreamData, node_images_reply::Reply, node_images_request::What,
    open_stream, stream_data::Data,
};
use wharf_replicated::access::{Action, check_registry_call};

/// Capacity of the queue of replies to the client.
const QUEUE_CAPACITY: usize = 64;

type Client = mpsc::Sender<Result<NodeImagesReply, Status>>;

/// Sends the request to the selected nodes. The returned stream contains the replies of all of them.
pub(super) async fn send_to_nodes(
    call: &Call,
    request: &NodeImagesRequest,
) -> Result<ResponseStream<NodeImagesReply>, Status> {
    let action = find_required_action(request)?;
    let host = match &request.what {
        Some(What::Pull(image)) => image_registry(&image.name),
        Some(What::Resolve(image) | What::Volumes(image)) => image_registry(&image.name),
        _ => "",
    };
    let check_host = |()| check_registry_call(&call.core.published.state(), call.rights(), host);
    let decision = call.rights().check_anywhere(action).and_then(check_host).map_err(refuse);
    match crate::access::audit::describe_node_images(request) {
        Some(entry) => call.record_decision(entry, decision).await?,
        None => decision?,
    }
    let core = &call.core;
    let sessions = require_sessions(core)?;
    if let Some(What::Refill(refill)) = &request.what {
        return super::registry_refill::refill(core.clone(), sessions, refill);
    }
    let mut nodes = select_nodes(core, &request.nodes)?;
    if let Some(What::Resolve(image)) = &request.what {
        if request.nodes.is_empty() {
            // The leader first asks the registry itself. If that gives no digest, a node resolves the tag.
            let named_by = if call.rights().is_admin() { NamedBy::Admin } else { NamedBy::User };
            if let Some(reply) =
                sessions.extension::<LeaderRegistries>().resolve(core, &image.name, named_by).await
            {
                return Ok(Box::pin(tokio_stream::once(Ok(reply))));
            }
            // These are the trusted nodes that can reach a registry, the best first.
            let state = core.published.state();
            nodes = choose_nodes(&state, /* service */ None)
                .into_iter()
                .map(|node| (node, state.node_name(node)))
                .collect();
        }
        // The result of resolving an image name is the same on all nodes, so one node is enough.
        nodes.truncate(1);
    }
    if matches!(request.what, Some(What::Volumes(_))) {
        let state = core.published.state();
        let best = choose_nodes(&state, /* service */ None).into_iter().take(1);
        nodes = best.map(|node| (node, state.node_name(node))).collect();
    }
    let (client, replies) = mpsc::channel(QUEUE_CAPACITY);
    if request.nodes.is_empty() && matches!(request.what, Some(What::List(_))) {
        let state = core.published.state();
        let absent = state.nodes().filter(|node| node.status.state != NodeState::Ready);
        let missing = absent.map(|node| name_missing_node(&state, node.id)).collect();
        let missing_nodes = Coverage { answered: nodes.len(), missing }.require_answer("images")?;
        if !missing_nodes.is_empty() {
            // The queue is empty, so this cannot fail.
            let _ = client.try_send(Ok(NodeImagesReply { missing_nodes, ..NodeImagesReply::default() }));
        }
    }
    for (node, name) in nodes {
        // Only the controller needs the list of nodes.
        let request = NodeImagesRequest { nodes: Vec::new(), ..request.clone() };
        spawn_relay(core, sessions.clone(), call.to_holder(), node, name, request, client.clone());
    }
    Ok(Box::pin(ReceiverStream::new(replies)))
}

/// Returns the action that the client must be allowed in some stack. Fails for requests that no client may
/// send.
fn find_required_action(request: &NodeImagesRequest) -> Result<Action, Status> {
    match request.what {
        Some(What::List(_)) => Ok(Action::Read),
        Some(What::Pull(_) | What::Resolve(_) | What::Volumes(_)) => Ok(Action::Deploy),
        Some(What::Prune(_) | What::Refill(_)) => Ok(Action::Manage),
        Some(What::Probe(_) | What::Copy(_)) => {
            Err(Status::permission_denied("only the leader sends this request to nodes"))
        }
        None => Err(Status::invalid_argument("what: is missing, or not supported by this controller")),
    }
}

/// Relays the replies of one node in the background. A failure becomes an error reply for this node, so that
/// the replies of the other nodes continue.
fn spawn_relay(
    core: &Core,
    sessions: Arc<Sessions>,
    holder: Holder,
    node: NodeId,
    name: String,
    request: NodeImagesRequest,
    client: Client,
) {
    let mut leadership = core.leadership.clone();
    let stopping = core.stopping.clone();
    tokio::spawn(async move {
        let error = tokio::select! {
            result = relay_replies(&sessions, &holder, node, &name, request, &client) => result.err().map(|error| error.to_string()),
            () = client.closed() => return,
            _ = leadership.wait_for(|current| !current.leading) => Some("the leader has changed; try again".to_owned()),
            () = stopping.cancelled() => Some("this controller is stopping; try again".to_owned()),
        };
        if let Some(error) = error {
            // This error does not come from a registry, so the reply's flags `missing` and `denied` stay
            // false.
            let reply = NodeImagesReply {
                node: name,
                reply: Some(Reply::Error(error)),
                ..NodeImagesReply::default()
            };
            // Fails only if the client has disconnected.
            let _ = client.send(Ok(reply)).await;
        }
    });
}

/// Returns the named nodes, or all ready ones if `names` is empty.
fn select_nodes(core: &Core, names: &[String]) -> Result<Vec<(NodeId, String)>, Status> {
    let state = core.published.state();
    let id_and_name = |node: &Arc<Node>| (node.id, node.name.clone());
    if names.is_empty() {
        let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
        return Ok(ready.map(id_and_name).collect());
    }
    let find = |name: &String| {
        let node = crate::access::write_request::find_node(core, name)?;
        state.node(node).map(id_and_name).ok_or_else(|| missing_error("node", name))
    };
    names.iter().map(find).collect()
}

/// Relays the replies of one node until it has sent all of them.
async fn relay_replies(
    sessions: &Sessions,
    holder: &Holder,
    node: NodeId,
    name: &str,
    request: NodeImagesRequest,
    client: &Client,
) -> anyhow::Result<()> {
    let _place = sessions.reserve_stream(node, holder).map_err(|status| anyhow!("{}", status.message()))?;
    let mut stream = sessions.open_stream(node, open_stream::What::Images(request)).await?;
    loop {
        let message = stream
            .inbound
            .message()
            .await
            .map_err(|status| anyhow!(agent_errors::describe_interruption(&status)))?;
        match message {
            Some(StreamData { data: Some(Data::Images(reply)) }) => {
                let reply = NodeImagesReply { node: name.to_owned(), missing_nodes: Vec::new(), ..reply };
                if client.send(Ok(reply)).await.is_err() {
                    return Ok(());
                }
            }
            Some(StreamData { data: Some(Data::Error(reason)) }) => bail!(reason),
            // A newer agent may send messages that this version does not know.
            Some(_) => {}
            None => return Ok(()),
        }
    }
}
