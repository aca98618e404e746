//! Paths of the packets between two nodes.

use serde::{Deserialize, Serialize};

/// Way in which a node reaches another one. All but the first use WireGuard in every network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Way {
    /// Both are in one site, so only encrypted networks use WireGuard.
    #[default]
    Plain,
    /// Each reaches the address of the other.
    Direct,
    /// Only this node reaches the address of the other. It keeps the way through its router open.
    Outward,
    /// Only the other node reaches this one. Its packets show where it is.
    Inward,
    /// Neither reaches the other for sure. They use a relay until they find a direct way.
    Relayed,
    /// As `Outward`, and the other node passes packets on for this one.
    Relay,
    /// As `Inward`, and this node passes packets on for the other one.
    Client,
}

impl Way {
    /// Returns whether a router with NAT may be between the nodes.
    #[must_use]
    pub fn passes_nat(self) -> bool {
        !matches!(self, Way::Plain | Way::Direct)
    }

    /// Returns whether the other node is known to receive packets at its own address.
    #[must_use]
    pub fn has_fixed_endpoint(self) -> bool {
        matches!(self, Way::Plain | Way::Direct | Way::Outward | Way::Relay)
    }
}
