//! Completes the moves of a rebalancing. The move's command (`handlers/balance.rs`) creates a successor on
//! the new node. The slot then has two tasks, until one of these things happens:
//!
//! ```text
//!  previous task and successor
//!    +-- the successor can take over ------> stop the previous task, within the budget: the slot has moved
//!    +-- the successor fails --------------> do not restart it: the previous task continues
//!    +-- MOVE_TIMEOUT passes --------------> stop the successor: the previous task continues
//!    +-- either task must leave its node --> stop neither here: `restart` takes that task away
//!    +-- the template changes -------------> the rollout takes over
//! ```
//!
//! Only the successor's flag `rebalances` records the move, so a new leader needs no plan to complete it.

use super::{
    budget::{self, Change},
    context::{Context, SlotTasks},
    node_trouble,
    reconciliation::ReconciliationBuilder,
    rollout::can_take_over,
};
use wharf_model::{
    DesiredState, MOVE_TIMEOUT, NodeState, Task,
    planted_bugs::{self, Bug},
};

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
    // A failed successor needs no restart while the previous task continues, so `Shutdown` marks it as
    // replaced.
    let is_failed_successor =
        |ended: &Task| ended.rebalances && wanted.iter().any(|previous| previous.id < ended.id);
    for ended in slot.unreplaced().filter(|ended| is_failed_successor(ended)) {
        changes.set_desired(ended, DesiredState::Shutdown);
    }
    // A slot that is being moved has exactly two tasks that should run, the older one first.
    let [previous, successor] = wanted[..] else { return SlotMove::Absent };
    // If either task does not match the current template, an update has overtaken the move.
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
        && (can_take_over(context, successor, previous) || planted_bugs::is_active(Bug::MoveStopsEarly))
        && budget::take_to_stop(context, previous, Some(successor), Change::Move, changes)
    {
        changes.set_desired(previous, DesiredState::Shutdown);
    } else if deadline <= context.now {
        changes.set_desired(successor, DesiredState::Shutdown);
    } else {
        changes.reconcile_at(context.service.id, deadline);
    }
    SlotMove::InProgress
}
