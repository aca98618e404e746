//! Finds the ports on which processes of the node listen, in the kernel's socket tables. A failed `bind` is
//! not a reliable sign: it also fails for sockets that do not conflict with a published port, and processes
//! may share a port.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use wharf_cluster::model::Protocol;

use super::{DNS_PORT, NodePort, OWN_DNS_PORT, protocol_name};

/// State of a TCP socket that listens (`TCP_LISTEN`).
const LISTENING: &str = "0A";
/// State of a UDP socket without a peer (`TCP_CLOSE`).
const UNCONNECTED: &str = "07";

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

/// Returns the addresses of the listening sockets in a table such as `/proc/net/tcp`, which looks like this:
///
/// ```text
/// sl  local_address rem_address   st ...
///  0: 0100007F:0016 00000000:0000 0A ...
/// ```
fn read_listeners(
    lines: impl Iterator<Item = String>,
    protocol: Protocol,
) -> impl Iterator<Item = SocketAddr> {
    let is_tcp = protocol == Protocol::Tcp;
    let listening_state = if is_tcp { LISTENING } else { UNCONNECTED };
    let sockets = lines.skip(1).filter_map(move |line| {
        let mut fields = line.split_whitespace();
        let _number = fields.next()?;
        let local_address = parse_address(fields.next()?)?;
        let _remote_address = fields.next()?;
        let is_listening = fields.next()? == listening_state;
        Some((local_address, is_listening))
    });
    sockets
        // The kernel lists listening TCP sockets first, so stop at the first connection. There can be very
        // many.
        .take_while(move |(_, is_listening)| *is_listening || !is_tcp)
        .filter_map(|(address, is_listening)| is_listening.then_some(address))
}

/// Parses an address and a port in hexadecimal. The address consists of 32-bit words in the machine's byte
/// order, so `0100007F:0016` is 127.0.0.1:22 on a little-endian machine.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

/// Returns whether the rules of a published port apply to an address (`published_ports` in `rules/table.rs`).
/// They spare loopback addresses other than 127.0.0.1, such as the address of systemd-resolved.
fn is_redirected(address: SocketAddr, gateway: Ipv4Addr) -> bool {
    let is_spared = address.ip().is_loopback() && address.ip() != Ipv4Addr::LOCALHOST;
    let is_dns_server = address.ip() == gateway && [DNS_PORT, OWN_DNS_PORT].contains(&address.port());
    !is_spared && !is_dns_server
}
