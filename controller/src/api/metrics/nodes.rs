//! Series of nodes: their state in the cluster, and the counters of their machines and containers.

use wharf_engine::SwarmTask;
use wharf_metrics::{Container, Labels, Page, add_container, add_machine, to_seconds};
use wharf_model::{Availability, Node, NodeState, RUN_STACK, Slot};
use wharf_proto::v1::NodeUsage;
use wharf_replicated::{
    access::{Action, Rights, Subject, find_service_owner},
    state::State,
};

/// Adds a node. `usage` is `None` if its agent has not answered.
pub(super) fn add_node(
    page: &mut Page,
    state: &State,
    rights: &Rights,
    node: &Node,
    usage: Option<&NodeUsage>,
) {
    let labels = Labels::default().with("instance", &node.name);
    add_state(page, &labels, state, node);
    page.add(
        "wharf_node_metrics_up",
        "1 if the agent has sent its counters.",
        &labels,
        u8::from(usage.is_some()),
    );
    add_machine(page, &labels, (node.id, &node.name), &(&*node.description).into(), usage);
    if let Some(usage) = usage {
        add_containers(page, &labels, state, rights, node, usage);
        add_standbys(page, &labels, state, rights, node, usage);
        super::proxies::add_proxy(page, &labels, rights, &usage.proxy);
    }
}

fn add_state(page: &mut Page, labels: &Labels, state: &State, node: &Node) {
    let load = state.load(node.id);
    let is_ready = node.status.state == NodeState::Ready;
    let has_trouble = !node.description.trouble.is_empty();
    let is_schedulable = is_ready && node.availability == Availability::Active && !has_trouble;
    let mut add = |name, help, value: u64| page.add(name, help, labels, value);
    add("wharf_node_ready", "1 if the agent has a session.", is_ready.into());
    add("wharf_node_schedulable", "1 if the node gets new tasks.", is_schedulable.into());
    add("wharf_node_trouble", "1 if the agent reports a problem, such as a full disk.", has_trouble.into());
    add("wharf_node_tasks", "Tasks that have not ended.", load.tasks.len() as u64);
    add("wharf_node_reserved_memory_bytes", "Memory that tasks have reserved.", load.reserved.memory);
    // `to_seconds` only divides, here from billionths of a CPU to CPUs.
    page.add(
        "wharf_node_reserved_cpus",
        "CPUs that tasks have reserved.",
        labels,
        to_seconds(load.reserved.nano_cpus, 1e9),
    );
}

/// Adds the age of each standby copy that this node keeps of another node's volume, for the volumes that the
/// reader may see. Reports about volumes for which the state names another standby node are ignored.
fn add_standbys(
    page: &mut Page,
    labels: &Labels,
    state: &State,
    rights: &Rights,
    node: &Node,
    usage: &NodeUsage,
) {
    for (name, age) in &usage.standby_ages {
        let standby = state.volume(name).and_then(|volume| volume.standby.as_ref()?.order.standby);
        let stack = Subject::Volume(name).find_owner(state).unwrap_or(RUN_STACK);
        if standby == Some(node.id) && rights.allows(Action::Read, stack) {
            let labels = labels.with("stack", stack).with("volume", name);
            let help = "Age of the copy that the node keeps as the standby of a volume.";
            page.add("wharf_volume_standby_age_seconds", help, &labels, to_seconds(*age, 1e3));
        }
    }
}

/// Adds the containers that a reader may see. The agent sends only task ids and counters. Names come from the
/// state, and tasks of other nodes are ignored, so a node cannot forge the series of another node.
fn add_containers(
    page: &mut Page,
    labels: &Labels,
    state: &State,
    rights: &Rights,
    node: &Node,
    usage: &NodeUsage,
) {
    for (id, counters) in &usage.containers {
        let task = id.parse().ok().and_then(|id| state.task(id)).filter(|task| task.node == Some(node.id));
        let Some(task) = task else { continue };
        let (Some(service), Some(template)) = (state.service(task.service), state.template_of(task)) else {
            continue;
        };
        let stack = find_service_owner(&service.name, &service.spec);
        if !rights.allows(Action::Read, stack) {
            continue;
        }
        let slot = match task.slot {
            Slot::Replica(number) => number,
            Slot::Node(_) => 0,
        };
        let container = Container {
            task: SwarmTask {
                service: &service.name.to_string(),
                service_id: service.id,
                id: task.id,
                slot,
                node: node.id,
            },
            name: &state.task_name(task),
            stack,
            spec: &template.container,
            resources: &template.resources,
            started: task.status.started,
        };
        add_container(page, labels, &container, counters);
    }
}
