//! Part of `wharf machine add`: decides which of the named machines will encrypt their traffic.

use super::Addition;
use crate::{
    client::{Client, request_id},
    members::Members,
};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};
use wharf_model::AddressRange;
use wharf_proto::v1::SetSubnetPoolRequest;
use wharf_replicated::peer_paths::is_vpn_interface;

/// Returns the ranges that an admin has declared private, or none if the cluster does not tell them.
pub(super) async fn fetch_private_ranges(client: &Client) -> Vec<AddressRange> {
    // A request without values changes nothing.
    let request = SetSubnetPoolRequest { request_id: request_id(), ..SetSubnetPoolRequest::default() };
    let reply = client.write(request, async |mut api, request| api.set_subnet_pool(request).await).await;
    let ranges = reply.ok().and_then(|reply| reply.private_ranges).unwrap_or_default().ranges;
    ranges.iter().filter_map(|range| range.parse().ok()).collect()
}

/// Returns the names of the new nodes that will need WireGuard: they have another node to talk to, and their
/// address is neither in a VPN nor in one of the `private` ranges.
pub(super) fn list_encrypting_machines(
    additions: &[Addition],
    members: Option<&Members>,
    private: &[AddressRange],
) -> BTreeSet<String> {
    let has_peers = additions.len() > 1 || members.is_some_and(|members| !members.nodes.is_empty());
    let encrypts = |addition: &&Addition| {
        let facts = &addition.machine.facts;
        let Ok(address) = addition.address.parse::<Ipv4Addr>() else { return false };
        has_peers
            && members.is_none_or(|members| members.find_node(facts).is_none())
            && !facts.list_addresses().any(|(link, own)| own == address && is_vpn_interface(link))
            && !private.iter().any(|range| range.contains(IpAddr::V4(address)))
    };
    additions.iter().filter(encrypts).map(|addition| addition.machine.shell.name.clone()).collect()
}
