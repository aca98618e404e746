//! In-memory state of the router: the attached tasks with their addresses and ports, and the view (the
//! controllers' description of the cluster's networks, services and tasks). The router holds it behind a
//! mutex, and changes the kernel between the calls, so each operation has two phases:
//!
//! | operation | before the kernel is changed | afterwards |
//! |---|---|---|
//! | attach a task | `allocate` | `insert` |
//! | change its networks | `begin_change` | `complete_change` or `revert_change` |
//! | detach it | `begin_removal` | `release` |
//!
//! A task that ends on this node is *withdrawn* from the view at once, without waiting for the controllers.
//!
//! The *ingress network* carries the connections to *ingress ports*, which every node publishes. Such a port
//! is *taken* if another process of this node listens on it.

mod dns_clients;
mod network_change;
mod reboot;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use imbl::OrdMap;
use wharf_model::{
    INGRESS_NETWORK, Subnet,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::NetworkNews;

use self::dns_clients::DnsClients;
use crate::network::address::AddressPool;
use crate::network::path_fault::{Path, PathFault};
use crate::network::paths::UnreachableTasks;
use crate::network::ports::{NodePort, PortAllocator, SocketBinder, list_listening_ports};
use crate::network::rules::{FormerAddresses, Inputs, list_ingress_ports};
use crate::network::view::{ClusterView, DnsData, TaskEndpoint, list_changes};
use crate::network::{AttachOptions, Attachment, NetworkError, RequestedNetwork};

/// State of a node's networks.
pub(super) struct State {
    attached: OrdMap<TaskId, Attachment>,
    /// Attachments that are being created or removed, or whose removal has failed. They are not in
    /// `attached`, but their addresses and ports stay allocated until [`State::release`].
    incomplete: BTreeMap<TaskId, Attachment>,
    /// Addresses for containers that are in no network of the cluster.
    node_pool: AddressPool,
    /// Addresses for this node's containers in each of the cluster's networks, by VNI (VXLAN network
    /// identifier).
    network_pools: BTreeMap<u32, AddressPool>,
    ports: PortAllocator<SocketBinder>,
    /// Set if the machine's other processes are in another network namespace.
    is_rootless: bool,
    /// Networks, services and tasks of the cluster, as the controllers reported them, without the `withdrawn`
    /// tasks.
    view: ClusterView,
    /// Tasks of this node that have ended, although the controllers still report them as reachable. They may
    /// start again.
    withdrawn: BTreeMap<TaskId, TaskEndpoint>,
    /// Tasks that get no new connections, because the path to their node is broken.
    unreachable_tasks: UnreachableTasks,
    /// Addresses to which nodes without a running agent may still lead connections.
    former_addresses: FormerAddresses,
    dns_clients: DnsClients,
}

/// Former descriptions of the tasks that an update has changed or removed.
#[derive(Default)]
pub(super) struct FormerTasks {
    pub(super) tasks: Vec<TaskEndpoint>,
    /// Their addresses that are no longer reachable.
    pub(super) unreachable: BTreeSet<IpAddr>,
}

/// Network in which a container may have an IPv6 address. The derived order is the preference as the source
/// of IPv6 connections to the outside: the fields are compared from the top, and `false` comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Ipv6Candidate {
    is_ingress: bool,
    is_internal: bool,
    /// Set if the container's IPv4 source address is not in this network.
    lacks_ipv4_source: bool,
    vni: u32,
}

impl State {
    /// Restores the state that a previous agent process left.
    pub(super) fn new(
        node_subnet: Subnet,
        attached: BTreeMap<TaskId, Attachment>,
        view: ClusterView,
        is_rootless: bool,
    ) -> Self {
        let mut ports = PortAllocator::new(SocketBinder);
        for (task, attached) in &attached {
            ports.restore(*task, &attached.ports);
        }
        ports.restore_taken_ports(&view.taken_ports);
        // After a start of the machine, the view has no services yet. Treat the taken ports as published, so
        // that they are not forgotten before the services arrive.
        let published = &list_ingress_ports(&view) | &view.taken_ports;
        let addresses = attached.values().map(|attached| attached.address);
        let node_pool =
            AddressPool::new(node_subnet, addresses.filter(|address| node_subnet.contains(*address)));
        let mut state = State {
            attached: attached.into(),
            incomplete: BTreeMap::new(),
            node_pool,
            network_pools: BTreeMap::new(),
            ports,
            is_rootless,
            former_addresses: FormerAddresses::new(&view),
            view,
            withdrawn: BTreeMap::new(),
            unreachable_tasks: UnreachableTasks::default(),
            dns_clients: DnsClients::default(),
        };
        state.update_pools();
        state.set_ingress_ports(&published);
        state
    }

