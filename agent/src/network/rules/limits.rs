//! Computes the nftables set elements that restrict published ports to allowed source addresses.
//!
//! The elements of all limited ports are computed together, unlike other elements. The kernel rejects ranges
//! that overlap, and two owners can claim one port: a task that is being replaced may still have a port that
//! now belongs to another service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use wharf_model::{AddressRange, Protocol};

use super::entries::{Field, Key, Value};
use super::needs::{Inputs, Need};
use crate::network::address::Cidr;
use crate::network::ports::NodePort;
use crate::network::view::ClusterView;

/// Published port that only some source addresses may reach. In the derived order, ports that differ only in
/// their number follow each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LimitedPort {
    /// Address of the node on which the port is published, or `None` for all addresses.
    host_ip: Option<Ipv4Addr>,
    protocol: Protocol,
    number: u16,
}

impl LimitedPort {
    /// Returns whether `next` is the same except that its number is one higher.
    fn is_followed_by(self, next: LimitedPort) -> bool {
        self.number.checked_add(1).is_some_and(|number| next == LimitedPort { number, ..self })
    }
}

/// Returns the allowed sources of the limited ports that every node publishes.
pub(in crate::network) fn list_ingress_limits(view: &ClusterView) -> BTreeMap<NodePort, Vec<AddressRange>> {
    let mut limits = BTreeMap::new();
    for service in view.services.values() {
        for ((published, protocol), target) in &service.limited_ports {
            if let Some(sources) = service.allowed_sources.find_limit(*target) {
                limits.insert((*protocol, *published), sources);
            }
        }
    }
    limits
}

/// Returns the allowed sources of each limited port of this node.
fn collect_limits(inputs: &Inputs) -> BTreeMap<LimitedPort, Vec<AddressRange>> {
    let mut limits = BTreeMap::new();
    for ((protocol, number), sources) in list_ingress_limits(&inputs.view) {
        // Another process of the node, such as its SSH server, listens on a taken port. The service's limit
        // must not lock out that process's clients.
        if !inputs.view.taken_ports.contains(&(protocol, number)) {
            limits.insert(LimitedPort { host_ip: None, protocol, number }, sources);
        }
    }
    // The ports that tasks publish on this node alone come last, because they take precedence.
    for attached in inputs.attached.values() {
        for port in &attached.ports {
            if let Some(sources) = attached.allowed_sources.find_limit(port.target) {
                let port =
                    LimitedPort { host_ip: port.host_ip, protocol: port.protocol, number: port.published };
                limits.insert(port, sources);
            }
        }
    }
    limits
}

/// Returns the ports that are open only to the cluster's machines. The connections of another node's
/// containers have that node's address, but those of this node's containers have their own.
fn list_private_ports(inputs: &Inputs) -> BTreeSet<NodePort> {
    let mut ports = BTreeSet::new();
    for service in inputs.view.services.values() {
        let limited = service.limited_ports.iter();
        let private = limited.filter(|(_, target)| service.allowed_sources.is_private(**target));
        ports.extend(private.map(|((number, protocol), _)| (*protocol, *number)));
    }
    for attached in inputs.attached.values() {
        let private = attached.ports.iter().filter(|port| attached.allowed_sources.is_private(port.target));
        ports.extend(private.map(|port| (port.protocol, port.published)));
    }
    ports
}

/// Returns the elements for all limited ports of the node.
pub(super) fn list_needs(inputs: &Inputs) -> Vec<Need> {
    let limits = Vec::from_iter(collect_limits(inputs));
    // Consecutive ports with the same sources form a group, which needs only one element for each source.
    let groups = limits.chunk_by(|(port, sources), (next_port, next_sources)| {
        port.is_followed_by(*next_port) && sources == next_sources
    });
    let mut keys = Vec::new();
    for group in groups {
        let (first, sources) = &group[0];
        let (last, _) = &group[group.len() - 1];
        keys.extend(list_keys(*first, last.number, sources));
    }
    for (protocol, number) in list_private_ports(inputs) {
        let fields = vec![Field::Protocol(protocol), Field::Port(number)];
        keys.push(Key { set: "private_ports", ipv6: false, fields });
    }
    keys.into_iter().map(|key| Need::Element(key, Value::Member)).collect()
}

/// Returns the keys for the ports from `first` to `last_number`, which allow the same sources. For example,
/// for the TCP ports 80 and 81 on all addresses, with the source 10.0.0.0/8:
///
/// ```text
/// limited_ports:    tcp . 80, tcp . 81
/// allowed_sources:  tcp . 80-81 . 10.0.0.0/8
/// ```
///
/// Ports on a single address of the node use two other sets, whose keys begin with that address.
fn list_keys(first: LimitedPort, last_number: u16, sources: &[AddressRange]) -> Vec<Key> {
    let protocol = Field::Protocol(first.protocol);
    let (ports_set, sources_set, key_prefix) = match first.host_ip {
        Some(host_ip) => ("limited_on", "allowed_on", vec![Field::Address(host_ip.into()), protocol]),
        None => ("limited_ports", "allowed_sources", vec![protocol]),
    };
    let mut keys = Vec::new();
    for number in first.number..=last_number {
        let mut fields = key_prefix.clone();
        fields.push(Field::Port(number));
        // The sets of ports have no separate variant for IPv6.
        keys.push(Key { set: ports_set, ipv6: false, fields });
    }
    for source in sources {
        let range = Cidr { address: source.first(), prefix_length: source.prefix_length() };
        let ipv6 = range.address.is_ipv6();
        // A port on a single address of the node is an IPv4 port, so IPv6 sources do not apply to it.
        if ipv6 && first.host_ip.is_some() {
            continue;
        }
        let mut fields = key_prefix.clone();
        fields.extend([Field::Ports(first.number, last_number), Field::Range(range)]);
        keys.push(Key { set: sources_set, ipv6, fields });
    }
    keys
}
