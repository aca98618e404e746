//! Applies the events about nodes, and remembers removed nodes.

use super::{
    NodeLoad, ReconcileQueue, State,
    domain::{Domain, advance_next_id, change, get_mut},
    history::Content,
    volumes::events::set_reported_volumes,
};
use crate::event::Event;
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    Availability, Drain, Node, NodeStatus, RemovedNode,
    ids::NodeId,
    planted_bugs::{self, Bug},
};

/// Largest number of removed nodes that the state remembers.
const MAX_REMOVED_NODES: usize = 5000;

impl State {
    /// Returns the record of a node that was certainly removed from this cluster.
    #[must_use]
    pub fn find_removed_node(&self, id: NodeId) -> Option<&Arc<RemovedNode>> {
        self.removed_nodes.iter().rev().find(|node| node.id == id)
    }

    /// Returns the records of the removed nodes, oldest first.
    pub fn removed_nodes(&self) -> impl Iterator<Item = &Arc<RemovedNode>> {
        self.removed_nodes.iter()
    }

    /// Returns the record of a node's drain after a change of its availability.
    fn find_next_drain(&self, id: NodeId, availability: Availability, is_paced: bool) -> Option<Drain> {
        if is_paced {
            let services = self.find_load(id).into_iter().flat_map(NodeLoad::services).collect();
            return Some(Drain { since: self.now, services, is_hurried: false });
        }
        let drain = self.node(id)?.drain.as_deref()?;
        (availability == Availability::Drained).then(|| Drain { is_hurried: true, ..drain.clone() })
    }

    /// Calls `edit` for both nodes of each pair, with the node and the id of the other one.
    fn change_pairs(&mut self, node: NodeId, peers: &[NodeId], edit: impl Fn(&mut Node, NodeId)) {
        for (own, other) in peers.iter().flat_map(|peer| [(node, *peer), (*peer, node)]) {
            if own != node && planted_bugs::is_active(Bug::PlainPeerOneSided) {
                continue;
            }
            if let Some(own) = get_mut(&mut self.nodes, &own) {
                edit(own, other);
            }
        }
    }

    fn record_removal(&mut self, node: &Node) {
        let name = node.name.clone();
        let address = node.description.address.clone();
        self.removed_nodes.push_back(Arc::new(RemovedNode {
            id: node.id,
            name,
            address,
            removed: Some(self.now),
        }));
        if self.removed_nodes.len() > MAX_REMOVED_NODES {
            self.removed_nodes.pop_front();
        }
    }
}

/// Events about nodes.
pub(crate) struct Nodes;

