//! Global services: one task on every suitable node. Nodes that are down or cordoned keep their tasks;
//! nodes that are drained or shut down do not.

use super::{
    Limits,
    context::{Context, SlotTasks},
    mode_change,
    reconciliation::ReconciliationBuilder,
    restart::{self, SlotResult},
    rollout::{self, ReconciledSlot},
    stop_order,
};
use std::collections::BTreeMap;
use wharf_model::{DesiredState, Node, Service, Slot, Task, ids::NodeId};
use wharf_replicated::{
    feasibility::{Candidate, check_eligibility, check_placement_rules},
    state::State,
};

/// Reconciles the tasks of a global service, with one slot for each node.
pub(super) fn reconcile(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let (slots, mut mode_change) = mode_change::reconcile(context, changes);
    let mut slots: BTreeMap<Slot, SlotTasks<'_>> = slots.into_iter().map(|slot| (slot.slot, slot)).collect();
    let mut reconciled_slots = Vec::with_capacity(slots.len());
    // The rollout does not complete while a slot waits for a task, or if it would update no slot at all.
    let mut has_all_tasks = !context.lacks_matching_node;
    for node in context.state.nodes() {
        let slot_id = Slot::Node(node.id);
        let can_get_task = can_get_task(context, node);
        match slots.remove(&slot_id) {
            Some(slot) if !slot.tasks.is_empty() => {
                let result = reconcile_node(context, &slot, node, can_get_task, changes);
                has_all_tasks &= result != SlotResult::Replacing;
                let can_update = is_eligible(context, node, context.service.template_version);
                reconciled_slots.push(ReconciledSlot { slot, result, can_update });
            }
            _ if can_get_task => {
                has_all_tasks = false;
                if mode_change.take_slots(1) == 0 {
                    continue;
                }
                // The number of new tasks per call is limited, so the next reconciliation follows at once.
                if !changes.can_create_task() {
                    changes.reconcile_at(context.service.id, context.now);
                    continue;
                }
                changes.create_task(
                    context.service.id,
                    slot_id,
                    find_next_version(context, node),
                    context.choose_first_start(slot_id),
                );
            }
            _ => {}
        }
    }
    // The nodes of the remaining slots have left the cluster.
    remove_slots(slots.into_values(), changes);
    let has_all_tasks = has_all_tasks && mode_change.finish(context, changes);
    rollout::continue_rollout(context, &reconciled_slots, has_all_tasks, changes);
}

/// Returns whether `node` can get a new task: one of the current template, or of an earlier one while the
/// update is held.
pub(super) fn can_get_task(context: &Context<'_>, node: &Node) -> bool {
    let keeps_earlier_version = context.is_update_held() && !context.service.spec.mode.is_job();
    is_eligible(context, node, context.service.template_version)
        || (keeps_earlier_version && is_eligible(context, node, find_next_version(context, node)))
}

fn is_eligible(context: &Context<'_>, node: &Node, version: u64) -> bool {
    let slot = Slot::Node(node.id);
    context.template(version).is_some_and(|template| {
        check_eligibility(context.state, Candidate { template, service: context.service.id, slot }, node)
            .is_ok()
    })
}

/// Returns the template version that the next task on `node` gets, unless the rollout creates it.
fn find_next_version(context: &Context<'_>, node: &Node) -> u64 {
    let slot = Slot::Node(node.id);
    let tasks = SlotTasks { slot, tasks: context.state.slot_tasks(context.service.id, slot).collect() };
    let previous = tasks.unreplaced().next().or(tasks.tasks.last().copied());
    match previous {
        Some(previous) => context.successor_version(previous),
        None => context.find_good_version(slot).unwrap_or(context.service.template_version),
    }
}

/// Returns the nodes on which a global service is about to get a task, because it has none.
pub(crate) fn list_unfilled_nodes(state: &State, service: &Service) -> Vec<NodeId> {
    // The context requires limits, but the functions used here ignore them.
    let limits = Limits::default();
    let context = Context::new(state, service, state.now(), &limits);
    let is_unfilled = |node: &Node| {
        let slot = Slot::Node(node.id);
        let tasks = SlotTasks { slot, tasks: state.slot_tasks(service.id, slot).collect() };
        let is_restarted = |ended: &Task| restart::next_start_time(&context, &tasks, ended).is_some();
        tasks.tasks.iter().all(|task| task.is_final())
            && can_get_task(&context, node)
            && !context.has_had_last_attempt(&tasks, find_next_version(&context, node))
            && tasks.unreplaced().next().is_none_or(|ended| is_restarted(ended))
    };
    state.nodes().filter(|node| is_unfilled(node)).map(|node| node.id).collect()
}

/// Reconciles the slot of one node: stops the tasks that cannot stay there, and replaces a task that has
/// ended. `can_get_task` is true if the node can get a new task.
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
        } else if is_wanted_on(context, node) && !context.must_leave_node(task) {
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

/// Returns whether the service wants a task on `node`. The placement rules of an update that is held exclude
/// no node, because they may be faulty. A task is then judged by its own rules alone.
fn is_wanted_on(context: &Context<'_>, node: &Node) -> bool {
    let template = &context.service.spec.template;
    let candidate = Candidate { template, service: context.service.id, slot: Slot::Node(node.id) };
    !node.must_release_tasks() && (context.is_update_held() || check_placement_rules(candidate, node).is_ok())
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
