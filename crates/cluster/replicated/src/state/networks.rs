//! Networks of the cluster: queries about their members and addresses, the events that change them, and the
//! index of the ports that services publish on every node.
//!
//! A network has one subnet, of which each node gets a part for the addresses of its tasks. Each member
//! service has one reserved address: its virtual IP or, for a standalone container, the fixed address that
//! the user chose.

pub(super) mod bridges;
mod own_addresses;
pub(crate) mod ports;

use super::{
    ReconcileQueue, Rejection, State,
    domain::{Domain, get_mut},
    history::Content,
};
use crate::event::Event;
use imbl::OrdMap;
use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};
use wharf_model::{
    Network, NetworkDriver, PortMode, Protocol, Service, ServiceName, ServiceSpec, Subnet, Task,
    find_network_owner,
    ids::{NodeId, ServiceId, Timestamp},
    local_name::local_name,
};

impl State {
    /// Returns the networks, by name.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values()
    }

    /// Returns a network.
    #[must_use]
    pub fn network(&self, name: &str) -> Option<&Arc<Network>> {
        self.networks.get(name)
    }

    /// Returns the services with a live task in a network, or with the network in their current template.
    #[must_use]
    pub fn services_using_network(&self, name: &str) -> BTreeSet<ServiceName> {
        let mut users =
            self.services_using(|template| template.container.network_names().any(|network| network == name));
        let members = self.network(name).into_iter().flat_map(|network| network.services.keys());
        let has_connected_task = |service: &&Arc<Service>| {
            let mut tasks = self.tasks_of(service.id).filter(|task| !task.is_final());
            // `connections` has the changes by `docker network connect` and `disconnect`. An entry with
            // `None` is a network that the task has left.
            tasks.any(|task| matches!(task.connections.get(name), Some(Some(_))))
        };
        let connected_services = members.filter_map(|id| self.service(*id)).filter(has_connected_task);
        users.extend(connected_services.map(|service| service.name.clone()));
        users
    }

    /// Returns whether a service is in a network. After an update that leaves the network, it is there until
    /// its last task there has ended. Its address stays reserved for a rollback.
    #[must_use]
    pub fn is_in_network(&self, service: &Service, name: &str) -> bool {
        let has_network = |task: &Arc<Task>| {
            let template = self.template_of(task);
            template.is_some_and(|template| task.network_names(&template.container).any(|used| used == name))
        };
        service.spec.template.container.network_names().any(|network| network == name)
            || self.tasks_of(service.id).filter(|task| !task.is_final()).any(has_network)
    }

    /// Returns whether a service is a standalone container whose program does not run.
    pub fn is_stopped_container(&self, service: &Service) -> bool {
        service.is_standalone() && !self.tasks_of(service.id).any(|task| is_active(task))
    }

    /// Returns whether a task is in a network that exists. A network may have been removed while the task's
    /// container was stopped, and another network may have its name now.
    #[must_use]
    pub fn is_network_available(&self, task: &Task, network: &str) -> bool {
        self.network(network).is_some_and(|network| network.services.contains_key(&task.service))
    }

    /// Returns the fixed address that a container of `service` has itself in a network, and its node, if the
    /// other nodes need a route to that address.
    ///
    /// Returns `None` if the address is part of the node's subnet, to which the other nodes have a route
    /// already, or if a standalone container is stopped and another one has the same address.
    #[must_use]
    pub fn find_routed_address(&self, service: ServiceId, network: &Network) -> Option<(NodeId, Ipv4Addr)> {
        let service = self.service(service)?;
        if !service.is_standalone() {
            return self.find_address_owner(service, network);
        }
        let task = self.tasks_of(service.id).find(|task| task.is_wanted())?;
        let address = task.fixed_address(&self.template_of(task)?.container, &network.name)?;
        // An address outside of the node's subnet is stored in place of the service's virtual IP.
        let is_reserved = network.services.get(&service.id) == Some(&address);
        // Several containers can have the same address, but only one of them can run. The route leads to that
        // one.
        let has_address = is_reserved
            && (is_active(task)
                || self.other_services_with_address(service.id, network, address).next().is_none());
        has_address.then_some((task.node?, address))
    }

    /// Returns whether a task may have an address in a network: it is in the subnet of the task's node, is
    /// reserved for the task, or was moved with it.
    #[must_use]
    pub fn is_address_of(&self, task: &Task, network: &Network, address: Ipv4Addr) -> bool {
        let Some(node) = task.node else { return false };
        network.nodes.get(&node).is_some_and(|subnet| subnet.contains(address))
            || task.kept_addresses.contains(&(network.vni, address))
            || self.find_routed_address(task.service, network) == Some((node, address))
    }

    /// Checks whether a standalone container can start with the fixed addresses that it has in its networks.
    /// Another container can have the same address while one of them is stopped.
    ///
    /// # Errors
    /// When another running container has one of the addresses.
    pub fn check_fixed_addresses(&self, service: &Service) -> Result<(), Rejection> {
        let Some(task) = self.tasks_of(service.id).find(|task| task.is_wanted()) else { return Ok(()) };
        for (name, network) in &self.networks {
            // In a bridge network, each node checks its own addresses.
            if network.spec.driver == NetworkDriver::Bridge {
                continue;
            }
            // The reserved address only matters if it is this container's fixed address, and not a virtual
            // IP.
            let Some(address) = network.services.get(&service.id) else { continue };
            if task.fixed_address(&service.spec.template.container, name) != Some(*address) {
                continue;
            }
            let is_running = |other: &&Arc<Service>| self.tasks_of(other.id).any(|task| is_active(task));
            if let Some(other) =
                self.other_services_with_address(service.id, network, *address).find(is_running)
            {
                return Err(Rejection::Precondition(format!(
                    "container {} already has {address} in network {name}",
                    local_name(&other.name.service)
                )));
            }
        }
        Ok(())
    }

    fn other_services_with_address(
        &self,
        id: ServiceId,
        network: &Network,
        address: Ipv4Addr,
    ) -> impl Iterator<Item = &Arc<Service>> {
        let others =
            network.services.iter().filter(move |(other, taken)| **taken == address && **other != id);
        others.filter_map(|(other, _)| self.service(*other))
    }

    /// Returns the service that publishes a port on every node. If two standalone containers were started
    /// with the same port at the same time, the older one has it.
    #[must_use]
    pub fn publishing_service(&self, port: u16, protocol: Protocol) -> Option<ServiceId> {
        let all = (port, protocol, ServiceId(0))..=(port, protocol, ServiceId(u64::MAX));
        self.published_ports.range(all).next().map(|(.., service)| *service)
    }

    /// Adds the ports of a new or changed service that are published on every node to the index. A standalone
    /// container publishes its ports only while it runs, so they are added when it starts.
    pub(super) fn add_declared_ports(&mut self, id: ServiceId, spec: &ServiceSpec) {
        if !spec.template.container.is_standalone() {
            self.add_published_ports(id, spec);
        }
    }

    /// Adds the ports that a service publishes on every node to the index.
    pub(super) fn add_published_ports(&mut self, id: ServiceId, spec: &ServiceSpec) {
        self.published_ports.extend(list_published_port_keys(id, spec));
    }

    /// Removes the ports that a service publishes on every node from the index.
    pub(super) fn remove_published_ports(&mut self, id: ServiceId, spec: &ServiceSpec) {
        for key in list_published_port_keys(id, spec) {
            self.published_ports.remove(&key);
        }
    }

    pub(crate) fn networks_by_name(&self) -> &OrdMap<Arc<str>, Arc<Network>> {
        &self.networks
    }
}