    pub(super) fn attached(&self) -> &OrdMap<TaskId, Attachment> {
        &self.attached
    }

    pub(super) fn view(&self) -> &ClusterView {
        &self.view
    }

    /// Returns what the rules of the packet filter are computed from.
    pub(super) fn collect_inputs(&mut self, node: Option<NodeId>) -> Inputs {
        let view = self.unreachable_tasks.avoid_broken_paths(&self.view);
        let redirects = self.former_addresses.list_redirects(&view, &self.attached);
        Inputs { node, subnet: self.node_pool.subnet(), view, attached: self.attached.clone(), redirects }
    }

    /// Returns the data that names are resolved from.
    pub(super) fn dns_data(&mut self) -> DnsData {
        let view = self.unreachable_tasks.avoid_broken_paths(&self.view);
        DnsData { view, ..self.dns_clients.update(&self.attached, &self.view) }
    }

    /// Applies an update from the controllers. Returns the tasks that it has changed or removed, whose
    /// conntrack entries may be outdated.
    pub(super) fn apply_update(&mut self, update: NetworkNews) -> FormerTasks {
        // Remember the tasks before the update. Withdrawn tasks are included, because connections may still
        // lead to them.
        let mut healthy_before = self.view.tasks.clone();
        let starting_before = self.view.starting_tasks.clone();
        for (id, task) in &self.withdrawn {
            healthy_before.insert(*id, task.clone());
            // An earlier update may have added the withdrawn task to the view again.
            self.view.tasks.remove(id);
        }
        // A task that moves to another node is not reported as gone, and keeps its addresses.
        for id in update.gone_tasks.iter().filter_map(|id| id.parse::<TaskId>().ok()) {
            let is_own = self.attached.contains_key(&id) || self.withdrawn.contains_key(&id);
            if is_own && let Some(task) = healthy_before.get(&id) {
                self.former_addresses.add(id, task);
            }
        }
        let changes_networks = update.full
            || !update.networks.is_empty()
            || !update.gone_networks.is_empty()
            || !update.peer_changes.is_empty();
        let changes_services = update.full || !update.services.is_empty() || !update.gone_services.is_empty();

        // A task stops being withdrawn in three cases: a full update replaces all tasks, the controllers have
        // learned of its end, or it has moved to another node.
        if update.full {
            self.withdrawn.clear();
        }
        self.withdrawn.retain(|id, _| !update.gone_tasks.contains(&id.to_string()));
        // Withdrawn tasks are only in `healthy_before`.
        let before =
            changes_services.then(|| ClusterView { tasks: healthy_before.clone(), ..self.view.clone() });
        self.view.apply_update(update);
        if let Some(before) = &before {
            self.former_addresses.follow_access(before, &self.view);
        }
        let reported_tasks = &self.view.tasks;
        self.withdrawn.retain(|id, ended| {
            let has_moved = reported_tasks.get(id).is_some_and(|reported| reported.node != ended.node);
            !has_moved
        });

        if changes_networks {
            self.update_pools();
        }
        if changes_services {
            self.set_ingress_ports(&list_ingress_ports(&self.view));
        }
        self.list_former_tasks(&healthy_before, &starting_before)
    }

    /// Compares the healthy and the starting tasks before an update with the tasks of the current view.
    fn list_former_tasks(
        &self,
        healthy_before: &OrdMap<TaskId, TaskEndpoint>,
        starting_before: &OrdMap<TaskId, TaskEndpoint>,
    ) -> FormerTasks {
        let mut tasks = Vec::new();
        let mut still_reachable = BTreeSet::new();
        for (id, now) in list_changes(healthy_before, &self.view.tasks) {
            tasks.extend(healthy_before.get(&id).cloned());
            if let Some(task) = now {
                still_reachable.extend(task.list_addresses());
            }
        }
        for (id, now) in list_changes(starting_before, &self.view.starting_tasks) {
            tasks.extend(starting_before.get(&id).cloned());
            // Among the starting tasks, only canaries and fallbacks get connections of their service.
            if let Some(task) = now
                && (task.canary.is_some() || task.is_fallback)
            {
                still_reachable.extend(task.list_addresses());
            }
        }
        let former_addresses = tasks.iter().flat_map(TaskEndpoint::list_addresses);
        let unreachable = former_addresses.filter(|address| !still_reachable.contains(address)).collect();
        FormerTasks { tasks, unreachable }
    }

