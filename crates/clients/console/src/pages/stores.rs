//! Lists of volumes and images, for which the console asks the nodes.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use maud::{Markup, html};
use tokio::time::{Instant, sleep, sleep_until};
use wharf_client::removals::list_deleted_volumes;
use wharf_model::NodeState;
use wharf_proto::{
    display::strip_digest,
    kinds::{IMAGE_PAGE, VOLUME_PAGE},
    missing_nodes::describe_missing_nodes,
    v1::{
        DeletedVolume, DescribeNode, Kind, ListNodeImages, NodeDetails, NodeImage, NodeImagesRequest,
        StandbyStatus, Volume, interaction::What, node_images_reply::Reply, node_images_request,
        server_frame::Frame,
    },
};
use wharf_replicated::access::Action;

use super::{
    View,
    lists::{create_view, render_list},
    volume::{link_volume, render_last_backup},
};
use crate::{
    api::{NODE_TIMEOUT, Result, Visitor, list_request},
    html::{
        Tone, count,
        objects::{link_node, link_services},
        render_age, render_size, render_state, render_time,
        table::{
            Column::{Actions, Extra, Main},
            Row, Table, cells,
        },
    },
};

/// Number of nodes that are asked at the same time.
const PARALLEL_REQUESTS: usize = 32;

pub(super) async fn load_volumes(visitor: &Visitor, filter: &str) -> Result<View> {
    let volumes: Vec<Volume> = visitor.get(list_request(Kind::Volume)).await?;
    let mut deleted = Vec::new();
    if visitor.rights.check_anywhere(Action::Deploy).is_ok() {
        deleted = list_deleted_volumes(&visitor.client(), /* stack */ "").await?;
    }
    // Ask the nodes that store a volume (its homes), a standby copy of it, or a deleted one. Only their names
    // are known for the latter.
    let homes =
        volumes.iter().flat_map(|volume| &volume.homes).filter(|home| home.state() == Some(NodeState::Ready));
    let standbys = volumes.iter().filter_map(|volume| Some(&volume.standby.as_ref()?.node_id));
    let mut nodes: BTreeSet<String> =
        homes.map(|home| &home.node_id).chain(standbys).filter(|id| !id.is_empty()).cloned().collect();
    for volume in &deleted {
        nodes.extend(volume.nodes.clone());
    }
    let answers =
        stream::iter(nodes).map(|node| read_volume_sizes(visitor, node)).buffer_unordered(PARALLEL_REQUESTS);
    // Nodes that have not answered by the timeout are missing here.
    let details_by_node: BTreeMap<String, NodeDetails> =
        answers.take_until(sleep(NODE_TIMEOUT)).collect().await;
    let columns = &[
        Main("Volume"),
        Main("Node"),
        Main("Size"),
        Extra("Used by"),
        Main("Last backup"),
        Extra("Created"),
    ];
    let list = render_list(&VOLUME_PAGE, columns, filter, &volumes, |volume| {
        let standby = volume.standby.as_deref().map(|standby| {
            let age = details_by_node
                .get(&standby.node_id)
                .and_then(|node| node.standby_ages.get(&volume.name).copied());
            StandbyStatus { age, ..standby.clone() }.describe()
        });
        let nodes = html! {
            @for home in &volume.homes { (link_node(&home.node)) " " }
            @if let Some(standby) = standby { small { (standby) } }
            @if !volume.moving_to.is_empty() { small { "moving to " (volume.moving_to) } }
        };
        // The sum is `None` unless every node of the volume has reported its size.
        let size: Option<u64> = volume
            .homes
            .iter()
            .map(|home| details_by_node.get(&home.node_id)?.volumes.get(&volume.name))
            .sum();
        let size = if volume.homes.is_empty() {
            Markup::default()
        } else {
            size.map(render_size).unwrap_or_default()
        };
        (
            volume.name.clone(),
            cells![
                link_volume(&volume.name),
                nodes,
                size,
                link_services(&volume.used_by),
                render_last_backup(volume),
                render_age(volume.created)
            ],
        )
    });
    let content = html! { (list) @if !deleted.is_empty() { (render_deleted(&deleted, &details_by_node)) } };
    Ok(create_view(&VOLUME_PAGE, filter, &content))
}

fn render_deleted(volumes: &[DeletedVolume], details_by_node: &BTreeMap<String, NodeDetails>) -> Markup {
    let columns = &[Main("Volume"), Main("ID"), Main("Node"), Main("Size"), Main("Deleted"), Actions];
    let table = Table { name: "deleted-volumes", columns, empty: "", command: "wharf volume ls --deleted" };
    let rows = table.render(volumes, |volume| {
        let id = wharf_model::DeletedVolume::parse_id(&volume.id);
        let size: Option<u64> =
            volume.nodes.iter().map(|node| details_by_node.get(node)?.deleted_volumes.get(&id?)).sum();
        let cells = cells![
            volume.name,
            html! { code { (volume.id) } },
            html! { @for node in &volume.nodes { (link_node(node)) " " } },
            size.map(render_size).unwrap_or_default(),
            render_time(volume.deleted, "full"),
            render_undelete(volume),
        ];
        (format!("deleted-{}", volume.id), cells)
    });
    html! {
        section #deleted {
            h2 { "Deleted volumes" }
            p .muted { "Their nodes keep them for two days, unless they need the space." }
            (rows)
        }
    }
}

