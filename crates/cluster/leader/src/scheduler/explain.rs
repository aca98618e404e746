//! Explains to users why tasks have no node or share one, with the number of nodes that each filter rejected.

use super::cluster_view::ClusterView;
use std::{cmp::Reverse, collections::BTreeMap, fmt::Write, sync::Arc};
use wharf_model::{Service, Slot, Task, TaskState, ids::NodeId};
use wharf_replicated::{
    feasibility::{Candidate, Reason, check_eligibility, check_placement_rules},
    state::{
        NodeLoad, State,
        eligibility::{check_lasting_rules, lacks_matching_node},
    },
};

/// Largest number of nodes that a reason names.
const MAX_NAMED_NODES: usize = 3;

/// Returns why no node can run `candidate`. If its placement rules leave only one of several nodes, and that
/// is full, the reason begins with this node.
pub(super) fn explain_all_nodes(view: &ClusterView<'_>, candidate: Candidate<'_>) -> Arc<str> {
    let entries = view.entries();
    let reasons = (0..entries.len()).filter_map(|position| view.check(position, candidate).err());
    let text = format_reasons(reasons, entries.len());
    let mut matching = (0..entries.len())
        .filter(|position| check_placement_rules(candidate, entries[*position].node).is_ok());
    if let (Some(only), None) = (matching.next(), matching.next())
        && entries.len() > 1
        && let Err(Reason::Cpus | Reason::Memory) = view.check(only, candidate)
    {
        return format!("no room on {}; {text}", entries[only].node.name).into();
    }
    text
}

/// Returns why tasks of a global service cannot run on their own nodes, which `tasks` contains: `a1, a2: not
/// enough memory; a3: not ready`.
pub(super) fn explain_assigned_nodes(view: &ClusterView<'_>, tasks: &[(Candidate<'_>, NodeId)]) -> Arc<str> {
    let mut nodes: BTreeMap<Reason, Vec<NodeId>> = BTreeMap::new();
    for (candidate, node) in tasks {
        let reason = match view.find(*node) {
            Some(position) => view.check(position, *candidate).err(),
            // The node has left the cluster.
            None => Some(Reason::NotReady),
        };
        if let Some(reason) = reason {
            nodes.entry(reason).or_default().push(*node);
        }
    }
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_key(|(_, nodes)| Reverse(nodes.len()));
    let parts = nodes.iter().map(|(reason, nodes)| {
        let names = nodes.iter().take(MAX_NAMED_NODES).map(|node| view.state().node_name(*node));
        let names = Vec::from_iter(names).join(", ");
        match nodes.len().saturating_sub(MAX_NAMED_NODES) {
            0 => format!("{names}: {reason}"),
            more => format!("{names} and {more} more: {reason}"),
        }
    });
    Vec::from_iter(parts).join("; ").into()
}

