//! The budget of a service: planned changes together take at most `parallelism` of its serving
//! replicas at a time. A slot uses the budget while its `replacement` is awaited.
//!
//! A change asks twice: before it creates a successor, and before it stops a task whose successor does not
//! run yet. The second question covers successors that get their nodes late, or are further attempts.
//!
//! A task takes the tasks that use its namespaces with it, so its stop has to fit their budgets too.

use super::{
    Limits,
    context::Context,
    reconciliation::ReconciliationBuilder,
    replacement::{self, Prospect, Replacement},
    rollout,
};
use std::collections::BTreeSet;
use wharf_model::{
    Service, Slot, StopReason, Task, TaskState,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};
use wharf_replicated::state::State;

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
    users: Option<Box<Users>>,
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

/// Services that use the namespaces of the service, directly or through each other.
struct Users {
    /// Their budgets, taken together.
    budget: Budget,
    /// Lowest parallelism among them.
    parallelism: usize,
    /// Slots in which one of them serves.
    serving: BTreeSet<Slot>,
}

impl Users {
    fn find(context: &Context<'_>) -> Option<Self> {
        let services = context.state.list_namespace_users(context.service);
        let parallelism = services.iter().map(|service| service.parallelism()).min()?;
        let mut users = Users { budget: Budget::default(), parallelism, serving: BTreeSet::new() };
        for service in services {
            let user = Context::new(context.state, service, context.now, context.limits);
            users.budget.add_own_slots(&user);
            let serving = user.state.tasks_of(service.id).filter(|task| replacement::is_serving(&user, task));
            users.serving.extend(serving.map(|task| task.slot));
        }
        Some(users)
    }
}

impl Budget {
    /// Finds the slots that use the budget.
    pub(super) fn new(context: &Context<'_>) -> Self {
        let users = Users::find(context).map(Box::new);
        let next_check = users.as_ref().and_then(|users| users.budget.next_check);
        let mut budget = Budget { next_check, users, ..Budget::default() };
        budget.add_own_slots(context);
        budget.add_slots_of_owners(context);
        budget
    }

    fn add_own_slots(&mut self, context: &Context<'_>) {
        for slot in context.slots() {
            if slot.wanted().any(|task| {
                replacement::is_serving(context, task) && replacement::has_owner_made_way(context, task)
            }) {
                self.add(slot.slot, /* is_down */ true);
            }
            let Some(open) = replacement::find(context, &slot) else { continue };
            // Deliberate bug, which only tests activate.
            let is_ignored = planted_bugs::is_active(Bug::LabelTakesAll)
                && open.previous.stop_reason == Some(StopReason::Misplaced);
            if !is_ignored {
                self.add_replacement(&open, !open.previous.is_wanted());
            }
        }
    }

    /// Adds the slots whose namespaces are being replaced. They count as down from the start, because the
    /// owner may stop at any moment. In a paced drain it does not, but waits for its users.
    fn add_slots_of_owners(&mut self, context: &Context<'_>) {
        let Context { state, service, now, limits, .. } = *context;
        for owner in state.list_namespace_services(service) {
            let owner = Context::new(state, owner, now, limits);
            let stays = |task: &Task| {
                replacement::is_serving(&owner, task)
                    && !owner.is_in_paced_drain(task)
                    && !owner.service.is_canary(task)
            };
            for slot in owner.slots() {
                if !state.slot_tasks(service.id, slot.slot).any(|task| task.is_wanted()) {
                    continue;
                }
                // A successor that has started first ends the replacement before the previous task stops.
                if slot.wanted().filter(|task| stays(task)).count() > 1 {
                    self.add(slot.slot, /* is_down */ true);
                }
                let open = replacement::find(&owner, &slot);
                if let Some(open) = open.filter(|open| !owner.is_in_paced_drain(open.previous)) {
                    self.add_replacement(&open, /* is_down */ true);
                }
            }
        }
    }

