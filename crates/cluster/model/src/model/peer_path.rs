//! How the overlay traffic between two nodes travels. Nodes in one site, that is, one local network, reach
//! each other directly. Between sites, NAT gateways may allow connections in only one direction, or in none,
//! so that a third node has to relay. `wharf_replicated::peer_paths` chooses the path.

use serde::{Deserialize, Serialize};

/// Path on which this node reaches a peer. All paths except `Plain` use WireGuard in every network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PeerPath {
    /// Both nodes are in one site, and send plain packets. Only encrypted networks use WireGuard.
    #[default]
    Plain,
    /// Each node reaches the address of the other.
    Direct,
    /// Only this node reaches the address of the peer. This node keeps the mapping in its NAT gateway alive.
    Outward,
    /// Only the peer reaches this node, which learns the peer's endpoint from its packets.
    Inward,
    /// Neither node reaches the other for sure. They use a relay until they find a direct path.
    Relayed,
    /// As `Outward`, and the peer is a relay for this node.
    Relay,
    /// As `Inward`, and this node is a relay for the peer.
    Client,
}

impl PeerPath {
    /// Returns whether a NAT gateway may be between the nodes.
    #[must_use]
    pub fn passes_nat(self) -> bool {
        !matches!(self, PeerPath::Plain | PeerPath::Direct)
    }

    /// Returns whether the other node is known to receive packets at its own address.
    #[must_use]
    pub fn has_fixed_endpoint(self) -> bool {
        matches!(self, PeerPath::Plain | PeerPath::Direct | PeerPath::Outward | PeerPath::Relay)
    }
}
