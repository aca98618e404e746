//! Replicated services: a fixed number of slots, each with a task. Adds and removes slots when the service is
//! scaled.

use super::{
    canary,
    context::{Context, SlotTasks},
    fallback,
    reconciliation::ReconciliationBuilder,
    restart,
    rollout::{self, ReconciledSlot},
};
use crate::{
    ids::NodeId,
    model::{DesiredState, Slot, TaskState},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Reconciles the tasks of a replicated service: `replicas` slots with one task each.
pub(super) fn reconcile(context: &Context<'_>, replicas: u32, changes: &mut ReconciliationBuilder) {
    // In a leaving slot, all tasks are being removed, so it does not count as a replica.
    let (leaving, mut slots): (Vec<_>, Vec<_>) = context.slots().partition(SlotTasks::is_leaving);
    let wanted = replicas as usize;
    if slots.len() > wanted {
        sort_for_removal(context, &mut slots);
        // A slot with an image volume goes last, because the other slots would not get its data.
        let with_data = list_slots_with_image_volumes(context);
        slots.sort_by_key(|slot| with_data.contains(&slot.slot));
        for slot in slots.drain(..slots.len() - wanted) {
            for task in slot.tasks {
                changes.set_desired(task, DesiredState::Remove);
            }
        }
        slots.sort_by_key(|slot| slot.slot);
    }
    let missing = wanted - slots.len();
    let taken: BTreeSet<Slot> = slots.iter().map(|slot| slot.slot).collect();
    // An update that still tests its first tasks (canaries) has its own rules for the existing slots.
    if context.service.runs_canary() {
        canary::reconcile(context, &slots, changes);
        add_slots(context, missing, &taken, &leaving, changes);
        return;
    }
    // While an update is blocked, an empty slot may get a task of the previous version. Such a slot needs
    // nothing else now.
    slots.retain(|slot| !fallback::restore_slot(context, slot, changes));
    let reconciled_slots: Vec<ReconciledSlot<'_>> = slots
        .into_iter()
        .map(|slot| {
            let result = restart::reconcile_slot(context, &slot, changes);
            // The slots are not bound to a node, so a new task can run on another node.
            ReconciledSlot { slot, result, can_update: true }
        })
        .collect();
    add_slots(context, missing, &taken, &leaving, changes);
    let has_all_tasks = missing == 0;
    rollout::continue_rollout(context, &reconciled_slots, has_all_tasks, changes);
}

/// Returns the slots that have data at a path that only the image declares.
fn list_slots_with_image_volumes(context: &Context<'_>) -> BTreeSet<Slot> {
    let volumes = context.service.list_all_image_volumes(&context.service.spec.template.container);
    // The service may have been global before.
    volumes.map(|(_, mount)| mount.slot).filter(|slot| matches!(slot, Slot::Replica(_))).collect()
}

/// Creates tasks in `missing` slots: first in those with image volumes, then in those with the lowest free
/// numbers. In a slot that is `leaving`, the new task may have to wait until the removed one has ended.
fn add_slots(
    context: &Context<'_>,
    missing: usize,
    taken: &BTreeSet<Slot>,
    leaving: &[SlotTasks<'_>],
    changes: &mut ReconciliationBuilder,
) {
    let with_data = list_slots_with_image_volumes(context);
    let others = (1..=u32::MAX).map(Slot::Replica).filter(|slot| !with_data.contains(slot));
    let free = with_data.iter().copied().chain(others).filter(|slot| !taken.contains(slot));
    let version = fallback::choose_version(context);
    for slot in free.take(missing) {
        // One reconciliation creates a limited number of tasks. The next one, which follows at once, creates
        // more.
        if !changes.can_create_task() {
            changes.reconcile_at(context.service.id, context.now);
            break;
        }
        // `start` says when the new task may run: at once, or when the previous tasks of the slot have ended.
        let previous =
            leaving.binary_search_by_key(&slot, |previous| previous.slot).ok().map(|index| &leaving[index]);
        let start = previous.map_or_else(
            || context.choose_first_start(slot),
            |previous| restart::choose_start(context, previous),
        );
        changes.create_task(context.service.id, slot, version, start);
    }
}

/// Condition of a slot. When a service is scaled down, the slots of the first groups are removed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RemovalGroup {
    /// The slot has no task, or only a canary.
    Empty,
    /// The task has no node, or cannot stay on it.
    WithoutNode,
    /// The task is not running yet.
    Starting,
    Running,
}

/// Sorts slots by the order of their removal:
///
/// 1. By their `RemovalGroup`.
/// 2. Among slots with a node, by the load of that node. The slots of each node are numbered 1, 2, 3 and so
///    on, and higher numbers come first. So the fullest nodes lose tasks first, and the remaining tasks are
///    spread evenly.
/// 3. By their slot number, the highest first.
fn sort_for_removal(context: &Context<'_>, slots: &mut [SlotTasks<'_>]) {
    let mut tasks_per_node: BTreeMap<NodeId, usize> = BTreeMap::new();
    slots.sort_by_cached_key(|slot| {
        let proven = slot.wanted().filter(|task| !context.service.is_canary(task));
        let Some(task) = proven.max_by_key(|task| task.status.state) else {
            return (RemovalGroup::Empty, Reverse(0), Reverse(slot.slot));
        };
        let node = match task.node {
            Some(node) if !context.cannot_stay(task) => node,
            _ => return (RemovalGroup::WithoutNode, Reverse(0), Reverse(slot.slot)),
        };
        // All states before `Running` count as starting.
        let group = if task.status.state < TaskState::Running {
            RemovalGroup::Starting
        } else {
            RemovalGroup::Running
        };
        let node_tasks = tasks_per_node.entry(node).or_default();
        *node_tasks += 1;
        (group, Reverse(*node_tasks), Reverse(slot.slot))
    });
}
