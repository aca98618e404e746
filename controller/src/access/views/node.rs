//! Nodes, as clients read them.

use super::{Filter, SortKey, View, visibility::may_read_service};
use crate::core::Core;
use wharf_model as model;
use wharf_proto::v1;
use wharf_replicated::{access::Rights, peer_paths::find_remedy, state::State};

/// Largest number of unreachable nodes that a message names.
const NAMED_NODES: usize = 3;

impl View for v1::Node {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let mut candidates = Vec::new();
        if filter.names.is_empty() {
            candidates.extend(state.nodes());
        }
        for name in &filter.names {
            candidates.extend(state.node_named(name));
            candidates.extend(name.parse().ok().and_then(|id| state.node(id)));
        }
        let selected = candidates
            .into_iter()
            .filter(|node| filter.selects_node(node) && filter.selects_name_or_id(&node.name, &node.id));
        selected.map(|node| {
            // A watch converts all its nodes after each change, so a list must not visit all tasks.
            let limits = (!filter.names.is_empty()).then(|| sum_limits(state, node));
            let view = v1::Node { limits, ..convert_node(state, node) };
            (SortKey { number: node.id.0, ..SortKey::from_name(&node.name) }, view)
        })
    }

    /// Every user sees all nodes. Only the host directories of slots of unreadable services are removed.
    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        self.directories.retain(|directory| may_read_service(state, rights, &directory.slot));
        true
    }
}

fn sum_limits(state: &State, node: &model::Node) -> v1::Reservation {
    let mut sum = v1::Reservation::default();
    let load = state.load(node.id);
    for template in load.tasks.iter().filter_map(|id| state.template_of(state.task(*id)?)) {
        sum.nano_cpus = sum.nano_cpus.saturating_add(template.resources.limits.nano_cpus);
        sum.memory = sum.memory.saturating_add(template.resources.limits.memory);
    }
    sum
}

/// Converts a node, with its number of tasks and reserved resources.
pub(crate) fn convert_node(state: &State, node: &model::Node) -> v1::Node {
    let load = state.load(node.id);
    let mut description: v1::NodeDescription = (&*node.description).into();
    // A missing program limits the node only while the cluster needs it, which its agent does not know.
    let needed = wharf_problems::list_needed_programs(state, node);
    description.limitations.extend(needed.into_iter().map(|(program, text)| (program.to_owned(), text)));
    let capacity = node.description.find_task_capacity();
    let free = v1::Reservation {
        nano_cpus: capacity.nano_cpus.saturating_sub(load.reserved.nano_cpus),
        memory: capacity.memory.saturating_sub(load.reserved.memory),
    };
    v1::Node {
        id: node.id.to_string(),
        name: node.name.clone(),
        labels: node.labels.clone(),
        availability: node.availability.to_string(),
        state: node.status.state.to_string(),
        message: explain_node(state, node),
        since: node.status.since.0,
        description: Some(description),
        joined: node.joined.0,
        untrusted: !state.is_trusted(node),
        tasks: u32::try_from(load.tasks.len()).unwrap_or(u32::MAX),
        reserved: Some(load.reserved.into()),
        free: Some(free),
        limits: None,
        used: None,
        reserved_devices: load.device_use().map(|(name, used)| (name.clone(), *used)).collect(),
        directories: state
            .directories_on(node.id)
            .map(|directory| v1::SlotDirectory {
                slot: directory.key.slot_name(),
                path: state.directory_path(directory),
            })
            .collect(),
    }
}

/// Returns the most important thing that is wrong with a node; empty if there is nothing.
fn explain_node(state: &State, node: &model::Node) -> String {
    let description = &node.description;
    // This comes first, because it is the cause of the node's status.
    if description.address_lost {
        return format!(
            "its machine no longer has the address {}: restore it, or add the machine again at its new one",
            description.address
        );
    }
    if !node.status.message.is_empty() {
        return node.status.message.clone();
    }
    if !description.trouble.is_empty() {
        return description.trouble.clone();
    }
    let ports = description.taken_ports.join(", ");
    if !ports.is_empty() {
        return format!("does not publish {ports}, which another program of the node has");
    }
    explain_unreached_nodes(state, node)
}

/// Names the nodes whose containers `node` does not reach; empty if there are none.
///
/// Both ends of a broken path may report it. The cause is probably at the end with more broken paths, so only
/// that end gets the message, or both ends if they have equally many.
fn explain_unreached_nodes(state: &State, node: &model::Node) -> String {
    let unreached_ids = &node.description.unreached_nodes;
    let unreached = unreached_ids.iter().filter_map(|id| state.node(*id)).filter(|other| {
        // A node that is down or reports trouble is left out, because its own message names the true cause.
        other.status.state == model::NodeState::Ready
            && other.description.trouble.is_empty()
            && other.description.unreached_nodes.len() <= unreached_ids.len()
    });
    let mut unreached: Vec<_> = unreached.collect();
    unreached.sort_by_key(|other| other.name.as_str());
    let Some(first) = unreached.first() else { return String::new() };
    let names: Vec<&str> = unreached.iter().take(NAMED_NODES).map(|other| other.name.as_str()).collect();
    let others = if unreached.len() > NAMED_NODES { " and others" } else { "" };
    // A closed port between two nodes breaks the checks in both directions. So if the other node reaches all
    // nodes, the ports are open, and the advice is about its packet filter instead.
    let remedy = if first.description.unreached_nodes.is_empty() {
        format!(
            "the firewall of {} must accept forwarded packets and pings from the interfaces vx*",
            first.name
        )
    } else {
        find_remedy(state, node, first).to_owned()
    };
    format!("its containers do not reach those on {}{others}: {remedy}", names.join(", "))
}
