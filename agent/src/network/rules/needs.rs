//! Decides what each network, node, service, task and container needs in the agent's nftables table. Such an
//! object is an `Owner`, and each map element or load-balancing target that it requires is a `Need`.
//! `rules.rs` counts the needs, and changes the table when one appears or disappears.
//!
//! The needs of a task do not depend on other tasks, so a change of one task is planned without looking at
//! the rest. `render_sets` in `table.rs` explains the sets and maps that are named here.
//!
//! * The *ingress network* carries the connections to the ports that every node publishes.
//! * Such a port is *taken* if another process of this node listens on it. This node then does not publish
//!   it.
//! * A *canary* is a task of a rollout that gets only a percentage of its service's connections.
//! * A *fallback* is a starting task that gets its service's connections while no task is healthy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use imbl::OrdMap;
use wharf_model::{
    INGRESS_NETWORK, Protocol, Subnet,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::peer_paths::PeerPath;
use wharf_routes::control::Proximity;

use super::entries::{Chain, Entrance, Field, Key, Value};
use super::successors::Redirect;
use super::udp::find_answering_address;
use crate::network::address::{Cidr, both_addresses, dual_stack_addresses};
use crate::network::attachment::Attachment;
use crate::network::netlink::derive_mac_address;
use crate::network::network_config::{ORIGIN_MASK, calculate_origin_mark};
use crate::network::view::{
    ClusterView, NodeNetwork, PeerNode, Service, TaskEndpoint, ViewChange, list_changes,
};

/// Everything that the rules are computed from. Copies are cheap.
#[derive(Debug, Clone)]
pub(in crate::network) struct Inputs {
    pub(in crate::network) node: Option<NodeId>,
    /// Subnet for containers that are in no network of the cluster.
    pub(in crate::network) subnet: Subnet,
    /// The cluster's networks, services and tasks. Tasks behind a broken path to their node are listed as
    /// starting, so that they get no new connections.
    pub(in crate::network) view: ClusterView,
    /// Addresses and ports of the containers on this node.
    pub(in crate::network) attached: OrdMap<TaskId, Attachment>,
    /// Translations from the addresses of former tasks to their successors.
    pub(in crate::network) redirects: Vec<Redirect>,
}

/// Object that has needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    /// The subnet of the node, and all networks without their other nodes.
    Networks,
    /// Another node in the network with this VNI.
    Peer(u32, NodeId),
    Service(ServiceId),
    /// A task on any node, and its container if the task runs on this node.
    Task(TaskId),
    /// All ports that are limited to source addresses.
    Limits,
    /// All addresses of former tasks.
    Redirects,
}

/// Part of the table. It exists while any owner needs it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Element(Key, Value),
    /// Address that a chain selects.
    Target(Chain, IpAddr),
    /// Canary that a chain selects while it has other targets: the percentage that all its canaries get
    /// together, and the canary's address.
    Canary(Chain, u32, IpAddr),
    /// Address that gets UDP packets to a published port.
    UdpTarget(u16, IpAddr),
}

impl Inputs {
    pub(super) fn list_owners(&self) -> BTreeSet<Owner> {
        let mut owners = BTreeSet::from([Owner::Networks, Owner::Limits, Owner::Redirects]);
        for (vni, network) in &self.view.networks {
            owners.extend(network.peers.keys().map(|node| Owner::Peer(*vni, *node)));
        }
        owners.extend(self.view.services.keys().copied().map(Owner::Service));
        let tasks = self.view.tasks.keys().chain(self.view.starting_tasks.keys()).chain(self.attached.keys());
        owners.extend(tasks.copied().map(Owner::Task));
        owners
    }

