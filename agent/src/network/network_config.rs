//! Decides how each network of the cluster is configured on this node: the desired state, and the steps to
//! reach it from the current one. The input is the *view*, this node's copy of the cluster's networks,
//! services and tasks. The router runs the steps (`router/reconcile.rs`). The functions are pure.
//!
//! Containers reach containers on other nodes through one VXLAN device, or *tunnel*, for each network. The
//! VXLAN packets of encrypted networks pass through the node's only WireGuard device. The other networks
//! have a plain tunnel, and a second, encrypted one for all nodes except those with a plain path.
//!
//! Each node has its own subnet of a network, and a *peer* is another node in that network. So one route per
//! peer is enough, plus one for each *fixed address*: a container's address outside of its node's subnet.
//!
//! `choose_networks` computes the desired configuration, and `list_steps` compares it with the current one.
//! `find_changed_routes` is a fast path for updates that change only some peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use wharf_model::{INGRESS_NETWORK, Subnet, ids::NodeId};
use wharf_replicated::peer_paths::PeerPath;

use super::path_fault::PathFault;
use super::view::{ClusterView, NodeNetwork, PeerNode, ViewChange};
use super::wireguard;

/// Bits of a connection's mark that identify the node that accepted the connection on a published port. Open
/// connections keep their marks during an upgrade, so these bits must not change. Packets get [another
/// mark](super::netlink::REPLY_MARK), because VPNs route by these bits of a packet's mark.
pub(super) const ORIGIN_MASK: u32 = 0xffff_0000;

/// Returns the position of a node's subnet (`node_subnet`) in the ingress network (`network`), which carries
/// the connections to published ports. For example, 10.0.3.0/24 has the position 3 in 10.0.0.0/16.
pub(super) fn calculate_position(network: Subnet, node_subnet: Subnet) -> u16 {
    let offset = node_subnet.network_address().to_bits() - network.network_address().to_bits();
    (offset >> (32 - u32::from(node_subnet.prefix()))) as u16
}

/// Returns the mark for connections that another node accepted. It contains the position of that node.
pub(super) fn calculate_origin_mark(network: Subnet, node_subnet: Subnet) -> u32 {
    u32::from(calculate_position(network, node_subnet)) << ORIGIN_MASK.trailing_zeros()
}

/// Configuration of a network on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NetworkConfig {
    /// Addresses of the whole network.
    pub(super) subnet: Subnet,
    /// Addresses of this node's containers. The first one belongs to the node itself.
    pub(super) node_subnet: Subnet,
    /// Set if the network doesn't reach other nodes, so that it has no VXLAN device.
    pub(super) is_local: bool,
    /// Set if packets to other nodes use the WireGuard device.
    pub(super) encrypted: bool,
    /// Set for the ingress network, whose replies must return through the node that accepted the connection.
    pub(super) is_ingress: bool,
    /// Set if the network has IPv6 addresses as well.
    pub(super) ipv6: bool,
    /// Other nodes that the network reaches.
    pub(super) peers: BTreeMap<NodeId, PeerNode>,
}

impl NetworkConfig {
    /// Returns the name of the network's VXLAN device. Devices of encrypted networks have another prefix, so
    /// that a device for unencrypted packets is never reused for an encrypted network.
    pub(super) fn device_name(&self, vni: u32) -> String {
        format!("{}{vni}", if self.encrypted { "vxe" } else { "vx" })
    }

    /// Returns the configuration of the device for plain or for encrypted packets, without peers.
    pub(super) fn select_tunnel(&self, encrypted: bool) -> NetworkConfig {
        NetworkConfig { encrypted, peers: BTreeMap::new(), ..*self }
    }

    /// Returns the network's settings without its peers.
    fn without_peers(&self) -> NetworkConfig {
        self.select_tunnel(self.encrypted)
    }

    /// Returns the configuration of the device that reaches a peer.
    pub(super) fn find_tunnel_to(&self, peer: &PeerNode) -> NetworkConfig {
        self.select_tunnel(is_behind_wireguard(peer))
    }

    /// Returns whether the network needs a second device, for the peers behind WireGuard.
    pub(super) fn needs_second_tunnel(&self) -> bool {
        !self.encrypted && self.peers.values().any(is_behind_wireguard)
    }

    /// Forgets the peers behind the WireGuard device, so that their tunnel and routes are added again.
    pub(super) fn forget_encrypted_peers(&mut self) {
        self.peers.retain(|_, peer| !is_behind_wireguard(peer));
    }
}

