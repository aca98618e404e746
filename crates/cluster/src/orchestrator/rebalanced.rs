//! Slots that a rebalancing moves to another node. The previous task stops as in an update: when its successor can take over. It
//! continues if the successor fails before.

use super::{
    context::{Context, SlotTasks},
    node_trouble,
    reconciliation::ReconciliationBuilder,
    rollout::can_take_over,
};
use crate::model::{DesiredState, MOVE_TIMEOUT, NodeState, Task};

/// Whether the move decides which of a slot's tasks stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotMove {
    /// The slot is not being moved, or an update has overtaken the move. The rules of rollouts apply.
    Absent,
    /// The slot is being moved, so neither of its two tasks is surplus.
    InProgress,
}

/// Takes the next step in the move of a slot.
pub(super) fn continue_move(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> SlotMove {
    if !slot.tasks.iter().any(|task| task.rebalances) {
        return SlotMove::Absent;
    }
    let wanted: Vec<&Task> = slot.wanted().map(|task| &**task).collect();
    // A failed successor needs no restart while the previous task continues.
    let is_spare = |ended: &Task| ended.rebalances && wanted.iter().any(|previous| previous.id < ended.id);
    for ended in slot.unreplaced().filter(|ended| is_spare(ended)) {
        changes.set_desired(ended, DesiredState::Shutdown);
    }
    let [previous, successor] = wanted[..] else { return SlotMove::Absent };
    if !successor.rebalances || !context.current.contains(previous) || !context.current.contains(successor) {
        return SlotMove::Absent;
    }
    // If either task must leave its node, stop neither here, or the slot could lose both.
    if wanted.iter().any(|task| context.cannot_stay(task) || node_trouble::is_stuck(context, task)) {
        return SlotMove::InProgress;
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
    SlotMove::InProgress
}