    /// Returns the owners whose needs may be different in `next`.
    pub(super) fn list_changed_owners(&self, next: &Inputs) -> BTreeSet<Owner> {
        let Some(change) = ViewChange::between(&self.view, &next.view) else {
            // Something has changed that may concern every owner, such as the settings of a network.
            return &self.list_owners() | &next.list_owners();
        };
        let mut owners: BTreeSet<Owner> = change.list_tasks().into_iter().map(Owner::Task).collect();
        owners.extend(next.view.list_reranked_tasks(&self.view, &change).into_iter().map(Owner::Task));
        owners.extend(list_changes(&self.attached, &next.attached).iter().map(|(id, _)| Owner::Task(*id)));
        owners.extend(change.peers.iter().map(|((vni, node), _)| Owner::Peer(*vni, *node)));
        let services: BTreeSet<ServiceId> = change.services.iter().map(|(id, _)| *id).collect();
        // The needs of a task depend on the ports and virtual IPs of its service.
        if !services.is_empty() {
            let tasks = next.view.tasks.iter().chain(&next.view.starting_tasks);
            let tasks = tasks.filter(|(_, task)| services.contains(&task.service));
            owners.extend(tasks.map(|(id, _)| Owner::Task(*id)));
            // The needs of a container depend on the aliases of its service.
            for (id, attached) in &next.attached {
                if attached.compose.is_some_and(|task| services.contains(&task.service)) {
                    owners.insert(Owner::Task(*id));
                }
            }
        }
        // A canary is only used while the path to its node works.
        if !change.peers.is_empty() || self.view.path_faults != next.view.path_faults {
            let canaries = next.view.starting_tasks.iter().filter(|(_, task)| task.canary.is_some());
            owners.extend(canaries.map(|(id, _)| Owner::Task(*id)));
        }
        owners.extend(services.into_iter().map(Owner::Service));
        if owners.iter().any(|owner| self.has_limits(*owner) || next.has_limits(*owner)) {
            owners.insert(Owner::Limits);
        }
        if self.redirects != next.redirects {
            owners.insert(Owner::Redirects);
        }
        owners
    }

    /// Returns whether an owner has ports that are limited to source addresses.
    fn has_limits(&self, owner: Owner) -> bool {
        let allowed = match owner {
            Owner::Service(id) => self.view.services.get(&id).map(|service| &service.allowed_sources),
            Owner::Task(id) => self.attached.get(&id).map(|attached| &attached.allowed_sources),
            Owner::Networks | Owner::Peer(..) | Owner::Limits | Owner::Redirects => None,
        };
        allowed.is_some_and(|allowed| !allowed.is_empty())
    }

    /// Returns the needs of an owner; none if it does not exist.
    pub(super) fn list_needs(&self, owner: Owner) -> Vec<Need> {
        let view = &self.view;
        let mut needs = Needs { inputs: self, list: Vec::new() };
        match owner {
            Owner::Networks => {
                needs.add_networks();
                needs.add_isolation();
                needs.add_host_routes();
            }
            Owner::Limits => return super::limits::list_needs(self),
            Owner::Redirects => return self.redirects.iter().map(Redirect::create_need).collect(),
            Owner::Peer(vni, node) => {
                if let Some(network) = view.networks.get(&vni)
                    && let Some(peer) = network.peers.get(&node)
                {
                    needs.add_peer(network, peer);
                }
            }
            Owner::Service(id) => {
                if let Some(service) = view.services.get(&id) {
                    needs.add_service(service);
                }
            }
            Owner::Task(id) => {
                let attached = self.attached.get(&id);
                if let Some(attached) = attached {
                    if !attached.are_ports_closed {
                        needs.add_published_ports(attached);
                    }
                    needs.add_admission_block(attached);
                    needs.add_metadata_block(attached);
                    needs.add_main_address(attached);
                }
                let starting = view.starting_tasks.get(&id);
                if let Some(task) = view.tasks.get(&id).or(starting) {
                    needs.add_fixed_sources(task);
                }
                let usable = starting.filter(|task| task.is_fallback || view.is_usable_canary(task));
                if let Some(task) = view.tasks.get(&id).or(usable)
                    && let Some(service) = view.services.get(&task.service)
                {
                    needs.add_virtual_ips(service, task);
                    if !task.holds_clients {
                        needs.add_ingress_ports(service, task, attached);
                    }
                }
            }
        }
        needs.list
    }