    fn add_replacement(&mut self, open: &Replacement<'_>, is_down: bool) {
        let holds_moves = open.prospect == Prospect::Awaited;
        if holds_moves {
            self.for_moves.add(open.previous.slot, is_down);
        }
        if open.holds_updates {
            self.for_updates.add(open.previous.slot, is_down);
        }
        if holds_moves || open.holds_updates {
            self.next_check = self.next_check.into_iter().chain([open.next_check]).min();
        }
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

/// Part of a service's budget with which the scheduler stops serving tasks to make room for their successors.
pub(crate) struct StopBudget {
    /// Number of tasks that may still stop.
    pub(crate) left: usize,
    /// Earliest time at which that number may grow without an event.
    pub(crate) next_check: Option<Timestamp>,
}

impl StopBudget {
    pub(crate) fn find(state: &State, service: &Service, now: Timestamp) -> Self {
        if state.is_swapping_data(service) {
            return StopBudget { left: usize::MAX, next_check: None };
        }
        let limits = Limits::default();
        let context = Context::new(state, service, now, &limits);
        let mut budget = Budget::new(&context);
        // Successors that have waited for room exist already, so the rollout cannot hold them back.
        for slot in context.slots() {
            let Some(until) = rollout::find_trial_end(&context, &slot) else { continue };
            budget.for_updates.add(slot.slot, /* is_down */ true);
            budget.next_check = budget.next_check.into_iter().chain([until]).min();
        }
        let own = service.parallelism().saturating_sub(budget.for_updates.down.len());
        let count_left =
            |users: &Users| users.parallelism.saturating_sub(users.budget.for_updates.down.len());
        let left = budget.users.as_deref().map_or(own, |users| own.min(count_left(users)));
        StopBudget { left, next_check: budget.next_check }
    }
}

/// Takes the budget to create a successor for the serving task of a slot. Returns false if it has to wait.
pub(super) fn take_to_begin(context: &Context<'_>, slot: Slot, changes: &mut ReconciliationBuilder) -> bool {
    // Users that are down wait for this successor, and other slots may be waiting for them.
    let users = changes.budget(context).users.as_deref();
    users.is_some_and(|users| users.budget.for_moves.down.contains(&slot))
        || take(context, slot, Change::Move, /* is_down */ false, changes)
}

/// Takes the budget to stop a task for `successor`. Returns false if it has to wait. It needs none if it does
/// not serve, and only that of its users if the successor serves already.
pub(super) fn take_to_stop(
    context: &Context<'_>,
    task: &Task,
    successor: Option<&Task>,
    change: Change,
    changes: &mut ReconciliationBuilder,
) -> bool {
    if !replacement::is_serving(context, task) {
        return true;
    }
    let lacks_room = |users: &Users| {
        let down = &users.budget.usage(change).down;
        users.serving.contains(&task.slot) && !down.contains(&task.slot) && down.len() >= users.parallelism
    };
    if changes.budget(context).users.as_deref().is_some_and(lacks_room) {
        wait(context, changes);
        return false;
    }
    let may_stop = successor.is_some_and(|successor| successor.status.state == TaskState::Running)
        || take(context, task.slot, change, /* is_down */ true, changes);
    if may_stop
        && let Some(users) = &mut changes.budget(context).users
        && users.serving.contains(&task.slot)
    {
        users.budget.add(task.slot, /* is_down */ true);
    }
    may_stop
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

/// Counts a slot as down for a rollout, because its new task may still fail.
pub(super) fn add_monitored_slot(context: &Context<'_>, slot: Slot, changes: &mut ReconciliationBuilder) {
    changes.budget(context).for_updates.add(slot, /* is_down */ true);
}

/// Returns the slots that a rollout counts beside its own batch.
pub(super) fn list_used_slots(context: &Context<'_>, changes: &mut ReconciliationBuilder) -> BTreeSet<Slot> {
    let budget = changes.budget(context);
    let of_users = budget.users.iter().flat_map(|users| &users.budget.for_updates.down);
    budget.for_updates.begun.iter().chain(of_users).copied().collect()
}

/// Requests a reconciliation for the time at which a slot may leave the budget by itself.
pub(super) fn wait(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    if let Some(at) = changes.budget(context).next_check {
        changes.reconcile_at(context.service.id, at);
    }
}
