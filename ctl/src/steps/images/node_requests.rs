//! Asks nodes about images. A controller forwards each request to the nodes, and streams their replies back.
//! An empty list of `nodes` stands for all ready nodes.

use crate::{
    client::Client,
    failure::{Failure, Result},
};
use wharf_client::images::{Reason, Resolved, Resolver, Unresolved};
use wharf_image::ImageName;
use wharf_proto::missing_nodes::describe_missing_nodes;
use wharf_proto::v1::{MissingNode, NodeImagesRequest, node_images_reply::Reply, node_images_request::What};
use wharf_units::text::{clean_output_line, escape_value};

/// Sends a request to nodes, and passes each reply to `handle`. Fails at the end if a node has reported an
/// error.
pub(crate) async fn for_each_reply(
    client: &Client,
    nodes: &[String],
    what: What,
    handle: impl FnMut(String, Reply) -> Result<()>,
) -> Result<()> {
    read_replies(client, nodes, what, &mut Vec::new(), handle).await
}

/// Like [`for_each_reply`], and adds the nodes that are absent or have failed to `missing`.
pub(crate) async fn read_replies(
    client: &Client,
    nodes: &[String],
    what: What,
    missing: &mut Vec<MissingNode>,
    mut handle: impl FnMut(String, Reply) -> Result<()>,
) -> Result<()> {
    let request = &NodeImagesRequest { nodes: nodes.to_vec(), what: Some(what) };
    let mut replies = client.call(|mut api| async move { api.node_images(request.clone()).await }).await?;
    let mut failed: Vec<String> = Vec::new();
    while let Some(reply) = replies.message().await? {
        if let Some(gap) = describe_missing_nodes(&reply.missing_nodes, "images") {
            eprintln!("wharf: {gap}");
        }
        missing.extend(reply.missing_nodes);
        match reply.reply {
            Some(Reply::Error(error)) => {
                eprintln!("{}: {error}", reply.node);
                missing.push(MissingNode { name: reply.node.clone(), is_removed: false, error });
                failed.push(reply.node);
            }
            Some(other) => handle(reply.node, other)?,
            None => {}
        }
    }
    match &failed[..] {
        [] => Ok(()),
        nodes => Err(Failure::failed(format!("the operation failed on {}", nodes.join(", ")))),
    }
}

/// Returns the digest that an image name refers to. A node resolves it, because only nodes have the cluster's
/// credentials for the registry.
pub(crate) async fn resolve_digest(
    client: &Client,
    name: &ImageName,
) -> std::result::Result<String, Unresolved> {
    Ok(resolve_tag(client, name).await?.digest)
}

/// Like [`resolve_digest`], and tells whether the registry has confirmed the digest.
pub(crate) async fn resolve_tag(
    client: &Client,
    name: &ImageName,
) -> std::result::Result<Resolved, Unresolved> {
    let resolved = client.resolve_tag(&name.to_string()).await.map_err(|cause| {
        let message = match &cause.node {
            Some(node) => format!("node {node}: {}", clean_output_line(&cause.message)),
            None if cause.reason == Reason::NoNode => {
                "cannot resolve the image: only nodes can log in to its registry, and no node is ready"
                    .to_owned()
            }
            None => cause.message,
        };
        Unresolved::new(cause.reason, message)
    })?;
    Ok(Resolved { digest: escape_value(&resolved.digest), ..resolved })
}
