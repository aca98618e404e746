//! Finds the tasks to which the proxy sends requests.

use std::net::Ipv4Addr;

use wharf_model::{
    INGRESS_NETWORK,
    ids::{NodeId, TaskId},
};
use wharf_routes::control::{Server, Servers, TaskLabel};
use wharf_routes::table::{Reach, Table};

use crate::network::view::{ClusterView, TaskEndpoint};

/// Returns the healthy tasks and the canaries of the services that have routes. A canary is a task of a
/// rollout that gets only a share of the requests.
///
/// For each service, the table says how to reach it: at the addresses of nodes, or through the network with a
/// certain VNI. `view` has the tasks and networks that this node knows.
pub(super) fn list_servers(table: &Table, view: &ClusterView, node_address: Option<Ipv4Addr>) -> Servers {
    let mut servers = Servers::new();
    let has_tunnel = node_address.is_none_or(|own| !table.direct_proxies.contains(&own));
    for (service, reach) in &table.services {
        if let Reach::Nodes(addresses) = reach {
            let versions = table.host_versions.get(service).map(Vec::as_slice).unwrap_or_default();
            let near_hosts = table.near_hosts.get(service).map(Vec::as_slice).unwrap_or_default();
            let nodes = addresses.iter().enumerate().filter_map(|(position, host)| {
                let is_tunnelled =
                    has_tunnel && table.tunnelled_hosts.contains(host) && node_address != Some(*host);
                let address = if is_tunnelled { choose_host_address(view, *host)? } else { *host };
                Some(Server {
                    address,
                    // The task sees the same client with and without the tunnel, and may trust it as a proxy.
                    source: node_address.filter(|_| address != *host),
                    exposed_port: None,
                    version: versions.get(position).copied().unwrap_or(0),
                    canary: None,
                    label: table.host_tasks.get(service).and_then(|tasks| tasks.get(position)).cloned(),
                    proximity: near_hosts.get(position).map(|node| view.locate_node(NodeId(*node))),
                })
            });
            servers.insert(*service, nodes.collect());
        }
    }
    let tasks = view.tasks.iter().chain(view.canaries());
    for (id, task) in tasks.filter(|(_, task)| !task.holds_requests && !task.holds_clients) {
        let Some(Reach::Network(chosen_vni)) = table.services.get(&task.service.0) else { continue };
        // Until this node is in the chosen network, requests must not take another network, which may not be
        // encrypted.
        if !view.networks.contains_key(chosen_vni) {
            continue;
        }
        // Use the task's address in the chosen network, or else its first address in a network of this node.
        // `min_by_key` finds that, because `false` sorts first.
        let candidates =
            task.addresses.iter().filter_map(|(vni, address)| Some((vni, *address, view.networks.get(vni)?)));
        if let Some((_, address, network)) = candidates.min_by_key(|(vni, ..)| *vni != chosen_vni) {
            // The proxy connects from this node's own address in that network.
            let source = Some(network.node_subnet.network_address());
            servers.entry(task.service.0).or_default().push(Server {
                address,
                source,
                exposed_port: task.exposed_port,
                version: task.version,
                canary: task.canary,
                label: create_label(table, view, *id, task),
                proximity: view.rank_task(task),
            });
        }
    }
    servers
}

/// Returns the names of a task, or `None` until this node knows them.
fn create_label(table: &Table, view: &ClusterView, id: TaskId, task: &TaskEndpoint) -> Option<TaskLabel> {
    let service = view.services.get(&task.service)?;
    let slot = match task.slot {
        0 => table.node_names.get(&task.node.0)?.clone(),
        number => number.to_string(),
    };
    Some(TaskLabel {
        id: id.to_string(),
        name: format!("{}/{}.{slot}", service.stack, service.name),
        stack: table.owners.get(&task.service.0).unwrap_or(&service.stack).clone(),
    })
}

/// Returns the address that another node has in the ingress network, if that encrypts the packets to it. A
/// plain tunnel gains nothing, and a firewall may block it, so the node is then reached at `host`. Returns
/// `None` until this node knows which applies.
fn choose_host_address(view: &ClusterView, host: Ipv4Addr) -> Option<Ipv4Addr> {
    let (_, ingress) = view.find_network(INGRESS_NETWORK)?;
    let peer = ingress.peers.values().find(|peer| peer.address == host)?;
    Some(if ingress.encrypts(peer) { peer.subnet.network_address() } else { host })
}

/// Returns the tasks without the canaries.
pub(super) fn omit_canaries(mut servers: Servers) -> Servers {
    for tasks in servers.values_mut() {
        tasks.retain(|task| task.canary.is_none());
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_tasks_in_the_networks_of_nodes_have_their_places() {
        use wharf_routes::control::Proximity::{Anywhere, Node};
        let view = ClusterView { node: Some(NodeId(2)), ..ClusterView::default() };
        let list_places = |table: &Table| -> Vec<_> {
            let servers = list_servers(table, &view, /* node_address */ None);
            servers[&7].iter().map(|server| server.proximity).collect()
        };
        let reach = Reach::Nodes(vec![[10, 0, 0, 1].into(), [10, 0, 0, 2].into()]);
        let mut table = Table { services: [(7, reach)].into(), ..Table::default() };
        assert_eq!(list_places(&table), [None, None]);
        table.near_hosts.insert(7, vec![1, 2]);
        assert_eq!(list_places(&table), [Some(Anywhere), Some(Node)]);
    }

    #[test]
    fn tasks_in_the_networks_of_nodes_have_their_versions() {
        let list_versions = |table: &Table| -> Vec<u64> {
            let servers = list_servers(table, &ClusterView::default(), /* node_address */ None);
            servers[&7].iter().map(|server| server.version).collect()
        };
        let reach = Reach::Nodes(vec![[10, 0, 0, 1].into(), [10, 0, 0, 2].into()]);
        let mut table = Table { services: [(7, reach)].into(), ..Table::default() };
        assert_eq!(list_versions(&table), [0, 0]);
        table.host_versions.insert(7, vec![2, 1]);
        assert_eq!(list_versions(&table), [2, 1]);
        table.tunnelled_hosts.insert([10, 0, 0, 1].into());
        assert_eq!(list_versions(&table), [1], "no request goes ahead of its tunnel");

        let own = Ipv4Addr::new(10, 0, 0, 3);
        table.direct_proxies.insert(own);
        let servers = list_servers(&table, &ClusterView::default(), Some(own));
        assert_eq!(servers[&7].len(), 2, "a proxy that gets no tunnel keeps serving");
    }
}
