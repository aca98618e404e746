//! Problems of traffic between nodes that is not encrypted: their tunnel has never worked, or a route cannot
//! use it.

use wharf_leader::routing::{find_plain_path, has_host_route, list_task_nodes};
use wharf_model::{NetworkDriver, Node, NodeState, Service, ids::NodeId};
use wharf_problems::{Kind, Severity, advise, create_problem, offer_apply};
use wharf_proto::v1::{Problem, Remedy};
use wharf_replicated::{
    peer_paths::{Protection, choose_protection},
    state::State,
};

/// Largest number of other nodes that the problem names.
const NAMED_NODES: usize = 3;

/// Returns the problem of a node whose traffic with other nodes awaits its encryption. The cause is probably
/// at the end with more such pairs, so only that end has the problem, or both if they have equally many.
#[must_use]
pub fn find_plain_traffic(state: &State, node: NodeId) -> Option<Problem> {
    let is_ready = |node: &Node| node.status.state == NodeState::Ready;
    let node = state.node(node).filter(|node| is_ready(node))?;
    // Only nodes with a common network have traffic, and a tunnel to try.
    let shares_network = |peer: &Node| {
        state.networks().any(|network| {
            network.spec.driver == NetworkDriver::Overlay
                && network.nodes.contains_key(&node.id)
                && network.nodes.contains_key(&peer.id)
        })
    };
    let peers = node.plain_peers.iter().filter_map(|id| state.node(*id)).filter(|peer| {
        is_ready(peer)
            && peer.plain_peers.len() <= node.plain_peers.len()
            && choose_protection(state, node, peer) == Protection::Pending
            && shares_network(peer)
    });
    let mut names = Vec::from_iter(peers.take(NAMED_NODES + 1).map(|peer| peer.name.as_str()));
    if names.is_empty() {
        return None;
    }
    let others = if names.len() > NAMED_NODES { " and others" } else { "" };
    names.truncate(NAMED_NODES);
    let reason = format!(
        "Its tunnels to {}{others} switch to WireGuard once that has worked. Both ends need an upgraded \
         agent, a kernel with IPv6, and an open port 7482/udp",
        names.join(", ")
    );
    let remedies = vec![
        advise("To check the machines and their firewalls:", &["doctor", "--all"]),
        advise_private_network(),
    ];
    let title = format!("Traffic of node {} is not encrypted", node.name);
    Some(create_problem(Kind::TrafficUnencrypted, &node.name, Severity::Warning, title, &reason, remedies))
}

/// Returns the problem of a service whose requests pass from the proxy of another node in plain text.
#[must_use]
pub fn find_plain_route(state: &State, service: &Service) -> Option<Problem> {
    if !has_host_route(state, &service.name.service, &service.spec) {
        return None;
    }
    let path = find_plain_path(state, list_task_nodes(state, service))?;
    let name = service.name.to_string();
    let title = format!("The route of {name} is not encrypted between nodes");
    let reason = format!(
        "With network_mode: host, its requests pass {path}. To encrypt them, {}",
        path.describe_remedy()
    );
    let remedies = vec![offer_apply("If you have changed its placement, run:"), advise_private_network()];
    let problem = create_problem(Kind::RouteUnencrypted, &name, Severity::Warning, title, &reason, remedies);
    Some(Problem { stack: service.name.stack.to_string(), service: name, ..problem })
}

fn advise_private_network() -> Remedy {
    advise(
        "If nobody else can read their network, append all private ranges to this command:",
        &["network", "pool", "--private"],
    )
}
