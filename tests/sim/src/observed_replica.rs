//! Raft state machine that wraps the real replica and records for the checks what it applies, restores and
//! publishes.

use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
};
use wharf_controller::{
    raft::{ApplyError, ConfState, MemberChange, SnapshotDecoder, SnapshotEncoder, StateMachine},
    replica::{PublishedState, Replica},
};
use wharf_model::level::Level;
use wharf_replicated::state::{Outcome, State};

/// Recorded action of a replica.
#[derive(Debug)]
pub enum ReplicaEvent {
    /// The replica applied an entry.
    Applied {
        /// Index of the entry.
        index: u64,
        /// Term of the entry.
        term: u64,
        /// Encoded command.
        command: Vec<u8>,
        /// Result of the command.
        outcome: Outcome,
    },
    /// The replica restored the state of a snapshot.
    Restored,
    /// The replica published its state for readers.
    Published {
        /// Index of the last entry in the state.
        index: u64,
        /// Published state.
        state: Arc<State>,
    },
}

/// Recorded actions of a replica, in order.
#[derive(Clone, Debug, Default)]
pub struct ReplicaEvents(Arc<Mutex<Vec<ReplicaEvent>>>);

impl ReplicaEvents {
    fn add(&self, event: ReplicaEvent) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(event);
    }

    /// Returns and removes the recorded actions.
    #[must_use]
    pub fn take(&self) -> Vec<ReplicaEvent> {
        mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Replica with recorded actions.
pub struct ObservedReplica {
    replica: Replica,
    published: Arc<PublishedState>,
    replica_events: ReplicaEvents,
}

impl ObservedReplica {
    /// Creates an empty replica. Returns it with its published state and its recorded actions.
    #[must_use]
    pub fn new() -> (Self, Arc<PublishedState>, ReplicaEvents) {
        let (replica, published) = Replica::new(Level::NEWEST);
        let replica_events = ReplicaEvents::default();
        (
            ObservedReplica { replica, published: published.clone(), replica_events: replica_events.clone() },
            published,
            replica_events,
        )
    }
}

impl StateMachine for ObservedReplica {
    type Output = Outcome;
    type Restored = State;

    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<Outcome, ApplyError> {
        let outcome = self.replica.apply(index, term, command)?;
        self.replica_events.add(ReplicaEvent::Applied {
            index,
            term,
            command: command.to_vec(),
            outcome: outcome.clone(),
        });
        Ok(outcome)
    }

    fn is_batch_full(&self) -> bool {
        self.replica.is_batch_full()
    }

    fn take_compaction_request(&mut self) -> bool {
        self.replica.take_compaction_request()
    }

    fn applied_batch(&mut self, applied: u64) {
        self.replica.applied_batch(applied);
        self.replica_events.add(ReplicaEvent::Published { index: applied, state: self.published.state() });
    }

    fn membership_changed(&mut self, index: u64, members: &ConfState, changed: &[MemberChange]) {
        self.replica.membership_changed(index, members, changed);
    }

    fn snapshot(&self) -> SnapshotEncoder {
        self.replica.snapshot()
    }

    fn decoder(&self) -> SnapshotDecoder<State> {
        self.replica.decoder()
    }

    fn restore(&mut self, index: u64, state: State) {
        self.replica.restore(index, state);
        self.replica_events.add(ReplicaEvent::Restored);
        self.replica_events.add(ReplicaEvent::Published { index, state: self.published.state() });
    }
}
