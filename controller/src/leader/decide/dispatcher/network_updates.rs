//! Builds the network updates that one session sends to its agent, and tracks how far the agent has applied
//! them. An update is sent under the name `NetworkNews`.
//!
//! The caller names the items that have changed: networks, peers (other nodes), services and tasks. An update
//! has the current state of each item, or lists it as gone. It contains only what this node may know: the
//! networks in which it has a subnet. The agent confirms each update by its sequence number, which releases
//! the stopping tasks that the update has withdrawn (see `draining.rs`).

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
};

use super::{
    draining::DrainingTasks,
    endpoints::is_resolvable,
    networks::{NetworkIndex, NetworkItem},
    peers::describe_peer,
};
use wharf_model as model;
use wharf_model::{
    EndpointMode, INGRESS_NETWORK, Network, NetworkDriver, PortMode, Subnet,
    ids::{NodeId, ServiceId, TaskId},
    local_name::{find_naming_stack, local_name},
};
use wharf_proto::convert::encode_allowed_sources;
use wharf_proto::network_packing::{TaskChanges, TaskRow, pack};
use wharf_proto::v1::{
    IngressPort, NetworkNews, NetworkPeer, NetworkSpec, NodeIsolation, NodeNetwork, PeerChanges, Port,
    RelayPartners, ServiceEndpoint, ServiceNetwork, VersionPort,
};
use wharf_replicated::{
    peer_paths::{PeerPath, Protection, choose_protection, share_site},
    state::{State, select_route_labels},
};

/// Network updates sent in one session.
#[derive(Debug)]
pub(super) struct NetworkUpdates {
    node: NodeId,
    /// Number of the last update.
    sequence: u64,
    /// Networks that the agent knows, by their VNIs (numeric identifiers). The value is true for an encrypted
    /// one.
    known_networks: BTreeMap<u32, bool>,
    /// Tasks that wait until the agent has applied the update with this sequence number.
    unconfirmed: VecDeque<(u64, Vec<TaskId>)>,
}

/// Data from which updates are built.
#[derive(Clone, Copy)]
pub(super) struct NetworkContext<'a> {
    pub(super) state: &'a State,
    pub(super) networks: &'a NetworkIndex,
    /// Tasks that may stop only when no node sends them new connections.
    pub(super) draining: &'a DrainingTasks,
}

impl<'a> NetworkContext<'a> {
    fn find_network(self, vni: u32) -> Option<&'a Network> {
        let network = self.state.network(&self.networks.members(vni)?.name)?;
        (network.vni == vni).then_some(&**network)
    }

    /// Returns whether the traffic between a network's nodes is encrypted. It is if the network requires it,
    /// or if one of the nodes has an agent without root. Plain packets reach such a node through a user-space
    /// program, and the kernel may give that program packets without valid checksums.
    fn is_encrypted(self, network: &Network) -> bool {
        let has_rootless_node =
            || self.networks.peers.rootless.iter().any(|node| network.nodes.contains_key(node));
        network.spec.encrypted || (network.spec.driver == NetworkDriver::Overlay && has_rootless_node())
    }
}

impl NetworkUpdates {
    /// Creates the updates of a session in which nothing was sent yet.
    pub(super) fn new(node: NodeId) -> Self {
        NetworkUpdates { node, sequence: 0, known_networks: BTreeMap::new(), unconfirmed: VecDeque::new() }
    }

    /// Returns an update with everything that concerns the node.
    pub(super) fn build_full(&mut self, context: NetworkContext<'_>) -> NetworkNews {
        self.known_networks.clear();
        let all = context.networks.items_of(self.node);
        let (mut update, mut tasks) = self.build_update(context, all);
        // A full update replaces everything, so removals need not be listed.
        update.gone_networks = Vec::new();
        update.gone_services = Vec::new();
        tasks.gone = Vec::new();
        update.full = true;
        update.node = self.node.to_string();
        update.isolation = context
            .state
            .find_isolation(self.node)
            .map(|allowed| NodeIsolation { allowed: allowed.iter().map(ToString::to_string).collect() });
        pack(&mut update, &tasks);
        self.await_confirmation(context.draining.waiting_for(self.node).collect());
        update
    }

    /// Returns an update with the current state of the `changed` items, or `None` if there are none.
    pub(super) fn build_difference(
        &mut self,
        context: NetworkContext<'_>,
        changed: BTreeSet<NetworkItem>,
    ) -> Option<NetworkNews> {
        if changed.is_empty() {
            return None;
        }
        let draining = changed.iter().filter_map(|item| match item {
            NetworkItem::Task(task) if context.draining.contains(*task) => Some(*task),
            _ => None,
        });
        let draining = draining.collect();
        let (mut update, tasks) = self.build_update(context, changed);
        pack(&mut update, &tasks);
        self.await_confirmation(draining);
        Some(update)
    }

