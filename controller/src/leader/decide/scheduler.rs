//! Decisions of the scheduler, which selects nodes for tasks. They are due whenever a task needs a node or
//! the available resources have changed, and when a rollout may stop a further task to make room.

use wharf_leader::{orchestrator::ReconcileQueue, scheduler::schedule};
use wharf_model::ids::Timestamp;
use wharf_replicated::{command::Command, event::Event, state::State};

/// Scheduler of the current leader.
#[derive(Debug)]
pub struct Scheduler {
    queue: ReconcileQueue,
    next_wake: Option<Timestamp>,
}

impl Default for Scheduler {
    /// Creates a scheduler that checks all pending tasks first.
    fn default() -> Self {
        Scheduler { queue: ReconcileQueue::with_all_services(), next_wake: None }
    }
}

impl Scheduler {
    /// Records an applied event. `state` includes it, and may include later events.
    pub fn observe(&mut self, state: &State, event: &Event) {
        self.queue.add_event(state, event);
    }

    /// Schedules a check of all pending tasks, because events may have been missed.
    pub fn resync(&mut self) {
        self.queue = ReconcileQueue::with_all_services();
    }

    /// Returns whether there may be a task to place.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.queue.needs_scheduling() || self.next_wake.is_some_and(|wake| wake <= now)
    }

    /// Returns when the next decision is due if no event comes before.
    #[must_use]
    pub fn next_wake(&self) -> Option<Timestamp> {
        self.next_wake
    }

    /// Returns the commands to propose, in this order. Call this again only after all of them were applied or
    /// rejected.
    #[must_use]
    pub fn decide(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        let decisions = schedule(state, now);
        self.next_wake = decisions.next_check;
        // The scheduler uses the queue only as a flag for `is_due`. It stays due in two cases: more tasks are
        // pending than fit into one batch, or it has placed tasks, and a placement may be rejected when it is
        // applied.
        let must_repeat = decisions.is_incomplete || !decisions.placed.is_empty();
        self.queue =
            if must_repeat { ReconcileQueue::with_all_services() } else { ReconcileQueue::default() };
        decisions.commands()
    }
}
