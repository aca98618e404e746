//! Parses `ports` in the long form. `normalise` has expanded short forms such as `8080:80` before.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use wharf_model::{PortMode, PortRange, Protocol, keywords::Keyword};

use super::field::{Field, Object};
use crate::model::{Port, parse_port_range};
use crate::report::Report;

/// Use of a published port.
#[derive(PartialEq, Eq)]
struct Listener {
    /// Address of the node. `None` means all addresses.
    host_ip: Option<IpAddr>,
    /// Port of the container.
    target: u16,
}

impl Listener {
    fn shares_address_with(&self, other: &Listener) -> bool {
        self.host_ip == other.host_ip || self.host_ip.is_none() || other.host_ip.is_none()
    }
}

/// Parses the ports of a service. Duplicates are dropped. It is an error to publish one port of the node
/// twice on overlapping addresses.
pub(super) fn parse_ports(field: &Field<'_>, report: &mut Report) -> Vec<Port> {
    let mut ports: Vec<Port> = Vec::new();
    // Ports that are published on any free port, or on a free one of a range. They cannot conflict with each
    // other.
    let mut without_fixed_port = BTreeSet::new();
    // Listeners by published port.
    let mut listeners: BTreeMap<(u16, Protocol), Vec<Listener>> = BTreeMap::new();
    for item in field.parse_items(report) {
        let Some(port) = item.parse_object(report).and_then(|object| parse_port(&item, &object, report))
        else {
            continue;
        };
        let Some(published) = port.published.and_then(PortRange::single) else {
            if without_fixed_port.insert(port.clone()) {
                ports.push(port);
            }
            continue;
        };
        let port_listeners = listeners.entry((published, port.protocol)).or_default();
        let listener = Listener { host_ip: port.host_ip, target: port.target };
        if port_listeners.contains(&listener) {
            continue;
        }
        if let Some(Listener { target, .. }) =
            port_listeners.iter().find(|other| other.shares_address_with(&listener))
        {
            let message = format!("the port {published} is already published for the target {target}");
            item.error(report, message);
            continue;
        }
        port_listeners.push(listener);
        ports.push(port);
    }
    ports
}

/// Address or port of the node on which a container's port is published.
#[derive(Clone, Copy)]
enum Binding<T> {
    /// All addresses, or any free port.
    Any,
    Only(T),
}

impl<T> Binding<T> {
    fn into_option(self) -> Option<T> {
        match self {
            Binding::Any => None,
            Binding::Only(value) => Some(value),
        }
    }
}

/// Parses one port. Returns `None` if the port is left out, after an error or a warning.
fn parse_port(item: &Field<'_>, object: &Object<'_>, report: &mut Report) -> Option<Port> {
    let Some(target) = object.field("target") else {
        return item.reject(report, "the key target is missing");
    };
    let target = target.parse_integer(report, 1..=65_535).and_then(|number| u16::try_from(number).ok());
    // All keys are parsed before the first `?`, so that each error is reported. `None` means that the port is
    // left out.
    let published = match object.field("published") {
        Some(field) => parse_published(&field, report),
        None => Some(Binding::Any),
    };
    let protocol = match object.field("protocol") {
        Some(field) => parse_protocol(&field, report),
        None => Some(Protocol::Tcp),
    };
    let host_ip = match object.field("host_ip") {
        Some(field) => parse_host_ip(&field, report),
        None => Some(Binding::Any),
    };
    if let Some(Binding::Only(IpAddr::V6(address))) = host_ip {
        let path = item.path();
        if address.is_loopback() {
            let message =
                format!("{path}: is not published, because containers cannot be reached through ::1");
            report.warn(item.pos(), message, Some("publish on 127.0.0.1".to_owned()));
        } else {
            let hint = "remove host_ip to publish on all addresses of a node";
            item.error_hint(report, "only an IPv4 address can be selected", hint);
        }
        return None;
    }
    let mode = parse_publish_mode(object, host_ip.and_then(Binding::into_option), report);
    Some(Port {
        name: object.field("name").and_then(|field| field.parse_text(report)),
        mode: mode?,
        host_ip: host_ip?.into_option(),
        target: target?,
        published: published?.into_option(),
        protocol: protocol?,
    })
}

/// Parses the publish mode. With an address, the port is published only on the task's node.
fn parse_publish_mode(object: &Object<'_>, host_ip: Option<IpAddr>, report: &mut Report) -> Option<PortMode> {
    let Some(field) = object.field("mode") else {
        return Some(if host_ip.is_some() { PortMode::Host } else { PortMode::Ingress });
    };
    let mode = field.parse_choice(report, &[("ingress", PortMode::Ingress), ("host", PortMode::Host)])?;
    // `docker compose config` prints `mode: ingress` for every port, even with an address. So this
    // combination is not an error, and the address decides.
    if host_ip.is_some() {
        return Some(PortMode::Host);
    }
    Some(mode)
}

/// Parses the published port or range. 0 and an empty string mean any free port. Returns `None` after
/// an error.
fn parse_published(field: &Field<'_>, report: &mut Report) -> Option<Binding<PortRange>> {
    let text = field.parse_text(report)?;
    if text.is_empty() {
        return Some(Binding::Any);
    }
    match parse_port_range(&text) {
        Ok(PortRange { last: 0, .. }) => Some(Binding::Any),
        Ok(PortRange { first: 0, .. }) => field.reject(report, "port 0 cannot be published"),
        Ok(range) => Some(Binding::Only(range)),
        Err(problem) => field.reject(report, problem),
    }
}

fn parse_protocol(field: &Field<'_>, report: &mut Report) -> Option<Protocol> {
    let text = field.parse_text(report)?;
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => {
            field.warn(report, "is not published", "nodes publish only TCP and UDP ports");
            None
        }
        _ => field.parse_choice(report, Protocol::KEYWORDS),
    }
}

/// Parses the address on which a port is published. Returns `None` after an error.
fn parse_host_ip(field: &Field<'_>, report: &mut Report) -> Option<Binding<IpAddr>> {
    let text = field.parse_text(report)?;
    if text.is_empty() {
        return Some(Binding::Any);
    }
    match text.parse::<IpAddr>() {
        // The unspecified address means all addresses, like an absent one.
        Ok(address) if address.is_unspecified() => Some(Binding::Any),
        Ok(address) => Some(Binding::Only(address)),
        Err(_) => field.reject(report, format_args!("{text:?} is not an IP address")),
    }
}
