//! Decides which ports a machine's firewall must open, and for which senders. It has no side effects.
//!
//! Every node needs the ports of the controllers and registries. Two nodes in one local network also get the
//! unencrypted tunnel port, so that an admin can declare it private. The ports of WireGuard and of the
//! exchange of images are needed wherever one node can reach the other. The sender's address in a rule is its
//! own address within its network, and otherwise the address of its NAT gateway. For a machine that has not
//! joined yet, both have to be guessed.

use crate::{
    facts::{AGENT, CONTROLLER, REGISTRY},
    members::Members,
};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
};
use wharf_model::AddressRange;
use wharf_proto::v1::Node;
use wharf_replicated::peer_paths::SITE_LABEL;

pub const CONTROLLER_PORT: Port = Port::tcp(7400);
pub const DOCKER_PORT: Port = Port::tcp(2376);
pub const REGISTRY_PORT: Port = Port::tcp(5000);
pub const TUNNEL_PORT: Port = Port { protocol: "udp", number: 7481 };
pub const WIREGUARD_PORT: Port = Port { protocol: "udp", number: 7482 };
/// Port at which nodes fetch image layers from each other.
pub const IMAGE_PORT: Port = Port::tcp(7483);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub protocol: &'static str,
    pub number: u16,
}

impl Port {
    pub const fn tcp(number: u16) -> Self {
        Port { protocol: "tcp", number }
    }

    pub fn is_udp(self) -> bool {
        self.protocol == "udp"
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// Sender of packets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Address from which the packets of the named machine arrive.
    Machine(Ipv4Addr, String),
    /// The computer on which this command runs.
    Client(IpAddr),
    /// Links of containers and tunnels. In iptables, the agent opens them itself.
    Containers,
    /// Addresses of a user or token.
    Account(AddressRange),
    Everybody,
}

impl Source {
    pub fn of_account(range: AddressRange) -> Self {
        if range.prefix_length() == 0 { Source::Everybody } else { Source::Account(range) }
    }

    /// Returns the sender as a rule names it. `address` is the source of one of its packets.
    pub fn format_sender(&self, address: IpAddr) -> String {
        match self {
            Source::Account(range) => range.to_string(),
            _ => address.to_string(),
        }
    }
}

/// Port that a firewall must open for a sender.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub source: Source,
    pub port: Port,
}

/// Network settings of a member, or of a machine that is about to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    /// Other addresses from which its packets may arrive, such as the address of a NAT gateway.
    pub outer: Vec<Ipv4Addr>,
    /// False if `outer` is a guess, because no controller has seen its packets yet.
    pub has_joined: bool,
    /// Value of its label `wharf.site`, with which an admin says which nodes share a private network.
    pub site: Option<String>,
    /// Programs that it runs: `CONTROLLER`, `AGENT` or `REGISTRY`.
    pub roles: Vec<&'static str>,
    /// Ports of its proxy that visitors need.
    pub web_ports: Vec<u16>,
}