    /// Stores the faults of the paths to other nodes. Returns whether they have changed.
    pub(super) fn set_path_faults(&mut self, faults: BTreeMap<Path, PathFault>) -> bool {
        let has_changed = self.view.path_faults != faults;
        self.view.path_faults = faults;
        has_changed
    }

    /// Sets the node whose tasks get no new connections because its network cannot be repaired. Returns
    /// whether the value has changed.
    pub(super) fn avoid_tasks_of(&mut self, node: Option<NodeId>) -> bool {
        std::mem::replace(&mut self.unreachable_tasks.damaged_node, node) != node
    }

    /// Gives each network of the view a pool for this node's subnet. A new pool starts with the addresses
    /// that attachments already have.
    fn update_pools(&mut self) {
        let attached = &self.attached;
        let incomplete = &self.incomplete;
        self.network_pools.retain(|vni, pool| {
            self.view.networks.get(vni).is_some_and(|network| network.node_subnet == pool.subnet())
        });
        for (vni, network) in &self.view.networks {
            let pool = self.network_pools.entry(*vni).or_insert_with(|| {
                let all = attached.values().chain(incomplete.values());
                let addresses = all.filter_map(|attached| attached.addresses.get(vni).copied());
                AddressPool::new(network.node_subnet, addresses)
            });
            // Containers on other nodes can have addresses of this node's subnet. The pool must not hand
            // these out.
            pool.set_lent(network.peers.values().flat_map(|peer| &peer.fixed_addresses).copied());
        }
    }

    fn set_ingress_ports(&mut self, published: &BTreeSet<NodePort>) {
        self.ports.set_ingress_ports(published, self.create_port_lister());
        self.view.taken_ports = self.ports.list_taken_ports();
    }

    /// Tries again to reserve the ingress ports that have no reservation. Returns whether the set of taken
    /// ports has changed.
    pub(super) fn check_ports(&mut self) -> bool {
        self.ports.retry_ingress_ports(self.create_port_lister());
        let previous = std::mem::replace(&mut self.view.taken_ports, self.ports.list_taken_ports());
        previous != self.view.taken_ports
    }

    /// Ends the grace period of these ports. The next [`Self::check_ports`] reserves those that are free.
    pub(super) fn release_taken_ports(&mut self, ports: &BTreeSet<NodePort>) {
        self.ports.release_taken_ports(ports);
    }

    /// Returns a function that lists the ports on which the machine's processes listen. The allocator calls
    /// it only if it needs the list.
    fn create_port_lister(&self) -> impl FnOnce() -> BTreeSet<NodePort> + use<> {
        let is_rootless = self.is_rootless;
        let gateway = self.node_pool.subnet().gateway();
        // A rootless agent cannot see the machine's sockets.
        move || if is_rootless { BTreeSet::new() } else { list_listening_ports(gateway) }
    }

    /// Allocates the ports and addresses of a task: all of them or none. [`State::insert`] completes the
    /// attachment.
    pub(super) fn allocate(
        &mut self,
        task: TaskId,
        netns: PathBuf,
        options: &AttachOptions<'_>,
    ) -> Result<Attachment, NetworkError> {
        let ports = self.ports.allocate(task, options.ports)?;
        // A task keeps its addresses if possible, because other nodes already know them. This concerns a task
        // that arrives by live migration, and a task that has ended and starts again.
        let previous_addresses = match (options.arriving, self.withdrawn.get(&task)) {
            (Some(addresses), _) => addresses.clone(),
            (None, Some(endpoint)) => endpoint.addresses.clone(),
            (None, None) => BTreeMap::new(),
        };
        match self.allocate_addresses(netns, options, &previous_addresses) {
            Ok(attached) => {
                let attached = Attachment { ports, ..attached };
                self.incomplete.insert(task, attached.clone());
                Ok(attached)
            }
            Err(error) => {
                self.ports.release(task);
                Err(error)
            }
        }
    }

