//! Describes the kernel configuration that the node's networks need (links, sysctls, and *entries*:
//! addresses, routes, neighbours and rules), and finds where the kernel differs from it. This module does no
//! I/O.
//!
//! To detect drift, the router reads the kernel's configuration, creates a `Comparison`, adds each network
//! and container, and repairs the `Difference`s that `finish` returns. The router also uses the `list_*`
//! functions when it first configures a network, so it compares exactly what it has set up.
//!
//! Each node has its own subnet in a network, and uses the first address of that subnet itself. A *tunnel* is
//! a VXLAN device that leads to the other nodes of a network, its *peers*. The *ingress* network carries
//! connections to published ports between nodes. Links are identified by their index, a `u32`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use wharf_model::{Subnet, ids::TaskId};

use super::address::{Cidr, both_addresses, dual_stack_addresses, ipv6_of};
use super::mtu::{DEFAULT_MTU, fit_route_mtu};
use super::netlink::{
    Entry, KernelConfig, Link, LinkSettings, NotificationFilter, ReplyRule, Route, RuleKind, VxlanTransport,
    calculate_reply_table, derive_mac_address, list_container_entries, list_wireguard_entries,
};
use super::network_config::{NetworkConfig, calculate_position};
use super::rules::BridgeConfig;
use super::sysctl::Sysctl;
use super::view::PeerNode;
use super::wireguard::{WIREGUARD_DEVICE, WireguardDevice};

/// Returns the sysctls of a network's VXLAN device.
pub(super) fn list_tunnel_sysctls(name: &str, network: &NetworkConfig) -> Vec<Sysctl> {
    let ipv6 = network.ipv6.then(|| Sysctl::enable_ipv6(name));
    let ipv4 = [Sysctl::forward_from(name), Sysctl::accept_any_source(name), Sysctl::route_localnet(name)];
    ipv4.into_iter().chain(ipv6).collect()
}

/// Returns the entries of a network without its peers. The node's addresses are on the VXLAN device `tunnel`,
/// or on the bridge if the network only has containers of this node.
pub(super) fn list_network_entries(network: &NetworkConfig, bridge: u32, tunnel: Option<u32>) -> Vec<Entry> {
    let mut entries = Vec::new();
    for address in dual_stack_addresses(network.node_subnet.network_address(), network.ipv6) {
        entries.push(Entry::host_address(tunnel.unwrap_or(bridge), address));
        // Virtual IPs have no routes of their own. This route to the whole network lets the node itself send
        // packets to them, which the packet filter then translates.
        let route = Route::on_link(Cidr::of_subnet(network.subnet, address), bridge);
        entries.push(Entry::Route(Route { source: Some(address), ..route }));
        // `list_peer_entries` adds one routing rule for the replies to each peer. These two rules surround
        // them.
        if network.is_ingress && tunnel.is_some() {
            entries.extend(ReplyRule::list_skip_rules(address.is_ipv6()).map(Entry::Rule));
        }
    }
    entries
}

/// Returns the entries that lead through the VXLAN device `link` to the subnet of another node. That node's
/// own address in the subnet serves as the gateway. The entries are:
///
/// * a route to the subnet through the gateway;
/// * a neighbour entry that maps the gateway to the node's hardware address;
/// * the tunnel endpoint for this hardware address.
pub(super) fn list_peer_entries(network: &NetworkConfig, link: u32, peer: &PeerNode) -> Vec<Entry> {
    let mac_address = derive_mac_address(peer.subnet.network_address());
    let mut entries = vec![Entry::TunnelEndpoint { link, mac_address, endpoint: peer.address }];
    for gateway in dual_stack_addresses(peer.subnet.network_address(), network.ipv6) {
        entries.push(Entry::Neighbour { link, address: gateway, mac_address });
        if gateway.is_ipv6() {
            // Unlike IPv4, IPv6 rejects a gateway that has a better route by another link, even with the
            // onlink flag. So the gateway gets a host route on this link.
            entries.push(Entry::Route(Route::on_link(Cidr::host(gateway), link)));
        }
        let route = Route::through(gateway, Cidr::of_subnet(peer.subnet, gateway), link);
        entries.push(Entry::Route(Route {
            mtu: peer.route_mtu.map(|mtu| fit_route_mtu(mtu, gateway)),
            ..route
        }));
        // Replies to connections that the peer accepted at a published port must return through the peer. So
        // each peer has a routing table with a default route, and a rule that selects it. Both are numbered
        // by the position of the peer's subnet in the network.
        if network.is_ingress {
            let position = calculate_position(network.subnet, peer.subnet);
            let route = Route::through(gateway, Cidr::default_route(gateway), link);
            entries.push(Entry::Route(Route { table: calculate_reply_table(position), ..route }));
            entries.push(Entry::Rule(ReplyRule { kind: RuleKind::Node(position), ipv6: gateway.is_ipv6() }));
        }
    }
    entries
}

