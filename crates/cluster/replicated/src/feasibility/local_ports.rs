//! Says which services of a stack belong on one node, because they publish ports at an address.
//!
//! A port at `127.0.0.1`, or at the address of one machine, is *local*: it is for the programs of that
//! machine, such as its reverse proxy. On a Docker host, all such ports of a project are on the same machine.
//! The services that have them are the stack's *publishers*. So are those with `network_mode: host`, which
//! open and use such ports.
//!
//! This is no placement filter, so that it never keeps a task from its data. The scheduler prefers the common
//! node (`scheduler/port_node.rs`), and `State::find_split_ports` finds the publishers that run apart.

use super::{Candidate, Locations, check_placement_rules, check_port_addresses};
use crate::state::{NodeLoad, State};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{Mode, NetworkMode, Node, PortMode, Service, Slot, Task, ids::NodeId};

/// Publisher that does not run on the node of another one.
#[derive(Clone, Copy, Debug)]
pub struct SplitPorts<'a> {
    /// Publisher that should move.
    pub service: &'a Service,
    /// One of its tasks.
    pub task: &'a Task,
    /// Node of that task.
    pub node: NodeId,
    /// False if its data keeps it from the common node.
    pub can_move: bool,
    /// Publisher on the common node.
    pub other: &'a Service,
    /// Best node for all publishers.
    pub common_node: &'a Node,
}

/// Returns the first task of a service, which stands for all.
fn create_candidate(service: &Service) -> Candidate<'_> {
    Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) }
}

/// Returns whether the settings of a service allow a node, wherever its data is.
fn allows_node(state: &State, service: &Service, node: &Node) -> bool {
    let candidate = create_candidate(service);
    check_placement_rules(candidate, node).is_ok() && check_port_addresses(state, candidate, node).is_ok()
}

impl Locations<'_> {
    /// Returns whether the settings and the data of a service allow a node, whatever its state and load are.
    pub fn can_host(&self, service: &Service, node: &Node) -> bool {
        allows_node(self.state, service, node)
            && self.check(create_candidate(service), node, &NodeLoad::default()).is_ok()
    }
}

impl State {
    /// Returns whether a service has local ports, and all its tasks can be on one node. That excludes global
    /// services, replicas with the same port number, and services whose own keys decide their neighbours.
    #[must_use]
    pub fn is_local_publisher(&self, service: &Service) -> bool {
        let container = &service.spec.template.container;
        let placement = &service.spec.template.placement;
        let Mode::Replicated { replicas } = service.spec.mode else { return false };
        let uses_host_network = container.network_mode == NetworkMode::Host;
        if replicas == 0 || (!uses_host_network && container.list_port_addresses().next().is_none()) {
            return false;
        }
        let is_spread = uses_host_network
            || placement.max_replicas_per_node > 0
            || !placement.preferences.is_empty()
            || container.published_ports().any(|(.., mode)| mode == PortMode::Host);
        (replicas == 1 || !is_spread)
            && !service.is_run()
            && !self.has_affinities(service)
            && self.follows_compose(service)
    }

    /// Returns the publishers of a stack.
    pub fn list_local_publishers(&self, stack: &str) -> Vec<&Arc<Service>> {
        self.services_of(stack).filter(|service| self.is_local_publisher(service)).collect()
    }

    /// Returns a publisher of a stack that runs apart from the others. Returns `None` if that is intended:
    /// their constraints, addresses or port numbers allow no common node.
    #[must_use]
    pub fn find_split_ports(&self, stack: &str) -> Option<SplitPorts<'_>> {
        let mut placed: Vec<(&Service, BTreeSet<NodeId>)> = Vec::new();
        let mut taken = BTreeSet::new();
        for service in self.list_local_publishers(stack) {
            let ports = service.spec.template.container.published_ports();
            let ports = ports.filter(|(.., mode)| *mode == PortMode::Host);
            let ports = Vec::from_iter(ports.map(|(number, protocol, _)| (number, protocol)));
            if ports.iter().any(|port| taken.contains(port)) {
                return None;
            }
            let tasks = self.tasks_of(service.id).filter(|task| task.is_wanted());
            let nodes: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect();
            if !nodes.is_empty() {
                placed.push((&**service, nodes));
                taken.extend(ports);
            }
        }
        let count_absent = |id: NodeId| placed.iter().filter(|(_, nodes)| !nodes.contains(&id)).count();
        let used: BTreeSet<NodeId> = placed.iter().flat_map(|(_, nodes)| nodes.iter().copied()).collect();
        if used.iter().any(|id| count_absent(*id) == 0) {
            return None;
        }
        // The scheduler rates nodes in the same way, so a restart leads to this node.
        let locations = Locations::new(self);
        let common_node: &Node = used
            .iter()
            .filter_map(|id| self.node(*id))
            .filter(|node| placed.iter().all(|(service, _)| allows_node(self, service, node)))
            .min_by_key(|node| {
                let excluded = placed.iter().filter(|(service, _)| !locations.can_host(service, node));
                (excluded.count(), count_absent(node.id))
            })?;
        let other: &Service = placed.iter().find(|(_, nodes)| nodes.contains(&common_node.id))?.0;
        let absent = placed.iter().filter(|(_, nodes)| !nodes.contains(&common_node.id));
        // Data has to move first, because the other publishers are drawn to it.
        let (service, can_move) = absent
            .map(|(service, _)| (*service, locations.can_host(service, common_node)))
            .min_by_key(|(_, can_move)| *can_move)?;
        let task: &Task = self.tasks_of(service.id).find(|task| task.is_wanted() && task.node.is_some())?;
        Some(SplitPorts { service, task, node: task.node?, can_move, other, common_node })
    }
}
