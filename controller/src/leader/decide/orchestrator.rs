//! Decisions of the orchestrators, which create, replace and stop tasks. Only services that an event
//! concerned, and those whose next deadline has passed, are checked.

use std::time::Duration;

use super::monitor_ends::find_unconfirmed;
use wharf_leader::orchestrator::{Limits, ReconcileQueue, Reconciliation, reconcile};
use wharf_model::ids::{NodeId, Timestamp};
use wharf_replicated::{command::Command, event::Event, state::State};

/// Time after which the end of an update is decided again, if it waits for a message of a node.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(100);

/// Orchestrators of the current leader.
#[derive(Debug)]
pub struct Orchestrator {
    queue: ReconcileQueue,
    limits: Limits,
}

impl Orchestrator {
    /// Creates orchestrators that check every service first.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Orchestrator { queue: ReconcileQueue::with_all_services(), limits }
    }

    /// Records an applied event. `state` includes it, and may include later events.
    pub fn observe(&mut self, state: &State, event: &Event) {
        self.queue.add_event(state, event);
    }

    /// Schedules a check of every service, because events may have been missed.
    pub fn resync(&mut self) {
        self.queue = ReconcileQueue::with_all_services();
    }

    /// Returns whether a decision is due.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.queue.is_due(now)
    }

    /// Returns when the next decision is due if no event comes before. `None` if only an event can make one
    /// due.
    #[must_use]
    pub fn next_wake(&self) -> Option<Timestamp> {
        self.queue.next_wake()
    }

    /// Returns the commands to propose, in this order. Call this again only after all of them were applied or
    /// rejected: the next decision does not take pending commands into account.
    #[must_use]
    pub fn decide(&mut self, state: &State, now: Timestamp) -> Vec<Command> {
        // Record the time of the first decision. Agents could not report failures during the election before
        // it.
        self.limits.leader_since.get_or_insert(now);
        let scope = self.queue.take_scope(state, now);
        let changes = reconcile(state, &scope, now, &self.limits);
        changes.queue_later_reconciliations(&mut self.queue);
        changes.commands
    }

    /// Removes the commands that complete an update before its nodes have confirmed the end of `monitor`, and
    /// schedules another decision. `find_silence` returns for how long a node's heartbeat is overdue.
    pub fn postpone_unconfirmed(
        &mut self,
        state: &State,
        now: Timestamp,
        commands: &mut Vec<Command>,
        find_silence: impl Fn(NodeId) -> Option<Duration>,
    ) {
        let mut postponed = Reconciliation::default();
        commands.retain(|command| {
            let service = find_unconfirmed(state, command, now, &find_silence);
            postponed.later_reconciliations.extend(service.map(|id| (id, now.plus(CONFIRMATION_INTERVAL))));
            service.is_none()
        });
        postponed.queue_later_reconciliations(&mut self.queue);
    }
}

impl Default for Orchestrator {
    fn default() -> Self {
        Orchestrator::new(Limits::default())
    }
}
