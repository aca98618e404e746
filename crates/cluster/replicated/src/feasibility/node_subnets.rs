//! Assigns a part of a network's subnet to each node with tasks in the network, like a pod CIDR in
//! Kubernetes. The node gives addresses of this part to its tasks. While a batch of placements is checked,
//! the new parts are recorded here, because they are not in the state yet.
//!
//! Normally, all parts of a network have the same size. An overlay network is *small* if these parts are
//! smaller than a `/24`. A node gets a *wide* part of a small network if the replicas of its services would
//! not fit into a normal part.
//!
//! The virtual IPs of services come from a separate range of the network (`service_subnet`). A service can
//! also have an address outside of that range, and no node then gets the part that contains it.

use super::Reason;
use crate::{
    event::Event,
    replay::placements::select_steps,
    state::{NodeLoad, State, format_advice},
};
use imbl::OrdMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};
use wharf_model::{ContainerSpec, INGRESS_NETWORK, Mode, Network, NetworkDriver, Node, Subnet, ids::NodeId};
use wharf_units::CommandLine;

/// Addresses of a node's part that tasks cannot get: the first, the node's own, and the last.
const RESERVED_ADDRESSES: usize = 3;

/// Subnets of nodes in networks.
#[derive(Clone, Debug)]
pub(crate) struct NodeSubnets<'a> {
    state: &'a State,
    networks: &'a OrdMap<Arc<str>, Arc<Network>>,
    /// Nodes that are not in the state yet, by network.
    new_nodes: BTreeMap<Arc<str>, NewNodes>,
}

/// New nodes of a network.
#[derive(Clone, Debug, Default)]
struct NewNodes {
    nodes: BTreeMap<NodeId, Subnet>,
    /// Subnets of the nodes in the state. No other node gets them.
    used: BTreeSet<Subnet>,
    /// Number of the next subnet to try. All subnets with lower numbers are in use.
    next: u32,
}

impl<'a> NodeSubnets<'a> {
    /// Starts with the subnets in `networks`.
    pub(crate) fn new(state: &'a State, networks: &'a OrdMap<Arc<str>, Arc<Network>>) -> Self {
        NodeSubnets { state, networks, new_nodes: BTreeMap::new() }
    }

    /// Checks whether `node`, which has `load`, can run another task in each network of `container`.
    pub(super) fn check(
        &self,
        container: &ContainerSpec,
        node: &Node,
        load: &NodeLoad,
    ) -> Result<(), Reason> {
        container.network_names().try_for_each(|name| self.check_network(name, node, load))?;
        // Networks in which the container demands a fixed address.
        let mut fixed =
            container.networks.iter().filter_map(|(name, settings)| Some((name, settings.address?)));
        fixed.try_for_each(|(name, address)| self.check_fixed_address(name, address, node))
    }