    /// Allocates an address in each requested network. A task that is in no network, or only in the ingress
    /// network, also gets an address in the node's own subnet. If one address is not available, the others
    /// are released. The task gets its `previous` addresses, by VNI, if they are free.
    fn allocate_addresses(
        &mut self,
        netns: PathBuf,
        options: &AttachOptions<'_>,
        previous: &BTreeMap<u32, Ipv4Addr>,
    ) -> Result<Attachment, NetworkError> {
        // The source address of connections to the outside is the first one allocated. It never belongs to
        // the ingress network, which is sorted last.
        let mut source_address = None;
        if options.networks.iter().all(|(name, _)| *name == INGRESS_NETWORK) {
            source_address = Some(
                self.node_pool.allocate_next().ok_or(NetworkError::NoFreeAddress(self.node_pool.subnet()))?,
            );
        }
        let mut allocated: BTreeMap<u32, Ipv4Addr> = BTreeMap::new();
        let own_addresses = options.own_addresses.filter(|_| previous.is_empty());
        for (name, requested) in self.sort_by_preference(options.networks) {
            let requested = requested.or_else(|| own_addresses?.get(name).copied());
            match self.allocate_preferring_previous((name, requested), previous) {
                Ok((vni, address)) => {
                    source_address.get_or_insert(address);
                    allocated.insert(vni, address);
                }
                Err(error) => {
                    self.release_addresses(source_address, &allocated);
                    return Err(error);
                }
            }
        }
        // The fallback is never used, because the task has an address in the node's subnet or in a network.
        let mut attached = Attachment::new(netns, source_address.unwrap_or(Ipv4Addr::UNSPECIFIED));
        attached.dns = options.dns.iter().filter_map(|server| server.parse().ok()).collect();
        options.dns_search.clone_into(&mut attached.dns_search);
        attached.set_links(options.links);
        attached.allowed_sources = options.allowed_sources.cloned().unwrap_or_default();
        options.stack.clone_into(&mut attached.stack);
        attached.blocks_metadata = options.blocks_metadata;
        attached.compose = options.compose;
        attached.addresses = allocated;
        attached.ipv6 = self.ipv6_networks(&attached);
        Ok(attached)
    }

    /// Like `allocate_in_network`. If no particular address is requested, the task's `previous` address in
    /// the network is tried first.
    fn allocate_preferring_previous(
        &mut self,
        (name, requested): RequestedNetwork<'_>,
        previous: &BTreeMap<u32, Ipv4Addr>,
    ) -> Result<(u32, Ipv4Addr), NetworkError> {
        let previous_address = self.view.find_network(name).and_then(|(vni, _)| previous.get(&vni).copied());
        if requested.is_none()
            && previous_address.is_some()
            && let Ok(allocated) = self.allocate_in_network((name, previous_address))
        {
            return Ok(allocated);
        }
        self.allocate_in_network((name, requested))
    }

    /// Returns the VNIs of the networks where a container has an IPv6 address as well. The first one provides
    /// the source address for IPv6 connections to the outside, if possible in the same network as for IPv4.
    fn ipv6_networks(&self, attached: &Attachment) -> Vec<u32> {
        let mut candidates = Vec::new();
        for (vni, address) in &attached.addresses {
            let Some(network) = self.view.networks.get(vni) else { continue };
            let is_ingress = network.name == INGRESS_NETWORK;
            if network.ipv6 || is_ingress {
                candidates.push(Ipv6Candidate {
                    is_ingress,
                    is_internal: network.internal,
                    lacks_ipv4_source: *address != attached.address,
                    vni: *vni,
                });
            }
        }
        // Published ports of a container with IPv6 are reachable by IPv6 as well, but the ingress network
        // alone gives a container no IPv6 address.
        if candidates.iter().all(|candidate| candidate.is_ingress) {
            return Vec::new();
        }
        candidates.sort_unstable();
        candidates.into_iter().map(|candidate| candidate.vni).collect()
    }

