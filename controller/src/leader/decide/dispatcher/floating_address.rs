//! Chooses the candidates for the *floating address*: an IP address of the reverse proxy that moves to
//! another node when its holder fails.
//!
//! The leader only ranks up to three healthy nodes, and sends each of them its *part*: the address and its
//! rank. These candidates agree among themselves which of them holds the address.

use std::{cmp::Reverse, collections::BTreeMap, net::Ipv4Addr};

use super::DispatcherState;
use wharf_cluster::{
    event::Event,
    ids::NodeId,
    model::{Node, NodeState, ProxyRecord},
    routing::runs_proxy,
    state::State,
};
use wharf_proto::v1::FloatingAddress;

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
    // The first candidate takes the address over only if a node that is no longer a candidate has it. If no
    // node has it, it may belong to a foreign machine, from which it must not be taken.
    let needs_successor = state.nodes().any(|node| has_floating_address(state, node))
        && !chosen.iter().any(|node| has_floating_address(state, node));
    let create_part = |(node, rank): (&Node, u32)| {
        (
            node.id,
            FloatingAddress { address: address.to_string(), rank, takes_over: needs_successor && rank == 0 },
        )
    };
    chosen.into_iter().zip(0..).map(create_part).collect()
}

/// Returns the best healthy nodes: the holder, and then those with the most similar addresses. The leader
/// knows no subnets, but the nodes in the subnet of `address` share a longer prefix with it than all others.
fn rank_nodes<'a>(state: &State, address: Ipv4Addr, nodes: impl Iterator<Item = &'a Node>) -> Vec<&'a Node> {
    let is_healthy = |node: &&Node| {
        let is_present = match node.status.state {
            NodeState::Ready => true,
            // The controllers themselves may be cut off.
            NodeState::Unknown => has_floating_address(state, node),
            NodeState::Down => false,
        };
        is_present && !node.must_release_tasks() && runs_proxy(state, node)
    };
    let mut healthy: Vec<&Node> = nodes.filter(is_healthy).collect();
    healthy.sort_by_cached_key(|node| {
        let own = node.description.addresses.iter().filter_map(|own| own.parse::<Ipv4Addr>().ok());
        (Reverse(own.map(|own| (own.to_bits() ^ address.to_bits()).leading_zeros()).max()), node.id)
    });
    healthy.truncate(CANDIDATES);
    healthy
}

impl DispatcherState {
    pub(super) fn observe_floating_address(&mut self, state: &State, event: &Event) {
        let is_affected = match event {
            // The label of one node can decide whether all others are trusted.
            Event::ProxyRecordStored { record: ProxyRecord::Settings(_) }
            | Event::NodeLabelled { .. }
            | Event::NodeRemoved { .. }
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