    /// Checks whether a task on `node` can have this address in a network: if it is in a node's subnet, only
    /// that node can assign it.
    pub(crate) fn check_fixed_address(
        &self,
        name: &str,
        address: Ipv4Addr,
        node: &Node,
    ) -> Result<(), Reason> {
        let network = self.networks.get(name).filter(|network| network.spec.driver == NetworkDriver::Overlay);
        let owner = network.and_then(|network| network.nodes.iter().find(|(_, part)| part.contains(address)));
        match owner {
            // The address is in another node's part, or is one of the reserved addresses of this node's part.
            Some((id, part))
                if *id != node.id || address <= part.gateway() || address == part.last_address() =>
            {
                Err(Reason::Network(format!(
                    "address {address} of network {name} belongs to a node, or to the containers of another one"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks whether `node`, which has `load`, can run another task in a network.
    pub(crate) fn check_network(&self, name: &str, node: &Node, load: &NodeLoad) -> Result<(), Reason> {
        let Some(network) = self.networks.get(name) else {
            return Err(Reason::Network(format!(
                "network {name} does not exist (to create it: {command})",
                command = format_advice(self.state.level(), &CommandLine::wharf(["network", "create", name]))
            )));
        };
        if let Some(list) = network.conf_list().filter(|list| !node.description.has_conf_list(list)) {
            return Err(Reason::Network(format!("there is no CNI plugin list {list:?}")));
        }
        let new_nodes = self.new_nodes.get(name);
        let subnet = network.nodes.get(&node.id).or_else(|| new_nodes?.nodes.get(&node.id));
        let Some(subnet) = subnet else { return check_free_part(network, new_nodes) };
        let capacity = (1u64 << (32 - subnet.prefix())) - RESERVED_ADDRESSES as u64;
        if u64::from(load.count_tasks_in_network(name)) < capacity {
            return Ok(());
        }
        Err(Reason::Network(format!("all {capacity} addresses of network {name} are in use on the node")))
    }

    /// Records that a container is placed on `node`, and adds the node's new subnets to `events`.
    pub(super) fn add_placement(&mut self, container: &ContainerSpec, node: NodeId, events: &mut Vec<Event>) {
        events.extend(container.network_names().filter_map(|name| self.assign_subnet(name, node)));
    }

    /// Assigns a subnet of a network to `node`, if it has none and one is free. Returns the event that stores
    /// the subnet, or `None` if nothing was assigned.
    pub(crate) fn assign_subnet(&mut self, name: &str, node: NodeId) -> Option<Event> {
        let (name, network) = self.networks.get_key_value(name)?;
        if network.nodes.contains_key(&node) {
            return None;
        }
        let driver = network.spec.driver;
        let new_nodes = self.new_nodes.entry(name.clone()).or_insert_with(|| NewNodes {
            // A bridge network has the same subnet on each node.
            used: match driver {
                NetworkDriver::Overlay | NetworkDriver::Cni => network.nodes.values().copied().collect(),
                NetworkDriver::Bridge => BTreeSet::new(),
            },
            ..NewNodes::default()
        });
        if new_nodes.nodes.contains_key(&node) {
            return None;
        }
        // Only the parts of a small network differ in size, and it has few of them.
        let assigned: Vec<Subnet> = match find_small_prefix(network) {
            Some(_) => network.nodes.values().chain(new_nodes.nodes.values()).copied().collect(),
            None => Vec::new(),
        };
        let is_free = |subnet: Subnet| {
            // A part that contains the virtual IP of a service is not given to a node.
            let has_service_address = driver == NetworkDriver::Overlay
                && network.services.values().any(|address| subnet.contains(*address));
            !has_service_address && !assigned.iter().any(|other| other.overlaps(subnet))
        };
        // A wide part is preferred, if the network needs one. Otherwise, the node gets the next free normal
        // part.
        let wide_parts = select_steps(self.state).list_wide_parts(self.state, network);
        if let Some(subnet) = wide_parts.into_iter().find(|subnet| is_free(*subnet)) {
            new_nodes.nodes.insert(node, subnet);
            return Some(Event::NodeSubnetAssigned { name: name.clone(), node, subnet });
        }
        loop {
            let subnet = driver.node_subnet(network.subnet, new_nodes.next)?;
            new_nodes.next += 1;
            if !new_nodes.used.contains(&subnet) && is_free(subnet) {
                new_nodes.nodes.insert(node, subnet);
                return Some(Event::NodeSubnetAssigned { name: name.clone(), node, subnet });
            }
        }
    }
}

/// Checks that a network has a part left for another node.
fn check_free_part(network: &Network, new_nodes: Option<&NewNodes>) -> Result<(), Reason> {
    let added = new_nodes.into_iter().flat_map(|new_nodes| new_nodes.nodes.values());
    let used_parts = match find_small_prefix(network) {
        // Count in normal parts. A wide part whose prefix is n bits shorter takes the space of 2^n of them.
        Some(normal_prefix) => network
            .nodes
            .values()
            .chain(added)
            .map(|part| 1_usize << normal_prefix.saturating_sub(part.prefix()))
            .sum(),
        None => network.nodes.len() + new_nodes.map_or(0, |new_nodes| new_nodes.nodes.len()),
    };
    let max = network.spec.driver.max_nodes(network.subnet) as usize;
    // Each service blocks at most one part. This bound is enough for most networks, and saves the exact
    // count.
    if used_parts + network.services.len() < max || used_parts + count_service_parts(network) < max {
        return Ok(());
    }
    Err(Reason::Network(format!(
        "network {} ({}) has no subnet left for another node; it needs a larger one",
        network.name, network.subnet
    )))
}

/// Returns the prefix length of a normal part, if the network is small. The network `ingress` never counts as
/// small.
fn find_small_prefix(network: &Network) -> Option<u8> {
    let driver = network.spec.driver;
    let prefix = driver.node_subnet(network.subnet, 0)?.prefix();
    (driver == NetworkDriver::Overlay && prefix > 24 && *network.name != *INGRESS_NETWORK).then_some(prefix)
}

/// Returns the number of tasks that the services of a network may need on one node.
pub(crate) fn count_needed_addresses(state: &State, network: &Network) -> usize {
    let modes = network.services.keys().map(|id| state.service(*id).map(|service| service.spec.mode));
    let counts = modes.map(|mode| match mode {
        Some(Mode::Replicated { replicas }) => replicas.max(1) as usize,
        _ => 1,
    });
    counts.sum()
}

/// Returns the possible wide parts of a small network, the largest first. Returns none unless `needed`
/// addresses would overflow a normal part. Only sizes are offered at which each of the cluster's nodes can
/// still get a part.
pub(crate) fn list_wide_parts(state: &State, network: &Network, needed: usize) -> Vec<Subnet> {
    let is_crowded = |prefix: &u8| needed + RESERVED_ADDRESSES > 1_usize << (32 - prefix);
    let Some(normal_prefix) = find_small_prefix(network).filter(is_crowded) else { return Vec::new() };
    let for_services = network.spec.driver.service_subnet(network.subnet);
    let is_for_nodes = |part: &Subnet| {
        !part.overlaps(for_services) && !network.services.values().any(|address| part.contains(*address))
    };
    // The largest size is a quarter of the network (a prefix that is 2 bits longer), because half of it would
    // leave nothing for the nodes that join later.
    let sizes = (network.subnet.prefix() + 2..normal_prefix)
        .map(|prefix| network.subnet.split(prefix).filter(is_for_nodes).collect::<Vec<_>>());
    sizes.filter(|parts| parts.len() >= state.node_count()).flatten().collect()
}

/// Returns the number of node subnets that no node gets, because services have addresses there. Most
/// addresses of services are in a part of the network that nodes never get.
fn count_service_parts(network: &Network) -> usize {
    let driver = network.spec.driver;
    if driver != NetworkDriver::Overlay {
        return 0;
    }
    let Some(first) = driver.node_subnet(network.subnet, 0) else { return 0 };
    let for_services = driver.service_subnet(network.subnet);
    let fixed = network.services.values().filter(|address| !for_services.contains(**address));
    fixed.map(|address| Subnet::new(*address, first.prefix())).collect::<BTreeSet<_>>().len()
}
