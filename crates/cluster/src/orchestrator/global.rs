//! Global services: one task on every suitable node. Nodes that are down or cordoned keep their tasks;
//! nodes that are drained or shut down do not.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
    restart::{self, SlotResult},
    rollout::{self, ReconciledSlot},
    stop_order,
};
use crate::{
    feasibility::{Candidate, check_eligibility, check_placement_rules},
    model::{DesiredState, Node, Slot},
};
use std::collections::BTreeMap;

/// Reconciles the tasks of a global service, with one slot for each node.
pub(super) fn reconcile(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let mut slots: BTreeMap<Slot, SlotTasks<'_>> = context.slots().map(|slot| (slot.slot, slot)).collect();
    let mut reconciled_slots = Vec::with_capacity(slots.len());
    // The rollout does not complete while a slot waits for a task.
    let mut has_all_tasks = true;
    let version = context.service.template_version;
    for node in context.state.nodes() {
        let slot_id = Slot::Node(node.id);
        let can_get_task = can_get_task(context, node);
        match slots.remove(&slot_id) {
            Some(slot) if !slot.tasks.is_empty() => {
                let result = reconcile_node(context, &slot, node, can_get_task, changes);
                has_all_tasks &= result != SlotResult::Replacing;
                reconciled_slots.push(ReconciledSlot { slot, result, can_update: can_get_task });
            }
            _ if can_get_task => {
                has_all_tasks = false;
                // The number of new tasks per call is limited, so the next reconciliation follows at once.
                if !changes.can_create_task() {
                    changes.reconcile_at(context.service.id, context.now);
                    continue;
                }
                changes.create_task(
                    context.service.id,
                    slot_id,
                    version,
                    context.choose_first_start(slot_id),
                );
            }
            _ => {}
        }
    }
    // The nodes of the remaining slots have left the cluster.
    remove_slots(slots.into_values(), changes);
    rollout::continue_rollout(context, &reconciled_slots, has_all_tasks, changes);
}

/// Returns whether `node` can get a new task of the current template: it is ready and active, and meets the
/// placement rules.
pub(super) fn can_get_task(context: &Context<'_>, node: &Node) -> bool {
    let slot = Slot::Node(node.id);
    context.template(context.service.template_version).is_some_and(|template| {
        check_eligibility(context.state, Candidate { template, service: context.service.id, slot }, node)
            .is_ok()
    })
}

/// Reconciles the slot of one node: stops the tasks that cannot stay there, and replaces a task that has
/// ended. `can_get_task` is true if the node can get a new task of the current template.
pub(super) fn reconcile_node(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    node: &Node,
    can_get_task: bool,
    changes: &mut ReconciliationBuilder,
) -> SlotResult {
    let mut keeps_task = false;
    let mut stops_task = false;
    for task in slot.wanted() {
        if context.has_lost_namespaces(task) || context.lacks_directory(task, node.id) {
            // The task cannot work any more: it uses the namespaces of a task that stops, or it mounts a
            // relative path whose data is now on another node.
            stops_task = true;
            changes.set_desired(task, DesiredState::Shutdown);
        } else if !must_lose_task(context, node) && !context.must_leave_node(task) {
            // The node is not drained, and no placement rule drives the task away.
            keeps_task = true;
        } else if let Some(delay) = stop_order::find_drain_delay(context, task) {
            // The node is drained, but the tasks that depend on this one stop first.
            delay.reconcile_afterwards(context, changes);
            keeps_task = true;
        } else {
            stops_task = true;
            changes.set_desired(task, DesiredState::Shutdown);
        }
    }
    if keeps_task {
        restart::run_waiting_tasks(context, slot, changes);
        SlotResult::HasTask
    } else if stops_task || !can_get_task {
        // This call creates no task. If it stops one, that change causes the next reconciliation, which
        // creates the successor.
        SlotResult::Finished
    } else {
        restart::replace_ended_task(context, slot, changes)
    }
}

/// Returns whether `node` must not keep a task of the service: it is drained or shuts down, or does not meet
/// the placement rules of the current template. During a paused rollout, these rules stop no task, because
/// the current template may be faulty.
///
/// A node that is down or cordoned keeps its task, although it cannot get a new one ([`can_get_task`]).
fn must_lose_task(context: &Context<'_>, node: &Node) -> bool {
    let slot = Slot::Node(node.id);
    let meets_rules = context.template(context.service.template_version).is_some_and(|template| {
        check_placement_rules(Candidate { template, service: context.service.id, slot }, node).is_ok()
    });
    node.must_release_tasks() || (!meets_rules && !context.is_paused())
}

/// Removes the tasks of slots that are no longer needed.
pub(super) fn remove_slots<'a>(
    slots: impl Iterator<Item = SlotTasks<'a>>,
    changes: &mut ReconciliationBuilder,
) {
    for slot in slots {
        for task in slot.tasks {
            changes.set_desired(task, DesiredState::Remove);
        }
    }
}
