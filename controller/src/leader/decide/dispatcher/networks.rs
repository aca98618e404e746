//! Index of the nodes, services and reachable tasks in each network. The replicated state has no such index.
//!
//! The dispatcher passes each applied event to it. The index updates itself, and calls `notify` with each
//! item that has changed and the *audience* that must learn of it: one node, or all nodes of a network.
//! `network_changes.rs` queues these items, and `network_updates.rs` builds the messages.
//!
//! A *VNI* is the numeric id of a network. A task that is reachable and has to stop begins *draining*: it
//! keeps running until all nodes have withdrawn it (`draining.rs`).
//!
//! The state that comes with an event may already include later events. So the index follows the events one
//! by one, and compares each task with its own last description, not with an earlier state.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use super::{
    DispatcherState,
    endpoints::{describe_endpoint, is_draining, list_writing_canaries},
    kept_addresses::KeptAddresses,
    network_changes::Audience,
    peers::PeerIndex,
};
use wharf_leader::routing::find_network_owner;
use wharf_model::{
    Network, NetworkDriver, NodeState, PortMode, Task,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{event::Event, state::State};

use wharf_proto::network_packing::TaskRow;

/// Item of the networks that nodes are informed about. The order of the variants is the order in which they
/// are informed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NetworkItem {
    /// Network with this VNI, its numeric identifier, and all services and tasks in it.
    Contents(u32),
    Network(u32),
    /// Another node in a network.
    Peer(u32, NodeId),
    Service(ServiceId),
    Task(TaskId),
    /// The relays that forward this node's packets to nodes that it cannot reach, or the nodes for which it
    /// is a relay.
    RelayPartners,
}

/// Networks, and the tasks that can be reached in them.
#[derive(Debug, Default)]
pub(super) struct NetworkIndex {
    /// Nodes and services of each network, by VNI.
    by_vni: BTreeMap<u32, NetworkMembers>,
    /// VNIs by the names of the networks.
    vnis: BTreeMap<Arc<str>, u32>,
    /// VNIs of the networks of each service.
    services: BTreeMap<ServiceId, BTreeSet<u32>>,
    /// Tasks that can be reached, in the form in which all nodes are informed about them.
    endpoints: BTreeMap<TaskId, TaskRow>,
    /// Tasks that can be reached in each network, by VNI.
    tasks: BTreeSet<(u32, TaskId)>,
    /// Endpoints that get no requests of proxies, because a task in their network namespace is stopping.
    holding: BTreeSet<TaskId>,
    /// Addresses that tasks have brought from other nodes.
    pub(super) kept_addresses: KeptAddresses,
    pub(super) peers: PeerIndex,
    /// Nodes that are down, but expected back (see `expected_nodes.rs`). Their tasks count as reachable.
    expected_nodes: BTreeSet<NodeId>,
}

/// Nodes and services in a network.
#[derive(Debug, Default)]
pub(super) struct NetworkMembers {
    pub(super) name: Arc<str>,
    /// Tasks in the network can be reached from their own node only.
    is_bridge: bool,
    pub(super) nodes: BTreeSet<NodeId>,
    services: BTreeSet<ServiceId>,
    /// Fixed addresses that containers have themselves, outside the subnet of their node,
    /// each with this node. The other nodes need a route to each of them.
    pub(super) routed_addresses: BTreeMap<ServiceId, (NodeId, Ipv4Addr)>,
}

impl NetworkIndex {
    /// Builds the index from the state.
    pub(super) fn from_state(state: &State, expected_nodes: BTreeSet<NodeId>) -> Self {
        let peers = PeerIndex::from_state(state);
        let mut networks = NetworkIndex { peers, expected_nodes, ..NetworkIndex::default() };
        for network in state.networks() {
            let members = NetworkMembers {
                name: network.name.clone(),
                is_bridge: network.spec.driver == NetworkDriver::Bridge,
                nodes: network.nodes.keys().copied().collect(),
                services: network.services.keys().copied().collect(),
                routed_addresses: list_routed_addresses(state, network),
            };
            for service in &members.services {
                networks.services.entry(*service).or_default().insert(network.vni);
            }
            networks.vnis.insert(network.name.clone(), network.vni);
            networks.by_vni.insert(network.vni, members);
        }
        if !networks.by_vni.is_empty() {
            for task in state.tasks() {
                // Notifies nobody: after the index was built, every agent gets a full update.
                networks.update_task(state, task.id, &mut |_, _| {});
            }
        }
        networks
    }