/// Returns whether the program of a standalone container runs, or will run again without a request of a user.
pub(super) fn is_active(task: &Task) -> bool {
    !task.is_final() && task.status.container.as_ref().is_some_and(|container| container.phase.is_active())
}

fn list_published_port_keys(
    id: ServiceId,
    spec: &ServiceSpec,
) -> impl Iterator<Item = (u16, Protocol, ServiceId)> {
    let ports = spec.template.container.published_ports().filter(|(.., mode)| *mode == PortMode::Ingress);
    ports.map(move |(port, protocol, _)| (port, protocol, id))
}

/// Events about networks.
pub(crate) struct Networks;

impl Domain for Networks {
    fn apply(&self, state: &mut State, event: &Event) {
        apply_event(&mut state.networks, event, state.now);
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        Some(match event {
            Event::NetworkRecorded { name, subnet, .. } if state.network(name).is_none() => {
                Content::new("network", name, "created", &subnet.to_string())
            }
            Event::NetworkRemoving { name } => {
                Content::new("network", name, "removing", "it goes with the last service that is in it")
            }
            Event::NetworkRemoved { name } => Content::new("network", name, "removed", ""),
            _ => return None,
        })
    }

    fn find_owner<'a>(&self, state: &'a State, _: &Event, name: &str) -> Option<&'a str> {
        state.network(name).map(|network| find_network_owner(network))
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, event: &Event) {
        // These events can change where tasks may be placed.
        queue.needs_scheduling |=
            matches!(event, Event::NetworkRecorded { .. } | Event::NodeSubnetReleased { .. });
    }
}

