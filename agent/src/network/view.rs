//! The *view*: the networks, services and tasks of the cluster, as far as they concern this node. The
//! controllers send it as a full update followed by incremental ones, and the agent configures the kernel,
//! the DNS server and the proxy from it. The view is also stored for the next agent process, so its
//! serialized names must stay. This module does no I/O.

mod change;
mod dns_data;
mod host_routes;
mod messages;
mod proximity;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use wharf_model::{
    AddressRange, AllowedSources, INGRESS_NETWORK, Protocol, Subnet,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::v1;
use wharf_replicated::peer_paths::PeerPath;
use wharf_routes::control::CanaryShare;

use super::RequestedNetwork;
use super::address::dual_stack_addresses;
use super::path_fault::{Path, PathFault};
use super::ports::NodePort;
use super::wireguard::{self, Keys};
pub(crate) use change::ViewChange;
use change::apply_changes;
pub(super) use change::list_changes;
pub(super) use dns_data::ClientChange;
pub use dns_data::{ClientTask, ComposeTask, DnsData};
pub use host_routes::HostRoutes;
use messages::{
    read_cni_network, read_endpoint_or_warn, read_network, read_peer, read_relay_partner, read_service,
    read_way,
};

/// Networks of this node, the services in them, and their reachable tasks. Copies share the large maps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// This node, if the controllers have named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Networks that this node has a subnet of, by VNI (VXLAN network identifier).
    pub networks: BTreeMap<u32, NodeNetwork>,
    /// Networks that CNI plugins create, by VNI. Stored as `plugged`.
    #[serde(default, rename = "plugged")]
    pub cni_networks: BTreeMap<u32, CniNetwork>,
    /// Services in these networks.
    pub services: OrdMap<ServiceId, Service>,
    /// Running and healthy tasks of these services, on all nodes.
    pub tasks: OrdMap<TaskId, TaskEndpoint>,
    /// Tasks that have not passed their health check yet, and canaries, which try out a new template during a
    /// rollout. Their own names resolve to them, but their service's name leads only to fallbacks.
    #[serde(default)]
    pub starting_tasks: OrdMap<TaskId, TaskEndpoint>,
    /// Ports of these services that this node does not publish, because other processes on the machine
    /// already use them. The agent sets this field itself.
    #[serde(default)]
    pub taken_ports: BTreeSet<NodePort>,
    /// The nodes that are relays for this node, or the nodes for which this node is a relay. A relay forwards
    /// encrypted packets between nodes that cannot reach each other. `None` stands for a node that has
    /// reported no key yet.
    #[serde(default)]
    pub relay_partners: BTreeMap<NodeId, Option<wireguard::Peer>>,
    /// Faults of the paths to other nodes. The agent finds these itself.
    #[serde(default, with = "pairs")]
    pub path_faults: BTreeMap<Path, PathFault>,
    /// Set if the containers must open no connections out of the cluster, except to these addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Vec<AddressRange>>,
    /// Set if the proxies of other nodes reach tasks that use this node's network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_routes: Option<HostRoutes>,
}

/// Network that this node has a subnet of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNetwork {
    /// Full name, such as `shop_back`.
    pub name: String,
    /// Set if the network has the driver `bridge`. Each node then has a separate instance of the network, so
    /// there are no peers.
    pub bridge: bool,
    /// Addresses of the whole network.
    pub subnet: Subnet,
    /// Addresses of this node's containers. Stored as `own`.
    #[serde(rename = "own")]
    pub node_subnet: Subnet,
    /// Set if its containers cannot connect to the outside.
    pub internal: bool,
    /// Set if its containers have IPv6 addresses as well.
    pub ipv6: bool,
    /// Set if traffic between nodes is encrypted.
    pub encrypted: bool,
    /// Largest MTU of its containers, if the network sets one.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// Other nodes that are in the network.
    pub peers: OrdMap<NodeId, PeerNode>,
    /// Set if the paths to some peers are encrypted in every network. Stored as `spans_sites`.
    #[serde(default, rename = "spans_sites")]
    pub has_encrypted_paths: bool,
}

impl NodeNetwork {
    /// Returns whether the network's packets to a peer are encrypted: the network is encrypted, or the path
    /// to the peer is.
    pub(crate) fn encrypts(&self, peer: &PeerNode) -> bool {
        self.encrypted || peer.way != PeerPath::Plain
    }