    /// Sorts networks by their preference as the source of connections to the outside: ordinary networks,
    /// then internal networks, which allow no such connections, and then the ingress network.
    fn sort_by_preference<'a>(&self, networks: &[RequestedNetwork<'a>]) -> Vec<RequestedNetwork<'a>> {
        let mut networks = networks.to_vec();
        networks.sort_by_key(|(name, _)| {
            let internal = self.view.find_network(name).is_some_and(|(_, network)| network.internal);
            (*name == INGRESS_NETWORK, internal)
        });
        networks
    }

    /// Allocates an address in a network. Returns the network's VNI and the address.
    fn allocate_in_network(
        &mut self,
        (name, requested): RequestedNetwork<'_>,
    ) -> Result<(u32, Ipv4Addr), NetworkError> {
        let found = self.view.find_network(name).map(|(vni, network)| (vni, network.subnet));
        let (vni, subnet) = found.ok_or_else(|| NetworkError::UnknownNetwork(name.to_owned()))?;
        let pool = self.network_pools.get_mut(&vni);
        if let Some(address) = requested {
            let is_allocated = pool.is_some_and(|pool| pool.allocate_specific(address));
            if !is_allocated {
                return Err(NetworkError::AddressUnavailable(address, name.to_owned()));
            }
            return Ok((vni, address));
        }
        let network_full = |subnet| NetworkError::NetworkFull { network: name.to_owned(), subnet };
        let Some(pool) = pool else { return Err(network_full(subnet)) };
        match pool.allocate_next() {
            Some(address) => Ok((vni, address)),
            None => Err(network_full(pool.subnet())),
        }
    }

    /// Releases addresses in the cluster's networks, and `address` if it belongs to the node's own subnet.
    fn release_addresses(&mut self, address: Option<Ipv4Addr>, allocated: &BTreeMap<u32, Ipv4Addr>) {
        let subnet = self.node_pool.subnet();
        if let Some(address) = address.filter(|address| subnet.contains(*address)) {
            self.node_pool.release(address);
        }
        for (vni, address) in allocated {
            if let Some(pool) = self.network_pools.get_mut(vni) {
                pool.release(*address);
            }
        }
    }

    /// Stores the attachment of a task.
    pub(super) fn insert(&mut self, task: TaskId, attached: Attachment) {
        self.incomplete.remove(&task);
        self.attached.insert(task, attached);
    }

    /// Puts a withdrawn task back into the view after it has started again. Returns `false` if the task is
    /// not attached or was not withdrawn.
    pub(super) fn restore_endpoint(&mut self, task: TaskId) -> bool {
        let Some(attached) = self.attached.get(&task) else { return false };
        let Some(endpoint) = self.withdrawn.remove(&task) else { return false };
        let addresses = attached.addresses.clone();
        self.view.tasks.entry(task).or_insert(TaskEndpoint { addresses, ..endpoint });
        true
    }

    /// Begins to remove the attachment of a task, and returns the attachment. The task is withdrawn, unless
    /// the controllers report it on another node than `node`, which is this node.
    ///
    /// Also returns an attachment that is incomplete because an earlier call has failed or was cancelled.
    /// Returns `None` if nothing of the task is left.
    pub(super) fn begin_removal(&mut self, task: TaskId, node: Option<NodeId>) -> Option<Attachment> {
        if let Some(attached) = self.attached.remove(&task) {
            // After a live migration, or a failed one, the task stays reachable on the other node.
            let is_elsewhere = |known: &TaskEndpoint| node.is_some_and(|node| known.node != node);
            if !self.view.tasks.get(&task).is_some_and(is_elsewhere)
                && let Some(endpoint) = self.view.tasks.remove(&task)
            {
                self.withdrawn.insert(task, endpoint);
            }
            // A starting task only gets connections of its service as a canary or as a fallback.
            if let Some(starting) = self.view.starting_tasks.get_mut(&task)
                && !is_elsewhere(starting)
            {
                starting.canary = None;
                starting.is_fallback = false;
            }
            self.incomplete.insert(task, attached);
        }
        self.incomplete.get(&task).cloned()
    }

    /// Releases the addresses and ports of a task whose attachment was removed from the node.
    pub(super) fn release(&mut self, task: TaskId) {
        if let Some(attached) = self.incomplete.remove(&task) {
            self.release_addresses(Some(attached.address), &attached.addresses);
            self.ports.release(task);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{self, NodeNetwork};

    #[test]
    fn an_ended_task_is_not_reachable_until_it_starts_again_with_the_same_address() {
        let network = NodeNetwork {
            vni: 300,
            name: "back".to_owned(),
            subnet: "10.64.0.0/18".to_owned(),
            own: "10.64.9.0/24".to_owned(),
            ..NodeNetwork::default()
        };
        let mut state =
            State::new("10.80.1.0/24".parse().unwrap(), BTreeMap::new(), ClusterView::default(), false);
        state.apply_update(NetworkNews { full: true, networks: vec![network], ..NetworkNews::default() });
        let options = AttachOptions { networks: &[("back", None)], ..AttachOptions::default() };
        let attach = |state: &mut State, task| {
            let attached = state.allocate(TaskId(task), PathBuf::from("/run/x"), &options).unwrap();
            state.insert(TaskId(task), attached.clone());
            attached.addresses[&300]
        };
        let address = attach(&mut state, 7);
        let endpoint = v1::TaskEndpoint {
            id: TaskId(7).to_string(),
            service: "5".to_owned(),
            node: "1".to_owned(),
            addresses: [(300, address.to_string())].into(),
            ..v1::TaskEndpoint::default()
        };
        state.apply_update(NetworkNews { tasks: vec![endpoint], ..NetworkNews::default() });
        let is_reachable = |state: &State| state.view().tasks.contains_key(&TaskId(7));
        assert!(is_reachable(&state));

        state.begin_removal(TaskId(7), None);
        assert!(!is_reachable(&state));
        state.release(TaskId(7));
        // Another task gets another address meanwhile.
        assert_ne!(attach(&mut state, 8), address);
        assert_eq!(attach(&mut state, 7), address);
        assert!(!is_reachable(&state), "its program does not run yet");
        assert!(state.restore_endpoint(TaskId(7)) && is_reachable(&state));
        assert!(!state.restore_endpoint(TaskId(7)), "nothing changes for a reachable task");
        // Controllers that know of the end do not want the task back.
        state.begin_removal(TaskId(7), None);
        state.apply_update(NetworkNews { gone_tasks: vec![TaskId(7).to_string()], ..NetworkNews::default() });
        state.release(TaskId(7));
        attach(&mut state, 7);
        assert!(!state.restore_endpoint(TaskId(7)));
    }

    #[test]
    fn links_that_change_together_with_the_networks_are_kept() {
        let network = |vni, name: &str, subnet: &str, own: &str| NodeNetwork {
            vni,
            name: name.to_owned(),
            subnet: subnet.to_owned(),
            own: own.to_owned(),
            ..NodeNetwork::default()
        };
        let networks = vec![
            network(300, "back", "10.64.0.0/18", "10.64.9.0/24"),
            network(301, "front", "10.65.0.0/18", "10.65.9.0/24"),
        ];
        let subnet = "10.80.1.0/24".parse().unwrap();
        let mut state = State::new(subnet, BTreeMap::new(), ClusterView::default(), false);
        state.apply_update(NetworkNews { full: true, networks, ..NetworkNews::default() });
        let task = TaskId(7);
        let netns = PathBuf::from("/run/7");
        let options = AttachOptions { networks: &[("back", None)], ..AttachOptions::default() };
        let attached = state.allocate(task, netns, &options).unwrap();
        state.insert(task, attached);

        let set_links = |state: &mut State, links: &[(&str, &str)]| {
            let mut attached = state.attached()[&task].clone();
            attached.set_links(links);
            state.insert(task, attached);
        };
        let links =
            |state: &State| -> Vec<String> { state.attached()[&task].links.keys().cloned().collect() };
        let change = state.begin_change(task, &[("front", None)]).unwrap().unwrap();
        set_links(&mut state, &[("db", "shop-db-1")]);
        state.revert_change(task, change);
        assert_eq!(
            (links(&state), state.attached()[&task].addresses.contains_key(&300)),
            (vec!["db".to_owned()], true)
        );
        let change = state.begin_change(task, &[("front", None)]).unwrap().unwrap();
        set_links(&mut state, &[("sql", "shop-db-1")]);
        let attached = state.complete_change(task, change).unwrap();
        assert_eq!(attached, state.attached()[&task]);
        assert_eq!((links(&state), attached.addresses.contains_key(&301)), (vec!["sql".to_owned()], true));
    }
}
