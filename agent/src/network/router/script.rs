//! Writes the node's networks as a shell script, for `wharf-agent --network-plan`: to read, to compare with
//! the kernel's configuration, or to run. The other modules of the router make the same settings and explain
//! them.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use wharf_model::ids::TaskId;

use super::view_file::ViewFile;
use super::{LINK_PREFIX, RouterOptions, choose_subnet, find_underlay_mtu, link_group};
use crate::host::local_address::find_address;
use crate::network::address::{Cidr, DOCKER_DNS_ADDRESS, both_addresses, dual_stack_addresses, ipv6_of};
use crate::network::attachment::{AttachmentStore, SourceRoute};
use crate::network::dns_supervisor;
use crate::network::mtu::{calculate_container_mtu, calculate_network_mtu, fit_route_mtu};
use crate::network::netlink::{
    CONTAINER_INTERFACE, Netlink, ReplyRule, RuleKind, calculate_reply_table, derive_mac_address,
    format_mac_address,
};
use crate::network::netns::is_network_namespace;
use crate::network::network_config::{
    NetworkConfig, NetworkConfigs, Step, calculate_position, choose_networks, list_steps,
};
use crate::network::paths::UnreachableTasks;
use crate::network::rules::{BridgeConfig, ByteOrder, Inputs, Rules, VXLAN_PORT};
use crate::network::sysctl::supports_ipv6;
use crate::network::view::{ClusterView, PeerNode};
use crate::network::wireguard::WIREGUARD_DEVICE;
use crate::network::{Attachment, NetworkError};

/// Returns a shell script that sets up the same networks as [`super::Router::open`] would now. Changes
/// nothing.
///
/// # Errors
/// If the current configuration cannot be read.
pub async fn create_network_script(options: RouterOptions) -> Result<String, NetworkError> {
    let netlink = Netlink::open().map_err(NetworkError::io("open a netlink socket for", &options.run_dir))?;
    let mut attached = AttachmentStore::new(&options.run_dir.join("network")).load()?;
    attached.retain(|_, attached| is_network_namespace(&attached.netns));
    let subnet = choose_subnet(&netlink, &options.name, options.subnet, &attached).await?.subnet;
    let view = ViewFile::new(&options.run_dir).load();
    let mut containers = BTreeMap::new();
    for (task, attached) in attached {
        let mac_address = netlink.read_container_mac_address(&attached.netns).await?;
        let routes = attached.routes_with_source(&view);
        containers.insert(task, Container { attached, mac_address, routes });
    }
    // If the options do not contain this node's address, use the source address that connections to other
    // nodes would have.
    let peers = view.networks.values().flat_map(|network| network.peers.values());
    let peer_endpoints: Vec<String> =
        peers.map(|peer| SocketAddr::new(peer.address, VXLAN_PORT).to_string()).collect();
    let node_address = options.node_address.or_else(|| match find_address(&peer_endpoints) {
        Some(IpAddr::V4(address)) => Some(address),
        _ => None,
    });
    let bridge = BridgeConfig {
        dns_port: dns_supervisor::choose_port(&options.run_dir, &options.name, subnet.gateway()).await,
        group: link_group(&options.name),
        name: options.name,
        subnet,
        guarded_ports: options.guarded_ports,
    };
    let script = Script {
        rules: Rules::new(Inputs {
            node: options.node,
            subnet,
            view: UnreachableTasks::default().avoid_broken_paths(&view),
            attached: containers
                .iter()
                .map(|(task, container)| (*task, container.attached.clone()))
                .collect(),
            redirects: Vec::new(),
        }),
        networks: choose_networks(&view, supports_ipv6()),
        ipv6: view.has_ipv6(),
        underlay_mtu: find_underlay_mtu(&netlink, options.mtu, node_address).await?,
        node_address,
        bridge,
        containers,
        view,
    };
    let mut output = String::new();
    // Writing to a string cannot fail.
    let _ = script.write(&mut output);
    Ok(output)
}