/// Returns whether the packets to a peer of a `NetworkConfig` are encrypted. `choose_route` gives exactly
/// these peers an IPv6 address: their address on the WireGuard device.
fn is_behind_wireguard(peer: &PeerNode) -> bool {
    peer.address.is_ipv6()
}

/// Networks by VNI (VXLAN network identifier).
pub(super) type NetworkConfigs = BTreeMap<u32, NetworkConfig>;

/// Returns the desired configuration of a node, which may or may not support IPv6. The ingress network has
/// IPv6 wherever possible, so that it needn't change when a service with IPv6 is created.
pub(super) fn choose_networks(view: &ClusterView, has_ipv6: bool) -> NetworkConfigs {
    let configure = |(vni, network): (&u32, &NodeNetwork)| {
        let peers = network
            .peers
            .iter()
            .filter_map(|(id, peer)| Some((*id, choose_route(view, network, *id, peer)?)));
        let config = NetworkConfig {
            subnet: network.subnet,
            node_subnet: network.node_subnet,
            is_local: network.bridge,
            encrypted: network.encrypted,
            is_ingress: network.name == INGRESS_NETWORK,
            ipv6: network.ipv6 || (network.name == INGRESS_NETWORK && has_ipv6),
            peers: peers.collect(),
        };
        (*vni, config)
    };
    view.networks.iter().map(configure).collect()
}

/// Desired and observed configuration, reduced to the peers that have changed.
#[derive(Debug)]
pub(super) struct ChangedRoutes {
    pub(super) desired: NetworkConfigs,
    pub(super) observed: NetworkConfigs,
}

/// Returns the routes to the peers in which two views differ. `observed` is the configuration for `old`.
///
/// Returns `None` if the caller must compare the whole configuration, because the change may concern more
/// than the unencrypted routes to these peers' subnets.
pub(super) fn find_changed_routes(
    old: &ClusterView,
    new: &ClusterView,
    observed: &NetworkConfigs,
) -> Option<ChangedRoutes> {
    let change = ViewChange::between(old, new)?;
    let mut tasks = change.tasks.iter().chain(&change.starting_tasks);
    let has_ipv6_task = tasks.any(|(_, task)| task.as_ref().is_some_and(|task| task.ipv6));
    // A new path MTU changes the route to a peer that has not changed itself. The first task with IPv6 needs
    // IPv6 forwarding, which only the full reconciliation turns on.
    if !has_same_path_mtus(old, new) || (has_ipv6_task && !old.has_ipv6()) {
        return None;
    }
    let mut routes = ChangedRoutes { desired: NetworkConfigs::new(), observed: NetworkConfigs::new() };
    for ((vni, node), new_peer) in &change.peers {
        let network = old.networks.get(vni)?;
        let config = observed.get(vni)?;
        let old_peer = network.peers.get(node);
        // The fast path handles neither encrypted peers, because WireGuard gets all its peers at once, nor
        // fixed addresses, because such an address may move to a node that has not changed.
        let needs_full_comparison =
            |peer: &PeerNode| needs_key(network, peer) || !peer.fixed_addresses.is_empty();
        if old_peer.is_some_and(needs_full_comparison) || new_peer.as_ref().is_some_and(needs_full_comparison)
        {
            return None;
        }
        // Both sides get the network even without a route. Otherwise `list_steps` would add or remove the
        // whole network.
        let desired_part = routes.desired.entry(*vni).or_insert_with(|| config.without_peers());
        if let Some(peer) = new_peer
            && let Some(new_network) = new.networks.get(vni)
            && let Some(route) = choose_route(new, new_network, *node, peer)
        {
            desired_part.peers.insert(*node, route);
        }
        let observed_part = routes.observed.entry(*vni).or_insert_with(|| config.without_peers());
        if let Some(route) = config.peers.get(node) {
            observed_part.peers.insert(*node, route.clone());
        }
    }
    Some(routes)
}

/// Returns whether two views limit the MTU of the same paths to the same values. Every fault other than
/// `Broken` is such a limit.
fn has_same_path_mtus(old: &ClusterView, new: &ClusterView) -> bool {
    let old_limits = old.path_faults.iter().filter(|(_, fault)| **fault != PathFault::Broken);
    let new_limits = new.path_faults.iter().filter(|(_, fault)| **fault != PathFault::Broken);
    old_limits.eq(new_limits)
}

