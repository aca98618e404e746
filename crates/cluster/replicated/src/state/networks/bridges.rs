//! Networks that a Compose file declares with `driver: bridge`.
//!
//! For Docker Compose, the line only spells out the default: all services of the network reach each other. A
//! bridge network of the cluster is separate on each node, so the stack gets an overlay network instead. A
//! stack that has a bridge network from before feature level 8 keeps it, because the driver of a network in
//! use cannot change.

use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Network, NetworkDriver, Service, StackSpec, ids::NodeId};

/// Service in a declared bridge network, with the nodes of its tasks.
type Member<'a> = (&'a Service, BTreeSet<NodeId>);

/// Keeps the first of the members with the same networks and nodes. They reach the same services, so a large
/// stack needs no comparison of all pairs.
fn select_distinct<'m, 'a>(mut members: Vec<&'m Member<'a>>) -> Vec<&'m Member<'a>> {
    let mut seen = BTreeSet::new();
    members.retain(|&(service, nodes)| {
        seen.insert((Vec::from_iter(service.spec.template.container.networks.keys()), nodes))
    });
    members
}

/// Service that does not reach another one, because their bridge network is separate on each node.
#[derive(Clone, Copy, Debug)]
pub struct SplitNetwork<'a> {
    /// The network.
    pub network: &'a Network,
    /// Service that is cut off.
    pub service: &'a Service,
    /// Node with a task of `service`, and without a task of `other`.
    pub node: NodeId,
    /// Service that it does not reach.
    pub other: &'a Service,
}

impl SplitNetwork<'_> {
    /// Returns whether the service certainly needs the other one, because it depends on it.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.service.spec.depends_on.contains_key(&*self.other.name.service)
    }

    /// Returns the change of the Compose file that connects the services. It is an ordinary update, so it
    /// keeps all volumes, and can be rolled back.
    #[must_use]
    pub fn describe_remedy(&self) -> String {
        // The old network exists until its last task has ended, so the new one cannot have its subnet.
        let subnet = if self.network.spec.subnet.is_some() { ", and another subnet" } else { "" };
        format!("give the network a new name in the Compose file (name: {}_2){subnet}", self.network.name)
    }
}

impl State {
    /// Replaces the new bridge networks of a requested stack by overlay networks.
    pub fn replace_bridge_networks(&self, spec: &mut StackSpec) {
        for (name, wanted) in &mut spec.networks {
            if wanted.driver == NetworkDriver::Bridge && !wanted.external && self.find_bridge(name).is_none()
            {
                wanted.driver = NetworkDriver::Overlay;
            }
        }
    }

    /// Returns the bridge networks that a service is in, and that its stack declares.
    pub fn list_declared_bridges<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Network> {
        let names = service.spec.template.container.networks.keys();
        let bridges = names.filter_map(move |name| self.find_bridge(name));
        bridges.filter(move |network| network.stack.as_ref() == Some(&service.name.stack))
    }

    /// Returns two services of a stack that a bridge network of the stack separates, preferably a service and
    /// one that it depends on.
    #[must_use]
    pub fn find_split_network(&self, stack: &str) -> Option<SplitNetwork<'_>> {
        let mut members: Vec<Member<'_>> = Vec::new();
        for service in self.services_of(stack) {
            if !service.is_run() && self.list_declared_bridges(service).next().is_some() {
                let tasks = self.tasks_of(service.id).filter(|task| task.is_wanted());
                members.push((&**service, tasks.filter_map(|task| task.node).collect()));
            }
        }
        // A global service is meant for what its own node has, and nobody connects to a job.
        let clients = Vec::from_iter(members.iter().filter(|(service, _)| !service.spec.mode.is_global()));
        let servers = Vec::from_iter(
            members.iter().filter(|(other, nodes)| !nodes.is_empty() && !other.spec.mode.is_job()),
        );
        let by_name = BTreeMap::from_iter(servers.iter().map(|member| (&*member.0.name.service, *member)));
        let needed = clients.iter().find_map(|client| {
            let mut dependencies =
                client.0.spec.depends_on.keys().filter_map(|name| by_name.get(name.as_str()));
            dependencies.find_map(|server| self.find_separation(client, server))
        });
        needed.or_else(|| {
            let servers = select_distinct(servers);
            let mut clients = select_distinct(clients).into_iter();
            clients.find_map(|client| servers.iter().find_map(|server| self.find_separation(client, server)))
        })
    }

    fn find_separation<'a>(&'a self, client: &Member<'a>, server: &Member<'a>) -> Option<SplitNetwork<'a>> {
        let (service, other) = (client.0, server.0);
        let node = *client.1.difference(&server.1).next()?;
        Some(SplitNetwork { network: self.find_only_connection(service, other)?, service, node, other })
    }

    /// Returns a declared bridge network of both services, unless they also share a network across nodes.
    fn find_only_connection<'a>(&'a self, service: &'a Service, other: &Service) -> Option<&'a Network> {
        let other_networks = &other.spec.template.container.networks;
        let mut names = service.spec.template.container.networks.keys();
        if names.any(|name| other_networks.contains_key(name) && self.find_bridge(name).is_none()) {
            return None;
        }
        self.list_declared_bridges(service).find(|network| other_networks.contains_key(&*network.name))
    }

    fn find_bridge(&self, name: &str) -> Option<&Network> {
        self.network(name)
            .map(|network| &**network)
            .filter(|network| network.spec.driver == NetworkDriver::Bridge)
    }
}
