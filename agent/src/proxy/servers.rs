//! Finds the tasks to which the proxy sends requests.

use wharf_routes::control::{Server, Servers};
use wharf_routes::table::{Reach, Table};

use crate::network::view::ClusterView;

/// Returns the healthy tasks of the services that have routes.
pub(super) fn list_servers(table: &Table, view: &ClusterView) -> Servers {
    let mut servers = Servers::new();
    for (service, reach) in &table.services {
        if let Reach::Nodes(addresses) = reach {
            servers.insert(
                *service,
                addresses
                    .iter()
                    .map(|address| Server {
                        address: *address,
                        source: None,
                        exposed_port: None,
                        canary: None,
                    })
                    .collect(),
            );
        }
    }
    for task in view.tasks.values().chain(view.canaries()) {
        let Some(Reach::Network(preferred)) = table.services.get(&task.service.0) else { continue };
        // Until this node is in the chosen network, requests must not take another network, which may not be
        // encrypted.
        if !view.networks.contains_key(preferred) {
            continue;
        }
        // The task's address in the chosen network is used, or else its first address in a network of this
        // node.
        let candidates =
            task.addresses.iter().filter_map(|(vni, address)| Some((vni, *address, view.networks.get(vni)?)));
        if let Some((_, address, network)) = candidates.min_by_key(|(vni, ..)| *vni != preferred) {
            let source = Some(network.node_subnet.network_address());
            servers.entry(task.service.0).or_default().push(Server {
                address,
                source,
                exposed_port: task.exposed_port,
                canary: task.canary,
            });
        }
    }
    servers
}

/// Returns the tasks without the canaries.
pub(super) fn omit_canaries(mut servers: Servers) -> Servers {
    servers.values_mut().for_each(|tasks| tasks.retain(|task| task.canary.is_none()));
    servers
}
