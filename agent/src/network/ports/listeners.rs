//! Finds the ports on which processes of the node listen, in the kernel's socket tables. A failed `bind` is
//! not a reliable sign: it also fails for sockets that do not conflict with a published port, and processes
//! may share a port.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};

use wharf_model::Protocol;

use super::{DNS_PORT, NodePort, OWN_DNS_PORT, Socket, protocol_name};

/// Returns the ports on which a process listens that would lose connections if the port was published.
/// `gateway` is the address of the node's DNS server, whose sockets are ignored.
pub(in crate::network) fn list_listening_ports(gateway: Ipv4Addr) -> BTreeSet<NodePort> {
    let mut ports = BTreeSet::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        for family in ["", "6"] {
            // A kernel without IPv6 has no table for it.
            let path = format!("/proc/thread-self/net/{}{family}", protocol_name(protocol));
            let Ok(table) = File::open(path) else { continue };
            let lines = BufReader::new(table).lines().map_while(Result::ok);
            ports.extend(read_table(lines, protocol, gateway).map(|port| (protocol, port)));
        }
    }
    ports
}

/// Returns the TCP ports at which other machines reach the network namespace of a process.
pub(crate) fn list_process_ports(pid: i32) -> BTreeSet<u16> {
    let tables =
        ["tcp", "tcp6"].into_iter().filter_map(|name| File::open(format!("/proc/{pid}/net/{name}")).ok());
    let lines = tables.map(|table| BufReader::new(table).lines().map_while(Result::ok));
    let addresses = lines.flat_map(|lines| read_listeners(lines, Protocol::Tcp));
    addresses.filter(|address| !address.ip().is_loopback()).map(|address| address.port()).collect()
}

/// Returns the listening ports in a table, as far as publishing them would redirect their traffic.
fn read_table(
    lines: impl Iterator<Item = String>,
    protocol: Protocol,
    gateway: Ipv4Addr,
) -> impl Iterator<Item = u16> {
    let redirected = read_listeners(lines, protocol).filter(move |address| is_redirected(*address, gateway));
    redirected.map(|address| address.port())
}

/// Returns the addresses of the listening sockets in a table such as `/proc/net/tcp`.
fn read_listeners(
    lines: impl Iterator<Item = String>,
    protocol: Protocol,
) -> impl Iterator<Item = SocketAddr> {
    let is_tcp = protocol == Protocol::Tcp;
    let listening_state = if is_tcp { Socket::LISTENING } else { Socket::UNCONNECTED };
    let sockets = lines.filter_map(move |line| {
        Socket::parse(&line).map(|socket| (socket.local, socket.state == listening_state))
    });
    sockets
        // The kernel lists listening TCP sockets first, so stop at the first connection. There can be very
        // many.
        .take_while(move |(_, is_listening)| *is_listening || !is_tcp)
        .filter_map(|(address, is_listening)| is_listening.then_some(address))
}

/// Returns whether the rules of a published port apply to an address (`published_ports` in `rules/table.rs`).
/// They spare loopback addresses other than 127.0.0.1, such as the address of systemd-resolved.
fn is_redirected(address: SocketAddr, gateway: Ipv4Addr) -> bool {
    let is_spared = address.ip().is_loopback() && address.ip() != Ipv4Addr::LOCALHOST;
    let is_dns_server = address.ip() == gateway && [DNS_PORT, OWN_DNS_PORT].contains(&address.port());
    !is_spared && !is_dns_server
}
