//! Leads the routes to tasks with the network of their node through the tunnels. Such a task is in no overlay
//! network. So a proxy connects to the address of the task's node in the network `ingress`, and that node
//! translates the destination to its own address.

use super::{Routing, plain_routes::can_join_ingress};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};
use wharf_model::{
    INGRESS_NETWORK, Node,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::state::State;
use wharf_routes::{
    step::Step,
    table::{Pool, Reach, Route, RouteTarget},
};

/// Connections that nodes take from the network `ingress`, and pass to their own addresses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HostRoutes {
    /// Ports of each node to which routes lead.
    pub ports: BTreeMap<NodeId, BTreeSet<u16>>,
    /// Addresses of the nodes with a proxy. No others may connect. Empty if there are no `ports`.
    pub proxies: Vec<Ipv4Addr>,
}

impl Routing {
    /// Records the nodes that proxies reach through `ingress`, and the ports that these open for them.
    pub(super) fn add_host_routes(&mut self, state: &State) {
        let mut ports: BTreeMap<NodeId, BTreeSet<u16>> = BTreeMap::new();
        for pool in self.table.routes.iter().flat_map(list_pools) {
            let is_on_host = |id: &&u64| matches!(self.table.services.get(*id), Some(Reach::Nodes(_)));
            for id in pool.services.iter().filter(is_on_host) {
                // The port opens before the task gets requests, and closes after the last one.
                for task in state.tasks_of(ServiceId(*id)).filter(|task| !task.is_final()) {
                    let Some(node) = task.node.and_then(|node| state.node(node)) else { continue };
                    if node.description.takes_host_routes && !node.description.is_rootless() {
                        let port = pool.find_port(*id, task.template_version).choose(/* exposed */ None);
                        ports.entry(node.id).or_default().insert(port);
                    }
                }
            }
        }
        if ports.is_empty() || state.node_count() == 1 {
            return;
        }
        self.networks.insert(INGRESS_NETWORK.into());
        let Some(ingress) = state.network(INGRESS_NETWORK) else { return };
        ports.retain(|node, _| ingress.nodes.contains_key(node));
        let read_address = |node: &Node| node.description.address.parse::<Ipv4Addr>().ok();
        self.table.tunnelled_hosts = ports.keys().filter_map(|id| read_address(state.node(*id)?)).collect();
        let serving = Vec::from_iter(state.nodes().filter(|node| !self.list_ports(state, node).is_empty()));
        let outside = serving.iter().filter(|node| !can_join_ingress(state, node.id));
        self.table.direct_proxies = outside.filter_map(|node| read_address(node)).collect();
        let proxies = serving.into_iter().filter_map(|node| read_address(node)).collect();
        self.host_routes = HostRoutes { ports, proxies };
    }
}

/// Returns the tasks that answer a route's requests, and those that its middlewares call.
fn list_pools(route: &Route) -> impl Iterator<Item = &Pool> {
    let own = if let RouteTarget::Tasks(backend) = &route.target { Some(&backend.pool) } else { None };
    let helpers = route.steps.iter().filter_map(|step| match step {
        Step::ErrorPages(pages) => Some(&pages.backend.pool),
        Step::ForwardAuth(auth) => Some(&auth.pool),
        _ => None,
    });
    own.into_iter().chain(helpers)
}