    /// Records that `tasks` may stop as soon as the agent has applied the last update.
    fn await_confirmation(&mut self, tasks: Vec<TaskId>) {
        if !tasks.is_empty() {
            self.unconfirmed.push_back((self.sequence, tasks));
        }
    }

    /// Records that the agent has applied all updates up to `sequence`. Returns the tasks to which it sends
    /// no new connections.
    pub(super) fn confirm(&mut self, sequence: u64) -> Vec<TaskId> {
        let mut tasks = Vec::new();
        while self.unconfirmed.front().is_some_and(|(update, _)| *update <= sequence)
            && let Some((_, confirmed)) = self.unconfirmed.pop_front()
        {
            tasks.extend(confirmed);
        }
        tasks
    }

    /// Builds an update from items. Its tasks are returned separately, because `add_tasks` chooses their
    /// format. The items sort networks first, so `known_networks` is up to date before it decides which
    /// services and tasks are relevant.
    fn build_update<'a>(
        &mut self,
        context: NetworkContext<'a>,
        mut items: BTreeSet<NetworkItem>,
    ) -> (NetworkNews, TaskChanges<'a>) {
        // Replace each `Contents` item by its network, services and tasks. These items sort first.
        while let Some(NetworkItem::Contents(vni)) = items.first().copied() {
            items.pop_first();
            items.extend(context.networks.items_in(vni));
        }
        self.sequence += 1;
        let peer_changes = self.take_peer_changes(context, &mut items);
        let mut update = NetworkNews { sequence: self.sequence, peer_changes, ..NetworkNews::default() };
        let mut tasks = TaskChanges::default();
        for item in items {
            match item {
                // They were handled above.
                NetworkItem::Contents(_) | NetworkItem::Peer(..) => {}
                NetworkItem::Network(vni) => match self.build_network(context, vni) {
                    Some(network) => {
                        self.known_networks.insert(vni, network.encrypted);
                        update.networks.push(network);
                    }
                    None => {
                        self.known_networks.remove(&vni);
                        update.gone_networks.push(vni);
                    }
                },
                NetworkItem::Service(id) => match self.build_service(context, id) {
                    Some(service) => update.services.push(service),
                    None => update.gone_services.push(id.to_string()),
                },
                NetworkItem::Task(id) => match self.build_task(context, id) {
                    Some(task) => tasks.reachable.push(task),
                    None => tasks.gone.push(id),
                },
                NetworkItem::RelayPartners => {
                    // The partners are this node's relays, or the nodes for which it relays. These tunnels
                    // always use WireGuard, so the keys are included.
                    let partners = context.networks.peers.relays.list_partners(self.node);
                    let nodes = partners.filter_map(|(id, way)| {
                        Some(describe_peer(context.state.node(id)?, way, /* is_key_wanted */ true))
                    });
                    update.relay_partners = Some(RelayPartners { nodes: nodes.collect() });
                }
            }
        }
        (update, tasks)
    }

    /// Returns the changes of the peers among `items`, by network. If the agent needs a whole network
    /// instead, that network is added to `items`.
    fn take_peer_changes(
        &self,
        context: NetworkContext<'_>,
        items: &mut BTreeSet<NetworkItem>,
    ) -> Vec<PeerChanges> {
        let mut by_network: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        for item in &*items {
            if let NetworkItem::Peer(vni, node) = item {
                by_network.entry(*vni).or_default().push(*node);
            }
        }
        // A network that is sent as a whole includes its peers.
        by_network.retain(|vni, _| !items.contains(&NetworkItem::Network(*vni)));
        let mut all = Vec::new();
        for (vni, nodes) in by_network {
            match self.build_peer_changes(context, vni, &nodes) {
                Some(changes) => all.push(changes),
                None => _ = items.insert(NetworkItem::Network(vni)),
            }
        }
        all
    }

    /// Returns the current state of some peers, or `None` if the agent needs the whole network.
    fn build_peer_changes(
        &self,
        context: NetworkContext<'_>,
        vni: u32,
        nodes: &[NodeId],
    ) -> Option<PeerChanges> {
        let network =
            context.find_network(vni).filter(|network| network.spec.driver == NetworkDriver::Overlay)?;
        // A change of this node can change the paths to all peers. A change of the encryption changes which
        // keys are needed.
        let is_encryption_unchanged =
            || self.known_networks.get(&vni) == Some(&context.is_encrypted(network));
        if nodes.contains(&self.node) || !is_encryption_unchanged() {
            return None;
        }
        let members = nodes.iter().filter_map(|node| network.nodes.get_key_value(node));
        let gone = nodes.iter().filter(|node| !network.nodes.contains_key(*node));
        Some(PeerChanges {
            vni,
            peers: self.build_peers(context, network, members)?,
            gone_nodes: gone.map(ToString::to_string).collect(),
        })
    }

    /// Describes other nodes of a network, which are given with their subnets.
    fn build_peers<'a>(
        &self,
        context: NetworkContext<'_>,
        network: &Network,
        nodes: impl Iterator<Item = (&'a NodeId, &'a Subnet)>,
    ) -> Option<Vec<NetworkPeer>> {
        let own = context.state.node(self.node)?;
        let members = context.networks.members(network.vni)?;
        let encrypted = context.is_encrypted(network);
        let is_ingress = *network.name == *INGRESS_NETWORK;
        // Collect the addresses that are outside of the subnet of their node: the fixed addresses of
        // containers, and the addresses that moved tasks have kept.
        let mut routed_addresses: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        let kept_addresses = context.networks.kept_addresses.in_network(network.vni);
        for (node, address) in members.routed_addresses.values().copied().chain(kept_addresses) {
            routed_addresses.entry(node).or_default().push(address.to_string());
        }
        let peers = nodes.filter(|(id, _)| **id != self.node).filter_map(|(id, subnet)| {
            let peer = context.state.node(*id)?;
            let protection = choose_protection(context.state, own, peer);
            let path = match protection {
                Protection::WireGuard => context.networks.peers.relays.choose_path(own, peer),
                Protection::Private | Protection::Pending => PeerPath::Plain,
            };
            let awaits_encryption = protection == Protection::Pending;
            Some(NetworkPeer {
                awaits_encryption,
                is_in_other_site: !share_site(own, peer),
                subnet: subnet.to_string(),
                // Only the packet filter rules for published ports need these.
                addresses: if is_ingress { peer.description.addresses.clone() } else { Vec::new() },
                // Addresses of the peer's containers outside `subnet`, to which this node needs routes.
                fixed_addresses: routed_addresses.get(id).cloned().unwrap_or_default(),
                ..describe_peer(peer, path, encrypted || awaits_encryption)
            })
        });
        Some(peers.collect())
    }

    /// Returns a network as the node sees it, or `None` if the node is not in it any more.
    fn build_network(&self, context: NetworkContext<'_>, vni: u32) -> Option<NodeNetwork> {
        let network = context.find_network(vni)?;
        let own_subnet = network.nodes.get(&self.node)?;
        let peers = match network.spec.driver {
            NetworkDriver::Overlay => self.build_peers(context, network, network.nodes.iter())?,
            NetworkDriver::Bridge | NetworkDriver::Cni => Vec::new(),
        };
        Some(NodeNetwork {
            vni,
            name: network.name.to_string(),
            driver: NetworkSpec::from(&network.spec).driver,
            subnet: network.subnet.to_string(),
            own: own_subnet.to_string(),
            internal: network.spec.internal,
            ipv6: network.spec.ipv6,
            encrypted: context.is_encrypted(network),
            peers,
            mtu: network.spec.mtu.map_or(0, u32::from),
            conf_list: network.conf_list().unwrap_or_default().to_owned(),
        })
    }

    /// Returns the names, addresses and ports of a service in the networks that the agent knows, or `None` if
    /// there are none any more.
    fn build_service(&self, context: NetworkContext<'_>, id: ServiceId) -> Option<ServiceEndpoint> {
        let state = context.state;
        // A service that is being removed stays reachable until its tasks have to stop, because services that
        // depend on it stop first.
        let service = state.service(id).filter(|service| {
            let has_wanted_tasks = || state.tasks_of(id).any(|task| task.is_wanted());
            !service.removing || (is_resolvable(state, service) && has_wanted_tasks())
        })?;
        let container = &service.spec.template.container;
        let networks = context.networks.networks_of(id).filter(|vni| self.known_networks.contains_key(vni));
        let networks = networks.filter_map(|vni| {
            let network = state.network(&context.networks.members(vni)?.name)?;
            let address = network.services.get(&id)?.to_string();
            if !state.is_in_network(service, &network.name) {
                return None;
            }
            let aliases = container.networks.get(&*network.name).map(|network| network.aliases.clone());
            Some(ServiceNetwork { vni, address, aliases: aliases.unwrap_or_default() })
        });
        let networks: Vec<ServiceNetwork> = networks.collect();
        if networks.is_empty() {
            return None;
        }
        // A standalone container has its fixed address itself.
        let has_fixed_sources = state.follows_compose(service) && !service.is_standalone();
        let is_fixed = |vni: &u32| {
            let Some(network) = context.find_network(*vni) else { return false };
            let declared = container.networks.get(&*network.name).and_then(|used| used.address);
            // After scaling, the first replica may still have the address itself. It would drop the packets
            // of other replicas that had this source.
            let is_owned = || {
                !state.can_own_addresses(&service.spec) && state.find_routed_address(id, network).is_some()
            };
            has_fixed_sources
                && declared.is_some()
                && !is_owned()
                && declared == network.services.get(&id).copied()
        };
        let fixed_networks = networks.iter().map(|network| network.vni).filter(is_fixed).collect();
        // Publish only the ports that the service still owns. Another service may have taken the port of a
        // service that is being removed, or of a container that does not run.
        let is_publishing = |port: &&model::Port| {
            let is_owner = |number| state.publishing_service(number, port.protocol) == Some(id);
            port.mode == PortMode::Ingress && !service.removing && port.published.is_some_and(is_owner)
        };
        let ports = container.ports.iter().filter(is_publishing);
        let ports = ports.filter_map(|port| {
            let Port { target, published, protocol, .. } = port.into();
            Some(IngressPort { published: published?, target, protocol })
        });
        let ports = ports.collect();
        let allowed_sources = state.find_effective_sources(service, service.template_version);
        // Ports that only some source addresses may reach are sent in a field of their own, so that an agent
        // which cannot enforce the limit does not publish them.
        let (ports, limited_ports) =
            if allowed_sources.is_empty() { (ports, Vec::new()) } else { (Vec::new(), ports) };
        Some(ServiceEndpoint {
            id: id.to_string(),
            stack: find_naming_stack(&service.name),
            name: local_name(&service.name.service).to_owned(),
            dnsrr: service.spec.endpoint_mode == EndpointMode::Dnsrr,
            networks,
            fixed_networks,
            ports,
            limited_ports,
            version_ports: list_version_ports(service),
            route_digest: digest_routes(&service.spec),
            allowed_sources: encode_allowed_sources(&allowed_sources),
            local: service.spec.local_traffic,
            near: service.spec.near_traffic,
            // A preview is the stack of a Git branch. Other stacks find its services only by their full
            // names.
            is_preview: state.find_source_of_preview(&service.name.stack).is_some(),
        })
    }

    /// Returns a task with the addresses at which the node can reach it, or `None` if there are none any
    /// more.
    fn build_task<'a>(&self, context: NetworkContext<'a>, id: TaskId) -> Option<Cow<'a, TaskRow>> {
        let task = context.networks.endpoint(id)?;
        // Keep the addresses in the networks that the agent knows. A bridge network reaches only the tasks of
        // its own node.
        task.restrict(|vni| {
            self.known_networks.contains_key(&vni)
                && (task.node == self.node || !context.networks.is_bridge(vni))
        })
    }
}