/// Returns a copy of a peer with only the fields that its routes depend on, so that changes of other fields
/// do not replace the routes. Returns `None` if the peer cannot be reached.
fn choose_route(view: &ClusterView, network: &NodeNetwork, id: NodeId, peer: &PeerNode) -> Option<PeerNode> {
    // Packets between nodes use IPv4 only.
    if peer.address.is_ipv6() {
        return None;
    }
    let address = if network.encrypts(peer) {
        // Until the node's key is known, WireGuard drops the packets, and their senders try again. Without
        // the route, the first connections of a new network would be refused.
        wireguard::derive_tunnel_address(id).into()
    } else {
        peer.address
    };
    let fixed_addresses = peer.fixed_addresses.clone();
    let route_mtu = view.find_path_mtu(network, id);
    Some(PeerNode { fixed_addresses, route_mtu, ..PeerNode::new(address, peer.subnet) })
}

/// Returns whether any traffic depends on the WireGuard device. A tunnel that is only tried does not count.
pub(super) fn needs_encryption(view: &ClusterView) -> bool {
    let is_encrypted =
        |network: &NodeNetwork| (network.encrypted && !network.bridge) || network.has_encrypted_paths;
    !view.relay_partners.is_empty() || view.networks.values().any(is_encrypted)
}

/// Returns whether a network sends encrypted packets to a peer, if only to try the tunnel.
fn needs_key(network: &NodeNetwork, peer: &PeerNode) -> bool {
    network.encrypts(peer) || peer.awaits_encryption
}

/// Returns the peers of the WireGuard device, or `None` if the node needs no such device.
pub(super) fn list_wireguard_peers(view: &ClusterView) -> Option<wireguard::Peers> {
    if !needs_encryption(view) && list_encrypted_peers(view).next().is_none() {
        return None;
    }
    let peers = list_encrypted_peers(view).filter_map(|(id, peer)| {
        let IpAddr::V4(address) = peer.address else { return None };
        Some((id, wireguard::Peer::new(id, address, peer.translated_address, peer.way, peer.keys?)))
    });
    // A relay forwards packets between nodes that cannot reach each other. This node's relays or relay
    // clients come last, so that their entry replaces the entry of the same node as a peer of a network.
    let partners = view.relay_partners.iter().filter_map(|(id, peer)| Some((*id, (*peer)?)));
    let nodes = peers.chain(partners).collect::<BTreeMap<_, _>>().into_values().collect();
    // Only the agent's userspace WireGuard process can be a relay or use one. The kernel's WireGuard cannot.
    let needs_process = !view.relay_partners.is_empty()
        || list_encrypted_peers(view).any(|(_, peer)| peer.way == PeerPath::Relayed);
    Some(wireguard::Peers { nodes, needs_process })
}

/// Returns the nodes that encrypted packets cannot reach because their keys are missing.
pub(super) fn find_nodes_without_keys(view: &ClusterView) -> BTreeSet<NodeId> {
    list_encrypted_peers(view)
        .filter(|(_, peer)| peer.keys.is_none() && !peer.awaits_encryption)
        .map(|(id, _)| id)
        .collect()
}

/// Returns each node once for each network that sends it encrypted packets.
fn list_encrypted_peers(view: &ClusterView) -> impl Iterator<Item = (NodeId, &PeerNode)> {
    let peers = view
        .networks
        .values()
        .flat_map(|network| network.peers.iter().filter(|(_, peer)| needs_key(network, peer)));
    peers.map(|(id, peer)| (*id, peer))
}

/// Step that changes one network or one peer. Each step contains the VNI and the configuration of the device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Remove a network and its routes.
    RemoveNetwork(u32, NetworkConfig),
    /// Add a network without peers.
    AddNetwork(u32, NetworkConfig),
    /// Add the device for encrypted packets to a plain network, unless it exists. It stays as long as the
    /// network.
    AddSecondTunnel(u32, NetworkConfig),
    /// Remove the route to a peer.
    RemoveRoute(u32, NetworkConfig, PeerNode),
    /// Add the route to a peer. It has no fixed addresses yet.
    AddRoute(u32, NetworkConfig, PeerNode),
    /// Remove the route to a fixed address of a peer: one that a user chose for a container there, outside
    /// the peer's subnet.
    RemoveAddress(u32, NetworkConfig, PeerNode, Ipv4Addr),
    /// Add the route to a fixed address of a peer.
    AddAddress(u32, NetworkConfig, PeerNode, Ipv4Addr),
}

