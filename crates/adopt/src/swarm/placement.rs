//! Keeps the tasks of a service on the nodes that Swarm allows them, and with their data.
//!
//! Wharf's nodes have other ids than Swarm's, may have other names, and lack their labels. So constraints on
//! these are evaluated now, and written as the names of Wharf's nodes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Draft, Service, list_ports, prune, settings::keep_nonzero, volumes::Mounts};
use crate::{
    Host,
    docker::{items, text, texts},
};

fn find_host<'a>(draft: &Draft<'a>, node: &Value) -> Option<&'a Host> {
    draft.survey.hosts.iter().find(|host| host.info["Swarm"]["NodeID"] == *node)
}

/// Refuses a service that is changing, or that has a task where no agent can stop it and copy its data.
pub(super) fn check_tasks(draft: &mut Draft<'_>, service: &Service<'_>) {
    let name = service.full_name();
    let state = text(&service.json["UpdateStatus"]["State"]);
    if matches!(state, "updating" | "paused" | "rollback_started" | "rollback_paused") {
        draft.refuse(format!("the update of {name} has not ended ({state}); finish it, or roll it back"));
    }
    let manager = draft.manager;
    for task in manager.tasks.iter().filter(|task| task["ServiceID"] == service.json["ID"]) {
        let is_live = task["DesiredState"] == "running" && !text(&task["NodeID"]).is_empty();
        if is_live && find_host(draft, &task["NodeID"]).is_none() {
            let node = manager.swarm_nodes.iter().find(|node| node["ID"] == task["NodeID"]);
            let node = text(node.map_or(&task["NodeID"], |node| &node["Description"]["Hostname"]));
            draft.refuse(format!(
                "{name} has a task on {node}, which is not among the nodes; add it with wharf machine add, \
                 and omit --node"
            ));
        }
    }
}

/// Returns the names of Swarm's nodes that are not in the survey.
pub(super) fn list_absent_nodes<'a>(draft: &Draft<'a>) -> Vec<&'a str> {
    let absent = draft.manager.swarm_nodes.iter().filter(|node| find_host(draft, &node["ID"]).is_none());
    absent.map(|node| text(&node["Description"]["Hostname"])).collect()
}

/// Returns the name of a node on which Swarm may run a service, but which has none of its tasks.
pub(super) fn find_unused_node<'a>(draft: &Draft<'a>, service: &Service<'_>) -> Option<&'a str> {
    let mut rules = texts(&service.template()["Placement"]["Constraints"]);
    rules.retain(|rule| !rule.trim().to_ascii_lowercase().starts_with("node.platform."));
    let unused = draft.manager.swarm_nodes.iter().find(|node| {
        node["Spec"]["Availability"] != "drain"
            && rules.iter().all(|rule| is_met(rule, node))
            && !service.tasks.iter().any(|task| task.host.info["Swarm"]["NodeID"] == node["ID"])
    })?;
    Some(text(&unused["Description"]["Hostname"]))
}

/// Returns the section `placement` of a service.
pub(super) fn translate(draft: &mut Draft<'_>, service: &Service<'_>, mounts: &Mounts) -> Value {
    let name = &service.name;
    let placement = &service.template()["Placement"];
    let (mut constraints, evaluated): (Vec<String>, Vec<String>) = texts(&placement["Constraints"])
        .into_iter()
        .map(str::to_owned)
        .partition(|constraint| constraint.trim().to_ascii_lowercase().starts_with("node.platform."));
    let mut all = BTreeSet::new();
    let mut allowed = BTreeSet::new();
    for node in &draft.manager.swarm_nodes {
        let Some(host) = find_host(draft, &node["ID"]) else { continue };
        all.insert(host.node.as_str());
        // A drained node would get a task of a global service that it does not have now.
        if node["Spec"]["Availability"] != "drain" && evaluated.iter().all(|rule| is_met(rule, node)) {
            allowed.insert(host.node.as_str());
        }
    }
    // Swarm lets such a task move, and find other files or no visitors there.
    let has_host_port = list_ports(service.json).iter().any(|port| port["PublishMode"] == "host");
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
    let spread =
        items(&placement["Preferences"]).iter().map(|entry| text(&entry["Spread"]["SpreadDescriptor"]));
    let preferences: Vec<Value> = spread.map(|property| json!({"spread": property})).collect();
    if !preferences.is_empty() {
        draft.note(format!("{name} spreads by labels of nodes; set them with wharf node label"));
    }
    prune(json!({
        "constraints": constraints,
        "preferences": preferences,
        "max_replicas_per_node": keep_nonzero(&placement["MaxReplicas"]),
    }))
}

/// Returns whether a node meets a constraint. As in Swarm, only the names of labels are case-sensitive.
fn is_met(constraint: &str, node: &Value) -> bool {
    let (parts, wants_equal) = match constraint.split_once("==") {
        Some(parts) => (Some(parts), true),
        None => (constraint.split_once("!="), false),
    };
    let Some((key, wanted)) = parts else { return false };
    let key = key.trim();
    let lower = key.to_ascii_lowercase();
    let label = key.splitn(3, '.').nth(2).unwrap_or_default();
    let value = match lower.as_str() {
        "node.id" => &node["ID"],
        "node.hostname" => &node["Description"]["Hostname"],
        "node.role" => &node["Spec"]["Role"],
        "node.ip" => &node["Status"]["Addr"],
        other if other.starts_with("node.labels.") => &node["Spec"]["Labels"][label],
        other if other.starts_with("engine.labels.") => &node["Description"]["Engine"]["Labels"][label],
        _ => return false,
    };
    text(value).eq_ignore_ascii_case(wanted.trim()) == wants_equal
}