    /// Applies an update that lists only the peers that have changed or left.
    fn change_peers(&mut self, changes: &v1::PeerChanges) {
        // Remove the changed peers as well, and add them again below. So a peer that has lost its address
        // ends up missing, as it would after a description of the whole network.
        for node in changes.gone_nodes.iter().chain(changes.peers.iter().map(|peer| &peer.node)) {
            if let Ok(node) = node.parse::<NodeId>() {
                self.peers.remove(&node);
            }
        }
        self.peers.extend(changes.peers.iter().filter_map(read_peer));
        let reports_encrypted_path = changes.peers.iter().any(|peer| read_way(peer) != PeerPath::Plain);
        if reports_encrypted_path {
            self.has_encrypted_paths = true;
        } else if self.has_encrypted_paths {
            // The last such peer may have left.
            self.has_encrypted_paths = self.peers.values().any(|peer| peer.way != PeerPath::Plain);
        }
    }
}

/// Network that CNI plugins create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CniNetwork {
    /// Full name, such as `shop_lan`.
    pub name: String,
    /// Name of the CNI configuration list.
    pub list: String,
    /// Addresses of the whole network. Only plugins with the capability `ipRanges` respect them.
    pub subnet: Subnet,
    /// Addresses of this node's containers. Stored as `own`.
    #[serde(rename = "own")]
    pub node_subnet: Subnet,
}

/// Another node in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNode {
    /// Address of the node outside of all overlay networks.
    pub address: IpAddr,
    /// Further source addresses that its connections may have.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Addresses of the node's containers in the network.
    pub subnet: Subnet,
    /// Further addresses of its containers: addresses that users chose, and that are not in `subnet`.
    #[serde(default)]
    pub fixed_addresses: BTreeSet<Ipv4Addr>,
    /// Public keys of the node, if packets to it are encrypted. Without them, nothing is sent to the node.
    #[serde(default)]
    pub keys: Option<Keys>,
    /// Way in which this node reaches it.
    #[serde(default)]
    pub way: PeerPath,
    /// Set while packets to it are plain only because the encrypted tunnel has not worked yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_encryption: bool,
    /// Set if it is in another site than this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_other_site: bool,
    /// Address of the NAT gateway in front of the node, if `address` may be out of reach.
    #[serde(default)]
    pub translated_address: Option<Ipv4Addr>,
    /// MTU of the route to the node, if the path to it carries only smaller packets than this node's link. It
    /// is `None` in the view, and is set only in the copies that `network_config.rs` makes.
    #[serde(skip)]
    pub route_mtu: Option<u32>,
}

impl PeerNode {
    /// Creates a peer with a plain path, without keys and without further addresses.
    pub(super) fn new(address: IpAddr, subnet: Subnet) -> Self {
        let addresses = Vec::new();
        let fixed_addresses = BTreeSet::new();
        let way = PeerPath::Plain;
        PeerNode {
            address,
            addresses,
            subnet,
            fixed_addresses,
            keys: None,
            way,
            awaits_encryption: false,
            is_in_other_site: false,
            translated_address: None,
            route_mtu: None,
        }
    }

    /// Returns a copy without the fixed addresses, each of which has a route of its own.
    pub(super) fn without_fixed_addresses(&self) -> Self {
        PeerNode { fixed_addresses: BTreeSet::new(), ..self.clone() }
    }
}

/// Service that can be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Stack of the service.
    pub stack: String,
    /// Name within the stack.
    pub name: String,
    /// Set if the name resolves to the tasks' addresses instead of the virtual IP.
    pub dnsrr: bool,
    /// Virtual IP and aliases in each network, by VNI.
    pub networks: BTreeMap<u32, ServiceNetwork>,
    /// Ports that every node publishes: container port by published port and protocol.
    #[serde(with = "pairs")]
    pub ports: BTreeMap<(u16, Protocol), u16>,
    /// Set if a node sends connections to these ports to its own tasks, as long as it has any.
    pub local: bool,
    /// Set if a node prefers its own tasks, and then those of its site (`view/proximity.rs`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub near: bool,
    /// Published ports of a service that has `allowed_sources`. Its `ports` are then empty. The stored view
    /// has them under this name.
    #[serde(default, with = "pairs")]
    pub limited_ports: BTreeMap<(u16, Protocol), u16>,
    /// Addresses that may connect to `limited_ports`.
    #[serde(default)]
    pub allowed_sources: AllowedSources,
    /// Set if the service belongs to a preview, a temporary stack for a branch or a pull request. Other
    /// stacks find such a service only by names that include its stack.
    #[serde(default)]
    pub is_preview: bool,
    /// VNIs of the networks in which the virtual IP is a fixed address (`ipv4_address`). The connections of
    /// the tasks appear to come from it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fixed_networks: Vec<u32>,
    /// Container ports of the tasks whose version has another one than `ports` or `limited_ports`, by that
    /// version, the published port and its protocol.
    #[serde(default, with = "pairs")]
    pub version_ports: BTreeMap<(u64, u16, Protocol), u16>,
    /// Number that changes with the routes of the service, and with their middlewares.
    #[serde(default)]
    pub route_digest: u32,
}