impl Step {
    /// Returns whether this step removes a route for which `desired` has a successor. Adding the successor
    /// replaces the route, so the router can skip the removal.
    pub(super) fn is_replaced_in(&self, desired: &NetworkConfigs) -> bool {
        let peers = |vni| desired.get(vni).into_iter().flat_map(|network| network.peers.values());
        match self {
            Step::RemoveAddress(vni, _, _, address) => {
                peers(vni).any(|peer| peer.fixed_addresses.contains(address))
            }
            // A route also replaces one through the network's other tunnel, whose entry for the peer is then
            // unused.
            Step::RemoveRoute(vni, _, old) => peers(vni).any(|peer| {
                let has_other_tunnel = is_behind_wireguard(peer) != is_behind_wireguard(old);
                peer.subnet == old.subnet && (peer.address == old.address || has_other_tunnel)
            }),
            _ => false,
        }
    }
}

/// Returns the steps from the observed to the desired configuration, in the order in which they must run.
pub(super) fn list_steps(desired: &NetworkConfigs, observed: &NetworkConfigs) -> Vec<Step> {
    let mut steps = Vec::new();
    let has_same_settings = |a: &NetworkConfig, b: &NetworkConfig| a.without_peers() == b.without_peers();
    // A network whose settings have changed is removed here, and added again below.
    for (vni, current) in observed {
        if !desired.get(vni).is_some_and(|target| has_same_settings(current, target)) {
            steps.push(Step::RemoveNetwork(*vni, current.clone()));
        }
    }
    let no_peers = BTreeMap::new();
    for (vni, target) in desired {
        let kept = observed.get(vni).filter(|current| has_same_settings(current, target));
        if kept.is_none() {
            steps.push(Step::AddNetwork(*vni, target.without_peers()));
        }
        if target.needs_second_tunnel() && !kept.is_some_and(NetworkConfig::needs_second_tunnel) {
            let encrypted = true;
            steps.push(Step::AddSecondTunnel(*vni, target.select_tunnel(encrypted)));
        }
        let current_peers = kept.map_or(&no_peers, |current| &current.peers);
        // An address can move from one peer to another, so all old routes are removed before the new ones are
        // added.
        push_route_removals(&mut steps, *vni, target, current_peers);
        push_route_additions(&mut steps, *vni, target, current_peers);
    }
    steps
}

/// Appends the steps that remove the routes that `current_peers` has and `target` lacks.
fn push_route_removals(
    steps: &mut Vec<Step>,
    vni: u32,
    target: &NetworkConfig,
    current_peers: &BTreeMap<NodeId, PeerNode>,
) {
    for (id, peer) in current_peers {
        let route = peer.without_fixed_addresses();
        let kept = find_same_route(&target.peers, *id, peer);
        for address in &peer.fixed_addresses {
            if !kept.is_some_and(|kept| kept.fixed_addresses.contains(address)) {
                steps.push(Step::RemoveAddress(vni, target.find_tunnel_to(peer), route.clone(), *address));
            }
        }
        if kept.is_none() {
            steps.push(Step::RemoveRoute(vni, target.find_tunnel_to(peer), route));
        }
    }
}

/// Appends the steps that add the routes that `target` has and `current_peers` lacks.
fn push_route_additions(
    steps: &mut Vec<Step>,
    vni: u32,
    target: &NetworkConfig,
    current_peers: &BTreeMap<NodeId, PeerNode>,
) {
    for (id, peer) in &target.peers {
        let route = peer.without_fixed_addresses();
        let existing = find_same_route(current_peers, *id, peer);
        if existing.is_none() {
            steps.push(Step::AddRoute(vni, target.find_tunnel_to(peer), route.clone()));
        }
        for address in &peer.fixed_addresses {
            if !existing.is_some_and(|existing| existing.fixed_addresses.contains(address)) {
                steps.push(Step::AddAddress(vni, target.find_tunnel_to(peer), route.clone(), *address));
            }
        }
    }
}

