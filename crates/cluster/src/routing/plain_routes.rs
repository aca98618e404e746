//! Finds the routes whose requests pass between nodes in plain text. A task with the network of its node is
//! in no overlay network, so proxies reach it outside of the encrypted tunnels.

use super::{read_declarations, runs_proxy};
use crate::{
    ids::NodeId,
    model::{NetworkMode, Service, ServiceSpec},
    peer_paths::{Protection, choose_protection},
    state::State,
};
use wharf_routes::table::Scheme;

/// Returns whether proxies reach a service without a tunnel, and without TLS. `name` is its name within its
/// stack.
#[must_use]
pub fn has_plain_route(state: &State, name: &str, spec: &ServiceSpec) -> bool {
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

/// Returns the names of a proxy's node and of one of `nodes`, if others could read what passes between them.
pub fn find_exposed_path(state: &State, nodes: impl IntoIterator<Item = NodeId>) -> Option<(&str, &str)> {
    nodes.into_iter().filter_map(|id| state.node(id)).find_map(|target| {
        let proxy = state.nodes().find(|proxy| {
            proxy.id != target.id
                && runs_proxy(state, proxy)
                && choose_protection(state, proxy, target) != Protection::Private
        })?;
        Some((proxy.name.as_str(), target.name.as_str()))
    })
}
