//! Targets of UDP packets to published ports.
//!
//! A server that listens on all addresses of its container answers from the address that its route to the
//! client has, whichever address got the packet. If these differ, the answer belongs to no known connection,
//! and its source is not translated back. So packets to published ports go to the source address of the
//! container's default route, which is the source address of its answers to all clients outside the cluster's
//! networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use imbl::OrdSet;

use crate::network::address::both_addresses;
use crate::network::attachment::Attachment;

/// Addresses of containers that get the UDP packets to a port of the node, by the port.
pub(in crate::network) type UdpTargets = BTreeMap<u16, OrdSet<IpAddr>>;

/// Returns the address from which a container of this node answers UDP packets. `ingress` is its IPv4 or IPv6
/// address in the ingress network `vni`, which carries the traffic of published ports, and the result has the
/// same family. Returns `None` if the container has no such address.
///
/// Other nodes only know `ingress`, so the container's own node translates that address to the result.
pub(super) fn find_answering_address(attached: &Attachment, vni: u32, ingress: IpAddr) -> Option<IpAddr> {
    let default_sources = [Some(attached.address.into()), attached.ipv6_address().map(IpAddr::from)];
    // Both lists have the IPv4 address first, so the pairs have the same address family.
    let mut pairs = both_addresses(*attached.addresses.get(&vni)?).zip(default_sources);
    let (_, answering) = pairs.find(|(address, _)| *address == ingress)?;
    answering
}