    /// Returns the ports of a service that this node publishes, which excludes the taken ports. Each entry
    /// has the published port, its protocol, and the port of the container.
    fn list_published_ports(&self, service: &Service) -> Vec<(u16, Protocol, u16)> {
        service
            .list_ports()
            .filter(|(published, protocol, _)| !self.view.taken_ports.contains(&(*protocol, *published)))
            .collect()
    }
}

/// Needs of one owner.
struct Needs<'a> {
    inputs: &'a Inputs,
    list: Vec<Need>,
}

impl Needs<'_> {
    /// Adds an element to a set or map. `ipv6` selects the variant whose name ends with `6`. It is `false`
    /// for sets that have no such variant.
    fn add_element(&mut self, set: &'static str, ipv6: bool, key: &[Field], value: Value) {
        self.list.push(Need::Element(Key::new(set, ipv6, key), value));
    }

    /// Makes the element `key` of a map lead to a chain, and the chain to the address `target` of a task. A
    /// canary only joins the chain if other tasks have created it.
    fn add_target(
        &mut self,
        map: &'static str,
        key: &[Field],
        chain: Chain,
        task: &TaskEndpoint,
        target: IpAddr,
    ) {
        if let Some(share) = task.canary {
            // The canary joins the chains of all places, so that it gets its share whichever is in use.
            for proximity in [Proximity::Anywhere, Proximity::Site, Proximity::Node] {
                self.list.push(Need::Canary(Chain { proximity, ..chain }, share.percent, target));
            }
        } else {
            self.add_element(map, chain.ipv6, key, Value::Goto(chain));
            self.list.push(Need::Target(chain, target));
        }
    }

    /// Adds the subnets of the node and of its networks, and says which of them may connect to each other.
    fn add_networks(&mut self) {
        let Inputs { subnet, view, .. } = self.inputs;
        for subnet in view.networks.values().map(|network| network.subnet).chain([*subnet]) {
            let range = Cidr::of_subnet(subnet, subnet.network_address().into());
            self.add_element(
                "container_subnets",
                /* ipv6 */ false,
                &[Field::Range(range)],
                Value::Member,
            );
        }
        // Containers that are in no network of the cluster reach each other, and have no IPv6 addresses.
        let range = Field::Range(Cidr::of_subnet(*subnet, subnet.network_address().into()));
        self.add_element("connected_subnets", /* ipv6 */ false, &[range, range], Value::Member);
        for network in view.networks.values() {
            for node_address in dual_stack_addresses(network.node_subnet.network_address(), network.ipv6) {
                let ipv6 = node_address.is_ipv6();
                let range = Field::Range(Cidr::of_subnet(network.subnet, node_address));
                // Containers do not reach each other through the ingress network, which only carries
                // connections to published ports.
                if network.name != INGRESS_NETWORK {
                    self.add_element("connected_subnets", ipv6, &[range, range], Value::Member);
                    self.add_element(
                        "node_addresses",
                        ipv6,
                        &[range],
                        Value::Data(vec![Field::Address(node_address)]),
                    );
                }
                if network.internal {
                    self.add_element("internal_subnets", ipv6, &[range], Value::Member);
                }
            }
        }
    }

    /// Keeps all containers from connecting to the outside, except to the allowed addresses, if the view asks
    /// for that.
    fn add_isolation(&mut self) {
        let Inputs { subnet, view, .. } = self.inputs;
        let Some(allowed) = &view.isolation else { return };
        for subnet in view.networks.values().map(|network| network.subnet).chain([*subnet]) {
            for address in both_addresses(subnet.network_address()) {
                let range = Field::Range(Cidr::of_subnet(subnet, address));
                self.add_element("isolated_subnets", address.is_ipv6(), &[range], Value::Member);
            }
        }
        for range in allowed {
            let range = Cidr { address: range.first(), prefix_length: range.prefix_length() };
            self.add_element(
                "allowed_outside",
                range.address.is_ipv6(),
                &[Field::Range(range)],
                Value::Member,
            );
        }
    }

    /// Leads the proxies of other nodes from the ingress network to the tasks that use this node's network.
    fn add_host_routes(&mut self) {
        let inputs = self.inputs;
        let Some(routes) = &inputs.view.host_routes else { return };
        for proxy in &routes.proxies {
            let key = [Field::Address((*proxy).into())];
            self.add_element("proxy_nodes", /* ipv6 */ false, &key, Value::Member);
        }
        for port in &routes.ports {
            let value = Value::Data(vec![Field::Address(routes.address.into())]);
            self.add_element("host_routes", /* ipv6 */ false, &[Field::Port(*port)], value);
            let target = [Field::Address(routes.address.into()), Field::Port(*port)];
            self.add_element("host_targets", /* ipv6 */ false, &target, Value::Member);
        }
    }

    /// Adds what another node in a network needs: permission to send tunnel packets, and the translations and
    /// marks for its connections to published ports or from its proxy.
    fn add_peer(&mut self, network: &NodeNetwork, peer: &PeerNode) {
        // Unencrypted tunnel packets are accepted only from peers with a plain path, because anybody could
        // send them with the address of any other node. Packets between nodes use IPv4 only.
        if peer.address.is_ipv4() && peer.way == PeerPath::Plain {
            self.add_element("peers", /* ipv6 */ false, &[Field::Address(peer.address)], Value::Member);
        }
        if network.name != INGRESS_NETWORK {
            let source = Field::Address(peer.subnet.network_address().into());
            self.add_element("proxy_sources", /* ipv6 */ false, &[source], Value::Member);
            return;
        }
        self.add_hairpin_clients(peer);
        // The peer may accept connections to published ports, and forward them to tasks of this node. The
        // peer's mark routes the replies back through the peer.
        let key = [Field::MacAddress(derive_mac_address(peer.subnet.network_address()))];
        let mark = calculate_origin_mark(network.subnet, peer.subnet);
        // The peer's number, which is in the upper bits of the mark, is also its conntrack zone. The zone
        // keeps apart connections that a client opens through different nodes from the same source port.
        let zone = (mark >> ORIGIN_MASK.trailing_zeros()) as u16;
        self.add_element("origin_marks", /* ipv6 */ false, &key, Value::Data(vec![Field::Number(mark)]));
        self.add_element("origin_zones", /* ipv6 */ false, &key, Value::Data(vec![Field::Zone(zone)]));
    }

    /// Adds each pair of an address of a peer and the addresses of its tasks. The peer itself may connect to
    /// a port that this node publishes, and be led to one of its own tasks. It would drop a packet with its
    /// own source address, so the table masquerades such connections.
    fn add_hairpin_clients(&mut self, peer: &PeerNode) {
        for client in peer.addresses.iter().chain([&peer.address]) {
            // Tasks that were moved to the peer keep their addresses, which are outside of its subnet.
            let moved_tasks = peer
                .fixed_addresses
                .iter()
                .filter(|address| !peer.subnet.contains(**address))
                .flat_map(|address| both_addresses(*address))
                .filter(|address| address.is_ipv6() == client.is_ipv6());
            for tasks in moved_tasks.map(Cidr::host).chain([Cidr::of_subnet(peer.subnet, *client)]) {
                let key = [Field::Address(*client), Field::Range(tasks)];
                self.add_element("hairpin_clients", client.is_ipv6(), &key, Value::Member);
            }
        }
    }

    /// Keeps the proxies and published ports of other nodes from a task whose clients are not admitted yet.
    fn add_admission_block(&mut self, attached: &Attachment) {
        if !attached.awaits_admission {
            return;
        }
        let ingress = self.inputs.view.find_network(INGRESS_NETWORK).map(|(vni, _)| vni);
        for (vni, address) in &attached.addresses {
            if Some(*vni) == ingress {
                for address in both_addresses(*address) {
                    self.add_element(
                        "held_ingress",
                        address.is_ipv6(),
                        &[Field::Address(address)],
                        Value::Member,
                    );
                }
            } else {
                let key = [Field::Address((*address).into())];
                self.add_element("held_targets", /* ipv6 */ false, &key, Value::Member);
            }
        }
    }

    fn add_metadata_block(&mut self, attached: &Attachment) {
        if attached.blocks_metadata {
            for address in attached.all_addresses() {
                self.add_element("no_metadata", address.is_ipv6(), &[Field::Address(address)], Value::Member);
            }
        }
    }

    /// Leads published ports and proxies to the main address of a container that follows Docker Compose. Its
    /// server may listen only there, at its host name. Connections of other containers are not translated,
    /// because some protocols tell the client the address that the server sees.
    ///
    /// This does not depend on the task's entry in the view, which other nodes may get earlier or later.
    fn add_main_address(&mut self, attached: &Attachment) {
        let Some(task) = attached.compose else { return };
        let view = &self.inputs.view;
        if let Some((vni, _)) = view.find_network(INGRESS_NETWORK)
            && let Some(ingress) = attached.addresses.get(&vni)
        {
            for address in both_addresses(*ingress) {
                if let Some(main) = find_answering_address(attached, vni, address) {
                    let value = Value::Data(vec![Field::Address(main)]);
                    self.add_element("tcp_addresses", address.is_ipv6(), &[Field::Address(address)], value);
                }
            }
        }
        let service = view.services.get(&task.service);
        let list_aliases = |vni: u32| {
            let network = service.and_then(|service| service.networks.get(&vni));
            network.map(|network| network.aliases.as_slice()).unwrap_or_default()
        };
        let main_network = attached.addresses.iter().find(|(_, address)| **address == attached.address);
        let main_aliases = main_network.map(|(vni, _)| list_aliases(*vni)).unwrap_or_default();
        for (vni, address) in &attached.addresses {
            // A name that only this network has resolves to this address, so the server may listen here.
            let has_own_name = list_aliases(*vni).iter().any(|alias| !main_aliases.contains(alias));
            if *address != attached.address && !has_own_name {
                let key = [Field::Address((*address).into())];
                let value = Value::Data(vec![Field::Address(attached.address.into())]);
                self.add_element("route_targets", /* ipv6 */ false, &key, value);
            }
        }
    }

    /// Marks the TCP ports of a service as idle, which means without tasks. Each task of the service
    /// overrides that with `Value::Absent`.
    fn add_service(&mut self, service: &Service) {
        if self.inputs.view.find_network(INGRESS_NETWORK).is_some() {
            for (published, protocol, _) in self.inputs.list_published_ports(service) {
                if protocol == Protocol::Tcp {
                    self.add_element(
                        "idle_ports",
                        /* ipv6 */ false,
                        &[Field::Port(published)],
                        Value::Member,
                    );
                }
            }
        }
    }

    /// Makes the connections of a task come from the fixed addresses of its service.
    fn add_fixed_sources(&mut self, task: &TaskEndpoint) {
        let view = &self.inputs.view;
        let Some(service) = view.services.get(&task.service) else { return };
        for vni in &service.fixed_networks {
            let Some(network) = service.networks.get(vni) else { continue };
            for (fixed, address) in both_addresses(network.address).zip(view.task_addresses(task, *vni)) {
                let value = Value::Data(vec![Field::Address(fixed)]);
                self.add_element("fixed_sources", address.is_ipv6(), &[Field::Address(address)], value);
            }
        }
    }

    /// Makes the virtual IPs of a service lead to one of its tasks.
    fn add_virtual_ips(&mut self, service: &Service, task: &TaskEndpoint) {
        let view = &self.inputs.view;
        // The name of a `dnsrr` service resolves directly to its tasks, so its virtual IPs are unused.
        if service.dnsrr {
            return;
        }
        let proximity = view.rank_task(task).unwrap_or_default();
        for (vni, service_network) in
            service.networks.iter().filter(|(vni, _)| view.networks.contains_key(vni))
        {
            // Both iterators yield IPv4 first. `zip` leaves out the IPv6 virtual IP if the task has no IPv6
            // address.
            for (virtual_ip, target) in
                both_addresses(service_network.address).zip(view.task_addresses(task, *vni))
            {
                let entrance = Entrance::VirtualIp(*vni);
                let ipv6 = target.is_ipv6();
                let is_healthy = !task.is_fallback;
                let chain = Chain { service: task.service, is_healthy, entrance, ipv6, proximity };
                self.add_target("services", &[Field::Address(virtual_ip)], chain, task, target);
            }
        }
    }

    /// Makes the ports that every node publishes for a service lead to one of its tasks.
    fn add_ingress_ports(&mut self, service: &Service, task: &TaskEndpoint, attached: Option<&Attachment>) {
        let inputs = self.inputs;
        let Some((vni, _)) = inputs.view.find_network(INGRESS_NETWORK) else { return };
        // A service with `local` prefers tasks on the node that accepted the connection, which is this node.
        let is_local = service.local && Some(task.node) == inputs.node;
        let proximity =
            if is_local { Proximity::Node } else { inputs.view.rank_task(task).unwrap_or_default() };
        for address in inputs.view.task_addresses(task, vni) {
            let ipv6 = address.is_ipv6();
            // A container answers UDP packets from the source address of its default route, so UDP packets
            // must be sent to that address (`udp.rs`). Only the container's own node knows it.
            let answering = attached.and_then(|attached| find_answering_address(attached, vni, address));
            // Other nodes send UDP packets to the task's ingress address, and this element translates them.
            // It considers taken ports too, because other nodes still publish these.
            if let Some(answering) = answering
                && service.list_ports().any(|(_, protocol, _)| protocol == Protocol::Udp)
            {
                let value = Value::Data(vec![Field::Address(answering)]);
                self.add_element("udp_addresses", ipv6, &[Field::Address(address)], value);
            }
            for (published, protocol, port) in inputs.list_published_ports(service) {
                // A chain has one target port. While the tasks differ in it, one of their chains wins.
                let port =
                    service.version_ports.get(&(task.version, published, protocol)).map_or(port, |own| *own);
                let entrance = Entrance::Port(protocol, port);
                let is_healthy = !task.is_fallback;
                let chain = Chain { service: task.service, is_healthy, entrance, ipv6, proximity };
                let key = [Field::Protocol(protocol), Field::Port(published)];
                if protocol == Protocol::Udp {
                    let target = answering.unwrap_or(address);
                    self.add_target("ingress", &key, chain, task, target);
                    // Conntrack entries that lead to either address are still valid.
                    self.list.push(Need::UdpTarget(published, address));
                    self.list.push(Need::UdpTarget(published, target));
                } else {
                    // A node translates a connection only once, so `tcp_addresses` does not apply to it.
                    let follows_compose = attached.is_some_and(|attached| attached.compose.is_some());
                    let target = if follows_compose { answering.unwrap_or(address) } else { address };
                    self.add_target("ingress", &key, chain, task, target);
                    // The port now has a task, so it is not idle. A canary alone gets no connections, and
                    // does not count.
                    if task.canary.is_none() {
                        self.add_element(
                            "idle_ports",
                            /* ipv6 */ false,
                            &[Field::Port(published)],
                            Value::Absent,
                        );
                    }
                }
            }
        }
    }

    /// Adds the ports that a container publishes on this node only.
    fn add_published_ports(&mut self, attached: &Attachment) {
        let addresses = [Some(IpAddr::from(attached.address)), attached.ipv6_address().map(IpAddr::from)];
        for port in &attached.ports {
            let protocol = Field::Protocol(port.protocol);
            let published = Field::Port(port.published);
            for address in addresses.into_iter().flatten() {
                if port.protocol == Protocol::Udp {
                    self.list.push(Need::UdpTarget(port.published, address));
                }
                let target = Value::Data(vec![Field::Address(address), Field::Port(port.target)]);
                match port.host_ip {
                    None => self.add_element("published", address.is_ipv6(), &[protocol, published], target),
                    Some(host_ip) if address.is_ipv4() => {
                        let key = [Field::Address(host_ip.into()), protocol, published];
                        self.add_element("published_on", /* ipv6 */ false, &key, target);
                    }
                    // A port on a single address of the node is an IPv4 port.
                    Some(_) => {}
                }
            }
        }
    }
}
