//! Slots that a rebalancing moves to another node. The previous task stops as in an update: when its successor can take over. It
//! continues if the successor fails before.

use super::{
    context::{Context, SlotTasks},
    node_trouble,
    reconciliation::ReconciliationBuilder,
    rollout::can_take_over,
};
use crate::model::{DesiredState, MOVE_TIMEOUT, NodeState, Task};

/// Continues the move of a slot. Returns false if the slot has none, or if an update has overtaken it.
pub(super) fn continue_move(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> bool {
    if !slot.tasks.iter().any(|task| task.rebalances) {
        return false;
    }
    let wanted: Vec<&Task> = slot.wanted().map(|task| &**task).collect();
    // A failed successor needs no restart while the previous task continues.
    let is_spare = |ended: &Task| ended.rebalances && wanted.iter().any(|previous| previous.id < ended.id);
    for ended in slot.unreplaced().filter(|ended| is_spare(ended)) {
        changes.set_desired(ended, DesiredState::Shutdown);
    }
    let [previous, successor] = wanted[..] else { return false };
    if !successor.rebalances || !context.current.contains(previous) || !context.current.contains(successor) {
        return false;
    }
    // The same reconciliation takes the slot from that task. The other one has to stay.
    if wanted.iter().any(|task| context.cannot_stay(task) || node_trouble::is_stuck(context, task)) {
        return true;
    }
    let node = successor.node.and_then(|node| context.state.node(node));
    let deadline = successor.created.plus(MOVE_TIMEOUT);
    if node.is_some_and(|node| node.status.state == NodeState::Ready)
        && can_take_over(context, successor, previous)
    {
        changes.set_desired(previous, DesiredState::Shutdown);
    } else if deadline <= context.now {
        changes.set_desired(successor, DesiredState::Shutdown);
    } else {
        changes.reconcile_at(context.service.id, deadline);
    }
    true
}