/// Returns the routes to a container on another node whose `address` a user has chosen outside of that node's
/// subnet, `peer_subnet`.
pub(super) fn list_fixed_address_routes(
    network: &NetworkConfig,
    link: u32,
    peer_subnet: Subnet,
    address: Ipv4Addr,
) -> Vec<Entry> {
    let gateways = dual_stack_addresses(peer_subnet.network_address(), network.ipv6);
    let build = |(gateway, address)| Entry::Route(Route::through(gateway, Cidr::host(address), link));
    gateways.zip(both_addresses(address)).map(build).collect()
}

/// Purpose of a link, with what is needed to create it.
#[derive(Debug, Clone)]
pub(super) enum LinkRole {
    Bridge,
    Wireguard,
    /// VXLAN device of the network with this VNI.
    Tunnel(u32, NetworkConfig, VxlanTransport),
    Container(TaskId),
}

/// Difference between the kernel and what the agent has set up.
#[derive(Debug, Clone)]
pub(super) enum Difference {
    /// The link with this name does not exist.
    MissingLink(String, LinkRole),
    /// The tunnel with this name sends from another address than the node's, and must be created again.
    OutdatedTunnel(String, LinkRole),
    /// The link is down, belongs to a bridge, or lacks these settings.
    ChangedLink(Link, LinkSettings),
    ChangedSysctl(Sysctl),
    /// The entry is missing, or has other values.
    MissingEntry(Entry),
}

impl Difference {
    /// Describes the difference for the log.
    pub(super) fn describe(&self, kernel: &KernelConfig) -> String {
        match self {
            Difference::MissingLink(name, _) => format!("link {name} is missing"),
            Difference::OutdatedTunnel(name, _) => {
                format!("tunnel {name} does not send from the node's address")
            }
            Difference::ChangedLink(link, _) if !link.is_up => format!("link {} is down", link.name),
            Difference::ChangedLink(link, _) => {
                format!("link {} has another hardware address, group, MTU or master", link.name)
            }
            Difference::ChangedSysctl(sysctl) => format!("{sysctl} is not {}", sysctl.value),
            Difference::MissingEntry(entry) => {
                let link = entry.link().and_then(|index| kernel.find_link(index));
                let place = link.map(|link| format!(" on {}", link.name)).unwrap_or_default();
                format!("{entry}{place} is missing or changed")
            }
        }
    }
}

/// The node's end of a container's link.
#[derive(Debug)]
pub(super) struct ContainerEnd {
    pub(super) task: TaskId,
    pub(super) name: String,
    /// Addresses of the container.
    pub(super) addresses: Vec<IpAddr>,
    /// Hardware address of the container's end.
    pub(super) mac_address: [u8; 6],
    pub(super) accepts_connections: bool,
}

/// Collects what the agent has set up. The entries and sysctls of a missing link are left out.
#[derive(Debug)]
pub(super) struct Comparison<'a> {
    kernel: &'a KernelConfig,
    bridge: &'a BridgeConfig,
    link_differences: Vec<Difference>,
    sysctls: Vec<Sysctl>,
    entries: Vec<Entry>,
    filter: NotificationFilter,
}

/// Result of a [`Comparison`].
#[derive(Debug)]
pub(super) struct Findings {
    /// Differences, in the order in which they must be repaired.
    pub(super) differences: Vec<Difference>,
    /// Selects the kernel's notifications that call for a new comparison.
    pub(super) filter: NotificationFilter,
    /// All compared sysctls. The kernel reports no changes of some of them.
    pub(super) sysctls: Vec<Sysctl>,
}

