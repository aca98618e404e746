//! Keeps the tasks of a service on the nodes that Swarm allows them, and with their data.
//!
//! Wharf's nodes have other ids than Swarm's, may have other names, and lack their labels. So constraints on
//! these are evaluated now, and written as the names of Wharf's nodes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Draft, Service, prune, settings::keep_nonzero, volumes::Mounts};
use crate::{
    Host,
    api::{Node, find_value},
};

fn find_host<'a>(draft: &Draft<'a>, node: &str) -> Option<&'a Host> {
    draft.survey.hosts.iter().find(|host| host.info.swarm.node_id == node)
}

/// Refuses a service that is changing, or that has a task where no agent can stop it and copy its data.
pub(super) fn check_tasks(draft: &mut Draft<'_>, service: &Service<'_>) {
    let name = service.full_name();
    let state = service.model.update_status.state.as_str();
    if matches!(state, "updating" | "paused" | "rollback_started" | "rollback_paused") {
        draft.refuse(format!("the update of {name} has not ended ({state}); finish it, or roll it back"));
    }
    let manager = draft.manager;
    for task in manager.tasks.iter().filter(|task| task.service_id == service.model.id) {
        let is_live = task.desired_state == "running" && !task.node_id.is_empty();
        if is_live && find_host(draft, &task.node_id).is_none() {
            let node = manager.swarm_nodes.iter().find(|node| node.id == task.node_id);
            let node = node.map_or(&task.node_id, |node| &node.description.hostname);
            draft.refuse(format!(
                "{name} has a task on {node}, which is not among the nodes; add it with wharf machine add, \
                 and omit --node"
            ));
        }
    }
}

/// Returns the names of Swarm's nodes that are not in the survey.
pub(super) fn list_absent_nodes<'a>(draft: &Draft<'a>) -> Vec<&'a str> {
    let absent = draft.manager.swarm_nodes.iter().filter(|node| find_host(draft, &node.id).is_none());
    absent.map(|node| node.description.hostname.as_str()).collect()
}

/// Returns the name of a node on which Swarm may run a service, but which has none of its tasks.
pub(super) fn find_unused_node<'a>(draft: &Draft<'a>, service: &Service<'_>) -> Option<&'a str> {
    let mut rules = service.template().placement.constraints.clone();
    rules.retain(|rule| !rule.trim().to_ascii_lowercase().starts_with("node.platform."));
    let unused = draft.manager.swarm_nodes.iter().find(|node| {
        node.spec.availability != "drain"
            && rules.iter().all(|rule| is_met(rule, node))
            && !service.tasks.iter().any(|task| task.host.info.swarm.node_id == node.id)
    })?;
    Some(&unused.description.hostname)
}

/// Returns the section `placement` of a service.
pub(super) fn translate(draft: &mut Draft<'_>, service: &Service<'_>, mounts: &Mounts) -> Value {
    let name = &service.name;
    let placement = &service.template().placement;
    let (mut constraints, evaluated): (Vec<String>, Vec<String>) = placement
        .constraints
        .iter()
        .cloned()
        .partition(|constraint| constraint.trim().to_ascii_lowercase().starts_with("node.platform."));
    let mut all = BTreeSet::new();
    let mut allowed = BTreeSet::new();
    for node in &draft.manager.swarm_nodes {
        let Some(host) = find_host(draft, &node.id) else { continue };
        all.insert(host.node.as_str());
        // A drained node would get a task of a global service that it does not have now.
        if node.spec.availability != "drain" && evaluated.iter().all(|rule| is_met(rule, node)) {
            allowed.insert(host.node.as_str());
        }
    }
    // Swarm lets such a task move, and find other files or no visitors there.
    let has_host_port = service.model.list_ports().iter().any(|port| port.publish_mode == "host");
    let is_bound = (mounts.has_binds || has_host_port) && !service.tasks.is_empty();
    if is_bound {
        allowed = service.tasks.iter().map(|task| task.host.node.as_str()).collect();
    }
    if mounts.homes.len() > 1 || mounts.homes.iter().any(|home| !allowed.contains(home.as_str())) {
        draft.refuse(format!(
            "{} may run on {}, but has volumes on {}; choose one node with --volume NAME=NODE",
            service.full_name(),
            Vec::from_iter(allowed.iter().copied()).join(", "),
            Vec::from_iter(mounts.homes.iter().map(String::as_str)).join(" and ")
        ));
    }
    if is_bound || !evaluated.is_empty() || allowed != all {
        let names = Vec::from_iter(allowed.iter().copied());
        if let [only] = names.as_slice() {
            constraints.push(format!("node.hostname=={only}"));
        } else if names.is_empty() {
            draft.refuse(format!("no node meets the constraints of {}; correct them", service.full_name()));
        } else {
            // Constraints have no "or".
            constraints.extend(all.difference(&allowed).map(|node| format!("node.hostname!={node}")));
            let others = "and on nodes that are not in the swarm";
            draft.note(format!("{name} may run on {}, {others}", names.join(", ")));
        }
    }
    if !evaluated.is_empty() {
        draft.note(format!("{name} names its nodes, instead of {}", evaluated.join(" and ")));
    }
    let spread = placement.preferences.iter().filter_map(|entry| entry.spread.as_ref());
    let preferences: Vec<Value> = spread.map(|by| json!({"spread": by.spread_descriptor})).collect();
    if !preferences.is_empty() {
        draft.note(format!("{name} spreads by labels of nodes; set them with wharf node label"));
    }
    prune(json!({
        "constraints": constraints,
        "preferences": preferences,
        "max_replicas_per_node": keep_nonzero(placement.max_replicas),
    }))
}

/// Returns whether a node meets a constraint. As in Swarm, only the names of labels are case-sensitive.
fn is_met(constraint: &str, node: &Node) -> bool {
    let (parts, wants_equal) = match constraint.split_once("==") {
        Some(parts) => (Some(parts), true),
        None => (constraint.split_once("!="), false),
    };
    let Some((key, wanted)) = parts else { return false };
    let key = key.trim();
    let lower = key.to_ascii_lowercase();
    let label = key.splitn(3, '.').nth(2).unwrap_or_default();
    let value: &str = match lower.as_str() {
        "node.id" => &node.id,
        "node.hostname" => &node.description.hostname,
        "node.role" => &node.spec.role,
        "node.ip" => &node.status.addr,
        other if other.starts_with("node.labels.") => find_value(&node.spec.labels, label),
        other if other.starts_with("engine.labels.") => find_value(&node.description.engine.labels, label),
        _ => return false,
    };
    value.eq_ignore_ascii_case(wanted.trim()) == wants_equal
}