    /// Returns the nodes and services in a network.
    pub(super) fn members(&self, vni: u32) -> Option<&NetworkMembers> {
        self.by_vni.get(&vni)
    }

    /// Returns the VNIs of a service's networks.
    pub(super) fn networks_of(&self, service: ServiceId) -> impl Iterator<Item = u32> {
        self.services.get(&service).into_iter().flatten().copied()
    }

    /// Returns a task, if it can be reached.
    pub(super) fn endpoint(&self, task: TaskId) -> Option<&TaskRow> {
        self.endpoints.get(&task)
    }

    /// Returns the nodes that are down, but expected back, and the nodes that have returned since.
    pub(super) fn expected_nodes(&self) -> &BTreeSet<NodeId> {
        &self.expected_nodes
    }

    /// Returns whether a network's tasks can be reached from their own node only.
    pub(super) fn is_bridge(&self, vni: u32) -> bool {
        self.by_vni.get(&vni).is_some_and(|members| members.is_bridge)
    }

    /// Returns all items that a node is informed about.
    pub(super) fn items_of(&self, node: NodeId) -> BTreeSet<NetworkItem> {
        let networks = self.by_vni.iter().filter(|(_, members)| members.nodes.contains(&node));
        let mut items: BTreeSet<NetworkItem> = networks.map(|(vni, _)| NetworkItem::Contents(*vni)).collect();
        if self.peers.relays.list_partners(node).next().is_some() {
            items.insert(NetworkItem::RelayPartners);
        }
        items
    }

    /// Returns a network, and the services and tasks in it.
    pub(super) fn items_in(&self, vni: u32) -> impl Iterator<Item = NetworkItem> {
        let services = self.by_vni.get(&vni).into_iter().flat_map(|members| &members.services);
        let tasks = self.tasks.range((vni, TaskId(0))..=(vni, TaskId(u64::MAX)));
        std::iter::once(NetworkItem::Network(vni))
            .chain(services.map(|service| NetworkItem::Service(*service)))
            .chain(tasks.map(|(_, task)| NetworkItem::Task(*task)))
    }

    /// Returns the nodes that may send connections to a task, as one audience for each of its networks.
    pub(super) fn audiences_of(&self, task: &Task) -> Vec<Audience> {
        task.status.addresses.iter().filter_map(|(vni, _)| self.find_audience(*vni, task.node)).collect()
    }

    /// Returns the nodes that reach the tasks of `node` in a network.
    fn find_audience(&self, vni: u32, node: Option<NodeId>) -> Option<Audience> {
        let members = self.by_vni.get(&vni)?;
        if members.is_bridge {
            node.filter(|node| members.nodes.contains(node)).map(Audience::Node)
        } else {
            Some(Audience::Network(vni))
        }
    }