impl Domain for Nodes {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::NodeRegistered { node } => {
                advance_next_id(state, node.id.0);
                state.node_names.insert(node.name.as_str().into(), node.id);
                state.index_node_labels(node.id, &node.labels);
                state.add_wireguard_keys(node.id, &node.description);
                state.nodes.insert(node.id, Arc::new(node.clone()));
            }
            Event::NodeRemoved { node } => {
                // Removes the node from the index `volume_holders`. This needs the node's record.
                set_reported_volumes(state, *node, None);
                if let Some(node) = state.nodes.remove(node) {
                    state.node_names.remove(node.name.as_str());
                    state.record_trust_mode(node.id, /* labels */ None);
                    state.index_node_labels(node.id, &BTreeMap::new());
                    state.remove_wireguard_keys(node.id, &node.description);
                    state.record_removal(&node);
                    let peers = Vec::from_iter(node.plain_peers.iter().copied());
                    state.change_pairs(node.id, &peers, |own, other| _ = own.plain_peers.remove(&other));
                }
            }
            Event::NodeRenamed { node: id, name } => {
                let Some(node) = get_mut(&mut state.nodes, id) else { return };
                let before = std::mem::replace(&mut node.name, name.clone());
                state.node_names.remove(before.as_str());
                state.node_names.insert(name.as_str().into(), *id);
            }
            Event::NodeCopiesSet { node: id, copies } => {
                if let Some(node) = get_mut(&mut state.nodes, id) {
                    node.refused_copies.clone_from(copies);
                }
            }
            Event::PlainPeersAdded { node, peers } => {
                state.change_pairs(*node, peers, |own, other| _ = own.plain_peers.insert(other));
            }
            Event::PlainPeersRemoved { node, peers } => {
                state.change_pairs(*node, peers, |own, other| _ = own.plain_peers.remove(&other));
            }
            Event::NodeDescribed { node: id, description } => {
                let Some(node) = get_mut(&mut state.nodes, id) else { return };
                let before = std::mem::replace(&mut node.description, description.clone());
                state.remove_wireguard_keys(*id, &before);
                state.add_wireguard_keys(*id, description);
            }
            Event::NodeStateChanged { node, state: to, message } => {
                let now = state.now;
                if let Some(node) = get_mut(&mut state.nodes, node) {
                    let since = if node.status.state == *to { node.status.since } else { now };
                    node.status = NodeStatus { state: *to, since, message: message.clone() };
                }
            }
            Event::AvailabilityChanged { node, availability, is_paced } => {
                let drain = state.find_next_drain(*node, *availability, *is_paced).map(Arc::new);
                change(&mut state.nodes, node, |node| {
                    node.availability = *availability;
                    node.drain = drain;
                });
            }
            Event::NodeLabelled { node: id, labels } => {
                if let Some(node) = get_mut(&mut state.nodes, id) {
                    node.labels = labels.clone();
                    state.record_trust_mode(*id, Some(labels));
                    state.index_node_labels(*id, labels);
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let find_node_name = |id| state.node(id).map_or_else(String::new, |node| node.name.clone());
        Some(match event {
            Event::NodeRegistered { node } => {
                Content::new("node", &node.name, "joined", &node.description.address)
            }
            Event::NodeRemoved { node: id } => Content::new("node", find_node_name(*id), "removed", ""),
            Event::NodeRenamed { node: id, name } => {
                Content::new("node", name, "renamed", &format!("was {}", find_node_name(*id)))
            }
            Event::NodeCopiesSet { node: id, copies } => match copies.last() {
                Some(copy) => Content::new("node", find_node_name(*id), "copy refused", &copy.address),
                None => Content::new("node", find_node_name(*id), "copies forgotten", ""),
            },
            Event::NodeStateChanged { node: id, state: node_state, message } => {
                Content::new("node", find_node_name(*id), &node_state.to_string(), message)
            }
            Event::AvailabilityChanged { node: id, availability, .. } => {
                Content::new("node", find_node_name(*id), &availability.to_string(), "")
            }
            Event::NodeLabelled { node: id, .. } => Content::new("node", find_node_name(*id), "labelled", ""),
            Event::NodeDescribed { node: id, description } => {
                let node = state.node(*id)?;
                let before = &node.description;
                let has_booted = before.boot_id != description.boot_id
                    && !before.boot_id.is_empty()
                    && !description.boot_id.is_empty();
                if !has_booted {
                    return describe_trouble(node, description);
                }
                Content::new("node", &node.name, "rebooted", &description.trouble)
            }
            _ => return None,
        })
    }

    fn is_repeatable(&self, _: &State, event: &Event) -> bool {
        matches!(event, Event::NodeStateChanged { .. } | Event::NodeDescribed { .. })
    }

    fn wake(&self, queue: &mut ReconcileQueue, state: &State, event: &Event) {
        match event {
            // Deliberate bug, which only tests activate.
            Event::NodeStateChanged { .. } if planted_bugs::is_active(Bug::NodeLossIgnored) => {}
            Event::NodeRegistered { node } => queue.add_services_on(state, node.id),
            // All services are reconciled, because tasks may have failed on the node before it reported the
            // trouble.
            Event::NodeDescribed { description, .. } if !description.trouble.is_empty() => {
                queue.all = true;
                queue.needs_scheduling = true;
            }
            Event::NodeRemoved { node }
            | Event::NodeRenamed { node, .. }
            | Event::NodeDescribed { node, .. }
            | Event::NodeStateChanged { node, .. }
            | Event::AvailabilityChanged { node, .. }
            | Event::NodeLabelled { node, .. } => queue.add_services_on(state, *node),
            _ => {}
        }
    }
}

/// Restores a node of a snapshot and its entries in the indexes.
pub(super) fn restore(state: &mut State, node: Arc<Node>) {
    state.node_names.insert(node.name.as_str().into(), node.id);
    let held = node.volumes.held.iter().flat_map(|held| held.iter());
    for name in held {
        state.volume_holders.insert((name.clone(), node.id));
    }
    state.index_node_labels(node.id, &node.labels);
    state.add_wireguard_keys(node.id, &node.description);
    state.nodes.insert(node.id, node);
}

/// Returns the record of a change of `trouble`, the agent's reason why its node can take no new tasks.
pub(crate) fn describe_trouble(node: &Node, description: &wharf_model::NodeDescription) -> Option<Content> {
    if node.description.trouble == description.trouble {
        return None;
    }
    let action = match &*description.trouble {
        "" => "recovered",
        _ if description.shutting_down => "shutting down",
        _ => "troubled",
    };
    Some(Content::new("node", &node.name, action, &description.trouble))
}
