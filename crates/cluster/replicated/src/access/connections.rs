//! Protects against server-side request forgery: decides which servers a non-admin user may make a controller
//! call.
//!
//! A controller reaches more than containers do: its own machine, the services of its hosting company, and
//! perhaps other networks. So each server needs a permit such as `connect:example.org`. `check_connection`
//! checks the name of the server, and returns a `Reach`, against which the caller checks the resolved
//! addresses.

use super::{Action, Privilege, Refusal, Rights, list_metadata_services};
use crate::state::State;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use wharf_model::Permit;
use wharf_units::CommandLine;

/// Kind of the permit.
pub(super) const CONNECT: &str = "connect";

/// IPv4 networks that are not part of the internet, with the lengths of their prefixes.
const SPECIAL_NETWORKS: [([u8; 4], u32); 10] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([224, 0, 0, 0], 3),
];

/// Addresses to which the name of an allowed server may resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Public addresses, except the addresses of the cluster's machines. Wildcard permits allow only these,
    /// because a wildcard also matches names whose DNS records the user controls.
    Public,
    /// All addresses.
    Any,
}

impl Reach {
    /// Returns whether a controller may connect to an address.
    #[must_use]
    pub fn includes(self, state: &State, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self == Reach::Any || (is_public(address) && !is_of_cluster(state, address))
    }
}

/// Checks that a user may make a controller connect to a server, and returns the widest reach that a permit
/// allows. If `stack` is `None`, the permits of all stacks in which the user may deploy count.
///
/// # Errors
/// When the user lacks the role `deploy`, or no permit allows the server.
pub fn check_connection(
    state: &State,
    rights: &Rights,
    stack: Option<&str>,
    host: &str,
    port: u16,
) -> Result<Reach, Refusal> {
    if rights.is_admin() {
        return Ok(Reach::Any);
    }
    match stack {
        Some(stack) => rights.check(Action::Deploy, stack)?,
        None => rights.check_anywhere(Action::Deploy)?,
    }
    let applies = |permit: &&Permit| match stack {
        Some(stack) => permit.stacks.matches(stack),
        None => rights.list_patterns(Action::Deploy).any(|pattern| pattern.overlaps(&permit.stacks)),
    };
    let entries = state.permits().filter(applies).flat_map(|permit| &permit.allowed);
    entries.filter_map(|entry| find_reach(entry, host, port)).max().ok_or_else(|| {
        let advice = suggest_connection_permit(rights, stack, host, port);
        Refusal::new(format!("no permit lets you make a controller call this server; {advice}"))
    })
}

/// Returns the end of an error, with the command that allows a server at any address.
#[must_use]
pub fn suggest_connection_permit(rights: &Rights, stack: Option<&str>, host: &str, port: u16) -> String {
    let first_own_pattern = || rights.list_patterns(Action::Deploy).next().map(ToString::to_string);
    let stacks = stack.map(str::to_owned).or_else(first_own_pattern).unwrap_or_else(|| "STACK".to_owned());
    let host = normalize_host(host);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let privilege = Privilege::new(CONNECT, format!("{host}:{port}"));
    let command = CommandLine::wharf(["permit", "add", &stacks, &privilege.to_string()]);
    format!("an admin can allow it: {command}")
}

/// Returns what an entry of a permit allows for a server; `None` if it does not match.
fn find_reach(entry: &str, host: &str, port: u16) -> Option<Reach> {
    // The permit `all` acts like the wildcard `connect:*`.
    if entry == "all" {
        return Some(Reach::Public);
    }
    let (allowed, allowed_port) = parse_server(entry.strip_prefix(CONNECT)?.strip_prefix(':')?)?;
    if allowed_port.is_some_and(|allowed| allowed != port) {
        return None;
    }
    let host = normalize_host(host);
    match allowed.strip_prefix('*') {
        // The ending is `.example.org` for `*.example.org`, and empty for `*`.
        Some(ending) => host.ends_with(ending).then_some(Reach::Public),
        None => (allowed == host).then_some(Reach::Any),
    }
}

/// Parses `HOST[:PORT]`. The host is a name, an address, `*.DOMAIN` or `*`.
pub(super) fn parse_server(text: &str) -> Option<(String, Option<u16>)> {
    // In `[::1]`, the last colon is part of the address, and does not begin a port.
    let is_ipv6_without_port = text.ends_with(']');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_ipv6_without_port => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<IpAddr>().is_ok(),
        None => {
            let name = host.strip_prefix("*.").unwrap_or(host);
            let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
            host == "*" || (!name.trim_matches('.').is_empty() && name.chars().all(is_plain))
        }
    };
    is_valid.then(|| (normalize_host(host), port))
}

/// Returns the form in which hosts are compared: `Example.org.` becomes `example.org`, and `[::0:1]` becomes
/// `::1`.
fn normalize_host(host: &str) -> String {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    host.parse::<IpAddr>().map_or_else(|_| host.to_ascii_lowercase(), |address| address.to_string())
}

/// Returns whether an address can be reached from the internet.
pub fn is_public(address: IpAddr) -> bool {
    if list_metadata_services().any(|service| service.addresses.contains(address)) {
        return false;
    }
    match address {
        IpAddr::V4(address) => !SPECIAL_NETWORKS.iter().any(|(network, length)| {
            // The address is in the network if their first `length` bits are equal.
            (address.to_bits() ^ Ipv4Addr::from(*network).to_bits()) >> (32 - length) == 0
        }),
        IpAddr::V6(address) => {
            let [first, second, ..] = address.segments();
            // 2000::/3 has the global addresses.
            let is_global = first >> 13 == 1;
            // 6to4 and Teredo addresses contain an IPv4 address, which may be private, so they are excluded.
            let is_6to4 = first == 0x2002;
            let is_teredo = (first, second) == (0x2001, 0);
            is_global && !is_6to4 && !is_teredo
        }
    }
}

/// Returns whether an address belongs to a machine of the cluster. Firewalls often let these machines reach
/// all ports of each other.
fn is_of_cluster(state: &State, address: IpAddr) -> bool {
    let of_nodes = state.nodes().flat_map(|node| {
        let description = &node.description;
        [&description.address, &description.translated_address].into_iter().chain(&description.addresses)
    });
    of_nodes.filter_map(|text| text.parse::<IpAddr>().ok()).any(|own| own == address)
        || state
            .controllers()
            .filter_map(|controller| controller.address.parse::<SocketAddr>().ok())
            .any(|own| own.ip() == address)
}
