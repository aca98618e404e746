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

mod network_change;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use imbl::OrdMap;
use wharf_cluster::ids::{NodeId, TaskId};
use wharf_cluster::model::{INGRESS_NETWORK, Subnet};
use wharf_proto::v1::NetworkNews;

use crate::network::address::AddressPool;
use crate::network::path_fault::{Path, PathFault};
use crate::network::paths::UnreachableTasks;
use crate::network::ports::{NodePort, PortAllocator, SocketBinder, list_listening_ports};
use crate::network::rules::{Inputs, list_ingress_ports};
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
    /// Set if the programs of the machine are in another network namespace.
    is_rootless: bool,
    /// Networks, services and tasks of the cluster, as the controllers reported them, without the `withdrawn`
    /// tasks.
    view: ClusterView,
    /// Tasks of this node that have ended, although the controllers still report them as reachable. They may
    /// start again.
    withdrawn: BTreeMap<TaskId, TaskEndpoint>,
    /// Tasks that get no new connections, because the path to their node is broken.
    detours: UnreachableTasks,
}

/// Former descriptions of the tasks that an update has changed or removed.
#[derive(Default)]
pub(super) struct FormerTasks {
    pub(super) tasks: Vec<TaskEndpoint>,
    /// Their addresses that are no longer reachable.
    pub(super) unreachable: BTreeSet<IpAddr>,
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
        // After a start of the machine, the view has no services yet. The taken ports must last until it has.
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
            view,
            withdrawn: BTreeMap::new(),
            detours: UnreachableTasks::default(),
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
        let view = self.detours.avoid_broken_paths(&self.view);
        Inputs { node, subnet: self.node_pool.subnet(), view, attached: self.attached.clone() }
    }

    /// Returns the data that names are resolved from.
    pub(super) fn dns_data(&mut self) -> DnsData {
        let mut dns_data =
            DnsData { view: self.detours.avoid_broken_paths(&self.view), ..DnsData::default() };
        let ingress = self.view.find_network(INGRESS_NETWORK).map(|(vni, _)| vni);
        for (task, attached) in &self.attached {
            let stack = self.find_stack(*task, attached);
            let networks: BTreeSet<u32> = attached
                .addresses
                .keys()
                .chain(attached.cni_addresses.keys())
                .copied()
                .filter(|vni| Some(*vni) != ingress)
                .collect();
            for address in attached.all_addresses() {
                dns_data.client_networks.insert(address, networks.clone());
                dns_data.client_stacks.extend(stack.map(|stack| (address, stack.to_owned())));
                if !attached.links.is_empty() {
                    dns_data.client_links.insert(address, attached.links.clone());
                }
                if !attached.dns.is_empty() {
                    dns_data.client_name_servers.insert(address, attached.dns.clone());
                }
                if !attached.dns_search.is_empty() {
                    dns_data.client_search_domains.insert(address, attached.dns_search.clone());
                }
            }
        }
        dns_data
    }

    /// Returns the stack of an attached task. Attachments from earlier versions have no stack. The stack of
    /// such a task is taken from its service, and so is known only while the task is reachable.
    fn find_stack<'a>(&'a self, task: TaskId, attached: &'a Attachment) -> Option<&'a str> {
        if !attached.stack.is_empty() {
            return Some(&attached.stack);
        }
        let service = self.view.services.get(&self.view.tasks.get(&task)?.service)?;
        Some(&service.stack)
    }

    /// Applies an update from the controllers. Returns the tasks that it has changed or removed, whose
    /// conntrack entries may be outdated.
    pub(super) fn apply_update(&mut self, update: NetworkNews) -> FormerTasks {
        // Remember the tasks before the update. Withdrawn tasks are included, because connections may still
        // lead to them.
        let mut healthy = self.view.tasks.clone();
        let starting = self.view.starting_tasks.clone();
        for (id, task) in &self.withdrawn {
            healthy.insert(*id, task.clone());
            self.view.tasks.remove(id);
        }
        let has_networks = update.full
            || !update.networks.is_empty()
            || !update.gone_networks.is_empty()
            || !update.peer_changes.is_empty();
        let has_services = update.full || !update.services.is_empty() || !update.gone_services.is_empty();
        if update.full {
            self.withdrawn.clear();
        }
        let is_gone = |task: &TaskId| update.gone_tasks.contains(&task.to_string());
        self.withdrawn.retain(|task, _| !is_gone(task));
        self.view.apply_update(update);
        // A task that was moved is reachable on its new node.
        let tasks = &self.view.tasks;
        self.withdrawn.retain(|task, ended| tasks.get(task).is_none_or(|now| now.node == ended.node));
        if has_networks {
            self.update_pools();
        }
        if has_services {
            self.set_ingress_ports(&list_ingress_ports(&self.view));
        }
        // Compare the tasks before and after the update.
        let mut former = FormerTasks::default();
        let mut reachable = BTreeSet::new();
        for (before, after, is_healthy) in
            [(&healthy, &self.view.tasks, true), (&starting, &self.view.starting_tasks, false)]
        {
            for (id, task) in list_changes(before, after) {
                former.tasks.extend(before.get(&id).cloned());
                if let Some(task) = task
                    && (is_healthy || task.canary.is_some())
                {
                    reachable.extend(task.list_addresses());
                }
            }
        }
        let addresses = former.tasks.iter().flat_map(TaskEndpoint::list_addresses);
        former.unreachable = addresses.filter(|address| !reachable.contains(address)).collect();
        former
    }

    /// Stores the faults of the paths to other nodes. Returns whether they have changed.
    pub(super) fn set_path_faults(&mut self, faults: BTreeMap<Path, PathFault>) -> bool {
        let has_changed = self.view.path_faults != faults;
        self.view.path_faults = faults;
        has_changed
    }

    /// Sets the node whose tasks get no connections because it is damaged. Returns whether it has changed.
    pub(super) fn avoid_tasks_of(&mut self, node: Option<NodeId>) -> bool {
        std::mem::replace(&mut self.detours.damaged_node, node) != node
    }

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
            pool.set_lent(network.peers.values().flat_map(|peer| &peer.fixed_addresses).copied());
        }
    }

    fn set_ingress_ports(&mut self, published: &BTreeSet<NodePort>) {
        self.ports.set_ingress_ports(published, self.prepare_listing());
        self.view.taken_ports = self.ports.list_taken_ports();
    }

    /// Checks the ports without a reservation again. Returns whether other programs keep different ones now.
    pub(super) fn check_ports(&mut self) -> bool {
        self.ports.retry_ingress_ports(self.prepare_listing());
        let previous = std::mem::replace(&mut self.view.taken_ports, self.ports.list_taken_ports());
        previous != self.view.taken_ports
    }

    /// Returns a function that lists the ports at which programs of the machine listen.
    fn prepare_listing(&self) -> impl FnOnce() -> BTreeSet<NodePort> + use<> {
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
        // Other nodes know the addresses of a task that has ended and starts again.
        let previous = self.withdrawn.get(&task).map(|endpoint| endpoint.addresses.clone());
        let previous = options.arriving.cloned().or(previous);
        match self.allocate_addresses(netns, options, &previous.unwrap_or_default()) {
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
        // Connections to the outside use the first address, which never belongs to the ingress network.
        let mut first = None;
        if options.networks.iter().all(|(name, _)| *name == INGRESS_NETWORK) {
            first = Some(
                self.node_pool.allocate_next().ok_or(NetworkError::NoFreeAddress(self.node_pool.subnet()))?,
            );
        }
        let mut allocated: BTreeMap<u32, Ipv4Addr> = BTreeMap::new();
        for network in self.sort_by_preference(options.networks) {
            match self.allocate_preferring_previous(network, previous) {
                Ok((vni, address)) => {
                    first.get_or_insert(address);
                    allocated.insert(vni, address);
                }
                Err(error) => {
                    self.release_addresses(first, &allocated);
                    return Err(error);
                }
            }
        }
        // An address always exists: one of the node's subnet, or of the first network.
        let mut attached = Attachment::new(netns, first.unwrap_or(Ipv4Addr::UNSPECIFIED));
        attached.dns = options.dns.iter().filter_map(|server| server.parse().ok()).collect();
        options.dns_search.clone_into(&mut attached.dns_search);
        attached.set_links(options.links);
        attached.allowed_sources = options.allowed_sources.cloned().unwrap_or_default();
        options.stack.clone_into(&mut attached.stack);
        attached.blocks_metadata = options.blocks_metadata;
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
        let networks = attached.addresses.iter().filter_map(|(vni, address)| {
            let network = self.view.networks.get(vni)?;
            // The lowest rank comes first. The ingress network and internal networks come last, and the
            // network of the IPv4 source address comes before others.
            let rank =
                (network.name == INGRESS_NETWORK, network.internal, *address != attached.address, *vni);
            (network.ipv6 || network.name == INGRESS_NETWORK).then_some(rank)
        });
        let mut networks: Vec<_> = networks.collect();
        networks.sort_unstable();
        // Published ports of a container with IPv6 are reachable by IPv6 as well, but the ingress network
        // alone gives a container no IPv6 address.
        if networks.first().is_none_or(|(ingress, ..)| *ingress) {
            return Vec::new();
        }
        networks.into_iter().map(|(.., vni)| vni).collect()
    }

    /// Sorts networks by preference for connections to the outside, which are impossible from internal
    /// networks.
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
        let address = pool.and_then(|pool| match requested {
            Some(requested) => pool.allocate_specific(requested).then_some(requested),
            None => pool.allocate_next(),
        });
        let address = address.ok_or_else(|| match (requested, self.network_pools.get(&vni)) {
            (Some(address), _) => NetworkError::AddressUnavailable(address, name.to_owned()),
            (None, pool) => {
                let subnet = pool.map_or(subnet, AddressPool::subnet);
                NetworkError::NetworkFull { network: name.to_owned(), subnet }
            }
        })?;
        Ok((vni, address))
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

    /// Makes a task reachable again that had ended and has started again. Returns whether it was not.
    pub(super) fn restore_endpoint(&mut self, task: TaskId) -> bool {
        let Some(attached) = self.attached.get(&task) else { return false };
        let Some(endpoint) = self.withdrawn.remove(&task) else { return false };
        let addresses = attached.addresses.clone();
        self.view.tasks.entry(task).or_insert(TaskEndpoint { addresses, ..endpoint });
        true
    }

    /// Begins to remove the attachment of a task, and returns it. The task is no longer reachable, whatever
    /// the controllers report. Also returns attachments that are incomplete, because an earlier call has
    /// failed or was cancelled. Returns `None` if nothing of the task is left.
    pub(super) fn begin_removal(&mut self, task: TaskId, node: Option<NodeId>) -> Option<Attachment> {
        if let Some(attached) = self.attached.remove(&task) {
            // After a move, or a failed one, the task stays reachable on the other node.
            let is_elsewhere =
                self.view.tasks.get(&task).zip(node).is_some_and(|(known, node)| known.node != node);
            let endpoint = if is_elsewhere { None } else { self.view.tasks.remove(&task) };
            let starting = self.view.starting_tasks.get_mut(&task);
            if let Some(starting) = starting.filter(|known| node.is_none_or(|node| known.node == node)) {
                starting.canary = None;
            }
            self.withdrawn.extend(endpoint.map(|endpoint| (task, endpoint)));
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
