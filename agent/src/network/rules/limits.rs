//! Computes the nftables set elements that restrict published ports to allowed source addresses.
//!
//! The elements of all limited ports are computed together, unlike other elements. The kernel rejects ranges
//! that overlap, and two owners can claim one port: a task that is being replaced may still have a port that
//! now belongs to another service.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use wharf_cluster::model::{AddressRange, Protocol};

use super::entries::{Field, Key, Value};
use super::needs::{Inputs, Need};
use crate::network::address::Cidr;
use crate::network::ports::NodePort;
use crate::network::view::ClusterView;

/// Allowed sources by the address of the node (`None` for all), protocol and port.
type Limits = BTreeMap<(Option<Ipv4Addr>, Protocol, u16), Vec<AddressRange>>;

/// Returns the allowed sources of the limited ports that every node publishes.
pub(in crate::network) fn list_ingress_limits(view: &ClusterView) -> BTreeMap<NodePort, Vec<AddressRange>> {
    let mut limits = BTreeMap::new();
    for service in view.services.values() {
        for ((published, protocol), target) in &service.limited_ports {
            limits.extend(
                service.allowed_sources.find_limit(*target).map(|limit| ((*protocol, *published), limit)),
            );
        }
    }
    limits
}

fn collect_limits(inputs: &Inputs) -> Limits {
    // A port that a program of the node keeps, such as its SSH server, is not ours to close.
    let ingress = list_ingress_limits(&inputs.view).into_iter();
    let ingress = ingress.filter(|(port, _)| !inputs.view.taken_ports.contains(port));
    let mut limits: Limits =
        ingress.map(|((protocol, port), limit)| ((None, protocol, port), limit)).collect();
    // These come last, because the port of a task on this node takes precedence.
    for attached in inputs.attached.values() {
        for port in &attached.ports {
            let limit = attached.allowed_sources.find_limit(port.target);
            limits.extend(limit.map(|limit| ((port.host_ip, port.protocol, port.published), limit)));
        }
    }
    limits
}

/// Returns the elements for all limited ports of the node.
pub(super) fn list_needs(inputs: &Inputs) -> Vec<Need> {
    let limits = Vec::from_iter(collect_limits(inputs));
    // Consecutive ports with the same sources share their elements.
    let runs = limits.chunk_by(|((address, protocol, port), limit), (next, next_limit)| {
        let is_next_port = port.checked_add(1).is_some_and(|port| *next == (*address, *protocol, port));
        is_next_port && limit == next_limit
    });
    let mut keys = Vec::new();
    for run in runs {
        let ((address, protocol, first), limit) = &run[0];
        let ((.., last), _) = &run[run.len() - 1];
        let (ports_set, sources_set) = if address.is_some() {
            ("limited_on", "allowed_on")
        } else {
            ("limited_ports", "allowed_sources")
        };
        let create_fields = |rest: &[Field]| -> Vec<Field> {
            let address = address.map(|address| Field::Address(address.into()));
            address.into_iter().chain([Field::Protocol(*protocol)]).chain(rest.iter().copied()).collect()
        };
        keys.extend(
            (*first..=*last).map(|port| Key::new(ports_set, false, &create_fields(&[Field::Port(port)]))),
        );
        // A port on a single address of the node is an IPv4 port, so IPv6 sources do not apply to it.
        for source in limit.iter().filter(|source| address.is_none() || source.first().is_ipv4()) {
            let range = Cidr { address: source.first(), prefix_length: source.prefix_length() };
            let fields = create_fields(&[Field::Ports(*first, *last), Field::Range(range)]);
            keys.push(Key::new(sources_set, range.address.is_ipv6(), &fields));
        }
    }
    keys.into_iter().map(|key| Need::Element(key, Value::Member)).collect()
}