impl Host {
    pub fn new(name: &str, address: Ipv4Addr, roles: &[&'static str]) -> Self {
        let name = name.to_owned();
        let roles = roles.to_vec();
        Host { name, address, outer: Vec::new(), has_joined: true, site: None, roles, web_ports: Vec::new() }
    }

    pub fn of_node(node: &Node) -> Option<Self> {
        let description = node.description.as_ref()?;
        Some(Host {
            outer: description.translated_address.parse().into_iter().collect(),
            site: node.labels.get(SITE_LABEL).cloned(),
            ..Host::new(&node.name, description.address.parse().ok()?, &[AGENT])
        })
    }

    /// Returns the nodes, and the controllers that have a machine of their own.
    pub fn list_members(members: &Members) -> Vec<Self> {
        let mut hosts: Vec<Host> = members.nodes.iter().filter_map(Host::of_node).collect();
        for controller in &members.controllers {
            let address = controller.address.parse().ok().map(|socket: SocketAddrV4| *socket.ip());
            if let Some(address) = address.filter(|address| hosts.iter().all(|host| host.address != *address))
            {
                hosts.push(Host::new(&controller.name, address, &[CONTROLLER]));
            }
        }
        hosts
    }

    /// Returns whether both are treated as being in one private network. Beyond `may_be_next_to`, this needs
    /// evidence: either both have joined, so that their NAT gateways are known, or their addresses are in the
    /// same /16 subnet.
    pub fn is_next_to(&self, other: &Host) -> bool {
        let shares_subnet = self.address.octets()[..2] == other.address.octets()[..2];
        self.may_be_next_to(other) && (shares_subnet || (self.has_joined && other.has_joined))
    }

    /// Returns whether both may be in one private network: by their site labels, or else because both have
    /// private addresses, and are not known to be behind different NAT gateways.
    fn may_be_next_to(&self, other: &Host) -> bool {
        if let (Some(site), Some(other)) = (&self.site, &other.site) {
            return site == other;
        }
        let may_share_gateway = self.outer == other.outer || !self.has_joined || !other.has_joined;
        is_private(self.address) && is_private(other.address) && may_share_gateway
    }

    /// Returns the ports of `target` that this host uses.
    pub fn list_used_ports(&self, target: &Host) -> Vec<Port> {
        let is_local = self.may_be_next_to(target);
        // A private address in another network cannot be reached, so such a target opens the connection
        // itself. But a target without a NAT gateway is in the controllers' network, and counts as reachable
        // from other private addresses.
        let is_in_controllers_network = target.outer.is_empty();
        let is_reachable = is_local
            || !is_private(target.address)
            || (is_private(self.address) && is_in_controllers_network);
        let are_nodes = self.roles.contains(&AGENT) && target.roles.contains(&AGENT);
        let ports = [
            (CONTROLLER_PORT, target.roles.contains(&CONTROLLER)),
            (REGISTRY_PORT, target.roles.contains(&REGISTRY)),
            (TUNNEL_PORT, are_nodes && is_local),
            (WIREGUARD_PORT, are_nodes && is_reachable),
            (IMAGE_PORT, are_nodes && is_reachable),
        ];
        ports.into_iter().filter(|(_, is_used)| *is_used).map(|(port, _)| port).collect()
    }

    /// Returns the ports that `target` must open for this host, for each address from which this host's
    /// packets may arrive. `client` is the address of this computer, as `target` sees it.
    pub fn list_needs(&self, target: &Host, client: Option<IpAddr>) -> Vec<Need> {
        // The packets keep this host's own address if it is public, or if they stay in a private network.
        let keeps_own_address = !is_private(self.address) || self.may_be_next_to(target);
        let own_address = keeps_own_address.then_some(self.address);
        // Otherwise they have the address of its NAT gateway. If it is unclear which case applies, both get a
        // rule.
        let mut gateways = if self.is_next_to(target) { Vec::new() } else { self.outer.clone() };
        if own_address.is_none() && gateways.is_empty() && !self.has_joined {
            // ssh has reached this host at its private address, so it is behind the same gateway as this
            // computer.
            if let Some(IpAddr::V4(client)) = client {
                gateways.push(client);
            }
        }
        let is_sender_unknown = own_address.is_none() && gateways.is_empty();
        let mut needs = Vec::new();
        for port in self.list_used_ports(target) {
            // The unencrypted tunnel is only used within a private network, so gateways get no rule for it.
            let allowed_gateways = if port == TUNNEL_PORT { &[] } else { &gateways[..] };
            for address in own_address.iter().chain(allowed_gateways) {
                needs.push(Need { source: Source::Machine(*address, self.name.clone()), port });
            }
            // Without an address for the rule, the port is opened for everybody. That is safe only for
            // WireGuard, which does not answer senders without the key of a node.
            if port == WIREGUARD_PORT && is_sender_unknown {
                needs.push(Need { source: Source::Everybody, port });
            }
        }
        needs
    }

    /// Returns the ports that this host must open for this computer, which it sees at the address `client`. A
    /// loopback address needs no rule.
    pub fn list_client_needs(&self, client: IpAddr) -> Vec<Need> {
        let ports = [(CONTROLLER, CONTROLLER_PORT), (CONTROLLER, DOCKER_PORT), (REGISTRY, REGISTRY_PORT)];
        let ports = ports.into_iter().filter(|(role, _)| self.roles.contains(role) && !client.is_loopback());
        ports.map(|(_, port)| Need { source: Source::Client(client), port }).collect()
    }
}

/// Returns whether an address is private, by the same rule as the controllers. Carriers and VPNs use
/// 100.64.0.0/10, and laboratories 198.18.0.0/15.
pub fn is_private(address: Ipv4Addr) -> bool {
    let is_reserved = matches!(address.octets(), [100, 64..=127, ..] | [198, 18..=19, ..]);
    address.is_private() || address.is_loopback() || address.is_link_local() || is_reserved
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `text` has the address, and perhaps the address of a gateway. With `?`, the host has not joined.
    fn create_host(text: &str, roles: &[&'static str]) -> Host {
        let mut addresses = text.split([' ', '?']).filter_map(|word| word.parse().ok());
        let host = Host::new("m", addresses.next().unwrap(), roles);
        Host { outer: addresses.collect(), has_joined: !text.contains('?'), ..host }
    }

    #[test]
    fn each_port_opens_only_for_the_addresses_from_which_it_is_used() {
        for (source, target, expected) in [
            ("10.0.0.2", "10.1.0.1", "10.0.0.2:7400 10.0.0.2:7481 10.0.0.2:7482 10.0.0.2:7483"),
            ("10.0.0.2 192.0.2.2?", "10.0.0.1", "10.0.0.2:7400 10.0.0.2:7481 10.0.0.2:7482 10.0.0.2:7483"),
            ("192.0.2.2?", "192.0.2.1", "192.0.2.2:7400 192.0.2.2:7482 192.0.2.2:7483"),
            ("10.0.0.2 192.0.2.2", "192.0.2.1", "192.0.2.2:7400 192.0.2.2:7482 192.0.2.2:7483"),
            ("10.0.0.2?", "192.0.2.1", "192.0.2.9:7400 192.0.2.9:7482 192.0.2.9:7483"),
            ("10.0.0.2", "192.0.2.1", "Everybody:7482"),
            ("192.0.2.2", "10.0.0.1 192.0.2.1", "192.0.2.2:7400"),
        ] {
            let needs = create_host(source, &[AGENT])
                .list_needs(&create_host(target, &[CONTROLLER, AGENT]), "192.0.2.9".parse().ok());
            let show = |need: &Need| match &need.source {
                Source::Machine(address, _) => format!("{address}:{}", need.port.number),
                other => format!("{other:?}:{}", need.port.number),
            };
            assert_eq!(
                needs.iter().map(show).collect::<Vec<_>>().join(" "),
                expected,
                "{source} to {target}"
            );
        }
    }
}