impl<'a> Comparison<'a> {
    /// Begins with forwarding and the bridge. `has_ipv6` is set if containers have IPv6 addresses.
    pub(super) fn new(kernel: &'a KernelConfig, bridge: &'a BridgeConfig, has_ipv6: bool) -> Self {
        let (link_differences, entries, filter) = Default::default();
        let sysctls =
            [Sysctl::forward_ipv4()].into_iter().chain(has_ipv6.then(Sysctl::forward_ipv6)).collect();
        let mut comparison = Comparison { kernel, bridge, link_differences, sysctls, entries, filter };
        let name = &bridge.name;
        let subnet = bridge.subnet;
        let gateway = bridge.subnet.gateway();
        let settings = LinkSettings {
            mac_address: Some(derive_mac_address(gateway)),
            mtu: Some(DEFAULT_MTU),
            group: None,
        };
        if let Some(link) = comparison.add_link(name, LinkRole::Bridge, settings) {
            let address = IpAddr::from(gateway);
            let route =
                Route { source: Some(address), ..Route::on_link(Cidr::of_subnet(subnet, address), link) };
            comparison.sysctls.push(Sysctl::route_localnet(name));
            comparison.entries.push(Entry::Address { link, address, prefix_length: subnet.prefix() });
            comparison.entries.push(Entry::Route(route));
            if has_ipv6 {
                comparison.sysctls.push(Sysctl::enable_ipv6(name));
                comparison.entries.push(Entry::host_address(link, ipv6_of(gateway).into()));
            }
        }
        comparison
    }

    /// Compares a link. Returns its index, or `None` if it is missing or has to be created again.
    fn add_link(&mut self, name: &str, role: LinkRole, settings: LinkSettings) -> Option<u32> {
        let Some(link) = self.kernel.links.get(name) else {
            self.link_differences.push(Difference::MissingLink(name.to_owned(), role));
            return None;
        };
        if let LinkRole::Tunnel(_, _, VxlanTransport::Direct(node_address)) = &role
            && link.source != Some(*node_address)
        {
            self.link_differences.push(Difference::OutdatedTunnel(name.to_owned(), role));
            return None;
        }
        // Only what differs is set again, because a new hardware address deletes the neighbour entries.
        let lacking = LinkSettings {
            mac_address: settings.mac_address.filter(|wanted| link.mac_address != Some(*wanted)),
            mtu: settings.mtu.filter(|wanted| link.mtu != *wanted),
            group: settings.group.filter(|wanted| link.group != *wanted),
        };
        if !link.is_up || link.has_master || lacking != LinkSettings::default() {
            self.link_differences.push(Difference::ChangedLink(link.clone(), lacking));
        }
        self.filter.links.insert(link.index);
        Some(link.index)
    }

    /// Adds the link that has the node's address. Connections to published ports are forwarded from it.
    pub(super) fn add_uplink(&mut self, node_address: IpAddr) {
        self.filter.node_address = Some(node_address);
        let index = self.kernel.entries.iter().find_map(|entry| match entry {
            Entry::Address { link, address, .. } if *address == node_address => Some(*link),
            _ => None,
        });
        let uplink = index.and_then(|index| self.kernel.find_link(index));
        if let Some(link) = uplink {
            self.sysctls.push(Sysctl::forward_from(&link.name));
        }
    }

    pub(super) fn add_wireguard(&mut self, device: WireguardDevice) {
        let settings = LinkSettings { mtu: Some(device.mtu), ..LinkSettings::default() };
        if let Some(link) = self.add_link(WIREGUARD_DEVICE, LinkRole::Wireguard, settings) {
            self.sysctls.push(Sysctl::enable_ipv6(WIREGUARD_DEVICE));
            self.entries.extend(list_wireguard_entries(device, link));
        }
    }

    /// Adds a network with its peers. `choose_transport` returns how the network's VXLAN device reaches other
    /// nodes, or `None` if it has no such device.
    pub(super) fn add_network(
        &mut self,
        vni: u32,
        network: &NetworkConfig,
        choose_transport: impl Fn(&NetworkConfig) -> Option<VxlanTransport>,
    ) {
        let bridge = self.kernel.links.get(&self.bridge.name).map(|link| link.index);
        if network.ipv6 && bridge.is_some() {
            self.sysctls.push(Sysctl::enable_ipv6(&self.bridge.name));
        }
        let main_tunnel = network.select_tunnel(network.encrypted);
        match choose_transport(&main_tunnel) {
            Some(transport) => self.add_tunnel(vni, network, &main_tunnel, transport, bridge),
            // Without the main tunnel, the node's addresses are on the bridge.
            None => {
                if let Some(bridge) = bridge {
                    self.entries.extend(list_network_entries(&main_tunnel, bridge, /* tunnel */ None));
                }
            }
        }
        // An unencrypted network has a second, encrypted tunnel if some peers are only reached through
        // WireGuard.
        if network.needs_second_tunnel() {
            let encrypted = true;
            let second_tunnel = network.select_tunnel(encrypted);
            if let Some(transport) = choose_transport(&second_tunnel) {
                self.add_tunnel(vni, network, &second_tunnel, transport, bridge);
            }
        }
    }

