//! Decides which tasks other containers can reach, and describes each of these *endpoints* for the agents:
//! its addresses, host name and aliases. The index in `networks.rs` stores the results.
//!
//! A task is *wanted* while it should run and has its slot. It is *lost* if its node went down while it
//! should run. A *VNI* is the numeric id of a network.

use std::{collections::BTreeSet, net::Ipv4Addr};

use wharf_engine::container_id;
use wharf_leader::{
    canary::has_only_canaries,
    routing::{find_network_owner, must_hold_requests},
};
use wharf_model::{
    ContainerSpec, DesiredState, NetworkDriver, NetworkMode, Node, NodeState, Service, Slot, Task, TaskState,
    choose_hostname,
    expand::{TaskContext, expand},
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::{
    network_packing::TaskRow,
    v1::{CanaryShare, TaskAlias, TaskEndpoint},
};
use wharf_replicated::{event::Event, state::State};

/// Number of digits of a container's id that Docker's clients show.
const SHORT_ID_LENGTH: usize = 12;

/// Returns whether a service's name resolves to it. A service that is being removed keeps its name until its
/// tasks have to stop, because services that depend on it stop first. If there is a new service with the same
/// name, the name resolves to the new service.
pub(super) fn is_resolvable(state: &State, service: &Service) -> bool {
    !service.removing || state.service_named(&service.name).is_none()
}

/// Returns the services of a stack whose clients may be held back, or may have been until now. A new release
/// ends the hold of the previous one.
pub(super) fn list_holdable_services<'a>(
    state: &'a State,
    stack: &'a str,
) -> impl Iterator<Item = ServiceId> + 'a {
    let mut releases = state.stack(stack).into_iter().flat_map(|stack| stack.releases.iter().rev().take(2));
    let has_hold = releases.any(|release| release.point.as_ref().is_some_and(|point| point.is_quiet));
    state.services_of(stack).filter(move |_| has_hold).map(|service| service.id)
}

/// Returns the wanted canaries that an event may leave without an old task beside them, or give one again.
pub(super) fn list_writing_canaries(state: &State, event: &Event) -> Vec<TaskId> {
    let id = match event {
        Event::TaskCreated { service: id, .. }
        | Event::ServiceUpdated { id, .. }
        | Event::RolloutChanged { id, .. } => Some(*id),
        Event::TaskDesired { id, .. } => state.task(*id).map(|task| task.service),
        _ => None,
    };
    let Some(service) = id.and_then(|id| state.service(id)) else { return Vec::new() };
    let mut versions = service.rollout.iter().flat_map(|rollout| &rollout.canary_versions);
    if !versions.any(|version| service.writes_data(*version)) {
        return Vec::new();
    }
    let canaries = state.tasks_of(service.id).filter(|task| task.is_wanted() && service.is_canary(task));
    canaries.map(|task| task.id).collect()
}

/// Returns whether a task is running, has to stop, and may still receive connections from other tasks. If its
/// service is being removed, connections need not be preserved.
pub(super) fn is_draining(state: &State, task: &Task) -> bool {
    let is_up = |id| state.node(id).is_some_and(|node| node.status.state != NodeState::Down);
    task.status.state == TaskState::Running
        && !task.is_wanted()
        && !task.lost
        && task.node.is_some_and(is_up)
        && state.service(task.service).is_some_and(|service| !service.removing)
}

/// Returns whether a task is draining in the network of another task or of its node. It is no endpoint, so
/// nothing releases it.
pub(super) fn is_draining_guest(state: &State, task: &Task) -> bool {
    let uses_host_network = || {
        state.template_of(task).is_some_and(|template| template.container.network_mode == NetworkMode::Host)
    };
    is_draining(state, task) && (find_network_owner(state, task).is_some() || uses_host_network())
}

/// Returns whether a task was lost with its node, and no successor runs yet. Such a task is better than none,
/// so it remains an endpoint, and can be reached as soon as its node is back.
fn is_lost_without_successor(state: &State, task: &Task) -> bool {
    let is_running = |other: &Task| other.status.state == TaskState::Running && other.is_wanted();
    task.is_recoverable() && !state.slot_tasks(task.service, task.slot).any(|other| is_running(other))
}

