//! Finds the routes whose requests pass between nodes in plain text: they lead to a task with the network of
//! its node, and no tunnel can take them there (see `host_routes`).

use super::{read_declarations, runs_proxy};
use crate::data_effects::apply_command;
use std::fmt;
use wharf_model::{INGRESS_NETWORK, NetworkMode, Node, Service, ServiceSpec, ids::NodeId};
use wharf_replicated::{
    command::Command,
    peer_paths::{Protection, choose_protection},
    state::State,
};
use wharf_routes::table::Scheme;

/// Way from a proxy to a task on which others can read the requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainPath {
    proxy: String,
    target: String,
    obstacle: Obstacle,
}

/// Reason why two nodes have no tunnel for a route.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// The task's node is rootless, or has no network for containers.
    NoNetwork,
    /// The agent of this node, or the cluster, is below feature level 10.
    EarlierAgent(String),
    /// This node gets no subnet of the network `ingress`.
    NoSubnet(String),
}

impl PlainPath {
    /// Returns the step that lets the requests take a tunnel.
    #[must_use]
    pub fn describe_remedy(&self) -> &'static str {
        match self.obstacle {
            Obstacle::NoNetwork => "place the service on another node",
            Obstacle::EarlierAgent(_) => "finish the upgrade",
            Obstacle::NoSubnet(_) => "remove networks that nothing uses",
        }
    }
}

impl fmt::Display for PlainPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlainPath { proxy, target, obstacle } = self;
        write!(f, "from {proxy} to {target} in plain text, because ")?;
        match obstacle {
            Obstacle::NoNetwork => write!(f, "{target} is rootless or has no network for containers"),
            Obstacle::EarlierAgent(node) => write!(f, "{node} works at an earlier feature level"),
            Obstacle::NoSubnet(node) => write!(f, "no subnet of the network ingress is free for {node}"),
        }
    }
}

/// Returns whether proxies reach a service at the addresses of its nodes, and without TLS. `name` is its name
/// within its stack.
#[must_use]
pub fn has_host_route(state: &State, name: &str, spec: &ServiceSpec) -> bool {
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    spec.template.container.network_mode == NetworkMode::Host
        && read_declarations(name, spec, reads_traefik).is_some_and(|declared| {
            let mut backends = declared.backends.values().flatten().peekable();
            let has_tls =
                backends.peek().is_some() && backends.all(|backend| backend.pool.scheme == Scheme::Https);
            declared.gets_requests() && !has_tls
        })
}

/// Returns the nodes of the tasks that a service should have.
pub fn list_task_nodes<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = NodeId> + use<'a> {
    state.tasks_of(service.id).filter(|task| task.is_wanted()).filter_map(|task| task.node)
}

/// Returns a way from a proxy to one of `nodes` that is neither private nor has a tunnel for routes.
pub fn find_plain_path(state: &State, nodes: impl IntoIterator<Item = NodeId>) -> Option<PlainPath> {
    nodes.into_iter().filter_map(|id| state.node(id)).find_map(|target| {
        let mut proxies = state.nodes().filter(|proxy| {
            proxy.id != target.id
                && runs_proxy(state, proxy)
                && choose_protection(state, proxy, target) != Protection::Private
        });
        let (proxy, obstacle) = match find_obstacle(state, target) {
            Some(obstacle) => (proxies.next()?, obstacle),
            None => proxies.find_map(|proxy| Some((proxy, find_obstacle(state, proxy)?)))?,
        };
        Some(PlainPath { proxy: proxy.name.clone(), target: target.name.clone(), obstacle })
    })
}

/// Returns why a node cannot be an end of such a tunnel.
fn find_obstacle(state: &State, node: &Node) -> Option<Obstacle> {
    if node.description.is_rootless() || node.description.host_network_only {
        Some(Obstacle::NoNetwork)
    } else if node.description.takes_host_routes {
        (!can_join_ingress(state, node.id)).then(|| Obstacle::NoSubnet(node.name.clone()))
    } else {
        Some(Obstacle::EarlierAgent(node.name.clone()))
    }
}

/// Returns whether a node is in the network `ingress`, or will be as soon as a route needs that.
pub(super) fn can_join_ingress(state: &State, node: NodeId) -> bool {
    let is_member = |state: &State| {
        state.network(INGRESS_NETWORK).is_some_and(|network| network.nodes.contains_key(&node))
    };
    // The first command may only create the network.
    let command = Command::ExtendNetwork { name: INGRESS_NETWORK.to_owned(), nodes: vec![node] };
    let extend = |state: &State| apply_command(state, &command).ok();
    is_member(state) || extend(state).and_then(|after| extend(&after)).is_some_and(|after| is_member(&after))
}