impl Service {
    /// Returns the ports that every node publishes: the published port, its protocol, and the port of the
    /// container.
    pub(crate) fn list_ports(&self) -> impl Iterator<Item = (u16, Protocol, u16)> {
        let ports = self.ports.iter().chain(&self.limited_ports);
        ports.map(|((published, protocol), target)| (*published, *protocol, *target))
    }
}

/// A service's virtual IP and aliases in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNetwork {
    /// Virtual IP of the service.
    pub address: Ipv4Addr,
    /// Additional names of the service in this network.
    pub aliases: Vec<String>,
}

/// Task that can be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEndpoint {
    /// Service of the task.
    pub service: ServiceId,
    /// Node that runs the task.
    pub node: NodeId,
    /// Slot of the task in its service, or 0 for a global service.
    pub slot: u32,
    /// Host name of its container.
    pub hostname: String,
    /// Addresses of the task, by the VNI of the network.
    pub addresses: BTreeMap<u32, Ipv4Addr>,
    /// Set if one of the task's networks has IPv6. The task then has an IPv6 address for published ports as
    /// well.
    #[serde(default)]
    pub ipv6: bool,
    /// Names that resolve to this task only, each with the VNI of its network.
    #[serde(default)]
    pub aliases: Vec<(u32, String)>,
    /// Lowest TCP port that its image exposes.
    #[serde(default)]
    pub exposed_port: Option<u16>,
    /// Version of its service's template; 0 if unknown.
    #[serde(default)]
    pub version: u64,
    /// Share of the service's requests that the task gets, if it is a canary that gets requests.
    #[serde(default)]
    pub canary: Option<CanaryShare>,
    /// Set for a starting task that gets the connections of its service while that has no healthy task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_fallback: bool,
    /// Set while proxies must send it no requests, because the task that answers them in its network is
    /// stopping.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_requests: bool,
    /// Set while a release holds its clients back: neither proxies nor published ports lead to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_clients: bool,
}

impl TaskEndpoint {
    /// Returns the addresses that the task may have, in all networks.
    pub(super) fn list_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.values().flat_map(|address| dual_stack_addresses(*address, self.ipv6))
    }
}

impl ClusterView {
    /// Applies an update from the controllers. A full update replaces everything. Any other update changes
    /// only the entries that it contains. Entries that cannot be parsed are left out.
    pub fn apply_update(&mut self, update: v1::NetworkNews) {
        if update.full {
            // Keep the faults, because the agent has found them itself and no update contains them.
            *self =
                ClusterView { path_faults: std::mem::take(&mut self.path_faults), ..ClusterView::default() };
            self.node = update.node.parse().ok();
            self.host_routes = update.host_routes.as_ref().and_then(HostRoutes::read);
            self.isolation = update
                .isolation
                .map(|isolation| isolation.allowed.iter().filter_map(|range| range.parse().ok()).collect());
        }
        if let Some(partners) = update.relay_partners {
            self.relay_partners = partners.nodes.iter().filter_map(read_relay_partner).collect();
        }
        for vni in update.gone_networks {
            self.networks.remove(&vni);
            self.cni_networks.remove(&vni);
        }
        for id in update.gone_services {
            if let Ok(id) = id.parse::<ServiceId>() {
                self.services.remove(&id);
            }
        }
        for id in update.gone_tasks.iter().filter_map(|id| id.parse::<TaskId>().ok()) {
            self.tasks.remove(&id);
            self.starting_tasks.remove(&id);
        }
        for network in update.networks {
            self.update_network(network);
        }
        for changes in update.peer_changes {
            if let Some(network) = self.networks.get_mut(&changes.vni) {
                network.change_peers(&changes);
            }
        }
        for service in update.services {
            self.update_service(service);
        }
        // A task is in only one of `tasks` and `starting_tasks`.
        for (id, task) in update.tasks.into_iter().filter_map(read_endpoint_or_warn) {
            self.tasks.insert(id, task);
            self.starting_tasks.remove(&id);
        }
        for (id, task) in update.starting_tasks.into_iter().filter_map(read_endpoint_or_warn) {
            self.starting_tasks.insert(id, task);
            self.tasks.remove(&id);
        }
    }

