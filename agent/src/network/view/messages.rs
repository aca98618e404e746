//! Converts the controllers' messages about networks, services and tasks to the entries of the view, which is
//! this node's copy of what it needs to know about the cluster. A *peer* is another node in a network.

use wharf_model::{
    Protocol,
    ids::{NodeId, ServiceId, TaskId},
    keywords::Keyword,
};
use wharf_proto::{convert::parse_effective_sources, v1};
use wharf_replicated::peer_paths::PeerPath;
use wharf_routes::control::CanaryShare;

use super::{CniNetwork, NodeNetwork, PeerNode, Service, ServiceNetwork, TaskEndpoint};
use crate::network::wireguard;

/// Converts the description of a task. Logs a warning and returns `None` if it is not valid.
pub(super) fn read_endpoint_or_warn(message: v1::TaskEndpoint) -> Option<(TaskId, TaskEndpoint)> {
    let name = message.id.clone();
    let endpoint = read_endpoint(message);
    if endpoint.is_none() {
        tracing::warn!(task = name, "cannot read the controller's description of a task: ignoring it");
    }
    endpoint
}

/// Converts the description of a network. Returns `None` if it is not valid.
pub(super) fn read_network(message: v1::NodeNetwork) -> Option<(u32, NodeNetwork)> {
    let network = NodeNetwork {
        name: message.name,
        bridge: message.driver == "bridge",
        subnet: message.subnet.parse().ok()?,
        node_subnet: message.own.parse().ok()?,
        internal: message.internal,
        ipv6: message.ipv6,
        encrypted: message.encrypted,
        // In the message, 0 means that the network sets no MTU.
        mtu: Some(message.mtu).filter(|mtu| *mtu != 0),
        has_encrypted_paths: message.peers.iter().any(|peer| read_way(peer) != PeerPath::Plain),
        // This leaves out a peer whose address is not known yet. The controllers report that peer again as
        // soon as they know its address.
        peers: message.peers.iter().filter_map(read_peer).collect(),
    };
    Some((message.vni, network))
}

/// Converts the description of a peer. Returns `None` if it is not valid.
pub(super) fn read_peer(peer: &v1::NetworkPeer) -> Option<(NodeId, PeerNode)> {
    let node = PeerNode {
        address: peer.address.parse().ok()?,
        addresses: peer.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        subnet: peer.subnet.parse().ok()?,
        fixed_addresses: peer.fixed_addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        keys: peer.wireguard_key.parse().ok(),
        way: read_way(peer),
        awaits_encryption: peer.awaits_encryption,
        is_in_other_site: peer.is_in_other_site,
        translated_address: peer.translated_address.parse().ok(),
        route_mtu: None,
    };
    Some((peer.node.parse().ok()?, node))
}

/// Returns how this node reaches a peer. A value that only newer versions know is treated as `Direct`,
/// because packets on that kind of path are encrypted.
pub(super) fn read_way(peer: &v1::NetworkPeer) -> PeerPath {
    PeerPath::from_keyword(&peer.way).unwrap_or(PeerPath::Direct)
}

/// Converts the description of a relay, which forwards encrypted packets between nodes that cannot reach each
/// other, or of a relay's client. Returns `None` if the description is not valid. The `Peer` in the result is
/// `None` if the node has reported no WireGuard key yet.
pub(super) fn read_relay_partner(message: &v1::NetworkPeer) -> Option<(NodeId, Option<wireguard::Peer>)> {
    let node = message.node.parse().ok()?;
    let address = message.address.parse().ok()?;
    let peer = message.wireguard_key.parse().ok().map(|keys| {
        wireguard::Peer::new(node, address, message.translated_address.parse().ok(), read_way(message), keys)
    });
    Some((node, peer))
}

/// Converts the description of a network that CNI plugins create. Returns `None` if it is not valid.
pub(super) fn read_cni_network(message: v1::NodeNetwork) -> Option<(u32, CniNetwork)> {
    let subnet = message.subnet.parse().ok()?;
    let node_subnet = message.own.parse().ok()?;
    Some((message.vni, CniNetwork { name: message.name, list: message.conf_list, subnet, node_subnet }))
}

/// Converts the description of a service. Returns `None` if it is not valid.
pub(super) fn read_service(message: v1::ServiceEndpoint) -> Option<(ServiceId, Service)> {
    let read_service_network = |network: v1::ServiceNetwork| {
        Some((
            network.vni,
            ServiceNetwork { address: network.address.parse().ok()?, aliases: network.aliases },
        ))
    };
    let read_port = |port: v1::IngressPort| {
        let protocol = if port.protocol == "udp" { Protocol::Udp } else { Protocol::Tcp };
        Some(((u16::try_from(port.published).ok()?, protocol), u16::try_from(port.target).ok()?))
    };
    let read_version_port = |own: v1::VersionPort| {
        let ((published, protocol), target) = read_port(own.port?)?;
        Some(((own.version, published, protocol), target))
    };
    let service = Service {
        stack: message.stack,
        name: message.name,
        dnsrr: message.dnsrr,
        networks: message.networks.into_iter().map(read_service_network).collect::<Option<_>>()?,
        ports: message.ports.into_iter().map(read_port).collect::<Option<_>>()?,
        local: message.local,
        near: message.near,
        is_preview: message.is_preview,
        fixed_networks: message.fixed_networks,
        route_digest: message.route_digest,
        version_ports: message.version_ports.into_iter().filter_map(read_version_port).collect(),
        limited_ports: message.limited_ports.into_iter().map(read_port).collect::<Option<_>>()?,
        allowed_sources: parse_effective_sources(&message.allowed_sources).ok()?,
    };
    Some((message.id.parse().ok()?, service))
}

fn read_endpoint(message: v1::TaskEndpoint) -> Option<(TaskId, TaskEndpoint)> {
    let read_address = |(vni, text): (u32, String)| Some((vni, text.parse().ok()?));
    let endpoint = TaskEndpoint {
        service: message.service.parse().ok()?,
        node: message.node.parse().ok()?,
        slot: message.slot,
        hostname: message.hostname,
        addresses: message.addresses.into_iter().map(read_address).collect::<Option<_>>()?,
        aliases: message.aliases.into_iter().map(|alias| (alias.vni, alias.name)).collect(),
        ipv6: message.ipv6,
        exposed_port: u16::try_from(message.exposed_port).ok().filter(|port| *port != 0),
        canary: message.canary.map(|v1::CanaryShare { update, percent }| CanaryShare { update, percent }),
        is_fallback: message.is_fallback,
        version: message.version,
        holds_requests: message.holds_requests,
        holds_clients: message.holds_clients,
    };
    Some((message.id.parse().ok()?, endpoint))
}