/// Renders the button that brings a volume back, with a field for its name, which another volume may have
/// taken. The script replaces `{as}` in the question by the entered value.
fn render_undelete(volume: &DeletedVolume) -> Markup {
    let question = format!("Bring {} back as {{as}}, with its data and snapshots?", volume.name);
    html! {
        form .inline method="post" action="undelete-volume" data-confirm=(question) data-reset {
            input type="hidden" name="id" value=(volume.id);
            input type="hidden" name="name" value=(volume.name);
            label {
                "as "
                input name="as" value=(volume.name) aria-label={ "New name of " (volume.name) } required
                    autocomplete="off" autocapitalize="off" spellcheck="false";
            }
            button { "Undelete" }
        }
    }
}

/// Returns the node's id, and the sizes of its volumes and the ages of its standby copies. The details are
/// empty if the node does not answer.
async fn read_volume_sizes(visitor: &Visitor, node: String) -> (String, NodeDetails) {
    let what = What::DescribeNode(DescribeNode { known_volume_sizes: true, ..DescribeNode::default() });
    if let Ok(mut session) = visitor.client().interact(&node, what).await {
        while let Ok(Some(frame)) = session.frames.next().await {
            if let Frame::NodeDetails(details) = frame {
                return (node, details);
            }
        }
    }
    (node, NodeDetails::default())
}

/// Images with the names of the nodes that have them, by short name and digest.
type ImageRows = BTreeMap<(String, String), (NodeImage, BTreeSet<String>)>;

pub(super) async fn load_images(visitor: &Visitor, filter: &str) -> Result<View> {
    let request = NodeImagesRequest {
        nodes: Vec::new(),
        what: Some(node_images_request::What::List(ListNodeImages {})),
    };
    let replies = visitor.api().node_images(request).await?.into_inner();
    let deadline = Instant::now() + NODE_TIMEOUT;
    let mut replies = std::pin::pin!(replies.take_until(sleep_until(deadline)));
    let mut images = ImageRows::new();
    let mut failures = BTreeMap::new();
    let mut missing_nodes = Vec::new();
    while let Some(reply) = replies.next().await.transpose()? {
        missing_nodes.extend(reply.missing_nodes);
        match reply.reply {
            Some(Reply::Images(list)) => {
                for image in list.images {
                    let (known, nodes) = images
                        .entry((shorten_image_name(&image.name), image.digest.clone()))
                        .or_insert((image.clone(), BTreeSet::new()));
                    known.in_use |= image.in_use;
                    nodes.insert(reply.node.clone());
                }
            }
            Some(Reply::Error(error)) => {
                failures.insert(reply.node, error);
            }
            _ => {}
        }
    }
    merge_unnamed(&mut images);
    let columns = &[Main("Image"), Extra("Digest"), Main("Size"), Extra("Nodes"), Main("State")];
    let list =
        render_list(&IMAGE_PAGE, columns, filter, &Vec::from_iter(images), |((name, _), (image, nodes))| {
            render_image_row(name, image, nodes)
        });
    let list = html! {
        (list)
        @if let Some(gap) = describe_missing_nodes(&missing_nodes, "images") {
            p .muted .more { "Note that " (gap) "." }
        }
        @for (node, error) in &failures {
            p .muted .more { "The images of " (node) " are missing: " (error) }
        }
        @if Instant::now() >= deadline { p .muted .more { "Some nodes have not answered yet." } }
    };
    Ok(create_view(&IMAGE_PAGE, filter, &list))
}

fn render_image_row(name: &str, image: &NodeImage, nodes: &BTreeSet<String>) -> Row {
    let title = html! { @if name.is_empty() { span .muted { "no name" } } @else { code { (name) } } };
    let short_digest: String = image.digest.trim_start_matches("sha256:").chars().take(12).collect();
    let digest = html! { code .whole { (short_digest) } };
    let nodes = html! {
        @if nodes.len() > 5 {
            (count(nodes.len(), "node"))
        } @else {
            @for node in nodes { (link_node(node)) " " }
        }
    };
    let state =
        if image.in_use { render_state(Tone::Good, "in use") } else { render_state(Tone::Quiet, "unused") };
    (format!("{name} {}", image.digest), cells![title, digest, render_size(image.size), nodes, state])
}

/// Adds each image without a name to a row that has a name for the same digest, if there is one.
fn merge_unnamed(images: &mut ImageRows) {
    let unnamed_keys: Vec<_> = images.keys().filter(|(name, _)| name.is_empty()).cloned().collect();
    for unnamed_key in unnamed_keys {
        let (_, unnamed_digest) = &unnamed_key;
        let named_key =
            images.keys().find(|(name, digest)| !name.is_empty() && digest == unnamed_digest).cloned();
        if let Some(named_key) = named_key
            && let Some((image, nodes)) = images.remove(&unnamed_key)
            && let Some((known, known_nodes)) = images.get_mut(&named_key)
        {
            known.in_use |= image.in_use;
            known_nodes.extend(nodes);
        }
    }
}

/// Returns the name under which users know an image, or an empty text if it only has an ID. The cluster's
/// registry stores the images of Docker's clients below `docker/`:
///
/// ```text
/// REGISTRY/docker/docker.io/library/nginx:1    nginx:1
/// REGISTRY/docker/example.org_5000/app:1       example.org:5000/app:1
/// REGISTRY/docker/images:ID                    (empty)
/// ```
fn shorten_image_name(name: &str) -> String {
    let name = strip_digest(name);
    let stored = name.split_once('/').and_then(|(_, path)| path.strip_prefix("docker/"));
    match stored {
        Some(stored) if stored.starts_with("images:") || stored == "images" => String::new(),
        Some(stored) => match stored.split_once('/') {
            Some(("docker.io", short)) => short.strip_prefix("library/").unwrap_or(short).to_owned(),
            // An underscore stands for the colon before a port.
            Some((host, path)) => format!("{}/{path}", host.replace('_', ":")),
            None => name.to_owned(),
        },
        None => name.to_owned(),
    }
}
