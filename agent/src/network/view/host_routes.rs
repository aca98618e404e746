//! The part of the view that lets the proxies of other nodes reach tasks with this node's network.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use wharf_proto::v1;

/// TCP connections that this node takes from the ingress network, and passes to its own address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRoutes {
    /// Address of this node.
    pub address: Ipv4Addr,
    /// Ports to which routes lead.
    pub ports: Vec<u16>,
    /// Addresses of the nodes that may connect.
    pub proxies: Vec<Ipv4Addr>,
}

impl HostRoutes {
    /// Converts the controllers' message. Returns `None` if this node has no IPv4 address.
    pub(super) fn read(message: &v1::HostRoutes) -> Option<Self> {
        Some(HostRoutes {
            address: message.address.parse().ok()?,
            ports: message.ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect(),
            proxies: message.proxies.iter().filter_map(|address| address.parse().ok()).collect(),
        })
    }
}
