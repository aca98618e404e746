//! Assigns the numbers of the ports that services publish on every node.

use crate::{
    replay,
    state::{Rejection, State, networks::ports::list_port_numbers},
};
use std::collections::BTreeSet;
use wharf_model::{ContainerSpec, Port, PortMode, PortRange, ServiceName};

/// Range for published ports whose number the user did not choose, as in Docker and Kubernetes.
const DYNAMIC_PORTS: PortRange = PortRange { first: 30_000, last: 32_767 };
/// Like `DYNAMIC_PORTS`, but for standalone containers. The range is larger, because a cluster may have many
/// of them. The part above `DYNAMIC_PORTS` is used last, because nodes use it for outgoing connections.
const DYNAMIC_CONTAINER_PORTS: PortRange = PortRange { first: 30_000, last: 60_999 };

/// Numbers that a port does not get, unless the user has chosen them or a range that contains them.
pub(crate) struct AvoidedNumbers<'a> {
    pub(crate) as_new: &'a [u16],
    /// Such a port needs no permit, so it must not inherit the number that an admin's spec had either.
    pub(crate) as_old: &'a [u16],
}

/// Assigns numbers to ports that are published on every node, if the user did not choose them. A service
/// keeps the numbers that it had. `wanted` contains the services that the command creates or updates.
pub(crate) fn assign_numbers<'a>(
    state: &State,
    wanted: impl Iterator<Item = (ServiceName, &'a mut ContainerSpec)>,
) -> Result<(), Rejection> {
    // Whoever has a port of the proxies gets the requests for all routes.
    let options = &state.proxy_settings().options;
    let of_proxies = [options.http_port, options.https_port];
    let avoided = replay::port_numbers::lower(
        AvoidedNumbers { as_new: &of_proxies, as_old: &of_proxies },
        state.level(),
    );
    let mut used_numbers = BTreeSet::new();
    let mut unassigned = Vec::new();
    // First, each service gets its old numbers again.
    for (name, container) in wanted {
        let dynamic_ports = if container.is_standalone() { DYNAMIC_CONTAINER_PORTS } else { DYNAMIC_PORTS };
        let allowed_range = |port: &Port| port.published_range.unwrap_or(dynamic_ports);
        reuse_old_numbers(state, &name, container, dynamic_ports, avoided.as_old);
        used_numbers.extend(list_port_numbers(container));
        let without_number = container.ports.iter_mut().filter(|port| needs_number(port));
        unassigned.extend(without_number.map(|port| (allowed_range(port), port)));
    }
    if unassigned.is_empty() {
        return Ok(());
    }
    // Ports without an old number get a free one, now that all used numbers are known.
    used_numbers
        .extend(state.services().flat_map(|service| list_port_numbers(&service.spec.template.container)));
    for (range, port) in unassigned {
        let mut numbers = range
            .numbers()
            .filter(|number| port.published_range.is_some() || !avoided.as_new.contains(number));
        // `insert` returns true for a number that was free, and marks it as used.
        let free_number = numbers.find(|number| used_numbers.insert((*number, port.protocol)));
        port.published = Some(free_number.ok_or_else(|| {
            Rejection::Precondition(format!("no port of {range} is free: choose another range"))
        })?);
    }
    Ok(())
}

/// Returns whether a port is published on every node, and has no number there yet.
fn needs_number(port: &Port) -> bool {
    port.mode == PortMode::Ingress && port.published.is_none()
}

/// Gives the ports of `container` without a number the numbers that the service `name` has for them now. A
/// number must be in the port's own range, or else in `dynamic_ports` and not `avoided`.
fn reuse_old_numbers(
    state: &State,
    name: &ServiceName,
    container: &mut ContainerSpec,
    dynamic_ports: PortRange,
    avoided: &[u16],
) {
    let Some(existing) = state.service_named(name) else { return };
    // A number that the user has now chosen for a port cannot be reused for another port.
    let chosen_numbers: BTreeSet<_> = list_port_numbers(container).collect();
    let old_ports = existing.spec.template.container.ports.iter();
    let mut reusable: Vec<(&Port, u16)> = old_ports
        .filter(|port| port.mode == PortMode::Ingress)
        .filter_map(|port| Some((port, port.published?)))
        .filter(|(port, number)| !chosen_numbers.contains(&(*number, port.protocol)))
        .collect();
    for port in container.ports.iter_mut().filter(|port| needs_number(port)) {
        let allowed_range = port.published_range.unwrap_or(dynamic_ports);
        let is_same_port = |(old, number): &(&Port, u16)| {
            old.target == port.target
                && old.protocol == port.protocol
                && allowed_range.numbers().contains(number)
                && (port.published_range.is_some() || !avoided.contains(number))
        };
        if let Some(index) = reusable.iter().position(is_same_port) {
            let (_, number) = reusable.remove(index);
            port.published = Some(number);
        }
    }
}
