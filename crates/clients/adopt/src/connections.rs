//! Finds the TCP connections between containers, so that they can be tried again after an adoption.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::api::Container;

/// Word in `extra_hosts` that stands for the machine.
pub const HOST_GATEWAY: &str = "host-gateway";
/// From here on, the kernel chooses ports for programs that ask for any, so the next start has others.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// TCP sockets in the network namespace of a running container.
pub struct Sockets<'a> {
    /// The container that owns the namespace.
    pub container: &'a Container,
    /// Ports at which it listens.
    pub listening: BTreeSet<u16>,
    /// Own and remote address of each connection that is open, or was a moment ago.
    pub connected: Vec<(SocketAddr, SocketAddr)>,
}

/// Way in which a client finds the address of its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lookup {
    /// It follows the server to its new address.
    Name,
    /// It has the address in its settings.
    Address,
    /// It has a name for `host-gateway`.
    HostGateway,
}

/// Connection from a container to another one, or to a port of the machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection<'a> {
    /// Id of the client.
    pub source: &'a str,
    /// Id of the container that has the address or publishes the port; `None` for a program of the machine.
    pub target: Option<&'a str>,
    /// Address to which the client has connected.
    pub address: SocketAddr,
    /// True if that is an address of the machine.
    pub is_through_machine: bool,
    /// Way in which the client has found it.
    pub lookup: Lookup,
}

/// Returns whether a container has a name for `host-gateway`.
#[must_use]
pub fn uses_host_gateway(container: &Container) -> bool {
    container.host_config.extra_hosts.iter().any(|entry| entry.ends_with(HOST_GATEWAY))
}

/// Returns the connections of containers to each other and to the gateways of their networks. `host_gateway`
/// is the gateway of Docker's default bridge.
#[must_use]
pub fn find_connections<'a>(all: &[Sockets<'a>], host_gateway: Option<Ipv4Addr>) -> BTreeSet<Connection<'a>> {
    let containers = Vec::from_iter(all.iter().map(|sockets| sockets.container));
    let find_owner = |address: SocketAddr| {
        let address = address.ip().to_canonical().to_string();
        let has = |it: &&Container| it.network_settings.networks.values().any(|it| it.ip_address == address);
        containers.iter().copied().find(has)
    };
    let mut connections = BTreeSet::new();
    for sockets in all {
        for (own, remote) in sockets.connected.iter().copied() {
            // Only the side that has closed a connection remembers it, so both count.
            let (client, server) = if sockets.listening.contains(&own.port()) {
                (find_owner(remote), own)
            } else {
                (Some(sockets.container), remote)
            };
            let Some(client) = client else { continue };
            let address = SocketAddr::new(server.ip().to_canonical(), server.port());
            connections.extend(match find_owner(address) {
                Some(target) => connect_directly(client, target, address),
                None => connect_through_machine(client, &containers, address, host_gateway),
            });
        }
    }
    connections
}

fn connect_directly<'a>(
    client: &'a Container,
    target: &'a Container,
    address: SocketAddr,
) -> Option<Connection<'a>> {
    let is_declared = target.config.exposed_ports.contains_key(&format!("{}/tcp", address.port()));
    if client.id == target.id || (address.port() >= FIRST_EPHEMERAL_PORT && !is_declared) {
        return None;
    }
    let text = address.ip().to_string();
    let values = client.config.env.iter().chain(&client.config.cmd).chain(&client.host_config.extra_hosts);
    let mut words = values.flat_map(|value| value.split(|next: char| !next.is_ascii_digit() && next != '.'));
    let lookup = if words.any(|word| word == text) { Lookup::Address } else { Lookup::Name };
    Some(Connection {
        source: &client.id,
        target: Some(&target.id),
        address,
        is_through_machine: false,
        lookup,
    })
}

fn connect_through_machine<'a>(
    client: &'a Container,
    containers: &[&'a Container],
    address: SocketAddr,
    host_gateway: Option<Ipv4Addr>,
) -> Option<Connection<'a>> {
    let (text, port) = (address.ip().to_string(), address.port().to_string());
    let is_host_gateway = host_gateway.map(IpAddr::from) == Some(address.ip());
    let is_gateway =
        is_host_gateway || client.network_settings.networks.values().any(|it| it.gateway == text);
    let publishes = |container: &&Container| {
        let mut bindings = container.network_settings.ports.values().flatten();
        bindings
            .any(|it| it.host_port == port && (it.host_ip == text || (is_gateway && it.host_ip == "0.0.0.0")))
    };
    let target = containers.iter().copied().find(publishes).map(|container| container.id.as_str());
    let is_lasting = target.is_some() || (is_gateway && address.port() < FIRST_EPHEMERAL_PORT);
    let lookup =
        if is_host_gateway && uses_host_gateway(client) { Lookup::HostGateway } else { Lookup::Address };
    (is_lasting && !address.ip().is_loopback()).then_some(Connection {
        source: &client.id,
        target,
        address,
        is_through_machine: true,
        lookup,
    })
}
