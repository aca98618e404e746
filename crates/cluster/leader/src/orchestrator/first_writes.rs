//! Lets the tasks that can write to a relative path, such as `./data`, change their node together.
//!
//! Until a node reports a write, each node can make a copy of the path. The scheduler puts all writers on one
//! node. When they leave it, none may run on the new node while another still runs on the old one.

use super::{context::Context, reconciliation::ReconciliationBuilder};
use std::time::Duration;
use wharf_model::{DesiredState, Slot, Task, ids::NodeId};
use wharf_replicated::feasibility::{Candidate, check_eligibility, check_placement_rules};

/// Time between checks for the end of another service's task, which does not reconcile this service.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a writer of another slot that may still run on a node which it is leaving, other than `node`.
pub(super) fn find_leaving_writer<'a>(
    context: &Context<'a>,
    slot: Slot,
    version: u64,
    node: Option<NodeId>,
) -> Option<&'a Task> {
    list_other_writers(context, slot, version).into_iter().find(|other| {
        let own_node = other.node.and_then(|node| context.state.node(node));
        let is_leaving = !other.is_wanted() || own_node.is_some_and(|node| node.must_release_tasks());
        is_leaving && other.node != node && other.desired != DesiredState::Ready && context.is_live(other)
    })
}

/// Returns whether a prepared task has to wait for the end of a writer on another node.
pub(super) fn delay_start(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) -> bool {
    let leaving = find_leaving_writer(context, task.slot, task.template_version, task.node);
    if leaving.is_some_and(|other| other.service != task.service) {
        changes.reconcile_at(context.service.id, context.now.plus(CHECK_INTERVAL));
    }
    leaving.is_some()
}

/// Returns whether `task` has other writers, and the placement rules of all of them exclude its node and
/// allow another one. No successor gets that node while one of them stays, so they have to stop together.
pub(super) fn are_all_misplaced(context: &Context<'_>, task: &Task) -> bool {
    let state = context.state;
    let Some(node) = task.node.and_then(|node| state.node(node)) else { return false };
    if !state.follows_other_writers(task) {
        return false;
    }
    let others = list_other_writers(context, task.slot, task.template_version);
    let writers = others.into_iter().filter(|other| other.is_wanted()).chain([task]);
    let candidates: Vec<Candidate<'_>> = writers
        .filter_map(|writer| {
            let service = state.service(writer.service)?;
            Some(Candidate { template: &service.spec.template, service: service.id, slot: writer.slot })
        })
        .collect();
    candidates.iter().all(|candidate| check_placement_rules(*candidate, node).is_err())
        && state.nodes().any(|other| {
            candidates.iter().all(|candidate| check_eligibility(state, *candidate, other).is_ok())
        })
}

/// Returns whether a lost task must not get its slot back, because its successor has joined a writer that
/// would not return with it.
pub(super) fn is_left_behind(context: &Context<'_>, task: &Task) -> bool {
    let state = context.state;
    let would_return = |other: &Task| {
        let mut earlier = state.slot_tasks(other.service, other.slot);
        earlier.any(|earlier| earlier.is_recoverable() && earlier.node == task.node)
    };
    task.lost
        && list_other_writers(context, task.slot, task.template_version).into_iter().any(|other| {
            other.is_wanted()
                && other.node != task.node
                && other.node.is_some_and(|node| state.has_slot_been_on(task.service, task.slot, node))
                && !would_return(other)
        })
}

/// Returns the tasks of other slots that can write to an unwritten directory of this template version.
fn list_other_writers<'a>(context: &Context<'a>, slot: Slot, version: u64) -> Vec<&'a Task> {
    let (state, service) = (context.state, context.service);
    let Some(template) = service.templates.get(&version) else { return Vec::new() };
    let volumes = state.list_unwritten_mounts(&template.spec.container, slot);
    let writers = volumes.flat_map(|volume| state.list_directory_writers(volume));
    writers.filter(|other| (other.service, other.slot) != (service.id, slot)).collect()
}