/// Checks whether a node can run the successor of the running task `previous` once `previous` has ended.
///
/// # Errors
/// Returns why no node can run the successor.
pub fn check_successor_placement(state: &State, previous: &Task) -> Result<(), Arc<str>> {
    // Always found, because the state contains the template of each task.
    let Some(template) = state.template_of(previous) else { return Ok(()) };
    let empty_load = NodeLoad::default();
    let view = ClusterView::new(state, &empty_load);
    // The successor has the same template, service and slot.
    let candidate = Candidate { template, service: previous.service, slot: previous.slot };
    let mut reasons = Vec::new();
    for (position, entry) in view.entries().iter().enumerate() {
        let checked = if previous.node == Some(entry.node.id) {
            view.check_without(position, (previous, template), candidate)
        } else {
            view.check(position, candidate)
        };
        match checked {
            Ok(()) => return Ok(()),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(format_reasons(reasons.into_iter(), view.entries().len()))
}

/// Returns why several tasks of a replicated service share a node while other nodes have none, or `None` if
/// this is not the case or no filter causes it.
#[must_use]
pub fn explain_shared_nodes(state: &State, service: &Service) -> Option<String> {
    let tasks = state.tasks_of(service.id).filter(|task| task.is_wanted());
    let mut task_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in tasks.filter_map(|task| task.node) {
        *task_counts.entry(node).or_default() += 1;
    }
    let max_count = task_counts.values().max().copied().filter(|max_count| *max_count > 1)?;
    let template = service.templates.get(&service.template_version)?;
    // Slot 1 stands for all slots of the service.
    let candidate = Candidate { template: &template.spec, service: service.id, slot: Slot::Replica(1) };
    let empty_load = NodeLoad::default();
    let view = ClusterView::new(state, &empty_load);
    let unused =
        view.entries().iter().enumerate().filter(|(_, entry)| !task_counts.contains_key(&entry.node.id));
    let reasons: Vec<Reason> =
        unused.filter_map(|(position, _)| view.check(position, candidate).err()).collect();
    if reasons.is_empty() {
        return None;
    }
    let reason = format_reasons(reasons.into_iter(), view.entries().len());
    Some(match task_counts.keys().next() {
        Some(node) if task_counts.len() == 1 => {
            format!("all {max_count} tasks go to {}; rejected by {reason}", state.node_name(*node))
        }
        _ => format!("up to {max_count} tasks share a node; rejected by {reason}"),
    })
}

/// Reason why a global service has no task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoEligibleNode {
    /// Reasons of the filters, with the number of nodes.
    pub reason: Arc<str>,
    /// True if a node may get a task later without a change of the service: a suitable node is not ready or
    /// gets no new tasks now.
    pub is_temporary: bool,
}

/// Returns why no node runs or may run a task of a global service, or matches its update. Returns `None` if a
/// node does or has completed its task, or if the service is not global or is being removed.
#[must_use]
pub fn explain_no_eligible_node(state: &State, service: &Service) -> Option<NoEligibleNode> {
    let is_done = |task: &Task| task.status.state == TaskState::Complete;
    let has_task = || state.tasks_of(service.id).any(|task| task.is_wanted() || is_done(task));
    if !service.spec.mode.is_global()
        || service.removing
        || state.is_stopped(service)
        || (has_task() && !lacks_matching_node(state, service))
    {
        return None;
    }
    let candidate = |node: NodeId| {
        let template = &service.spec.template;
        Candidate { template, service: service.id, slot: Slot::Node(node) }
    };
    let mut reasons = Vec::new();
    for node in state.nodes() {
        // If any node can get a task, there is nothing to explain.
        let Err(reason) = check_eligibility(state, candidate(node.id), node) else { return None };
        reasons.push(reason);
    }
    // If every node has a permanent reason, only these are shown, because they are more useful than "not
    // ready".
    let permanent =
        state.nodes().filter_map(|node| check_lasting_rules(state, candidate(node.id), node).err());
    let permanent: Vec<Reason> = permanent.collect();
    let nodes = reasons.len();
    // A cluster without nodes counts as temporary too, because a node may join.
    let is_temporary = permanent.len() < reasons.len() || reasons.is_empty();
    let reason = format_reasons(if is_temporary { reasons } else { permanent }.into_iter(), nodes);
    Some(NoEligibleNode { reason, is_temporary })
}

/// Formats reasons as text: `3 of 6 nodes: not enough memory, 2: not ready`. `nodes` is the number of checked
/// nodes.
fn format_reasons(reasons: impl Iterator<Item = Reason>, nodes: usize) -> Arc<str> {
    if nodes == 0 {
        return "the cluster has no nodes yet".into();
    }
    let mut counts: BTreeMap<Reason, usize> = BTreeMap::new();
    // `Reason::Directory` names the node that lacks the directory of a bind mount. The names are taken out,
    // so that equal reasons of different nodes are counted together. The first few names are put back below.
    let mut without_directory: Vec<String> = Vec::new();
    for mut reason in reasons {
        if let Reason::Directory(directory) = &mut reason {
            without_directory.append(&mut directory.rejected);
            without_directory.truncate(MAX_NAMED_NODES);
        }
        *counts.entry(reason).or_default() += 1;
    }
    let mut counts: Vec<(Reason, usize)> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let mut text = String::new();
    for (mut reason, count) in counts {
        if let Reason::Directory(directory) = &mut reason {
            directory.rejected.clone_from(&without_directory);
        }
        // The text of `Reason` is also in stored rejections, which all versions must word alike.
        let reason = match reason {
            Reason::Constraint(rule) => format!("the placement constraint {rule} is not met"),
            other => other.to_string(),
        };
        // Writing to a string cannot fail.
        let _ = if text.is_empty() {
            write!(text, "{count} of {nodes} node{}: {reason}", if nodes == 1 { "" } else { "s" })
        } else {
            write!(text, ", {count}: {reason}")
        };
    }
    text.into()
}