    /// Adds one VXLAN device of `network`, with the peers that it reaches. `tunnel` is the configuration of
    /// this device. `bridge` is the index of the node's bridge, or `None` if that is missing.
    fn add_tunnel(
        &mut self,
        vni: u32,
        network: &NetworkConfig,
        tunnel: &NetworkConfig,
        transport: VxlanTransport,
        bridge: Option<u32>,
    ) {
        let name = tunnel.device_name(vni);
        let mac_address = Some(derive_mac_address(tunnel.node_subnet.network_address()));
        // The MTU is not compared here. It follows the paths between the nodes, and is corrected together
        // with the MTU of containers.
        let settings = LinkSettings { mac_address, group: Some(self.bridge.tunnel_group()), mtu: None };
        let role = LinkRole::Tunnel(vni, tunnel.clone(), transport);
        let Some(link) = self.add_link(&name, role, settings) else { return };
        self.sysctls.extend(list_tunnel_sysctls(&name, tunnel));
        if let Some(bridge) = bridge {
            self.entries.extend(list_network_entries(tunnel, bridge, Some(link)));
        }
        for peer in network.peers.values().filter(|peer| network.find_tunnel_to(peer) == *tunnel) {
            self.entries.extend(list_peer_entries(tunnel, link, peer));
            for address in &peer.fixed_addresses {
                self.entries.extend(list_fixed_address_routes(tunnel, link, peer.subnet, *address));
            }
        }
    }

    /// Adds the node's end of a container's link. The other end belongs to the container, which may change it
    /// on purpose, as the client of a VPN does.
    pub(super) fn add_container(&mut self, end: &ContainerEnd) {
        let mac_address = Some(derive_mac_address(self.bridge.subnet.gateway()));
        let settings = LinkSettings { mac_address, group: Some(self.bridge.group), mtu: None };
        let Some(link) = self.add_link(&end.name, LinkRole::Container(end.task), settings) else { return };
        self.sysctls.push(Sysctl::forward_from(&end.name));
        if end.accepts_connections {
            self.sysctls.push(Sysctl::route_localnet(&end.name));
        }
        if end.addresses.iter().any(IpAddr::is_ipv6) {
            self.sysctls.push(Sysctl::enable_ipv6(&end.name));
        }
        for address in &end.addresses {
            self.entries.extend(list_container_entries(link, *address, end.mac_address));
        }
    }

    /// Returns the differences. `is_set` tells whether a sysctl has its value.
    pub(super) fn finish(self, is_set: impl Fn(&Sysctl) -> bool) -> Findings {
        let Comparison {
            kernel,
            link_differences: mut differences,
            mut sysctls,
            mut entries,
            mut filter,
            ..
        } = self;
        sysctls.sort_unstable();
        sysctls.dedup();
        differences
            .extend(sysctls.iter().filter(|sysctl| !is_set(sysctl)).cloned().map(Difference::ChangedSysctl));
        entries.sort_unstable();
        entries.dedup();
        // While a container moves, its address belongs to this node and to another node, so two routes claim
        // the same destination. Neither is repaired, because the move decides which one is right.
        let mut claims: BTreeMap<(u32, Cidr), usize> = BTreeMap::new();
        for entry in &entries {
            if let Entry::Route(route) = entry {
                *claims.entry((route.table, route.destination)).or_default() += 1;
            }
        }
        for entry in entries {
            let is_disputed =
                matches!(&entry, Entry::Route(route) if claims[&(route.table, route.destination)] > 1);
            if !is_disputed && !kernel.entries.contains(&entry) {
                differences.push(Difference::MissingEntry(entry));
            }
        }
        filter.routes = claims.into_keys().collect();
        Findings { differences, filter, sysctls }
    }
}