/// Everything that the script is written from.
struct Script {
    bridge: BridgeConfig,
    node_address: Option<Ipv4Addr>,
    /// MTU for packets to other nodes.
    underlay_mtu: u32,
    /// The controllers' description of the cluster's networks, services and tasks.
    view: ClusterView,
    rules: Rules,
    networks: NetworkConfigs,
    /// Set if the node forwards IPv6 packets.
    ipv6: bool,
    containers: BTreeMap<TaskId, Container>,
}

struct Container {
    attached: Attachment,
    /// Hardware address of the container's end of the link.
    mac_address: [u8; 6],
    routes: Vec<SourceRoute>,
}

impl Script {
    /// Writes the whole script.
    fn write(&self, output: &mut String) -> fmt::Result {
        self.write_bridge(output)?;
        self.write_networks(output)?;
        for (task, container) in &self.containers {
            self.write_container(output, *task, container)?;
        }
        writeln!(
            output,
            "\n# The packet filter.\nnft -f - <<'END'\n{}END",
            self.rules.render(&self.bridge, ByteOrder::Correct)
        )
    }

    /// Writes the first line of the script, and the commands that create the bridge and turn on forwarding.
    fn write_bridge(&self, output: &mut String) -> fmt::Result {
        let BridgeConfig { name, subnet, .. } = &self.bridge;
        let gateway = subnet.gateway();
        writeln!(output, "#!/bin/sh -e\n# The bridge with the node's address.")?;
        writeln!(
            output,
            "ip link add {name} address {} type bridge",
            format_mac_address(derive_mac_address(gateway))
        )?;
        writeln!(
            output,
            "ip addr add {gateway}/{} brd + dev {name}\nip link set {name} up",
            subnet.prefix()
        )?;
        writeln!(output, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{name}.route_localnet=1")?;
        if self.ipv6 {
            writeln!(output, "{}", add_address_command(ipv6_of(gateway).into(), name))?;
            writeln!(output, "sysctl -qw net.ipv6.conf.all.forwarding=1")?;
        }
        Ok(())
    }

    /// Writes the commands that configure the cluster's networks, with the routes to the other nodes.
    fn write_networks(&self, output: &mut String) -> fmt::Result {
        for step in list_steps(&self.networks, &NetworkConfigs::default()) {
            match step {
                Step::AddNetwork(vni, network) | Step::AddSecondTunnel(vni, network) => {
                    self.write_network(output, vni, &network)?;
                }
                Step::AddRoute(vni, network, peer) => write_peer_route(output, vni, &network, &peer)?,
                Step::AddAddress(vni, network, peer, address) => {
                    // Without IPv6, there is only one gateway, so `zip` leaves out the IPv6 address.
                    let gateways = dual_stack_addresses(peer.subnet.network_address(), network.ipv6);
                    let device = network.device_name(vni);
                    for (gateway, address) in gateways.zip(both_addresses(address)) {
                        writeln!(
                            output,
                            "ip route replace {address} via {gateway} dev {device} onlink proto static"
                        )?;
                    }
                }
                // The script starts without any networks.
                Step::RemoveNetwork(..) | Step::RemoveRoute(..) | Step::RemoveAddress(..) => {}
            }
        }
        Ok(())
    }

    /// Writes the commands that configure a network, without the routes to its peers.
    fn write_network(&self, output: &mut String, vni: u32, network: &NetworkConfig) -> fmt::Result {
        let bridge = &self.bridge.name;
        // In a network of the cluster, the node's own address is the network address of its subnet, which no
        // container has.
        let address = network.node_subnet.network_address();
        writeln!(
            output,
            "\n# Network {vni}: {}; this node's part is {}.",
            network.subnet, network.node_subnet
        )?;
        // A network has no tunnel if it is limited to this node, or if the node has no address. `remote ::`
        // only selects IPv6. `write_peer_route` adds the addresses of the other nodes.
        let endpoint = match self.node_address {
            None => None,
            Some(_) if network.is_local => None,
            Some(_) if network.encrypted => Some(format!("remote :: dev {WIREGUARD_DEVICE}")),
            Some(address) => Some(format!("local {address}")),
        };
        if network.encrypted {
            writeln!(output, "# The WireGuard device {WIREGUARD_DEVICE} is created by the agent.")?;
        }
        match endpoint {
            None => write_node_addresses(output, address, network, bridge)?,
            Some(endpoint) => self.write_tunnel(output, vni, network, &endpoint)?,
        }
        for address in dual_stack_addresses(address, network.ipv6) {
            let range = Cidr::of_subnet(network.subnet, address);
            writeln!(output, "ip route replace {range} dev {bridge} src {address} scope link proto static")?;
        }
        Ok(())
    }

    /// Writes the commands that create a network's VXLAN device. `endpoint` has the options of `ip` that say
    /// how the device sends its packets.
    fn write_tunnel(
        &self,
        output: &mut String,
        vni: u32,
        network: &NetworkConfig,
        endpoint: &str,
    ) -> fmt::Result {
        let address = network.node_subnet.network_address();
        let device = network.device_name(vni);
        let group = self.bridge.tunnel_group();
        let mtu = calculate_network_mtu(self.underlay_mtu, network.encrypted, network.ipv6);
        writeln!(
            output,
            "ip link add {device} address {} group {group} mtu {mtu} type vxlan id {vni} {endpoint} \
             dstport {VXLAN_PORT} nolearning",
            format_mac_address(derive_mac_address(address))
        )?;
        writeln!(output, "ip link set {device} up")?;
        write_node_addresses(output, address, network, &device)?;
        let conf = format!("net.ipv4.conf.{device}");
        writeln!(output, "sysctl -qw {conf}.rp_filter=2 {conf}.route_localnet=1")?;
        // The ingress network, which carries connections to published ports, needs routing rules for replies.
        // A plain network may have a second, encrypted tunnel, which must not add the same
        // rules again.
        let is_main_tunnel = self.networks.get(&vni).is_some_and(|main| main.encrypted == network.encrypted);
        if network.is_ingress && is_main_tunnel {
            for address in dual_stack_addresses(address, network.ipv6) {
                for rule in ReplyRule::list_skip_rules(address.is_ipv6()) {
                    writeln!(output, "{}", rule.format_command())?;
                }
            }
        }
        Ok(())
    }

    /// Writes the commands that connect a container to the node.
    fn write_container(&self, output: &mut String, task: TaskId, container: &Container) -> fmt::Result {
        let Container { attached, mac_address, routes } = container;
        let link = format!("{LINK_PREFIX}{task}");
        let group = self.bridge.group;
        let gateway = self.bridge.subnet.gateway();
        let enter = format!("nsenter --net={}", attached.netns.display());
        let mtu = calculate_container_mtu(attached, self.underlay_mtu, &self.view);
        let container_mac = format_mac_address(*mac_address);
        let node_mac = format_mac_address(derive_mac_address(gateway));
        writeln!(output, "\n# Task {task}.")?;
        writeln!(
            output,
            "ip link add {link} address {node_mac} group {group} mtu {mtu} type veth \
             peer name {CONTAINER_INTERFACE} address {container_mac} mtu {mtu} netns {}",
            attached.netns.display()
        )?;
        writeln!(
            output,
            "ip link set {link} up\n{enter} ip link set lo up\n{enter} ip link set {CONTAINER_INTERFACE} up"
        )?;
        writeln!(output, "{enter} sysctl -qw net.ipv4.conf.{CONTAINER_INTERFACE}.route_localnet=1")?;
        for gateway in dual_stack_addresses(gateway, attached.ipv6_address().is_some()) {
            writeln!(
                output,
                "{enter} ip neigh replace {gateway} lladdr {node_mac} dev {CONTAINER_INTERFACE} nud permanent\n\
                 {enter} ip route replace {gateway} dev {CONTAINER_INTERFACE} scope link proto static"
            )?;
        }
        for SourceRoute { source, destination } in routes {
            let to =
                if destination.prefix_length > 0 { destination.to_string() } else { "default".to_owned() };
            let gateways = both_addresses(gateway);
            let Some(gateway) = gateways.into_iter().find(|gateway| gateway.is_ipv6() == source.is_ipv6())
            else {
                continue;
            };
            writeln!(output, "ip neigh replace {source} lladdr {container_mac} dev {link} nud permanent")?;
            writeln!(output, "ip route replace {source} dev {link} scope link proto static")?;
            writeln!(output, "{enter} {}", add_address_command(*source, CONTAINER_INTERFACE))?;
            writeln!(
                output,
                "{enter} ip route replace {to} via {gateway} dev {CONTAINER_INTERFACE} onlink src {source} proto static"
            )?;
            // Queries to the DNS server, which has a loopback address, must leave the container too.
            if to == "default" && source.is_ipv4() {
                writeln!(
                    output,
                    "{enter} ip route replace {DOCKER_DNS_ADDRESS} via {gateway} dev {CONTAINER_INTERFACE} onlink \
                     src {source} table local proto static"
                )?;
            }
        }
        if attached.accepts_connections() {
            writeln!(output, "sysctl -qw net.ipv4.conf.{link}.route_localnet=1")?;
        }
        Ok(())
    }
}

/// Writes the route to another node's subnet of a network, and the route for replies to connections that the
/// other node accepted.
fn write_peer_route(output: &mut String, vni: u32, network: &NetworkConfig, peer: &PeerNode) -> fmt::Result {
    if network.is_local {
        return Ok(());
    }
    let device = network.device_name(vni);
    let peer_subnet = peer.subnet;
    let endpoint = peer.address;
    let mac_address = format_mac_address(derive_mac_address(peer_subnet.network_address()));
    writeln!(output, "bridge fdb replace {mac_address} dev {device} dst {endpoint} self permanent")?;
    for node in dual_stack_addresses(peer_subnet.network_address(), network.ipv6) {
        let range = Cidr::of_subnet(peer_subnet, node);
        writeln!(output, "ip neigh replace {node} lladdr {mac_address} dev {device} nud permanent")?;
        if node.is_ipv6() {
            writeln!(output, "ip route replace {node} dev {device} proto static")?;
        }
        let mtu = peer.route_mtu.map(|mtu| format!(" mtu {}", fit_route_mtu(mtu, node))).unwrap_or_default();
        writeln!(output, "ip route replace {range} via {node} dev {device} onlink proto static{mtu}")?;
        if network.is_ingress {
            let position = calculate_position(network.subnet, peer_subnet);
            let family = ip_family(node);
            let table = calculate_reply_table(position);
            writeln!(
                output,
                "ip {family} route replace default via {node} dev {device} onlink table {table} proto static"
            )?;
            let rule = ReplyRule { kind: RuleKind::Node(position), ipv6: node.is_ipv6() };
            writeln!(output, "{}", rule.format_command())?;
        }
    }
    Ok(())
}

/// Returns the option of `ip` for the address family.
fn ip_family(address: IpAddr) -> &'static str {
    if address.is_ipv6() { "-6" } else { "-4" }
}

/// Writes the commands that add the node's own addresses in a network.
fn write_node_addresses(
    output: &mut String,
    address: Ipv4Addr,
    network: &NetworkConfig,
    device: &str,
) -> fmt::Result {
    dual_stack_addresses(address, network.ipv6)
        .try_for_each(|address| writeln!(output, "{}", add_address_command(address, device)))
}

/// Returns the command that adds a single address to a device.
fn add_address_command(address: IpAddr, device: &str) -> String {
    let no_detection = if address.is_ipv6() { " nodad" } else { "" };
    format!("ip addr add {}{no_detection} dev {device}", Cidr::host(address))
}
