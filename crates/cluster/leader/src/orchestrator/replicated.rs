//! Replicated services: a fixed number of slots, each with a task. Adds and removes slots when the service is
//! scaled.

use super::{
    canary,
    context::{Context, SlotTasks},
    fallback, mode_change,
    pairing::Pairing,
    reconciliation::ReconciliationBuilder,
    restart,
    rollout::{self, ReconciledSlot},
    scale_down,
};
use std::{cell::OnceCell, collections::BTreeSet};
use wharf_model::{DesiredState, Slot, Task};

/// Reconciles the tasks of a replicated service: `replicas` slots with one task each.
pub(super) fn reconcile(context: &Context<'_>, replicas: u32, changes: &mut ReconciliationBuilder) {
    let (slots, mut mode_change) = mode_change::reconcile(context, changes);
    // In a leaving slot, all tasks are being removed, so it does not count as a replica.
    let (leaving, mut slots): (Vec<_>, Vec<_>) = slots.into_iter().partition(SlotTasks::is_leaving);
    let wanted = replicas as usize;
    if slots.len() > wanted {
        scale_down::remove_surplus_slots(context, &mut slots, changes);
    } else if slots.len() == wanted
        && let Some(pairing) = Pairing::find(context.state, context.service)
        && let Some(position) = pairing.find_misfit(context, &slots)
    {
        // The reconciliation that this causes adds the better slot.
        for task in &slots[position].tasks {
            changes.set_desired(task, DesiredState::Remove);
        }
        return;
    }
    let missing = wanted - slots.len();
    let added = mode_change.take_slots(missing);
    let has_all_tasks = missing == 0 && mode_change.finish(context, changes);
    let taken: BTreeSet<Slot> = slots.iter().map(|slot| slot.slot).collect();
    // An update that still tests its first tasks (canaries) has its own rules for the existing slots.
    if context.service.runs_canary() {
        canary::reconcile(context, &slots, changes);
        add_slots(context, added, &taken, &leaving, changes);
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
    add_slots(context, added, &taken, &leaving, changes);
    rollout::continue_rollout(context, &reconciled_slots, has_all_tasks, changes);
}

/// Returns the slots that have data at a path that only the image declares.
fn list_slots_with_image_volumes(context: &Context<'_>) -> BTreeSet<Slot> {
    let volumes = context.service.list_all_image_volumes(&context.service.spec.template.container);
    // The service may have been global before.
    volumes.map(|(_, mount)| mount.slot).filter(|slot| matches!(slot, Slot::Replica(_))).collect()
}

/// Creates tasks in `missing` slots: first in those with image volumes, then in those of the services
/// that share namespaces with it, then in those with files from before its sleep, then in those with the
/// lowest free numbers.
///
/// In a slot that is `leaving`, the new task may have to wait until the removed one has ended.
fn add_slots(
    context: &Context<'_>,
    missing: usize,
    taken: &BTreeSet<Slot>,
    leaving: &[SlotTasks<'_>],
    changes: &mut ReconciliationBuilder,
) {
    if missing == 0 {
        return;
    }
    let pairing = Pairing::find(context.state, context.service);
    // A replica that gets another number must not write beside itself.
    let writes = |task: &Task| context.is_live(task) && context.service.writes_data(task.template_version);
    if pairing.is_some() && leaving.iter().flat_map(|slot| &slot.tasks).any(|task| writes(task)) {
        return;
    }
    let paired = pairing.iter().flat_map(Pairing::list_preferred);
    let has_files = |slot: &SlotTasks<'_>| {
        slot.tasks.iter().any(|task| context.state.sleeps_with_files(context.service, task))
    };
    let all = list_slots_with_image_volumes(context)
        .into_iter()
        .chain(paired)
        .chain(leaving.iter().filter(|slot| has_files(slot)).map(|slot| slot.slot))
        .chain((1..=u32::MAX).map(Slot::Replica));
    let mut seen = taken.clone();
    let free = all.filter(|slot| seen.insert(*slot));
    let usual_version = OnceCell::new();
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
        let version = context
            .find_good_version(slot)
            .or_else(|| canary::find_writing_canary(context, slot))
            .unwrap_or_else(|| *usual_version.get_or_init(|| fallback::choose_version(context)));
        changes.create_task(context.service.id, slot, version, start);
    }
}
