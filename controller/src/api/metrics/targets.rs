//! Service discovery over HTTP: lists the tasks whose labels say that their programs have metrics.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use wharf_model::{ContainerSpec, NetworkMode, Protocol, Task, TaskState};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Returns the targets that a reader may see, in Prometheus's format. `networks` are the networks to which
/// the scraper is connected. If the list is empty, the scraper is assumed to be in all networks.
pub(super) fn list_targets(state: &State, rights: &Rights, networks: &[&str]) -> Value {
    let running =
        state.tasks().filter(|task| task.is_wanted() && task.status.visible_state() == TaskState::Running);
    running.filter_map(|task| describe_target(state, rights, networks, task)).collect()
}

fn describe_target(state: &State, rights: &Rights, networks: &[&str], task: &Task) -> Option<Value> {
    let service = state.service(task.service)?;
    let container = &state.template_of(task)?.container;
    let read_label =
        |name: &str| container.labels.get(name).or(service.spec.labels.get(name)).map(String::as_str);
    let port = read_label("prometheus.io/port")?.parse().ok()?;
    let stack = find_service_owner(&service.name, &service.spec);
    if read_label("prometheus.io/scrape") == Some("false") || !rights.allows(Action::Read, stack) {
        return None;
    }
    let labels = json!({
        "job": service.name.to_string(),
        "instance": state.task_name(task),
        "stack": stack,
        "service": service.name.to_string(),
        "node": state.node_name(task.node?),
        "__metrics_path__": read_label("prometheus.io/path").unwrap_or("/metrics"),
        "__scheme__": if read_label("prometheus.io/scheme") == Some("https") { "https" } else { "http" },
    });
    Some(json!({ "targets": [find_address(state, networks, task, container, port)?], "labels": labels }))
}

/// Returns the address at which the scraper reaches a port of a task. The first of these that exists is used:
///
/// 1. the task's address in a network that it shares with the scraper
/// 2. the node's address, if the task uses the host's network
/// 3. the published port on the task's node, unless it is bound to a loopback address
fn find_address(
    state: &State,
    networks: &[&str],
    task: &Task,
    container: &ContainerSpec,
    port: u16,
) -> Option<SocketAddr> {
    let shared = task.network_names(container).filter(|name| networks.is_empty() || networks.contains(name));
    let mut addresses = shared.filter_map(|name| state.network(name)).filter_map(|network| {
        task.status
            .addresses
            .iter()
            .find(|(vni, _)| *vni == network.vni)
            .map(|(_, address)| IpAddr::V4(*address))
    });
    if let Some(address) = addresses.next() {
        return Some(SocketAddr::new(address, port));
    }
    let node: IpAddr = state.node(task.node?)?.description.address.parse().ok()?;
    if container.network_mode == NetworkMode::Host {
        return Some(SocketAddr::new(node, port));
    }
    let published = task
        .status
        .ports
        .iter()
        .find(|found| found.target == port && found.binding.protocol == Protocol::Tcp)?;
    let address = published.binding.host_ip.filter(|address| !address.is_unspecified()).unwrap_or(node);
    (!address.is_loopback()).then_some(SocketAddr::new(address, published.published))
}