/// Applies `event` to `networks` if it is about a network. They are the networks of the state, or a copy
/// while a command is checked.
pub(crate) fn apply_event(networks: &mut OrdMap<Arc<str>, Arc<Network>>, event: &Event, now: Timestamp) {
    match event {
        Event::NetworkRecorded { name, stack, spec, vni, subnet } => {
            // An existing network keeps its VNI and subnet. If it was being removed, it stays.
            if let Some(network) = get_mut(networks, name) {
                network.spec = spec.clone();
                network.stack.clone_from(stack);
                network.removing = false;
                return;
            }
            let network = Network {
                name: name.clone(),
                spec: spec.clone(),
                stack: stack.clone(),
                vni: *vni,
                subnet: *subnet,
                nodes: OrdMap::new(),
                services: OrdMap::new(),
                removing: false,
                created: now,
            };
            networks.insert(name.clone(), Arc::new(network));
        }
        Event::NodeSubnetAssigned { name, node, subnet } => {
            if let Some(network) = get_mut(networks, name) {
                network.nodes.insert(*node, *subnet);
            }
        }
        Event::NodeSubnetReleased { name, node } => {
            if let Some(network) = get_mut(networks, name) {
                network.nodes.remove(node);
            }
        }
        Event::NetworkJoined { name, service, address } => {
            if let Some(network) = get_mut(networks, name) {
                network.services.insert(*service, *address);
            }
        }
        Event::NetworkLeft { name, service } => {
            if let Some(network) = get_mut(networks, name) {
                network.services.remove(service);
            }
        }
        Event::NetworkRemoving { name } => {
            if let Some(network) = get_mut(networks, name) {
                network.removing = true;
            }
        }
        Event::NetworkRemoved { name } => {
            networks.remove(name);
        }
        _ => {}
    }
}

/// Default pool: 10.64.0.0/10.
const DEFAULT_POOL: (Ipv4Addr, u8) = (Ipv4Addr::new(10, 64, 0, 0), 10);

impl State {
    /// Returns the range from which new networks get their subnets.
    #[must_use]
    pub fn subnet_pool(&self) -> Subnet {
        let chosen = self.cluster.as_ref().and_then(|info| info.subnet_pool);
        chosen.unwrap_or_else(|| Subnet::new(DEFAULT_POOL.0, DEFAULT_POOL.1))
    }

    /// Returns the addresses of the nodes whose network an admin has declared private, in order.
    #[must_use]
    pub fn private_ranges(&self) -> &[wharf_model::AddressRange] {
        self.cluster.as_ref().map(|info| info.private_ranges.as_slice()).unwrap_or_default()
    }
}
