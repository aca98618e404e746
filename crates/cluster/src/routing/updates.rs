//! Writes the warnings of a plan about updates during which requests or connections would fail.

use super::{read_declarations, runs_proxy, versions::VersionRoutes};
use crate::{
    model::{Availability, NodeState, PortMode, Service, TaskState},
    state::State,
};

/// Returns the warnings for a service of `after`, the state that the plan predicts.
pub(crate) fn warn_about_update(state: &State, after: &State, service: &Service) -> Vec<String> {
    let Some(old) = state.service(service.id) else { return Vec::new() };
    let replaces_tasks = old.spec.template != service.spec.template
        && state.tasks_of(old.id).any(|task| {
            task.is_wanted()
                && task.status.state == TaskState::Running
                && after.task(task.id).is_none_or(|later| !later.is_wanted())
        });
    if !replaces_tasks {
        return Vec::new();
    }
    describe_new_port(state, old, service).into_iter().chain(describe_down_nodes(state, old)).collect()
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

/// The kernel and the proxy of a node outlive its agent, and keep the tasks that they last heard of. Users
/// drain a node before they switch it off, so such a node is not named.
fn describe_down_nodes(state: &State, old: &Service) -> Option<String> {
    let has_ports = old.spec.template.container.ports.iter().any(|port| port.mode == PortMode::Ingress);
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let has_routes = read_declarations(&old.name.service, &old.spec, reads_traefik)
        .is_some_and(|declared| declared.gets_requests());
    let mut nodes = state.nodes().filter(|node| {
        node.status.state == NodeState::Down
            && node.availability != Availability::Drained
            && (has_ports || (has_routes && runs_proxy(state, node)))
    });
    let name = &nodes.next()?.name;
    let others = match nodes.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "node {name}{others} is down and will not learn of the new tasks, so connections that arrive there may \
         fail; start its agent, or send no clients to it"
    ))
}