    /// Updates the index after an event, and calls `notify` for each item that it concerns. Returns a task
    /// that was reachable and has to stop now, with its node.
    fn apply_event(
        &mut self,
        state: &State,
        event: &Event,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) -> Option<(TaskId, NodeId)> {
        for canary in list_writing_canaries(state, event) {
            self.update_task(state, canary, notify);
        }
        match event {
            Event::ServiceUpdated { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::RolloutChanged { id, .. } => {
                self.notify_service(*id, notify);
                self.update_canaries(state, *id, notify);
            }
            Event::ServiceRenamed { id, .. } => {
                self.notify_service(*id, notify);
                for task in state.tasks_of(*id) {
                    self.update_task(state, task.id, notify);
                }
            }
            Event::PointChanged { stack, .. } | Event::ReleaseBegan { stack, .. } => {
                for task in
                    super::endpoints::list_holdable_services(state, stack).flat_map(|id| state.tasks_of(id))
                {
                    self.update_task(state, task.id, notify);
                }
            }
            // The new service takes the name from a service that is being removed, so the tasks of that
            // service are withdrawn.
            Event::ServiceCreated { name, .. } => {
                for removing in state.removing_services_named(name) {
                    self.notify_service(removing.id, notify);
                    for task in state.tasks_of(removing.id) {
                        self.update_task(state, task.id, notify);
                    }
                }
            }
            Event::PrivateRangesSet { .. } => {
                state.nodes().for_each(|node| self.update_peer(state, node.id, notify));
            }
            Event::PlainPeersAdded { node, .. } | Event::PlainPeersRemoved { node, .. } => {
                self.update_peer(state, *node, notify);
            }
            Event::NodeRegistered { node } => self.update_peer(state, node.id, notify),
            Event::NodeDescribed { node, .. }
            | Event::NodeLabelled { node, .. }
            | Event::NodeRemoved { node } => {
                self.update_peer(state, *node, notify);
            }
            Event::NodeStateChanged { node, .. } => {
                self.update_peer(state, *node, notify);
                self.update_tasks_on(state, *node, notify);
            }
            Event::TaskReported { report } => {
                self.notify_published_ports(state, report.task, notify);
                // A task that was lost with its node stays reachable until its successor runs, which this
                // report may show.
                let slot = state.task(report.task).map(|task| state.slot_tasks(task.service, task.slot));
                for lost in slot.into_iter().flatten().filter(|task| task.lost) {
                    self.update_task(state, lost.id, notify);
                }
                self.update_shared_addresses(state, report.task, notify);
                self.update_own_addresses(state, report.task, notify);
                self.update_network_owners(state, report.task, notify);
                return self.update_task(state, report.task, notify);
            }
            Event::TaskConnected { id, network, .. } | Event::TaskDisconnected { id, network } => {
                // Its service may be in this network only because of this task.
                let service = state.task(*id)?.service;
                let vni = *self.vnis.get(network)?;
                notify(Audience::Network(vni), NetworkItem::Service(service));
                self.update_routed_address(state, vni, service, notify);
                return self.update_task(state, *id, notify);
            }
            Event::TaskMoved { id, .. } => {
                let service = state.task(*id)?.service;
                for vni in self.networks_of(service).collect::<Vec<_>>() {
                    self.update_routed_address(state, vni, service, notify);
                }
                return self.update_task(state, *id, notify);
            }
            Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskRemoved { id } => {
                // A service that is being removed keeps its name until its last task has to stop, which may
                // be now.
                let service = state.task(*id).and_then(|task| state.service(task.service));
                if let Some(service) = service.filter(|service| service.removing) {
                    self.notify_service(service.id, notify);
                }
                self.update_own_addresses(state, *id, notify);
                self.update_network_owners(state, *id, notify);
                return self.update_task(state, *id, notify);
            }
            _ => self.apply_network_event(state, event, notify)?,
        }
        None
    }

    /// Updates the index after an event about a network or its members. Returns `None` for other events and
    /// unknown networks.
    fn apply_network_event(
        &mut self,
        state: &State,
        event: &Event,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) -> Option<()> {
        match event {
            Event::NetworkRecorded { name, vni, spec, .. } => {
                let is_bridge = spec.driver == NetworkDriver::Bridge;
                self.vnis.insert(name.clone(), *vni);
                self.by_vni.entry(*vni).or_insert_with(|| NetworkMembers {
                    name: name.clone(),
                    is_bridge,
                    ..NetworkMembers::default()
                });
                notify(Audience::Network(*vni), NetworkItem::Network(*vni));
            }
            Event::NodeSubnetAssigned { name, node, .. } => {
                let vni = *self.vnis.get(name)?;
                let members = self.by_vni.get_mut(&vni)?;
                members.nodes.insert(*node);
                notify(Audience::Node(*node), NetworkItem::Contents(vni));
                // In a bridge network, nodes do not need to know each other.
                if !members.is_bridge {
                    notify(Audience::Network(vni), NetworkItem::Peer(vni, *node));
                }
            }
            // The node has been removed from the cluster, so only the others are notified.
            Event::NodeSubnetReleased { name, node } => {
                let vni = *self.vnis.get(name)?;
                let members = self.by_vni.get_mut(&vni)?;
                members.nodes.remove(node);
                if !members.is_bridge {
                    notify(Audience::Network(vni), NetworkItem::Peer(vni, *node));
                }
            }
            Event::NetworkJoined { name, service, .. } => {
                let vni = *self.vnis.get(name)?;
                let members = self.by_vni.get_mut(&vni)?;
                members.services.insert(*service);
                notify(Audience::Network(vni), NetworkItem::Service(*service));
                self.services.entry(*service).or_default().insert(vni);
                self.update_routed_address(state, vni, *service, notify);
            }
            Event::NetworkLeft { name, service } => {
                let vni = *self.vnis.get(name)?;
                let members = self.by_vni.get_mut(&vni)?;
                members.services.remove(service);
                notify(Audience::Network(vni), NetworkItem::Service(*service));
                if let Some(vnis) = self.services.get_mut(service) {
                    vnis.remove(&vni);
                    if vnis.is_empty() {
                        self.services.remove(service);
                    }
                }
                self.update_routed_address(state, vni, *service, notify);
            }
            Event::NetworkRemoved { name } => {
                let vni = self.vnis.remove(name)?;
                let members = self.by_vni.remove(&vni)?;
                // The network has no members any more, so notify each former member by itself.
                for node in members.nodes {
                    notify(Audience::Node(node), NetworkItem::Network(vni));
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Reads a node's addresses and keys again. Notifies the nodes that have tunnels to it, if they depend on
    /// what has changed.
    fn update_peer(&mut self, state: &State, node: NodeId, notify: &mut impl FnMut(Audience, NetworkItem)) {
        let changes = self.peers.update(state, node);
        for peer in changes.changed {
            for (vni, members) in &self.by_vni {
                if !members.is_bridge && members.nodes.contains(&peer) {
                    notify(Audience::Network(*vni), NetworkItem::Peer(*vni, peer));
                }
            }
        }
        for other in changes.with_new_partners {
            notify(Audience::Node(other), NetworkItem::RelayPartners);
        }
    }

    /// Updates the index entries of the tasks that may have been canaries so far. Canaries have `is_starting`
    /// in their entries. Tasks that have to stop are skipped, because their own event must begin their
    /// draining.
    fn update_canaries(
        &mut self,
        state: &State,
        service: ServiceId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        for task in state.tasks_of(service).filter(|task| task.is_wanted()) {
            if self.endpoints.get(&task.id).is_some_and(|endpoint| endpoint.is_starting) {
                self.update_task(state, task.id, notify);
            }
        }
    }

    /// Updates the index entry of the task whose network `task` uses. The state may have forgotten `task`, so
    /// all entries that hold requests are updated, too. Tasks that have to stop are skipped, as above.
    fn update_network_owners(
        &mut self,
        state: &State,
        task: TaskId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        let owner = state.task(task).and_then(|task| find_network_owner(state, task)).map(|owner| owner.id);
        for id in self.holding.clone().into_iter().chain(owner) {
            if state.task(id).is_some_and(|owner| owner.is_wanted()) {
                self.update_task(state, id, notify);
            }
        }
    }

    /// Updates the index entries of all tasks on a node.
    fn update_tasks_on(
        &mut self,
        state: &State,
        node: NodeId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        if !self.by_vni.is_empty() {
            for task in state.find_load(node).into_iter().flat_map(|load| &load.tasks) {
                self.update_task(state, *task, notify);
            }
        }
    }

    /// Updates the routes to the fixed addresses that a task of a service may have itself.
    fn update_own_addresses(
        &mut self,
        state: &State,
        task: TaskId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        let Some(task) = state.task(task) else { return };
        let mut networks =
            state.template_of(task).into_iter().flat_map(|template| template.container.networks.values());
        let is_replica = state.service(task.service).is_some_and(|service| !service.is_standalone());
        if !is_replica || !networks.any(|used| used.address.is_some()) {
            return;
        }
        for vni in self.networks_of(task.service).collect::<Vec<_>>() {
            let find_route =
                |index: &Self| index.by_vni.get(&vni)?.routed_addresses.get(&task.service).copied();
            let before = find_route(self);
            self.update_routed_address(state, vni, task.service, notify);
            if find_route(self) != before {
                // Whether the sources of its tasks are translated depends on the route.
                notify(Audience::Network(vni), NetworkItem::Service(task.service));
            }
        }
    }

    /// Updates the fixed address of a container in a network, and notifies the nodes if it has changed.
    fn update_routed_address(
        &mut self,
        state: &State,
        vni: u32,
        service: ServiceId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        let Some(members) = self.by_vni.get_mut(&vni).filter(|members| !members.is_bridge) else { return };
        let current =
            state.network(&members.name).and_then(|network| state.find_routed_address(service, network));
        let before = match current {
            Some(address) => members.routed_addresses.insert(service, address),
            None => members.routed_addresses.remove(&service),
        };
        if before != current {
            for (node, _) in before.into_iter().chain(current) {
                notify(Audience::Network(vni), NetworkItem::Peer(vni, node));
            }
        }
    }

    /// Updates the addresses of standalone containers that have the same fixed address as the container of
    /// `task`: only the one that runs has the address.
    fn update_shared_addresses(
        &mut self,
        state: &State,
        task: TaskId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        let Some(task) = state.task(task) else { return };
        let Some(template) = state.template_of(task).filter(|template| template.container.is_standalone())
        else {
            return;
        };
        for vni in self.networks_of(task.service).collect::<Vec<_>>() {
            let Some(network) = self.by_vni.get(&vni).and_then(|members| state.network(&members.name)) else {
                continue;
            };
            let Some(address) = task.fixed_address(&template.container, &network.name) else { continue };
            let sharing = network.services.iter().filter(|(_, other)| **other == address);
            for id in sharing.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.update_routed_address(state, vni, id, notify);
            }
        }
    }

    /// Notifies all nodes in the networks of a service.
    pub(super) fn notify_service(&self, id: ServiceId, notify: &mut impl FnMut(Audience, NetworkItem)) {
        for vni in self.networks_of(id) {
            notify(Audience::Network(vni), NetworkItem::Service(id));
        }
    }

    /// Notifies nodes of the ports that a standalone container publishes on every node. It publishes them
    /// only while it runs, so another service may have got or lost the same port.
    fn notify_published_ports(
        &self,
        state: &State,
        task: TaskId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) {
        let service = state.task(task).and_then(|task| state.service(task.service));
        let Some(service) = service.filter(|service| service.is_standalone()) else { return };
        let ports = service.spec.template.container.published_ports();
        let mut publishing: BTreeSet<ServiceId> = BTreeSet::new();
        for (port, protocol, _) in ports.filter(|(.., mode)| *mode == PortMode::Ingress) {
            publishing.insert(service.id);
            publishing.extend(state.publishing_service(port, protocol));
        }
        for id in publishing {
            self.notify_service(id, notify);
        }
    }

    /// Updates the index entry of a task and notifies the nodes if the entry has changed. Returns the task
    /// and its node if it was reachable and has to stop now.
    fn update_task(
        &mut self,
        state: &State,
        id: TaskId,
        notify: &mut impl FnMut(Audience, NetworkItem),
    ) -> Option<(TaskId, NodeId)> {
        if self.by_vni.is_empty() && self.endpoints.is_empty() {
            return None;
        }
        // The routes to the addresses that a moved task has kept are part of the network's description.
        for vni in self.kept_addresses.update(state, id) {
            notify(Audience::Network(vni), NetworkItem::Network(vni));
        }
        let current = describe_endpoint(state, id, &self.expected_nodes);
        if current.as_ref().is_some_and(|row| row.common.holds_requests) {
            self.holding.insert(id);
        } else {
            self.holding.remove(&id);
        }
        let previous = self.endpoints.remove(&id);
        if previous == current {
            if let Some(row) = current {
                self.endpoints.insert(id, row);
            }
            return None;
        }
        // Notify the networks in which the task was reachable or is reachable now.
        let mut vnis = BTreeSet::new();
        for vni in previous.iter().flat_map(TaskRow::list_vnis) {
            self.tasks.remove(&(vni, id));
            vnis.insert(vni);
        }
        for vni in current.iter().flat_map(TaskRow::list_vnis) {
            self.tasks.insert((vni, id));
            vnis.insert(vni);
        }
        let task_node = previous.as_ref().or(current.as_ref()).map(|row| row.node);
        for audience in vnis.iter().filter_map(|vni| self.find_audience(*vni, task_node)) {
            notify(audience, NetworkItem::Task(id));
        }
        // A canary may have lost its share. As a change of its service, this does not wait with the
        // announcements of new tasks.
        if previous.as_ref().is_some_and(|row| row.common.canary.is_some())
            && let Some(task) = state.task(id)
        {
            self.notify_service(task.service, notify);
        }
        if let Some(row) = current {
            self.endpoints.insert(id, row);
            return None;
        }
        // The task was reachable, and no longer is. If it still runs, it begins draining.
        let node = previous?.node;
        let must_stop = state.task(id).is_some_and(|task| is_draining(state, task));
        must_stop.then_some((id, node))
    }
}

/// Returns the addresses of a network's standalone containers that need a route of their own.
fn list_routed_addresses(state: &State, network: &Network) -> BTreeMap<ServiceId, (NodeId, Ipv4Addr)> {
    if network.spec.driver != NetworkDriver::Overlay {
        return BTreeMap::new();
    }
    let services = network.services.keys();
    services.filter_map(|service| Some((*service, state.find_routed_address(*service, network)?))).collect()
}

impl DispatcherState {
    /// Sets the nodes that are down, but expected back, and notifies the nodes that may reach their tasks.
    pub(super) fn set_expected_nodes(&mut self, state: &State, nodes: BTreeSet<NodeId>) {
        self.change_networks(|networks, mut notify| {
            let changed = networks.expected_nodes.symmetric_difference(&nodes).copied();
            let changed: Vec<NodeId> = changed.collect();
            networks.expected_nodes = nodes;
            for node in changed {
                networks.update_tasks_on(state, node, &mut notify);
            }
        });
    }

    /// Notifies the nodes whose networks an event concerns.
    pub(super) fn observe_networks(&mut self, state: &State, event: &Event) {
        match event {
            // Distribute the queued changes first, because the index is about to forget the nodes of the
            // network.
            Event::NetworkRemoved { .. } => self.distribute_network_changes(),
            // These events change which nodes may send to a task.
            Event::NodeSubnetAssigned { .. } | Event::NodeStateChanged { .. } | Event::NodeRemoved { .. } => {
                self.draining.forget_senders();
            }
            _ => {}
        }
        let task_to_stop =
            self.change_networks(|networks, mut notify| networks.apply_event(state, event, &mut notify));
        if let Some((task, node)) = task_to_stop {
            self.draining.add(state, &self.networks, task, node);
        }
        match event {
            // Levels can be skipped, so any raise can be the first after which agents get networks.
            Event::LevelRaised { .. } => {
                self.update_all_outboxes(|outbox| outbox.all_networks = true);
            }
            Event::TaskReported { report } if report.state.is_final() => self.draining.remove(report.task),
            Event::TaskEnded { id, .. } | Event::TaskRemoved { id } => self.draining.remove(*id),
            Event::NodeRemoved { node } | Event::NodeStateChanged { node, state: NodeState::Down, .. } => {
                let released = self.draining.remove_node(*node);
                self.release_tasks(released);
            }
            _ => {}
        }
    }

    /// Records that a node's agent has applied its network updates up to `sequence`.
    pub(super) fn confirm_network_updates(&mut self, node: NodeId, sequence: u64) {
        let Some(session) = self.sessions.get_mut(&node) else { return };
        let tasks = session.network_updates.confirm(sequence);
        let released = self.draining.confirm(node, &tasks);
        self.release_tasks(released);
    }

    /// Informs agents that tasks may stop now, because no node sends them new connections any more. Each task
    /// has the node on which it runs.
    pub(super) fn release_tasks(&mut self, released: Vec<(TaskId, NodeId)>) {
        for (task, node) in released {
            self.update_outbox(node, |outbox| {
                outbox.released_tasks.insert(task);
            });
        }
    }
}
