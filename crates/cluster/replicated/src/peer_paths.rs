//! Decides how the packets of containers travel between two nodes
//! (docs/adr/0031-nodes-of-different-sites-use-wireguard.md).
//!
//! Packets go through WireGuard, unless [`choose_protection`] has a reason for plain ones. A *site* is a
//! local network, whose nodes reach each other directly. Between sites, the node that is harder to reach, for
//! example behind NAT, opens the path. If neither node can reach the other, both are *clients* of a *relay*,
//! a third node that forwards their packets.

pub use wharf_model::PeerPath;

use crate::state::State;
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};
use wharf_model::{
    AddressRange, Node, NodeState,
    ids::NodeId,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Label of nodes that names their site. If both nodes of a pair have it, their addresses are ignored.
pub const SITE_LABEL: &str = "wharf.site";
/// Number of relays. With a second relay, traffic continues while the first relay and the controllers are
/// lost.
const RELAYS: usize = 2;

/// How easily a node's address is reached, the hardest first. A node can open connections to the nodes of the
/// later variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    /// A private address, which a NAT gateway replaces on the way to the controllers.
    Translated,
    /// A private address in the network of the controllers.
    Private,
    Public,
}

/// Returns `None` for a node without an IPv4 address, which has no tunnels.
fn find_reach(node: &Node) -> Option<Reach> {
    let address: Ipv4Addr = node.description.address.parse().ok()?;
    // Carriers and VPNs use 100.64.0.0/10 (RFC 6598), and laboratories 198.18.0.0/15 (RFC 2544).
    let is_reserved = matches!(address.octets(), [100, 64..=127, ..] | [198, 18..=19, ..]);
    let is_private = address.is_private() || address.is_loopback() || address.is_link_local() || is_reserved;
    Some(if !is_private {
        Reach::Public
    } else if node.description.translated_address.is_empty() {
        Reach::Private
    } else {
        Reach::Translated
    })
}

/// Protection that keeps others from reading the packets between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// They pass Wharf's encrypted tunnel.
    WireGuard,
    /// They are plain, in a VPN or in a network that an admin has declared private.
    Private,
    /// Nothing yet. They stay plain until the encrypted tunnel has worked.
    Pending,
}

/// Returns the protection of the packets between two nodes. It is the same for both directions.
#[must_use]
pub fn choose_protection(state: &State, a: &Node, b: &Node) -> Protection {
    let ranges = state.private_ranges();
    if !share_site(a, b) {
        Protection::WireGuard
    } else if state.level() < Level::ENCRYPTION_WITHIN_SITE
        || (a.description.is_in_vpn && b.description.is_in_vpn)
        || (is_declared_private(ranges, a) && is_declared_private(ranges, b))
        || (planted_bugs::is_active(Bug::OnePrivateEndSuffices)
            && (is_declared_private(ranges, a) || is_declared_private(ranges, b)))
    {
        Protection::Private
    } else if a.plain_peers.contains(&b.id) {
        Protection::Pending
    } else {
        Protection::WireGuard
    }
}

/// Returns whether a node's address is in one of `ranges`, which are sorted and do not overlap.
#[must_use]
pub fn is_declared_private(ranges: &[AddressRange], node: &Node) -> bool {
    let Ok(address) = node.description.address.parse::<IpAddr>() else { return false };
    let earlier = &ranges[..ranges.partition_point(|range| range.first() <= address)];
    earlier.last().is_some_and(|range| range.contains(address))
}

/// Returns whether an interface has the name that Tailscale or WireGuard gives it: `tailscale0`, `wg0`.
#[must_use]
pub fn is_vpn_interface(name: &str) -> bool {
    let stem = name.trim_end_matches(|character: char| character.is_ascii_digit());
    stem != name && ["tailscale", "wg"].contains(&stem)
}

/// Returns whether two nodes reach each other directly, in one local network.
#[must_use]
pub fn share_site(a: &Node, b: &Node) -> bool {
    if let (Some(a), Some(b)) = (a.labels.get(SITE_LABEL), b.labels.get(SITE_LABEL)) {
        return a == b;
    }
    // Both nodes have joined before the cluster knew sites, when all nodes had to reach each other directly.
    if !a.encrypts_outside_site && !b.encrypts_outside_site {
        return true;
    }
    match (find_reach(a), find_reach(b)) {
        (None, _) | (_, None) | (Some(Reach::Private), Some(Reach::Private)) => true,
        // The same translated address means the same NAT gateway. If the private addresses are equal too, a
        // second gateway must be between the nodes.
        (Some(Reach::Translated), Some(Reach::Translated)) => {
            a.description.translated_address == b.description.translated_address
                && a.description.address != b.description.address
        }
        _ => false,
    }
}

