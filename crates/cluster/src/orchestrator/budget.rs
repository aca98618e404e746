//! The budget of a service: planned changes together take at most `parallelism` of its serving
//! replicas at a time. A slot uses the budget while its `replacement` is awaited.
//!
//! A change asks twice: before it creates a successor, and before it stops a task whose successor does not
//! run yet. The second question covers successors that get their nodes late, or are further attempts.

use super::{
    Limits,
    context::Context,
    reconciliation::ReconciliationBuilder,
    replacement::{self, Prospect},
};
use crate::{
    ids::Timestamp,
    model::{Service, Slot, StopReason, Task, TaskState},
    planted_bugs::{self, Bug},
    state::State,
};
use std::collections::BTreeSet;

/// Change that asks for the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// A rollout. It does not wait for slots in which it has failed, because `failure_action` decides that.
    Update,
    /// A drain, a rebalancing, or a changed label during a paused update.
    Move,
}

/// Use of a service's budget, including the decisions of the present reconciliation.
#[derive(Default)]
pub(super) struct Budget {
    for_updates: Usage,
    for_moves: Usage,
    /// Earliest time at which a slot may leave the budget without an event of the service.
    next_check: Option<Timestamp>,
}

/// Slots that a change has to wait for.
#[derive(Default)]
struct Usage {
    /// Slots whose successor is awaited.
    begun: BTreeSet<Slot>,
    /// Those of them whose previous task no longer serves.
    down: BTreeSet<Slot>,
}

impl Usage {
    fn add(&mut self, slot: Slot, is_down: bool) {
        self.begun.insert(slot);
        if is_down {
            self.down.insert(slot);
        }
    }
}

impl Budget {
    /// Finds the slots that use the budget.
    pub(super) fn new(context: &Context<'_>) -> Self {
        let mut budget = Budget::default();
        for slot in context.slots() {
            let Some(open) = replacement::find(context, &slot) else { continue };
            // Deliberate bug, which only tests activate.
            let is_ignored = planted_bugs::is_active(Bug::LabelTakesAll)
                && open.previous.stop_reason == Some(StopReason::Misplaced);
            let holds_moves = open.prospect == Prospect::Awaited;
            if is_ignored || !(holds_moves || open.holds_updates) {
                continue;
            }
            let is_down = !open.previous.is_wanted();
            if holds_moves {
                budget.for_moves.add(slot.slot, is_down);
            }
            if open.holds_updates {
                budget.for_updates.add(slot.slot, is_down);
            }
            budget.next_check = budget.next_check.into_iter().chain([open.next_check]).min();
        }
        budget
    }

    fn add(&mut self, slot: Slot, is_down: bool) {
        self.for_updates.add(slot, is_down);
        self.for_moves.add(slot, is_down);
    }

    fn usage(&self, change: Change) -> &Usage {
        match change {
            Change::Update => &self.for_updates,
            Change::Move => &self.for_moves,
        }
    }
}

/// Returns how many more serving tasks of a service the scheduler may stop to make room for their successors.
pub(crate) fn count_stoppable_tasks(state: &State, service: &Service) -> usize {
    let limits = Limits::default();
    let budget = Budget::new(&Context::new(state, service, state.now(), &limits));
    service.parallelism().saturating_sub(budget.for_updates.down.len())
}

/// Takes the budget to create a successor for the serving task of a slot. Returns false if it has to wait.
pub(super) fn take_to_begin(context: &Context<'_>, slot: Slot, changes: &mut ReconciliationBuilder) -> bool {
    take(context, slot, Change::Move, /* is_down */ false, changes)
}

/// Takes the budget to stop a task for `successor`. Returns false if it has to wait. It needs none if it does
/// not serve, or if the successor serves already.
pub(super) fn take_to_stop(
    context: &Context<'_>,
    task: &Task,
    successor: Option<&Task>,
    change: Change,
    changes: &mut ReconciliationBuilder,
) -> bool {
    !replacement::is_serving(context, task)
        || successor.is_some_and(|successor| successor.status.state == TaskState::Running)
        || take(context, task.slot, change, /* is_down */ true, changes)
}

fn take(
    context: &Context<'_>,
    slot: Slot,
    change: Change,
    is_down: bool,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let budget = changes.budget(context);
    let usage = budget.usage(change);
    let used = if is_down { &usage.down } else { &usage.begun };
    let others = used.len() - usize::from(used.contains(&slot));
    if others < context.service.parallelism() {
        budget.add(slot, is_down);
        return true;
    }
    wait(context, changes);
    false
}

/// Returns the slots that a rollout counts beside its own batch.
pub(super) fn list_used_slots(context: &Context<'_>, changes: &mut ReconciliationBuilder) -> BTreeSet<Slot> {
    changes.budget(context).for_updates.begun.clone()
}

/// Requests a reconciliation for the time at which a slot may leave the budget by itself.
pub(super) fn wait(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    if let Some(at) = changes.budget(context).next_check {
        changes.reconcile_at(context.service.id, at);
    }
}
