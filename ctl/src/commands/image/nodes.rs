//! Lists and prunes the images on nodes. An empty list of `nodes` stands for all ready nodes.

use crate::{
    cli::{Format, ListArgs},
    client::Client,
    failure::Result,
    output::{self, Table, format_bytes, print_line, print_name},
    prompts::confirm,
    steps::images::node_requests::{for_each_reply, read_replies},
};
use serde::Serialize;
use serde_json::json;
use std::{
    io::{Write, stdout},
    time::Duration,
};
use wharf_proto::v1::{
    ListNodeImages, MissingNode, PruneNodeImages, node_images_reply::Reply, node_images_request::What,
};
use wharf_units::text::escape_value;

/// Image on a node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeImage {
    node: String,
    name: String,
    digest: String,
    platform: String,
    size: u64,
    in_use: bool,
    /// Time of the last use, in seconds since the epoch.
    used: u64,
}

/// Lists the images on nodes.
///
/// # Errors
/// If no controller responds, or a node fails.
pub(crate) async fn list(client: &Client, nodes: &[String], args: &ListArgs) -> Result<()> {
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let listed = read_replies(client, nodes, What::List(ListNodeImages {}), &mut missing, |node, reply| {
        if let Reply::Images(list) = reply {
            found.extend(list.images.into_iter().map(|image| NodeImage {
                node: node.clone(),
                name: image.name.clone(),
                digest: image.digest.clone(),
                platform: image.platform.clone(),
                size: image.size,
                in_use: image.in_use,
                used: image.used,
            }));
        }
        Ok(())
    })
    .await;
    found.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
    output::print_items(found, args, output::serialize_item, |found, format| {
        print_images(found, &missing, format)
    })?;
    // If a node has failed, the images of the others are printed before the error.
    listed
}

fn print_images(found: Vec<NodeImage>, missing: &[MissingNode], format: Format) -> Result<()> {
    match format {
        Format::Json | Format::Yaml => {
            let mut items = found.iter().map(output::serialize_item).collect::<Result<Vec<_>>>()?;
            items.extend(missing.iter().map(|node| json!({ "node": node.name, "missing_nodes": [node] })));
            output::print_value(&items, format)?;
        }
        Format::Name => found.iter().try_for_each(|image| print_name(&image.name))?,
        Format::Table | Format::Wide => {
            let wide = format == Format::Wide;
            let mut headers = vec!["NODE", "IMAGE", "SIZE", "IN USE"];
            if wide {
                headers.extend(["PLATFORM", "DIGEST"]);
            }
            let mut table = Table::new(&headers);
            for image in found {
                let in_use = if image.in_use { "yes" } else { "no" };
                let mut row = vec![image.node, image.name, format_bytes(image.size), in_use.to_owned()];
                if wide {
                    row.extend([image.platform, image.digest]);
                }
                table.add_row(row);
            }
            write!(stdout().lock(), "{}", table.render())?;
        }
    }
    Ok(())
}

/// Removes unused images and layers from nodes.
///
/// # Errors
/// If no controller responds, or a node fails.
pub(crate) async fn prune(
    client: &Client,
    nodes: &[String],
    all: bool,
    unused_for: Duration,
    yes: bool,
) -> Result<()> {
    let images = if all { "images that no task uses" } else { "untagged images that no task uses" };
    let location = if nodes.is_empty() { "all nodes".to_owned() } else { nodes.join(", ") };
    confirm(&format!("Delete {images} from {location}?"), yes).await?;
    let request = PruneNodeImages { all, unused_for: unused_for.as_secs() };
    for_each_reply(client, nodes, What::Prune(request), |node, reply| {
        let Reply::Pruned(pruned) = reply else { return Ok(()) };
        for image in &pruned.images {
            print_line(&format!("{node}: {} deleted", escape_value(image)))?;
        }
        if pruned.build_bytes > 0 {
            print_line(&format!("{node}: {} of caches of builds deleted", format_bytes(pruned.build_bytes)))?;
        }
        let freed = format_bytes(pruned.bytes);
        let layers = pruned.layers;
        print_line(&format!("{node}: {freed} of blobs and {layers} unpacked layers deleted"))
    })
    .await
}