/// Returns whether the cluster may need relays because of this node.
#[must_use]
pub fn may_need_relay(node: &Node) -> bool {
    find_reach(node) == Some(Reach::Translated) || node.labels.contains_key(SITE_LABEL)
}

/// Returns what a user should check if the containers of two nodes do not reach each other.
#[must_use]
pub fn find_remedy(state: &State, a: &Node, b: &Node) -> &'static str {
    let (Some(reach_a), Some(reach_b)) = (find_reach(a), find_reach(b)) else {
        return "both need an IPv4 address in --advertise";
    };
    if choose_protection(state, a, b) != Protection::WireGuard {
        return "open 7481/udp and 7482/udp between them; if NAT separates them, give each another value of the label wharf.site";
    }
    if share_site(a, b) {
        return "open 7482/udp between them; if NAT separates them, give each another value of the label wharf.site";
    }
    match (reach_a, reach_b) {
        (Reach::Public, Reach::Public) => "open 7482/udp between them",
        (Reach::Public, _) | (_, Reach::Public) => "open 7482/udp at the one with a public address",
        _ => "NAT separates them, so both must reach a third node at 7482/udp",
    }
}

/// Relays and their clients. Both sets are empty if no pair of nodes needs a relay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relays {
    /// Nodes that all clients reach.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes that keep a path to each relay open.
    pub clients: BTreeSet<NodeId>,
}

impl Relays {
    /// Chooses the relays among the nodes that are easiest to reach. All nodes that are harder to reach
    /// become their clients.
    #[must_use]
    pub fn choose(state: &State) -> Self {
        let nodes = || state.nodes().filter_map(|node| Some((&**node, find_reach(node)?)));
        let can_relay = |node: &Node| !node.description.is_rootless() && !node.description.host_network_only;
        // An untrusted node could claim a public address, and then drop the packets. So such nodes relay only
        // if no trusted node can.
        let has_trusted = nodes()
            .any(|(node, reach)| reach > Reach::Translated && can_relay(node) && state.is_trusted(node));
        let candidates =
            || nodes().filter(|(node, _)| can_relay(node) && (!has_trusted || state.is_trusted(node)));
        let Some(best_reach) = candidates().map(|(_, reach)| reach).max() else { return Relays::default() };
        let mut clients: Vec<&Node> =
            nodes().filter(|(_, reach)| *reach < best_reach).map(|(node, _)| node).collect();
        // Sorting puts the nodes of one site next to each other. If all adjacent clients share a site, no
        // relay is needed.
        clients.sort_by_key(|&node| {
            (node.labels.get(SITE_LABEL), &node.description.translated_address, &node.description.address)
        });
        if clients.windows(2).all(|pair| share_site(pair[0], pair[1])) {
            return Relays::default();
        }
        let mut relays: Vec<&Node> =
            candidates().filter(|(_, reach)| *reach == best_reach).map(|(node, _)| node).collect();
        // A node that is down comes last, but remains a candidate: it may only have lost its agent. Nodes
        // that have joined since the cluster knows sites are preferred, and then the oldest nodes.
        relays.sort_by_key(|node| {
            (node.status.state == NodeState::Down, Reverse(node.encrypts_outside_site), node.id)
        });
        Relays {
            nodes: relays.iter().take(RELAYS).map(|node| node.id).collect(),
            clients: clients.iter().map(|node| node.id).collect(),
        }
    }

    /// Returns the path on which the encrypted packets of `from` reach `to`.
    #[must_use]
    pub fn choose_path(&self, from: &Node, to: &Node) -> PeerPath {
        let own_reach = find_reach(from);
        let peer_reach = find_reach(to);
        let is_neither_reachable = own_reach.max(peer_reach) == Some(Reach::Translated);
        if share_site(from, to) {
            PeerPath::Direct
        } else if is_neither_reachable || (self.clients.contains(&from.id) && self.clients.contains(&to.id)) {
            PeerPath::Relayed
        } else if own_reach == peer_reach {
            PeerPath::Direct
        } else if own_reach < peer_reach {
            // The peer is easier to reach, so this node opens the path.
            PeerPath::Outward
        } else {
            PeerPath::Inward
        }
    }

    /// Returns the relays of a client, or the clients of a relay.
    pub fn list_partners(&self, node: NodeId) -> impl Iterator<Item = (NodeId, PeerPath)> {
        static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();
        let relays = if self.clients.contains(&node) { &self.nodes } else { &NO_NODES };
        let clients = if self.nodes.contains(&node) { &self.clients } else { &NO_NODES };
        relays
            .iter()
            .map(|relay| (*relay, PeerPath::Relay))
            .chain(clients.iter().map(|client| (*client, PeerPath::Client)))
    }
}