    /// Stores the description of a network, or logs a warning if it is not valid.
    fn update_network(&mut self, message: v1::NodeNetwork) {
        let name = message.name.clone();
        if message.driver == "cni" {
            if let Some((vni, network)) = read_cni_network(message) {
                self.cni_networks.insert(vni, network);
                return;
            }
        } else if let Some((vni, network)) = read_network(message) {
            self.insert_network(vni, network);
            return;
        }
        tracing::warn!(network = name, "cannot read the controller's description of a network: ignoring it");
    }

    /// Stores the description of a service, or logs a warning if it is not valid.
    fn update_service(&mut self, message: v1::ServiceEndpoint) {
        let stack = message.stack.clone();
        let name = message.name.clone();
        let Some((id, service)) = read_service(message) else {
            tracing::warn!(
                stack,
                service = name,
                "cannot read the controller's description of a service: ignoring it"
            );
            return;
        };
        self.services.insert(id, service);
    }

    /// Stores a network. If the network is known, this patches its old map of peers instead of taking the new
    /// map. So the unchanged peers stay shared with the copies of the view, and comparing them stays cheap.
    fn insert_network(&mut self, vni: u32, mut network: NodeNetwork) {
        if let Some(NodeNetwork { mut peers, .. }) = self.networks.remove(&vni) {
            let changes = list_changes(&peers, &network.peers);
            apply_changes(&mut peers, changes);
            network.peers = peers;
        }
        self.networks.insert(vni, network);
    }

    /// Returns the VNI and the network with this name, if the node has a subnet of it.
    pub fn find_network(&self, name: &str) -> Option<(u32, &NodeNetwork)> {
        self.networks.iter().find(|(_, network)| network.name == name).map(|(vni, network)| (*vni, network))
    }

    /// Returns the fault of the path on which a network reaches a node.
    pub(super) fn find_path_fault(&self, network: &NodeNetwork, node: NodeId) -> Option<PathFault> {
        let encrypted = network.encrypts(network.peers.get(&node)?);
        self.path_faults.get(&Path { node, encrypted }).copied()
    }

    /// Returns the MTU of the path on which a network reaches a node, if it is lower than this node's link
    /// allows.
    pub(super) fn find_path_mtu(&self, network: &NodeNetwork, node: NodeId) -> Option<u32> {
        match self.find_path_fault(network, node)? {
            PathFault::Narrow(mtu) => Some(mtu),
            PathFault::Broken => None,
        }
    }

    /// Returns whether the controllers have described a network with this name.
    pub fn has_network(&self, name: &str) -> bool {
        self.find_network(name).is_some() || self.cni_networks.values().any(|network| network.name == name)
    }

    /// Splits networks to join into the networks that the node routes and the networks that CNI plugins
    /// create.
    pub fn split_by_driver<'a>(
        &self,
        networks: &[RequestedNetwork<'a>],
    ) -> (Vec<RequestedNetwork<'a>>, BTreeMap<u32, CniNetwork>) {
        let is_requested = |name: &str| networks.iter().any(|(requested, _)| *requested == name);
        let cni_networks: BTreeMap<u32, CniNetwork> = self
            .cni_networks
            .iter()
            .filter(|(_, network)| is_requested(&network.name))
            .map(|(vni, network)| (*vni, network.clone()))
            .collect();
        let is_cni_network = |name: &str| cni_networks.values().any(|network| network.name == name);
        let routed_networks = networks.iter().filter(|(name, _)| !is_cni_network(name)).copied().collect();
        (routed_networks, cni_networks)
    }

    /// Returns the addresses that this node and its peers have in the networks: the first address of each
    /// node's subnet. The nodes' proxies connect from these addresses.
    pub fn list_node_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let subnets = self
            .networks
            .values()
            .flat_map(|network| network.peers.values().map(|peer| peer.subnet).chain([network.node_subnet]));
        subnets.map(Subnet::network_address).collect()
    }

    /// Returns whether any container that this node communicates with has an IPv6 address.
    pub fn has_ipv6(&self) -> bool {
        let mut tasks = self.tasks.values().chain(self.starting_tasks.values());
        self.networks.values().any(|network| network.ipv6) || tasks.any(|task| task.ipv6)
    }

    /// Returns whether a task of a service with a fixed address is missing. Nodes then do not know that its
    /// connections have to come from that address.
    pub(super) fn lacks_fixed_source(&self, service: ServiceId, task: TaskId) -> bool {
        self.services.get(&service).is_some_and(|service| !service.fixed_networks.is_empty())
            && !self.tasks.contains_key(&task)
            && !self.starting_tasks.contains_key(&task)
    }

    /// Returns the addresses of a task in a network.
    pub fn task_addresses(&self, task: &TaskEndpoint, vni: u32) -> impl Iterator<Item = IpAddr> + use<> {
        let ipv6 = match self.networks.get(&vni) {
            // The ingress network carries the connections to published ports. In it, a task has an IPv6
            // address only if it has one in another network.
            Some(network) if network.name == INGRESS_NETWORK => task.ipv6,
            Some(network) => network.ipv6,
            // Networks of CNI plugins have no IPv6 here.
            None => false,
        };
        task.addresses
            .get(&vni)
            .copied()
            .into_iter()
            .flat_map(move |address| dual_stack_addresses(address, ipv6))
    }
}

