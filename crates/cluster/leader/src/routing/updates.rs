//! Writes the warnings of a plan about updates during which requests or connections would fail.

use super::{read_declarations, runs_proxy, versions::VersionRoutes};
use wharf_model::{Availability, Node, NodeState, PortMode, Service, TaskState};
use wharf_replicated::state::State;

/// Returns the warnings for a service of `after`, the state that the plan predicts.
pub(crate) fn warn_about_update(state: &State, after: &State, service: &Service) -> Vec<String> {
    let Some(old) = state.service(service.id) else { return Vec::new() };
    let ends_tasks = old.spec != service.spec
        && state.tasks_of(old.id).any(|task| {
            task.is_wanted()
                && task.status.state == TaskState::Running
                && after.task(task.id).is_none_or(|later| !later.is_wanted())
        });
    let mut warnings = Vec::new();
    if ends_tasks && old.spec.template != service.spec.template {
        warnings.extend(describe_new_port(state, old, service));
    }
    if ends_tasks {
        warnings.extend(describe_stale_paths(state, old));
    }
    warnings.extend(describe_stale_limits(state, old, service));
    warnings
}

/// Proxies reach a service in the network of another one at that one's tasks, so they cannot tell its
/// versions apart.
fn describe_new_port(state: &State, old: &Service, new: &Service) -> Option<String> {
    let owner = new.spec.template.container.shared_namespaces.network.as_ref()?;
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let routes = VersionRoutes::read_current(new, reads_traefik)?;
    let router = routes.find_changed_router(&VersionRoutes::read_current(old, reads_traefik)?)?;
    Some(format!(
        "the new port of route {} also applies to the old tasks, because they use the network of {owner}; so \
         that no request fails, first apply a version that listens at both ports",
        router.name
    ))
}

/// The kernel and the proxy of a node outlive its agent, and keep the tasks that they last heard of. Its
/// published ports, its proxy and its own containers all use these.
fn describe_stale_paths(state: &State, old: &Service) -> Option<String> {
    let container = &old.spec.template.container;
    let has_ports = container.ports.iter().any(|port| port.mode == PortMode::Ingress);
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let has_routes = read_declarations(&old.name.service, &old.spec, reads_traefik)
        .is_some_and(|declared| declared.gets_requests());
    let has_clients = |node: &Node| {
        let Some(load) = state.find_load(node.id) else { return false };
        !old.spec.mode.is_job()
            && container
                .networks
                .keys()
                .any(|name| load.count_tasks_in_network(name) > load.count_tasks(old.id))
    };
    let nodes = name_down_nodes(state, |node| {
        has_ports || (has_routes && runs_proxy(state, node)) || has_clients(node)
    })?;
    Some(format!(
        "{nodes} is down and will not learn of the new tasks, so connections that arrive there may fail; start \
         its agent, or send no clients to it"
    ))
}

/// A node that is down also keeps admitting the addresses that a change keeps out.
fn describe_stale_limits(state: &State, old: &Service, new: &Service) -> Option<String> {
    let container = &old.spec.template.container;
    if old.spec.allowed_sources.is_within(&new.spec.allowed_sources, container) {
        return None;
    }
    let has_ingress_port = container.ports.iter().any(|port| port.mode == PortMode::Ingress);
    let has_task = |node: &Node| state.find_load(node.id).is_some_and(|load| load.count_tasks(old.id) > 0);
    let nodes = name_down_nodes(state, |node| has_ingress_port || has_task(node))?;
    Some(format!(
        "{nodes} is down and will not learn of the new limit, so its ports stay open to the former addresses; \
         start its agent, or switch the machine off"
    ))
}

/// Names the selected nodes that are down: `node a1 (and 2 more)`. Users drain a node before they switch it
/// off, so such a node is not named.
fn name_down_nodes(state: &State, is_selected: impl Fn(&Node) -> bool) -> Option<String> {
    let mut nodes = state.nodes().filter(|node| {
        node.status.state == NodeState::Down
            && node.availability != Availability::Drained
            && is_selected(node)
    });
    let name = &nodes.next()?.name;
    Some(match nodes.count() {
        0 => format!("node {name}"),
        count => format!("node {name} (and {count} more)"),
    })
}