/// Describes a task if it can be reached. That needs all of the following:
///
/// * Its process runs or is about to start, and it has an address. Only a task with a fixed address reports
///   its addresses before its start, because other nodes have to translate its first connection.
/// * It is wanted, or is lost without a successor.
/// * Its node is not down, or is expected back within seconds (`expected_nodes`).
/// * The name of its service has not passed to a new service.
pub(super) fn describe_endpoint(
    state: &State,
    id: TaskId,
    expected_nodes: &BTreeSet<NodeId>,
) -> Option<TaskRow> {
    let task = state.task(id)?;
    let has_program = matches!(task.status.state, TaskState::Starting | TaskState::Running);
    let is_about_to_start = task.status.state == TaskState::Ready && task.desired == DesiredState::Running;
    if !(has_program || is_about_to_start) || task.status.addresses.is_empty() {
        return None;
    }
    if !task.is_wanted() && !is_lost_without_successor(state, task) {
        return None;
    }
    let is_up = |node: &Node| node.status.state != NodeState::Down || expected_nodes.contains(&node.id);
    let node = state.node(task.node?).filter(|node| is_up(node))?;
    let service = state.service(task.service).filter(|service| is_resolvable(state, service))?;
    let container = &state.template_of(task)?.container;
    let addresses = list_addresses(state, task, container, node.id);
    if addresses.is_empty() {
        return None;
    }
    // As in Docker, the short id of a standalone container is its default host name, and always one of its
    // names. Only these containers have a `lifecycle`.
    let short_id: Option<String> =
        container.lifecycle.is_some().then(|| container_id(id).chars().take(SHORT_ID_LENGTH).collect());
    let hostname = if container.isolation.host_uts {
        node.description.hostname.clone()
    } else {
        let context = TaskContext { task: Some(id), ..TaskContext::new(service, task.slot, Some(node)) };
        let declared = container.hostname.as_deref().map(|hostname| expand(hostname, &context));
        let default = short_id.clone().unwrap_or_else(|| state.task_name(task));
        choose_hostname(declared.as_deref(), &default)
    };
    let has_ipv6 = |name| state.network(name).is_some_and(|network| network.spec.ipv6);
    let is_on_trial = service.is_canary(task) && !has_only_canaries(state, service);
    let common = TaskEndpoint {
        service: service.id.to_string(),
        hostname,
        aliases: list_aliases(state, task, &addresses, short_id.as_deref()),
        ipv6: task.network_names(container).any(has_ipv6),
        exposed_port: task.status.exposed_port.unwrap_or(0).into(),
        version: task.template_version,
        holds_requests: must_hold_requests(state, task),
        holds_clients: state.holds_clients(service),
        canary: find_canary_share(service, task).filter(|_| is_on_trial),
        is_fallback: is_fallback(state, service, task),
        ..TaskEndpoint::default()
    };
    let row = TaskRow {
        id,
        node: node.id,
        slot: match task.slot {
            Slot::Replica(number) => number,
            // The tasks of a global service have no number.
            Slot::Node(_) => 0,
        },
        addresses,
        // With this flag, the task is reached by its own names, but through its service only as a fallback.
        // The members of a cluster such as etcd can thus find each other before they are healthy. A canary
        // has the flag too, unless no slot is left for an old task.
        is_starting: task.status.state != TaskState::Running || is_on_trial,
        common,
        hostname_ends_with_slot: false,
    };
    // Move a final slot number out of the host name, so that the tasks of a service share `common` in the
    // message.
    Some(row.split_hostname())
}

/// Returns whether a task that is not healthy gets the connections of its service while no other task is.
/// Docker Compose leads names and ports to every running container, and health checks rely on that. A canary
/// gets only its share, and the clients of a service that can sleep wait until it is healthy.
fn is_fallback(state: &State, service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Starting
        && state.follows_compose(service)
        && !service.is_canary(task)
        && !service.spec.can_sleep()
}

/// Returns the addresses that the agent has reported for a task, sorted by VNI. An agent is not trusted with
/// an address that its task cannot have. Only in a CNI network any address is accepted, because plugins
/// choose them.
fn list_addresses(
    state: &State,
    task: &Task,
    container: &ContainerSpec,
    node: NodeId,
) -> Vec<(u32, Ipv4Addr)> {
    let addresses = task.network_names(container).filter_map(|name| {
        let network = state.network(name)?;
        let (vni, address) = task.status.addresses.iter().find(|(vni, _)| *vni == network.vni)?;
        let is_valid =
            state.is_address_of(task, network, *address) || network.spec.driver == NetworkDriver::Cni;
        (is_valid && network.nodes.contains_key(&node)).then_some((*vni, *address))
    });
    let mut addresses: Vec<_> = addresses.collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Returns the names that resolve to this task only: the aliases with which it has joined a network after its
/// start, and the short id of a standalone container.
fn list_aliases(
    state: &State,
    task: &Task,
    addresses: &[(u32, Ipv4Addr)],
    short_id: Option<&str>,
) -> Vec<TaskAlias> {
    let mut aliases = Vec::new();
    for (name, names) in &task.connections {
        let Some(network) = state.network(name) else { continue };
        if addresses.iter().any(|(vni, _)| *vni == network.vni) {
            aliases.extend(
                names.iter().flatten().map(|name| TaskAlias { vni: network.vni, name: name.clone() }),
            );
        }
    }
    if let Some(short_id) = short_id {
        aliases.extend(addresses.iter().map(|(vni, _)| TaskAlias { vni: *vni, name: short_id.to_owned() }));
    }
    aliases
}

/// Returns the share of requests for the canaries of a service, if this task is a healthy canary that gets
/// requests.
fn find_canary_share(service: &Service, task: &Task) -> Option<CanaryShare> {
    let percent = service.find_canary_share(task);
    if percent == 0 || task.status.state != TaskState::Running {
        return None;
    }
    Some(CanaryShare { update: service.rollout.as_ref()?.started.0, percent })
}
