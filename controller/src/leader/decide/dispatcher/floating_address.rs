//! Chooses the candidates for the *floating address*: an IP address of the reverse proxy that moves to
//! another node when its holder fails.
//!
//! The leader only ranks up to three healthy nodes, and sends each of them its *part*: the address and its
//! rank. These candidates agree among themselves which of them holds the address.

use std::{cmp::Reverse, collections::BTreeMap, net::Ipv4Addr};

use super::DispatcherState;
use wharf_leader::routing::runs_proxy;
use wharf_model::{Node, NodeState, ProxyRecord, ids::NodeId};
use wharf_proto::v1::FloatingAddress;
use wharf_replicated::{event::Event, state::State};

/// Number of nodes that watch the address. The others cause no traffic for it.
const CANDIDATES: usize = 3;

/// Parts of the nodes that may have the address.
pub(super) type FloatingParts = BTreeMap<NodeId, FloatingAddress>;

/// Returns whether a node's agent has last reported that it has the floating address.
pub fn has_floating_address(state: &State, node: &Node) -> bool {
    let address = state.proxy_settings().floating_address;
    address.is_some_and(|address| node.description.addresses.contains(&address.to_string()))
}

/// Returns the parts of all nodes that have one.
pub(super) fn assign_parts(state: &State) -> FloatingParts {
    let Some(address) = state.proxy_settings().floating_address else { return FloatingParts::new() };
    let chosen = rank_nodes(state, address, state.nodes().map(|node| &**node));
    // If the holder is no longer a candidate, the first candidate is told to take the address over. It is not
    // told so if no node has the address, because a foreign machine may have it then.
    let needs_successor = state.nodes().any(|node| has_floating_address(state, node))
        && !chosen.iter().any(|node| has_floating_address(state, node));
    let mut parts = FloatingParts::new();
    for (node, rank) in chosen.into_iter().zip(0..) {
        let takes_over = needs_successor && rank == 0;
        parts.insert(node.id, FloatingAddress { address: address.to_string(), rank, takes_over });
    }
    parts
}

/// Returns the best healthy nodes, sorted by the longest prefix that one of their addresses shares with
/// `address`. The holder thus comes first, because it has the address itself. The nodes in the same subnet
/// follow, although the leader knows no subnets.
fn rank_nodes<'a>(state: &State, address: Ipv4Addr, nodes: impl Iterator<Item = &'a Node>) -> Vec<&'a Node> {
    let is_healthy = |node: &&Node| {
        let is_present = match node.status.state {
            NodeState::Ready => true,
            // An unknown holder stays a candidate, because the controllers may be the ones that are cut off.
            NodeState::Unknown => has_floating_address(state, node),
            NodeState::Down => false,
        };
        // In a silent cluster, the holder keeps the address. Another node could take it from the original.
        let may_hold = !state.is_silent() || has_floating_address(state, node);
        is_present && may_hold && !node.must_release_tasks() && runs_proxy(state, node)
    };
    let mut healthy: Vec<&Node> = nodes.filter(is_healthy).collect();
    healthy.sort_by_cached_key(|node| {
        let own = node.description.addresses.iter().filter_map(|own| own.parse::<Ipv4Addr>().ok());
        let common_prefix_length = own.map(|own| (own.to_bits() ^ address.to_bits()).leading_zeros()).max();
        (Reverse(common_prefix_length), node.id)
    });
    healthy.truncate(CANDIDATES);
    healthy
}

impl DispatcherState {
    pub(super) fn observe_floating_address(&mut self, state: &State, event: &Event) {
        let is_affected = match event {
            // These can change which nodes run a proxy. That depends on trust, and the label of one node can
            // decide whether all others are trusted.
            Event::ProxyRecordStored { record: ProxyRecord::Settings(_) }
            | Event::NodeLabelled { .. }
            | Event::NodeRemoved { .. }
            | Event::ClusterActivated
            | Event::LevelRaised { .. } => true,
            Event::NodeDescribed { node, .. }
            | Event::NodeStateChanged { node, .. }
            | Event::AvailabilityChanged { node, .. } => {
                self.floating_parts.contains_key(node) || self.deserves_part(state, *node)
            }
            _ => false,
        };
        if is_affected {
            self.update_floating_parts(state);
        }
    }

    /// Returns whether a node should become a candidate for the address. It is compared only with the present
    /// candidates.
    fn deserves_part(&self, state: &State, node: NodeId) -> bool {
        let Some(address) = state.proxy_settings().floating_address else { return false };
        let nodes = self.floating_parts.keys().chain([&node]).filter_map(|id| state.node(*id));
        rank_nodes(state, address, nodes.map(|node| &**node)).iter().any(|chosen| chosen.id == node)
    }

    pub(super) fn update_floating_parts(&mut self, state: &State) {
        let old = std::mem::take(&mut self.floating_parts);
        let new = assign_parts(state);
        for node in old.keys().chain(new.keys()).filter(|node| old.get(node) != new.get(node)) {
            self.update_outbox(*node, |outbox| outbox.floating_address = true);
        }
        self.floating_parts = new;
    }
}