/// Serialization of a map whose keys are not strings, as a list of pairs.
mod pairs {
    use super::BTreeMap;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(map)
    }

    pub(super) fn deserialize<'de, K, V, D>(deserializer: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Ok(Vec::<(K, V)>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(id: &str, address: &str) -> v1::TaskEndpoint {
        v1::TaskEndpoint {
            id: id.to_owned(),
            service: "5".to_owned(),
            node: "1".to_owned(),
            slot: 1,
            hostname: "web-1".to_owned(),
            addresses: [(300, address.to_owned())].into(),
            ..v1::TaskEndpoint::default()
        }
    }

    #[test]
    fn full_updates_replace_everything_and_others_only_the_named_entries() {
        let mut view = ClusterView::default();
        // Task 9 is left out, because its address is invalid.
        let tasks = vec![task("7", "10.64.1.2"), task("8", "10.64.1.3"), task("9", "nowhere")];
        view.apply_update(v1::NetworkNews { full: true, tasks, ..Default::default() });
        let addresses = |view: &ClusterView| -> Vec<String> {
            view.tasks.values().map(|task| task.addresses[&300].to_string()).collect()
        };
        assert_eq!(addresses(&view), ["10.64.1.2", "10.64.1.3"]);
        view.apply_update(v1::NetworkNews { gone_tasks: vec!["7".to_owned()], ..Default::default() });
        assert_eq!(addresses(&view), ["10.64.1.3"]);
        // A task starts, passes its health check, and ends.
        view.apply_update(v1::NetworkNews {
            starting_tasks: vec![task("7", "10.64.1.2")],
            ..Default::default()
        });
        assert_eq!((addresses(&view), view.starting_tasks.len()), (vec!["10.64.1.3".to_owned()], 1));
        view.apply_update(v1::NetworkNews { tasks: vec![task("7", "10.64.1.2")], ..Default::default() });
        assert_eq!((addresses(&view).len(), view.starting_tasks.len()), (2, 0));
        view.apply_update(v1::NetworkNews {
            starting_tasks: vec![task("6", "10.64.1.4")],
            ..Default::default()
        });
        view.apply_update(v1::NetworkNews { gone_tasks: vec!["6".to_owned()], ..Default::default() });
        assert!(view.starting_tasks.is_empty());
        view.apply_update(v1::NetworkNews { full: true, ..Default::default() });
        assert_eq!(view, ClusterView::default());
    }

    #[test]
    fn changes_of_peers_lead_to_the_same_view_as_a_whole_network() {
        let peer = |node: u64, address: &str, way: &str| v1::NetworkPeer {
            node: NodeId(node).to_string(),
            address: address.to_owned(),
            subnet: format!("10.64.{node}.0/24"),
            way: way.to_owned(),
            ..Default::default()
        };
        let create_view = |peers| {
            let subnet = "10.64.0.0/18".to_owned();
            let own = "10.64.9.0/24".to_owned();
            let networks = vec![v1::NodeNetwork { vni: 7, subnet, own, peers, ..Default::default() }];
            let mut view = ClusterView::default();
            view.apply_update(v1::NetworkNews { networks, ..Default::default() });
            view
        };
        let mut view = create_view((1..=4).map(|node| peer(node, "192.0.2.1", "")).collect());
        let peers = vec![peer(2, "192.0.2.2", "direct"), peer(3, "", ""), peer(5, "192.0.2.5", "")];
        let expected = create_view([peers.clone(), vec![peer(4, "192.0.2.1", "")]].concat());
        let peer_changes = vec![v1::PeerChanges { vni: 7, peers, gone_nodes: vec![NodeId(1).to_string()] }];
        view.apply_update(v1::NetworkNews { peer_changes, ..Default::default() });
        assert_eq!((view.networks[&7].peers.len(), &view), (3, &expected));
    }
}
