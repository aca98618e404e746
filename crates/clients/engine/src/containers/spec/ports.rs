//! Converts the published ports of a container (`docker run -p` and `-P`).
//!
//! A request maps targets, which are ports in the container such as `80/tcp`, to bindings: an address and a
//! port on the node. Both sides can be ranges. The spec has one entry for each pair of a single target and a
//! binding.

use std::collections::BTreeSet;

use wharf_proto::v1;

use crate::{
    containers::request::{Config, HostConfig, PortBinding},
    engine::Scope,
    error::ApiError,
};

/// Largest number of published ports of a container.
const MAX_PORTS: usize = 2000;

/// Returns the ports that the container publishes.
pub(super) fn convert_ports(
    config: &Config,
    host: &HostConfig,
    scope: &Scope,
) -> Result<Vec<v1::Port>, ApiError> {
    let mut ports: Vec<v1::Port> = Vec::new();
    let mut published_targets = BTreeSet::new();
    let too_many = || ApiError::invalid(format!("a container cannot publish more than {MAX_PORTS} ports"));
    for (key, bindings) in &host.port_bindings {
        let targets = parse_targets(key)?;
        // An entry without a binding publishes the port on any free one.
        let any = [PortBinding::default()];
        let bindings = bindings.as_deref().filter(|bindings| !bindings.is_empty()).unwrap_or(&any);
        for (index, (target, protocol)) in targets.iter().enumerate() {
            published_targets.insert((*target, protocol.clone()));
            for binding in bindings {
                let position = Position { index, count: targets.len() };
                let port = publish(*target, protocol, binding, position, scope)?;
                // Clients may send one binding for IPv4 and one for IPv6. Both convert to the same entry.
                if !ports.contains(&port) {
                    ports.push(port);
                }
                if ports.len() > MAX_PORTS {
                    return Err(too_many());
                }
            }
        }
    }
    // `-P` publishes each exposed port that has no binding yet on any free port.
    if host.publish_all_ports {
        for key in config.exposed_ports.iter().flat_map(|ports| ports.keys()) {
            for (target, protocol) in parse_targets(key)? {
                if published_targets.insert((target, protocol.clone())) {
                    let position = Position { index: 0, count: 1 };
                    ports.push(publish(target, &protocol, &PortBinding::default(), position, scope)?);
                }
                if ports.len() > MAX_PORTS {
                    return Err(too_many());
                }
            }
        }
    }
    Ok(ports)
}

/// Position of a target in its range: 8001 in `8000-8009` has the index 1 and the count 10.
#[derive(Clone, Copy)]
struct Position {
    index: usize,
    count: usize,
}

/// Returns the entry that publishes one target with one binding.
fn publish(
    target: u16,
    protocol: &str,
    binding: &PortBinding,
    Position { index, count }: Position,
    scope: &Scope,
) -> Result<v1::Port, ApiError> {
    let text = binding.host_port.as_str();
    let (first, last) = parse_range(text)
        .ok_or_else(|| ApiError::invalid(format!("invalid port specification: {text:?}")))?;
    // `published` is a fixed port on the node, and `among` a range from which a free port is chosen.
    let (published, among) = match (first, last) {
        // Any free port.
        (0, _) => (None, None),
        (first, last) if first == last => (Some(first), None),
        // Ranges of the same size are mapped one to one: `9000-9009:8000-8009` publishes 8001 on 9001.
        (first, last) if usize::from(last - first) + 1 == count => {
            (Some(first.saturating_add(u16::try_from(index).unwrap_or_default())), None)
        }
        (first, last) => (None, Some(v1::PortRange { first: first.into(), last: last.into() })),
    };
    // A wildcard address is dropped: a port without an address is published for both IPv4 and IPv6.
    let host_ip =
        Some(binding.host_ip.as_str()).filter(|address| !matches!(*address, "" | "0.0.0.0" | "::" | "[::]"));
    // The mode `host` publishes the port only on the container's node, and `ingress` on every node. Only the
    // cluster's endpoint uses `ingress`, and only for ports without an address.
    let is_only_on_own_node = host_ip.is_some() || matches!(scope, Scope::Node(_));
    Ok(v1::Port {
        target: target.into(),
        published: published.map(u32::from),
        host_ip: host_ip.map(str::to_owned),
        protocol: protocol.to_owned(),
        mode: if is_only_on_own_node { "host" } else { "ingress" }.to_owned(),
        among,
    })
}

/// Parses `80/tcp`, `53/udp`, `80` or `8000-8010/tcp`. Returns each port of the range with the protocol.
pub(super) fn parse_targets(text: &str) -> Result<Vec<(u16, String)>, ApiError> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    if !matches!(protocol.as_str(), "tcp" | "udp") {
        return Err(ApiError::invalid(format!(
            "port {text}: the protocol {protocol:?} is not supported by Wharf"
        )));
    }
    match parse_range(number) {
        Some((first, last)) if first > 0 => Ok((first..=last).map(|port| (port, protocol.clone())).collect()),
        _ => Err(ApiError::invalid(format!("invalid port specification: {text:?}"))),
    }
}

/// Parses a port or a range of ports. An empty text stands for any port, as 0 does.
fn parse_range(text: &str) -> Option<(u16, u16)> {
    if text.is_empty() {
        return Some((0, 0));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    (first <= last).then_some((first, last))
}
