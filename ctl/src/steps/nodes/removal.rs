//! Removes a node from the cluster.

use super::registry_identity::warn_if_registry_stays;
use crate::{
    client::{Client, into_nodes, list_request, request_id},
    failure::Result,
    operations::trust::warn_of_loss,
    output::print_line,
    steps::losses::report_nodes,
};
use std::collections::BTreeMap;
use wharf_model::NodeState;
use wharf_proto::{
    history::describe_lost_history,
    v1::{Kind, Node, RemoveNodeRequest},
};

/// Way in which a node leaves the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Departure {
    /// It is removed, with or without `--force`.
    Removal { force: bool },
    /// Another node gets its name and its labels, and may have its volumes.
    Replacement { has_volumes: bool },
}

/// Prints all that is lost with nodes, before the question. Returns the accepted losses of each node.
///
/// # Errors
/// If a node does not exist, the first one cannot be removed, or no controller is reachable.
pub(crate) async fn announce(
    client: &Client,
    nodes: &[&str],
    departure: Departure,
) -> Result<BTreeMap<String, Vec<String>>> {
    let accepted = match departure {
        Departure::Removal { force } => report_nodes(client, nodes, Some(force)).await?,
        Departure::Replacement { has_volumes: false } => {
            report_nodes(client, nodes, /* force */ None).await?
        }
        Departure::Replacement { has_volumes: true } => BTreeMap::new(),
    };
    for node in nodes {
        eprintln!("{}", describe_lost_history(node));
        // A replacement takes over the label of trust.
        if matches!(departure, Departure::Removal { .. }) {
            let all = into_nodes(client.get(&list_request(Kind::Node)).await?);
            warn_of_loss(&all, node);
            let is_named = |other: &&Node| other.name == *node || other.id == *node;
            if all.iter().filter(is_named).any(|other| other.state() == Some(NodeState::Down)) {
                eprintln!(
                    "warning: the containers and the proxy of {node} may still serve clients; switch its machine off"
                );
            }
        }
        warn_if_registry_stays(client, node).await;
    }
    Ok(accepted)
}

/// Removes a node from the cluster. `accepted_losses` names the losses that the user has seen.
///
/// # Errors
/// If the cluster rejects the request.
pub(crate) async fn remove(
    client: &Client,
    node: &str,
    force: bool,
    accepted_losses: Vec<String>,
) -> Result<()> {
    let request =
        RemoveNodeRequest { request_id: request_id(), node: node.to_owned(), force, accepted_losses };
    client.write(request, async |mut api, request| api.remove_node(request).await).await?;
    print_line(&format!("node {node} removed"))
}
