//! IP address management for one command: gives new networks a subnet and a VXLAN identifier, and gives
//! services a virtual IP in each of their networks.
//!
//! The subnet of a network has a range for the virtual IPs of services, and *parts* from which nodes assign
//! addresses to their tasks (see `feasibility/node_subnets.rs`). In an overlay network, each node has its own
//! part. In a bridge network, all nodes have the same part. Users can also choose a fixed address
//! (`ipv4_address`).
//!
//! The handlers of stacks, services and networks create a `NetworkAllocator`, call its methods, and take its
//! `events`.

use super::{
    address_pool::AddressPool, check_attachable, check_name, derive_network_removal,
    derive_undeclared_network,
};
use crate::{
    event::Event,
    feasibility::NodeSubnets,
    handlers::rules::join_service_names,
    replay,
    state::{Rejection, RejectionKind, State, complete_advice, networks},
};
use imbl::OrdMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};
use wharf_model::{
    EndpointMode, INGRESS_NETWORK, MAX_NETWORK_PREFIX, Network, NetworkDriver, NetworkMode, NetworkSpec,
    NetworkUse, RUN_STACK, ServiceName, ServiceSpec, StackSpec, Subnet,
    ids::ServiceId,
    level::Level,
    local_name::{creating_node, may_join},
};

/// Longest prefix of an assigned overlay subnet: room for 60 nodes.
const MAX_OVERLAY_PREFIX: u8 = 18;
/// Shortest prefix of an assigned overlay subnet: room for 960 nodes.
const MIN_OVERLAY_PREFIX: u8 = 14;
/// Shortest prefix for the network of ports that are published on every node: room for 3,840 nodes.
const MIN_INGRESS_PREFIX: u8 = 12;
/// Prefix of an assigned bridge subnet: room for 2,045 tasks on each node.
const BRIDGE_PREFIX: u8 = 20;
/// Lowest VXLAN network identifier (VNI) of a network. Users may use lower ones for their own tunnels.
const FIRST_VNI: u32 = 4096;

/// Collects the events for the changes of networks that one command causes. Each event is applied to a copy
/// of the networks before the next one is derived, so that no address is assigned twice.
pub(crate) struct NetworkAllocator<'a> {
    state: &'a State,
    /// Networks after `events`.
    networks: OrdMap<Arc<str>, Arc<Network>>,
    pub(crate) events: Vec<Event>,
    /// Fixed addresses of the stack's services, by network. No other service gets them.
    fixed_addresses: BTreeSet<(String, Ipv4Addr)>,
    /// Free addresses of the networks that services have joined since the last other event.
    pools: BTreeMap<Arc<str>, AddressPool>,
}

