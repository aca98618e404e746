//! Index of what nodes must know about each other to build the tunnels of overlay networks: addresses, keys
//! and *sites* (groups of nodes that reach each other directly).
//!
//! Nodes that cannot reach each other directly are *clients* of a *relay* node, which forwards their packets.
//! A node's *partners* are its relays, or its clients. After a node has changed, `update` returns whom the
//! dispatcher has to notify.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::{Node, ids::NodeId};
use wharf_proto::v1::NetworkPeer;
use wharf_replicated::{
    peer_paths::{PeerPath, Relays, SITE_LABEL, is_declared_private, may_need_relay},
    state::State,
};

/// Index of the nodes as ends of tunnels.
#[derive(Debug, Default)]
pub(super) struct PeerIndex {
    facts: BTreeMap<NodeId, PeerFacts>,
    /// Nodes that may need a relay. While there are none, an update skips the choice of relays, which scans
    /// all nodes.
    separated: BTreeSet<NodeId>,
    /// Nodes whose agents run without root.
    pub(super) rootless: BTreeSet<NodeId>,
    pub(super) relays: Relays,
}

/// Facts about a node on which the messages to other nodes may depend.
#[derive(Debug, PartialEq, Eq)]
struct PeerFacts {
    address: String,
    addresses: Vec<String>,
    /// Address of the node's NAT gateway, if it has one.
    translated_address: String,
    wireguard_key: String,
    is_rootless: bool,
    site: Option<String>,
    is_in_vpn: bool,
    is_declared_private: bool,
    /// Number of nodes with which it awaits encryption.
    plain_peers: usize,
}

/// Effects of a change of one node.
pub(super) struct PeerChanges {
    /// Nodes that have to be described again to the other nodes of their networks.
    pub(super) changed: BTreeSet<NodeId>,
    /// Nodes whose relays or clients have changed.
    pub(super) with_new_partners: BTreeSet<NodeId>,
}

impl PeerFacts {
    fn of(state: &State, node: &Node) -> Self {
        let machine = &node.description;
        PeerFacts {
            address: machine.address.clone(),
            addresses: machine.addresses.clone(),
            translated_address: machine.translated_address.clone(),
            wireguard_key: machine.wireguard_key.clone(),
            is_rootless: machine.is_rootless(),
            site: node.labels.get(SITE_LABEL).cloned(),
            is_in_vpn: machine.is_in_vpn,
            is_declared_private: is_declared_private(state.private_ranges(), node),
            plain_peers: node.plain_peers.len(),
        }
    }
}

impl PeerIndex {
    pub(super) fn from_state(state: &State) -> Self {
        PeerIndex {
            facts: state.nodes().map(|node| (node.id, PeerFacts::of(state, node))).collect(),
            separated: state.nodes().filter(|node| may_need_relay(node)).map(|node| node.id).collect(),
            rootless: state
                .nodes()
                .filter(|node| node.description.is_rootless())
                .map(|node| node.id)
                .collect(),
            relays: Relays::choose(state),
        }
    }

    /// Reads a node again, which may have been removed.
    pub(super) fn update(&mut self, state: &State, id: NodeId) -> PeerChanges {
        let node = state.node(id);
        let before = self.facts.remove(&id);
        self.rootless.remove(&id);
        self.separated.remove(&id);
        if let Some(node) = node {
            self.facts.insert(id, PeerFacts::of(state, node));
            if node.description.is_rootless() {
                self.rootless.insert(id);
            }
            if may_need_relay(node) {
                self.separated.insert(id);
            }
        }
        let has_changed = before.as_ref() != self.facts.get(&id);
        let relays = if self.separated.is_empty() { Relays::default() } else { Relays::choose(state) };
        let previous = std::mem::replace(&mut self.relays, relays);

        // Nodes that have started or stopped using a relay.
        let mut changed = &previous.clients ^ &self.relays.clients;
        if has_changed {
            changed.insert(id);
        }
        // For each changed node, and each node that has become a relay or is one no longer, notify both ends
        // of its old and new partnerships.
        let mut with_new_partners = BTreeSet::new();
        for node in changed.iter().chain(previous.nodes.symmetric_difference(&self.relays.nodes)) {
            for (partner, _) in previous.list_partners(*node).chain(self.relays.list_partners(*node)) {
                with_new_partners.extend([*node, partner]);
            }
        }
        PeerChanges { changed, with_new_partners }
    }
}

/// Describes a node as the end of a tunnel. `path` tells how the receiving node reaches it. A plain
/// path comes without the node's key, unless `is_key_wanted`.
pub(super) fn describe_peer(node: &Node, path: PeerPath, is_key_wanted: bool) -> NetworkPeer {
    let machine = &node.description;
    // The plain path is the default. All other paths use WireGuard, even in a network that is not encrypted.
    let is_plain = path == PeerPath::Plain;
    let needs_key = is_key_wanted || !is_plain;
    NetworkPeer {
        node: node.id.to_string(),
        address: machine.address.clone(),
        wireguard_key: if needs_key { machine.wireguard_key.clone() } else { String::new() },
        way: if is_plain { String::new() } else { path.to_string() },
        // It is only needed if the node may not receive packets at its own address.
        translated_address: if path.has_fixed_endpoint() {
            String::new()
        } else {
            machine.translated_address.clone()
        },
        ..NetworkPeer::default()
    }
}
