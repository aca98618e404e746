//! Finds conflicts between the ports that services publish on every node ([`PortMode::Ingress`]).

use super::is_active;
use crate::state::{Rejection, State};
use std::collections::BTreeMap;
use wharf_model::{ContainerSpec, PortMode, PortRange, Protocol, Service, ServiceName};

impl State {
    /// Checks whether a standalone container can publish its ports now. Finds only conflicts with ports that
    /// are published on every node. The container's node finds conflicts on the node itself.
    ///
    /// # Errors
    /// When another service publishes one of the ports, and one of the two publishes it on every node.
    pub fn check_ports(&self, service: &Service) -> Result<(), Rejection> {
        let wanted = [(&service.name, &service.spec.template.container)];
        let keeps_ports = |other: &Service| other.id != service.id;
        check_conflicts(self, wanted.into_iter(), keeps_ports)
    }

    /// Returns whether a service occupies the ports that it publishes. A standalone container does so only
    /// while it runs.
    fn occupies_ports(&self, service: &Service) -> bool {
        !service.is_standalone() || self.tasks_of(service.id).any(|task| is_active(task))
    }
}

/// Returns the numbers of [`list_possible_ports`].
pub(crate) fn list_port_numbers(container: &ContainerSpec) -> impl Iterator<Item = (u16, Protocol)> {
    list_possible_ports(container).map(|(number, protocol, _)| (number, protocol))
}

/// Returns the ports that a container may publish. If each task's node chooses from a range, these are all
/// ports of the range.
fn list_possible_ports(container: &ContainerSpec) -> impl Iterator<Item = (u16, Protocol, PortMode)> {
    container.ports.iter().flat_map(|port| {
        let node_range = if port.mode == PortMode::Host { port.published_range } else { None };
        let range = port.published.map(PortRange::from).or(node_range);
        let numbers = range.into_iter().flat_map(PortRange::numbers);
        numbers.map(|number| (number, port.protocol, port.mode))
    })
}

/// Rejects ports of the services `wanted` that another service also publishes, if one of the two publishes
/// them on every node. `keeps_ports` returns false for existing services whose ports do not count, because
/// the command replaces or removes them.
pub(crate) fn check_conflicts<'a>(
    state: &'a State,
    wanted: impl Iterator<Item = (&'a ServiceName, &'a ContainerSpec)>,
    keeps_ports: impl Fn(&Service) -> bool,
) -> Result<(), Rejection> {
    // First, the ports of `wanted` are checked against each other.
    let mut taken: BTreeMap<(u16, Protocol), (&ServiceName, PortMode)> = BTreeMap::new();
    for (name, container) in wanted {
        for (number, protocol, mode) in list_possible_ports(container) {
            if let Some((other, other_mode)) = taken.insert((number, protocol), (name, mode))
                && (mode == PortMode::Ingress || other_mode == PortMode::Ingress)
            {
                return Err(conflict_error(number, protocol, name, other));
            }
        }
    }
    // A port that another service publishes on every node always conflicts. The state has an index of these
    // ports.
    for ((number, protocol), (name, _)) in &taken {
        let other = state.publishing_service(*number, *protocol).and_then(|id| state.service(id));
        if let Some(other) = other.filter(|other| keeps_ports(other)) {
            return Err(conflict_error(*number, *protocol, name, &other.name));
        }
    }
    // Ports that others publish on single nodes conflict only with the ports that `wanted` publishes on every
    // node.
    taken.retain(|_, (_, mode)| *mode == PortMode::Ingress);
    if taken.is_empty() {
        return Ok(());
    }
    let others = state.services().filter(|other| !other.removing && keeps_ports(other));
    for other in others.filter(|other| state.occupies_ports(other)) {
        for (number, protocol) in list_port_numbers(&other.spec.template.container) {
            if let Some((name, _)) = taken.get(&(number, protocol)) {
                return Err(conflict_error(number, protocol, name, &other.name));
            }
        }
    }
    Ok(())
}

fn conflict_error(number: u16, protocol: Protocol, name: &ServiceName, other: &ServiceName) -> Rejection {
    let protocol = match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    Rejection::Conflict(if name == other {
        format!("service {name} publishes port {number}/{protocol} twice: remove one of them")
    } else {
        format!(
            "services {name} and {other} both publish port {number}/{protocol}, at least one of them on every node: give \
             one of them another port"
        )
    })
}