impl<'a> NetworkAllocator<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        NetworkAllocator {
            state,
            networks: state.networks_by_name().clone(),
            events: Vec::new(),
            fixed_addresses: BTreeSet::new(),
            pools: BTreeMap::new(),
        }
    }

    fn add_event(&mut self, event: Event) {
        self.pools.clear();
        self.add_event_keeping_pools(event);
    }

    fn add_event_keeping_pools(&mut self, event: Event) {
        networks::apply_event(&mut self.networks, &event, self.state.now());
        self.events.push(event);
    }

    /// Creates and changes the networks that a stack declares, and removes the networks that it no longer
    /// declares. A network that it now declares as external stays, and belongs to no stack any more.
    pub(crate) fn apply_stack(&mut self, spec: &StackSpec) -> Result<(), Rejection> {
        let uses = spec.services.values().flat_map(|service| &service.template.container.networks);
        self.fixed_addresses =
            uses.filter_map(|(name, settings)| Some((name.clone(), settings.address?))).collect();
        let stack: Arc<str> = spec.name.as_str().into();
        let is_of_stack = |network: &Network| network.stack.as_ref() == Some(&stack);
        let undeclared = self.state.networks().filter(|network| {
            is_of_stack(network) && spec.networks.get(&*network.name).is_none_or(|wanted| wanted.external)
        });
        for network in undeclared {
            // A network that is still listed has become external, and stays. Logs below feature level 4
            // remove it too.
            if spec.networks.contains_key(&*network.name) && self.state.level() >= Level::RELEASE_AS_EXTERNAL
            {
                self.release_from_stack(network, &stack);
            } else {
                for event in derive_undeclared_network(self.state, network) {
                    self.add_event(event);
                }
            }
        }
        for (name, wanted) in &spec.networks {
            check_name(name)?;
            let existing = self.networks.get(name.as_str()).cloned();
            match existing {
                None if wanted.external => {
                    return Err(RejectionKind::MissingExternalNetwork.advise(
                        self.state.level(),
                        [&["network", "create", name]],
                        |[command]| {
                            format!("external network {name} does not exist; to create it: {command}")
                        },
                    ));
                }
                Some(_) if wanted.external => {}
                None => self.create_network(name, Some(stack.clone()), wanted)?,
                Some(existing) if !is_of_stack(&existing) => {
                    let owner = match &existing.stack {
                        Some(other) => format!("stack {other} declares"),
                        None => "no stack declares".to_owned(),
                    };
                    return Err(Rejection::Conflict(format!(
                        "there is already a network {name}, which {owner}: declare it with external: true, or choose \
                         another name"
                    )));
                }
                Some(existing) if existing.spec == *wanted && !existing.removing => {}
                // This also ends the removal of a network that the stack declares again.
                Some(existing) => self.change_network(&existing, wanted)?,
            }
        }
        Ok(())
    }

    /// Keeps a network, but makes it belong to no stack. A label lets the users of the stack keep their
    /// access.
    fn release_from_stack(&mut self, network: &Network, stack: &Arc<str>) {
        let Network { name, spec, vni, subnet, .. } = network;
        let spec =
            NetworkSpec { labels: self.state.add_former_stack_label(&spec.labels, stack), ..spec.clone() };
        self.add_event(Event::NetworkRecorded {
            name: name.clone(),
            stack: None,
            spec,
            vni: *vni,
            subnet: *subnet,
        });
    }

    /// Changes a network, or replaces it if the change is not possible in place.
    pub(super) fn change_network(
        &mut self,
        existing: &Network,
        wanted: &NetworkSpec,
    ) -> Result<(), Rejection> {
        let Network { name, stack, vni, subnet, .. } = existing;
        check_cni_settings(name, wanted)?;
        let NetworkSpec { driver, conf_list, ipv6, .. } = &existing.spec;
        let keeps_addresses =
            wanted.driver == *driver && wanted.conf_list == *conf_list && wanted.ipv6 == *ipv6;
        if keeps_addresses && wanted.subnet.is_none_or(|wanted| wanted == *subnet) {
            let stack = stack.clone();
            let spec = wanted.clone();
            self.add_event(Event::NetworkRecorded {
                name: name.clone(),
                stack,
                spec,
                vni: *vni,
                subnet: *subnet,
            });
            return Ok(());
        }
        let users = self.state.services_using_network(name);
        if !users.is_empty() {
            return Err(Rejection::Precondition(format!(
                "network {name} cannot change its driver, subnet or IPv6 setting while services use it ({}): remove them \
                 first, or declare a network with another name",
                join_service_names(&users)
            )));
        }
        for event in derive_network_removal(existing) {
            self.add_event(event);
        }
        self.create_network(name, stack.clone(), wanted)
    }

    /// Creates a network with a unique VNI and subnet. If it is the network of ports that are published on
    /// every node, each node joins it at once.
    pub(super) fn create_network(
        &mut self,
        name: &str,
        stack: Option<Arc<str>>,
        spec: &NetworkSpec,
    ) -> Result<(), Rejection> {
        check_cni_settings(name, spec)?;
        let subnet = match spec.subnet {
            Some(subnet) => self.check_subnet(name, subnet).map(|()| subnet)?,
            None => self.find_free_subnet(name, spec.driver).ok_or_else(|| {
                Rejection::Precondition(format!(
                    "no subnet is free for network {name}: choose one (ipam: config: - subnet: …, or --subnet), \
                     remove unused networks (wharf network ls), or choose another pool (wharf network pool)"
                ))
            })?,
        };
        let used: BTreeSet<u32> = self.networks.values().map(|network| network.vni).collect();
        let vni = (FIRST_VNI..).find(|vni| !used.contains(vni)).unwrap_or(FIRST_VNI);
        self.add_event(Event::NetworkRecorded { name: name.into(), stack, spec: spec.clone(), vni, subnet });
        if name == INGRESS_NETWORK {
            let networks = self.networks.clone();
            let mut node_subnets = NodeSubnets::new(self.state, &networks);
            let state = self.state;
            for node in state.nodes() {
                if let Some(event) = node_subnets.assign_subnet(name, node.id) {
                    self.add_event(event);
                }
            }
        }
        Ok(())
    }

    /// Checks that a subnet which a user has chosen is large enough, and overlaps neither another network nor
    /// the address of a node.
    fn check_subnet(&self, name: &str, subnet: Subnet) -> Result<(), Rejection> {
        if subnet.prefix() > MAX_NETWORK_PREFIX {
            return Err(Rejection::Invalid(format!(
                "subnet {subnet} of network {name} is too small for several nodes and services: choose a /16, or at \
                 least a /{MAX_NETWORK_PREFIX}"
            )));
        }
        // Networks that were created at the Docker sockets of different nodes never meet on one node, so they
        // may overlap. Controllers below feature level 4 reject that.
        let is_separate = |other: &Network| match (creating_node(name), creating_node(&other.name)) {
            (Some(node), Some(other)) => node != other && self.state.level() >= Level::NODE_LOCAL_NETWORKS,
            _ => false,
        };
        let mut others = self.networks.values().filter(|other| !is_separate(other));
        if let Some(other) = others.find(|other| other.subnet.overlaps(subnet)) {
            return Err(Rejection::Conflict(format!(
                "subnet {subnet} of network {name} overlaps {} of network {}: choose another one, or none",
                other.subnet, other.name
            )));
        }
        match self.node_addresses().find(|(_, address)| subnet.contains(*address)) {
            Some((node, address)) => Err(Rejection::Conflict(format!(
                "subnet {subnet} of network {name} contains {address}, the address of node {node}: choose another one, or none"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the IPv4 addresses of the nodes, with their names.
    fn node_addresses(&self) -> impl Iterator<Item = (&str, Ipv4Addr)> {
        self.state.nodes().filter_map(|node| match node.description.address.parse() {
            Ok(IpAddr::V4(address)) => Some((node.name.as_str(), address)),
            _ => None,
        })
    }

    /// Returns a free subnet with room for twice the current number of nodes, or a smaller one if none is
    /// free.
    fn find_free_subnet(&self, name: &str, driver: NetworkDriver) -> Option<Subnet> {
        let pool = self.state.subnet_pool();
        let taken: BTreeSet<Subnet> = self
            .networks
            .values()
            .map(|network| network.subnet)
            .chain(self.state.nodes().flat_map(|node| node.description.routed_subnets.iter().copied()))
            // The /16 around the address of a node is avoided too, because it probably contains neighbouring
            // machines, even those that the node reaches by its default route.
            .chain(self.node_addresses().map(|(_, address)| Subnet::new(address, 16)))
            .filter(|taken| taken.overlaps(pool))
            .collect();
        // Prefix lengths to try: first the length for the smallest subnet with enough room, then the lengths
        // for smaller subnets, whose prefixes are longer.
        let prefixes = match driver {
            NetworkDriver::Bridge => BRIDGE_PREFIX..=BRIDGE_PREFIX,
            NetworkDriver::Overlay | NetworkDriver::Cni => {
                let shortest = if name == INGRESS_NETWORK { MIN_INGRESS_PREFIX } else { MIN_OVERLAY_PREFIX };
                let wanted_nodes = 2 * self.state.node_count();
                let has_room = |prefix: &u8| {
                    driver.max_nodes(Subnet::new(pool.network_address(), *prefix)) as usize >= wanted_nodes
                };
                let preferred = (shortest..=MAX_OVERLAY_PREFIX).rev().find(has_room).unwrap_or(shortest);
                preferred..=MAX_OVERLAY_PREFIX
            }
        };
        let mut candidates = prefixes.flat_map(|prefix| pool.split(prefix));
        candidates.find(|candidate| !taken.iter().any(|other| other.overlaps(*candidate)))
    }

    /// Assigns addresses to the service of a `wharf run` or `docker run`. No stack declares it, so its
    /// networks have to be attachable. A one-off has the networks of a service, and `wharf run` may join
    /// those of stacks: it needs the same rights for that as a service.
    pub(crate) fn add_run(
        &mut self,
        id: ServiceId,
        service: &ServiceName,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        if !spec.is_one_off() {
            let container = &spec.template.container;
            let joins_stacks = !container.is_standalone() && !replay::addresses::keeps_runs_out(self.state);
            let networks = container.networks.keys();
            networks
                .filter_map(|name| self.networks.get(name.as_str()))
                .filter(|network| !joins_stacks || network.stack.is_none())
                .try_for_each(|network| check_attachable(network))?;
        }
        self.add_service(id, service, spec)
    }

    /// Assigns addresses to a service: one in each of its networks in which the service has none yet.
    pub(crate) fn add_service(
        &mut self,
        id: ServiceId,
        service: &ServiceName,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let container = &spec.template.container;
        if container.network_names().next().is_some() && container.network_mode != NetworkMode::Bridge {
            return Err(Rejection::Invalid(format!(
                "service {service} has network_mode host or none, and cannot join networks or publish ports on every node: \
                 remove network_mode, or publish its ports with mode: host"
            )));
        }
        container
            .networks
            .iter()
            .try_for_each(|(name, settings)| self.check_network_use(service, name, settings))?;
        for (name, settings) in &container.networks {
            let network = self.networks.get(name.as_str()).cloned();
            // An address in the range for tasks goes to the service's task. Any other becomes the service's
            // virtual IP.
            if let Some((network, address)) = network.zip(settings.address)
                && !is_task_address(&network, address)
            {
                self.reserve_address(id, service, spec, &network, address)?;
            }
        }
        for name in container.network_names() {
            if name == INGRESS_NETWORK && !self.networks.contains_key(name) {
                self.create_network(INGRESS_NETWORK, /* stack */ None, &NetworkSpec::default())?;
            }
            self.add_service_to(id, service, name)?;
        }
        Ok(())
    }

    /// Assigns an address in one network to a service, unless the service has one there.
    pub(super) fn add_service_to(
        &mut self,
        id: ServiceId,
        service: &ServiceName,
        name: &str,
    ) -> Result<(), Rejection> {
        let Some(network) = self.networks.get(name).filter(|network| !network.services.contains_key(&id))
        else {
            return Ok(());
        };
        // From feature level 7 on, a service can get an address outside of the range for services if that is
        // full.
        let may_overflow = self.state.level() >= Level::SMALL_NETWORKS && name != INGRESS_NETWORK;
        let pool = self
            .pools
            .entry(network.name.clone())
            .or_insert_with(|| AddressPool::new(network, &self.fixed_addresses));
        let address = pool.take(network, may_overflow);
        let address = address.ok_or_else(|| {
                Rejection::Precondition(format!(
                    "network {name} ({}) has no free address for service {service}: give it a larger subnet, or none",
                    network.subnet
                ))
            })?;
        self.add_event_keeping_pools(Event::NetworkJoined {
            name: network.name.clone(),
            service: id,
            address,
        });
        Ok(())
    }

    /// Reserves an address in a network that a user chose for a service. A standalone container gets the
    /// address itself, any other service gets it as its virtual IP.
    pub(super) fn reserve_address(
        &mut self,
        id: ServiceId,
        service: &ServiceName,
        spec: &ServiceSpec,
        network: &Network,
        address: Ipv4Addr,
    ) -> Result<(), Rejection> {
        // An address in a node's part is reserved by that node's agent, not in the state.
        // `NodeSubnets::check_fixed_address` checks that it is the container's node.
        let is_reserved_by_agent = spec.template.container.is_standalone()
            && network.spec.driver == NetworkDriver::Overlay
            && network.nodes.values().any(|part| part.contains(address));
        if !is_reserved_by_agent {
            self.check_address(id, service, spec, network, address)?;
            self.set_fixed_address(id, network, address);
        }
        Ok(())
    }

    /// Assigns a fixed address in a network to a service.
    fn set_fixed_address(&mut self, service: ServiceId, network: &Network, address: Ipv4Addr) {
        let name = &network.name;
        match network.services.get(&service) {
            Some(current) if *current == address => return,
            Some(_) => self.add_event(Event::NetworkLeft { name: name.clone(), service }),
            None => {}
        }
        self.add_event(Event::NetworkJoined { name: name.clone(), service, address });
    }

    /// Checks whether a service can have this fixed address. It must be in the network's subnet, and belong
    /// neither to another service nor to a node's part.
    fn check_address(
        &self,
        id: ServiceId,
        service: &ServiceName,
        spec: &ServiceSpec,
        network: &Network,
        address: Ipv4Addr,
    ) -> Result<(), Rejection> {
        let name = &network.name;
        let subnet = network.subnet;
        let reject = |reason: String| {
            Err(Rejection::Invalid(format!(
                "service {service} cannot have {address} in network {name}: {reason}"
            )))
        };
        if spec.endpoint_mode == EndpointMode::Dnsrr && !spec.template.container.is_standalone() {
            return reject("with endpoint_mode dnsrr, only its tasks have addresses".to_owned());
        }
        if !subnet.contains(address)
            || address == subnet.network_address()
            || address == subnet.last_address()
        {
            return reject(format!("its subnet is {subnet}"));
        }
        let is_overlay = network.spec.driver == NetworkDriver::Overlay;
        // A bridge network has the same part on each node, so the part number 0 stands for all. Callers do
        // not pass the addresses for tasks in this part (see `is_task_address`), so any address in it is one
        // that the node uses itself.
        if !is_overlay
            && network.spec.driver.node_subnet(subnet, 0).is_some_and(|part| part.contains(address))
        {
            return reject("each node uses it itself".to_owned());
        }
        // Clients such as Compose create the successor of a container while the container exists. So
        // standalone containers can have the same address, and the start of one fails while another container
        // runs.
        let may_share = |other: ServiceId| {
            self.state.level() >= Level::SHARED_FIXED_ADDRESSES
                && spec.template.container.is_standalone()
                && self.state.service(other).is_some_and(|other| other.is_standalone())
        };
        let mut others = network
            .services
            .iter()
            .filter(|(other, taken)| **taken == address && **other != id && !may_share(**other));
        if let Some((other, _)) = others.next() {
            let other = self.state.service(*other).map(|other| other.name.to_string()).unwrap_or_default();
            return reject(format!("it is the address of service {other}; choose another one"));
        }
        if let Some((node, part)) = network.nodes.iter().find(|(_, part)| part.contains(address)) {
            let node = self.state.node_name(*node);
            let free = network.spec.driver.service_subnet(subnet);
            return reject(format!(
                "node {node} assigns the addresses of {part} to its tasks; choose one of {free}"
            ));
        }
        Ok(())
    }

    /// Checks whether a service may be in a network with the fixed address that it declares.
    fn check_network_use(
        &self,
        service: &ServiceName,
        name: &str,
        settings: &NetworkUse,
    ) -> Result<(), Rejection> {
        check_name(name)?;
        let Some(network) = self.networks.get(name) else {
            let level = self.state.level();
            let words = ["network", "create", name, "--attachable"];
            // Other networks accept only the services of stacks.
            let words =
                if *service.stack == *RUN_STACK { complete_advice(level, &words) } else { &words[..3] };
            return Err(RejectionKind::UndeclaredNetwork.advise(level, [words], |[command]| {
                format!(
                    "service {service} uses network {name}, which does not exist: declare it in the stack, \
                     or create it first ({command})"
                )
            }));
        };
        check_local_network(self.state, service, name)?;
        let Some(address) = settings.address else { return Ok(()) };
        // From feature level 4 on, overlay and bridge networks support fixed addresses, which
        // `reserve_address` checks. The rest of this function rejects them for CNI networks, and applies the
        // rules below level 4: only bridge networks support them, and only in the range for tasks.
        if network.spec.driver != NetworkDriver::Cni && self.state.level() >= Level::FIXED_ADDRESSES {
            return Ok(());
        }
        if network.spec.driver != NetworkDriver::Bridge {
            return Err(Rejection::Invalid(format!(
                "service {service} declares {address} in network {name}, which does not support fixed addresses: remove \
                 ipv4_address and use the service's name, or give the network driver: bridge"
            )));
        }
        replay::addresses::check_bridge_address(service, name, network, address)
    }
}

/// Fails if a network was created at the Docker socket of a node, and the service was not created at the same
/// socket.
pub(super) fn check_local_network(
    state: &State,
    service: &ServiceName,
    network: &str,
) -> Result<(), Rejection> {
    // Logs below feature level 4 were written without this check.
    if may_join(service, network) || state.level() < Level::NODE_LOCAL_NETWORKS {
        return Ok(());
    }
    let node = creating_node(network).unwrap_or_default();
    Err(Rejection::Precondition(format!(
        "service {service} cannot join network {network}: it is only for containers that users of node {node} create there"
    )))
}

/// Returns whether an address is in the range that a network assigns to tasks. A bridge network has the same
/// range on each node.
pub(super) fn is_task_address(network: &Network, address: Ipv4Addr) -> bool {
    let part = network.spec.driver.node_subnet(network.subnet, 0);
    network.spec.driver != NetworkDriver::Overlay
        && part.is_some_and(|part| part.contains(address) && address > part.gateway())
}

/// Rejects settings that only the CNI plugin list on the nodes decides.
fn check_cni_settings(name: &str, spec: &NetworkSpec) -> Result<(), Rejection> {
    if spec.driver == NetworkDriver::Cni && (spec.internal || spec.ipv6 || spec.encrypted) {
        return Err(Rejection::Invalid(format!(
            "network {name} is created by CNI plugins, whose list on the nodes defines it: remove internal, ipv6 and \
             encrypted"
        )));
    }
    if spec.driver == NetworkDriver::Cni && spec.mtu.is_some() {
        return Err(Rejection::Invalid(format!(
            "network {name} is created by CNI plugins: set its MTU in their list on the nodes"
        )));
    }
    if spec.driver != NetworkDriver::Cni && !spec.conf_list.is_empty() {
        return Err(Rejection::Invalid(format!(
            "network {name} has a CNI plugin list, which needs driver: cni"
        )));
    }
    Ok(())
}
