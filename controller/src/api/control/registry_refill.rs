//! Fills the replacement of a lost registry with the images that the nodes have.

use std::sync::Arc;

use futures::{StreamExt, stream};
use tonic::Status;

use crate::{
    access::ResponseStream,
    core::Core,
    features::registry_lookup::{ask_node, choose_nodes},
    leader::dispatcher::Sessions,
};
use wharf_image::ImageName;
use wharf_leader::registry_refill::{RefilledImage, plan_refill};
use wharf_model::ids::NodeId;
use wharf_proto::v1::{
    CopyImage, NodeImagesReply, RefillRegistry, node_images_reply::Reply, node_images_request::What,
};

/// Copies the images one after the other, and returns a stream with a reply for each. The work ends when the
/// stream is dropped.
pub(super) fn refill(
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    RefillRegistry { lost, replacement }: &RefillRegistry,
) -> Result<ResponseStream<NodeImagesReply>, Status> {
    for (field, host) in [("lost", lost), ("replacement", replacement)] {
        // A host is valid if an image name that begins with it is parsed as having exactly this registry.
        if !format!("{host}/any").parse::<ImageName>().is_ok_and(|name| name.registry() == host) {
            return Err(Status::invalid_argument(format!("{field}: is not the HOST:PORT of a registry")));
        }
    }
    let images = plan_refill(&core.published.state(), lost, replacement);
    Ok(Box::pin(
        stream::iter(images).then(move |image| copy_image(core.clone(), sessions.clone(), image)).map(Ok),
    ))
}

/// Asks one node after the other, until the registry has the image.
async fn copy_image(core: Arc<Core>, sessions: Arc<Sessions>, image: RefilledImage) -> NodeImagesReply {
    let request = CopyImage { name: image.name.clone(), target: image.target };
    // A node that may push can change any tag of the repository, so only trusted nodes are asked.
    let nodes: Vec<(NodeId, String)> = {
        let state = core.published.state();
        let chosen = choose_nodes(&state, state.service(image.service).map(|service| &**service));
        chosen.into_iter().map(|node| (node, state.node_name(node))).collect()
    };
    let mut first_error = None;
    for (node, name) in nodes {
        match ask_node(&sessions, node, What::Copy(request.clone())).await {
            // This node does not have the image.
            Ok(reply) if reply.missing => {}
            Ok(reply) => return NodeImagesReply { node: name, ..reply },
            Err(error) => first_error = first_error.or(Some(format!("node {name}: {error}"))),
        }
    }
    let cause = first_error.unwrap_or_else(|| "no trusted node that is ready has it".to_owned());
    // A missing image is an error only if a service uses it at present.
    let reply = if image.is_current {
        Reply::Error(format!("{}: {cause}", image.name))
    } else {
        Reply::Progress(format!("{}, which only a rollback needs: {cause}", image.name))
    };
    NodeImagesReply { reply: Some(reply), ..NodeImagesReply::default() }
}