/// Returns the entry of a node in `peers`, if its route is the same as the route of `peer`.
fn find_same_route<'a>(
    peers: &'a BTreeMap<NodeId, PeerNode>,
    id: NodeId,
    peer: &PeerNode,
) -> Option<&'a PeerNode> {
    peers.get(&id).filter(|other| other.without_fixed_addresses() == peer.without_fixed_addresses())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::test_updates::RandomUpdates;
    use proptest::prelude::*;

    fn peer(id: u64) -> (NodeId, PeerNode) {
        let subnet = format!("10.64.{id}.0/24").parse().unwrap();
        let address = format!("192.168.0.{id}").parse().unwrap();
        (NodeId(id), PeerNode::new(address, subnet))
    }

    fn network(third_octet: u8, peers: &[u64]) -> NetworkConfig {
        NetworkConfig {
            subnet: "10.64.0.0/18".parse().unwrap(),
            node_subnet: format!("10.64.{third_octet}.0/24").parse().unwrap(),
            is_local: false,
            encrypted: false,
            is_ingress: false,
            ipv6: false,
            peers: peers.iter().map(|id| peer(*id)).collect(),
        }
    }

    /// Returns the configuration after these steps.
    fn apply_steps(mut state: NetworkConfigs, steps: &[Step]) -> NetworkConfigs {
        for step in steps {
            match step {
                Step::RemoveNetwork(vni, _) => assert!(state.remove(vni).is_some()),
                Step::AddNetwork(vni, network) => assert!(state.insert(*vni, network.clone()).is_none()),
                Step::AddSecondTunnel(..) => panic!("no peer is in another site"),
                Step::RemoveRoute(vni, _, peer) => {
                    let peers = &mut state.get_mut(vni).unwrap().peers;
                    let count = peers.len();
                    // A peer has to be without fixed addresses by now.
                    peers.retain(|_, existing| existing != peer);
                    assert_eq!(peers.len(), count - 1);
                }
                Step::RemoveAddress(vni, _, peer, address) => {
                    assert!(addresses_of(&mut state, *vni, peer).remove(address));
                }
                Step::AddAddress(vni, _, peer, address) => {
                    let mut peers = state[vni].peers.values();
                    assert!(!peers.any(|peer| peer.fixed_addresses.contains(address)), "two routes");
                    addresses_of(&mut state, *vni, peer).insert(*address);
                }
                Step::AddRoute(vni, _, to) => {
                    // The function `peer` uses the id as the third byte of the subnet.
                    let id = NodeId(u64::from(to.subnet.network_address().octets()[2]));
                    assert!(state.get_mut(vni).unwrap().peers.insert(id, to.clone()).is_none());
                }
            }
        }
        state
    }

    fn addresses_of<'a>(
        state: &'a mut NetworkConfigs,
        vni: u32,
        peer: &PeerNode,
    ) -> &'a mut BTreeSet<Ipv4Addr> {
        let peers = state.get_mut(&vni).unwrap().peers.values_mut();
        let found = peers.into_iter().find(|existing| existing.without_fixed_addresses() == *peer);
        &mut found.unwrap().fixed_addresses
    }

    /// Generates networks in which each of the addresses 10.64.0.0 to 10.64.0.2 belongs to one peer or none.
    fn networks() -> impl Strategy<Value = NetworkConfigs> {
        let owners = proptest::collection::vec(4u64..8, 3);
        let network = (1u8..3, proptest::collection::btree_set(4u64..8, 0..4), owners).prop_map(
            |(third_octet, peers, owners)| {
                let mut network = network(third_octet, &peers.into_iter().collect::<Vec<_>>());
                for (last_octet, owner) in (0..).zip(owners) {
                    if let Some(peer) = network.peers.get_mut(&NodeId(owner)) {
                        peer.fixed_addresses.insert(Ipv4Addr::new(10, 64, 0, last_octet));
                    }
                }
                network
            },
        );
        proptest::collection::btree_map(4096u32..4100, network, 0..4)
    }

    proptest! {
        #[test]
        fn the_steps_turn_any_configuration_into_any_other(desired in networks(), observed in networks()) {
            let steps = list_steps(&desired, &observed);
            prop_assert_eq!(apply_steps(observed, &steps), desired.clone());
            prop_assert!(list_steps(&desired, &desired).is_empty());
        }
    }

    #[test]
    fn the_routes_of_the_changed_nodes_give_the_same_steps_as_all_routes() {
        let mut updates = RandomUpdates::new(5);
        let mut view = ClusterView::default();
        let mut steps = 0;
        for _ in 0..500 {
            let old = view.clone();
            let observed = choose_networks(&view, true);
            view.apply_update(updates.create_update());
            if let Some(routes) = find_changed_routes(&old, &view, &observed) {
                let expected = list_steps(&choose_networks(&view, true), &observed);
                assert_eq!(list_steps(&routes.desired, &routes.observed), expected);
                steps += expected.len();
            }
        }
        assert!(steps > 0);
    }

    #[test]
    fn each_node_has_its_own_mark() {
        let network: Subnet = "10.64.0.0/18".parse().unwrap();
        let marks: Vec<u32> =
            network.split(24).map(|node_subnet| calculate_origin_mark(network, node_subnet)).collect();
        assert_eq!(marks[..3], [0, 0x1_0000, 0x2_0000]);
        assert!(marks.iter().all(|mark| mark & !ORIGIN_MASK == 0));
    }
}
