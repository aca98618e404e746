//! Asks nodes for the sizes of their volumes, for `wharf volume ls` and similar commands.
//!
//! The `homes` of a volume are the nodes with its data. Its `standby` is a node that keeps a copy for
//! failover, and reports the age of that copy.

use crate::{client::Client, failure::Result, interact::open_session};
use futures::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{NodeState, is_directory_volume};
use wharf_proto::v1::{
    DescribeNode, Interaction, NodeDetails, Object, Volume, interaction::What, object, server_frame::Frame,
};

/// Time for all nodes to answer. After it, the volumes are listed without the missing sizes.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of nodes that are asked at the same time.
const PARALLEL_REQUESTS: usize = 32;

/// Sets the sizes of the volumes among `objects` whose data is in directories of nodes that answer.
pub(crate) async fn add_sizes(client: &Client, objects: &mut [Object]) {
    let is_directory = |volume: &Volume| {
        volume.spec.as_ref().is_none_or(|spec| is_directory_volume(&spec.driver, &spec.options))
    };
    let volumes = objects.iter_mut().filter_map(|object| match &mut object.object {
        Some(object::Object::Volume(volume)) if is_directory(volume) && !volume.homes.is_empty() => {
            Some(volume)
        }
        _ => None,
    });
    let volumes: Vec<&mut Volume> = volumes.collect();
    let homes =
        volumes.iter().flat_map(|volume| &volume.homes).filter(|home| home.state() == Some(NodeState::Ready));
    let standbys = volumes.iter().filter_map(|volume| Some(&volume.standby.as_ref()?.node_id));
    let nodes: BTreeSet<String> =
        homes.map(|home| &home.node_id).chain(standbys).filter(|id| !id.is_empty()).cloned().collect();
    let ask = |node: String| async move {
        let details = read_details(client, &node).await.unwrap_or_default();
        (node, details)
    };
    let answers = stream::iter(nodes).map(ask).buffer_unordered(PARALLEL_REQUESTS);
    let details_by_node: BTreeMap<String, NodeDetails> =
        answers.take_until(tokio::time::sleep(TIMEOUT)).collect().await;
    for volume in volumes {
        // The sum of `Option`s is `None` if any home has not reported its size.
        volume.size = volume
            .homes
            .iter()
            .map(|home| details_by_node.get(&home.node_id)?.volumes.get(&volume.name))
            .sum();
        if let Some(standby) = &mut volume.standby {
            standby.age = details_by_node
                .get(&standby.node_id)
                .and_then(|node| node.standby_ages.get(&volume.name).copied());
        }
    }
}

async fn read_details(client: &Client, node: &str) -> Result<NodeDetails> {
    let what = What::DescribeNode(DescribeNode { known_volume_sizes: true, ..DescribeNode::default() });
    let mut session = open_session(client, Interaction { target: node.to_owned(), what: Some(what) }).await?;
    while let Some(frame) = session.next_frame().await? {
        if let Frame::NodeDetails(details) = frame {
            return Ok(details);
        }
    }
    Ok(NodeDetails::default())
}