/// Returns a number that changes with the route labels of a service. It is short, because they can contain
/// hashes of passwords. Another number for the same labels only ends the redirects of replaced tasks early.
fn digest_routes(spec: &model::ServiceSpec) -> u32 {
    let labels = [&spec.template.container.labels, &spec.labels].map(select_route_labels);
    if labels.iter().all(BTreeMap::is_empty) {
        return 0;
    }
    let mut hasher = DefaultHasher::new();
    labels.hash(&mut hasher);
    u32::try_from(hasher.finish() >> 32).unwrap_or_default()
}

/// Returns the published ports of a service that have another target in one of its other versions.
fn list_version_ports(service: &model::Service) -> Vec<VersionPort> {
    let is_ingress = |port: &&model::Port| port.mode == PortMode::Ingress;
    let present = service.spec.template.container.ports.iter().filter(is_ingress);
    let targets: BTreeMap<_, _> =
        present.map(|port| ((port.published, port.protocol), port.target)).collect();
    let mut ports = Vec::new();
    for (version, template) in &service.templates {
        for old in template.spec.container.ports.iter().filter(is_ingress) {
            if targets.get(&(old.published, old.protocol)).is_some_and(|target| *target != old.target) {
                let Port { target, published, protocol, .. } = old.into();
                let port = published.map(|published| IngressPort { published, target, protocol });
                ports.push(VersionPort { version: *version, port });
            }
        }
    }
    ports
}
