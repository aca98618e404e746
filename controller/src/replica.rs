//! The state machine of Raft: decodes and executes commands, and publishes the resulting state and events.
//!
//! Readers get a pointer to the state after the last applied batch, without blocking. Other parts subscribe
//! to events; a subscriber that falls behind is notified, and has to read the whole state again.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::broadcast::{self, error::RecvError};

use crate::raft::{
    ApplyError, ConfState, MemberChange, RaftHandle, RestoreError, SnapshotDecoder, SnapshotEncoder,
    StateMachine,
};
use wharf_codec::{decode_command, decode_snapshot, encode_snapshot};
use wharf_model::{
    level::Level,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    event::Event,
    state::{Outcome, State},
};

/// Number of batches that a subscriber may fall behind.
const SUBSCRIBER_QUEUE: usize = 4096;
/// Number of batches that a subscriber with an event filter may fall behind. It receives only the rare
/// batches that match.
const RARE_SUBSCRIBER_QUEUE: usize = 64;
/// Number of events that ends a batch. The size of commands does not measure their work: a small command can
/// cause many events, and each takes up to 50 microseconds in a large cluster.
const MAX_BATCH_EVENTS: usize = 1000;
/// Number of bytes of log entries that take as long to apply as one task takes to write to and read from a
/// snapshot.
const LOG_BYTES_PER_TASK: u64 = 128;

/// Handle of the controller's replica.
pub type Raft = RaftHandle<Outcome>;

/// State of the cluster at a log index.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Last applied log index.
    pub index: u64,
    /// State after the entries up to that index.
    pub state: Arc<State>,
}

/// Effects of commands that were applied together.
#[derive(Debug)]
pub struct Batch {
    /// Last log index of the batch.
    pub index: u64,
    /// Events in order.
    pub events: Vec<Event>,
}

/// Notification for a subscriber.
#[derive(Debug, Clone)]
pub enum Change {
    /// A batch of commands was applied.
    Batch(Arc<Batch>),
    /// Anything may have changed: the subscriber fell behind, or the state was restored from a snapshot.
    Resync,
}

/// Latest state, and a channel for its changes.
#[derive(Debug)]
pub struct PublishedState {
    view: RwLock<View>,
    /// Channel to the subscribers of all changes.
    changes: broadcast::Sender<Change>,
    /// Subscribers with an event filter, each with its own channel.
    selective: Mutex<Vec<(EventFilter, broadcast::Sender<Change>)>>,
}

/// Tells whether an event concerns a subscriber.
type EventFilter = fn(&Event) -> bool;

impl PublishedState {
    /// Returns the state after the last applied batch, with its log index.
    #[must_use]
    pub fn view(&self) -> View {
        self.view.read().clone()
    }

    /// Returns the state after the last applied batch.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.view.read().state.clone()
    }

    /// Subscribes to later changes. A state that is read after this call contains all changes that the
    /// subscription does not report.
    #[must_use]
    pub fn subscribe(&self) -> Changes {
        Changes { receiver: self.changes.subscribe() }
    }

    /// Subscribes to the batches that have a relevant event. Other batches do not wake the subscriber.
    #[must_use]
    pub fn subscribe_to(&self, is_relevant: EventFilter) -> Changes {
        let (sender, receiver) = broadcast::channel(RARE_SUBSCRIBER_QUEUE);
        self.selective.lock().push((is_relevant, sender));
        Changes { receiver }
    }

    fn publish(&self, view: View, change: Change) {
        let previous = std::mem::replace(&mut *self.view.write(), view);
        // Dropped after the lock is released: this can free a large part of the old state.
        drop(previous);
        // Notifies the subscribers with a filter, and removes those whose receiver was dropped.
        self.selective.lock().retain(|(is_relevant, subscriber)| {
            let must_notify = match &change {
                Change::Batch(batch) => batch.events.iter().any(is_relevant),
                Change::Resync => true,
            };
            if must_notify {
                subscriber.send(change.clone()).is_ok()
            } else {
                subscriber.receiver_count() > 0
            }
        });
        // There may be no subscribers.
        let _ = self.changes.send(change);
    }
}

/// Subscription to changes.
#[derive(Debug)]
pub struct Changes {
    receiver: broadcast::Receiver<Change>,
}

impl Changes {
    /// Waits for the next change, which the published state already includes. Returns `None` when the replica
    /// has stopped.
    pub async fn next(&mut self) -> Option<Change> {
        match self.receiver.recv().await {
            Ok(change) => Some(change),
            Err(RecvError::Lagged(_)) => Some(Change::Resync),
            Err(RecvError::Closed) => None,
        }
    }

    /// Returns the next change if there is one already.
    pub fn try_next(&mut self) -> Option<Change> {
        match self.receiver.try_recv() {
            Ok(change) => Some(change),
            Err(broadcast::error::TryRecvError::Lagged(_)) => Some(Change::Resync),
            Err(_) => None,
        }
    }
}

/// State machine that executes commands of the cluster.
#[derive(Debug)]
pub struct Replica {
    max_feature_level: Level,
    state: State,
    /// Events since the state was last published.
    events: Vec<Event>,
    /// True if the state was restored from a snapshot and has not been published since.
    was_restored: bool,
    /// True if an upgrade has raised the feature level, and Raft has not been told yet.
    was_upgraded: bool,
    published: Arc<PublishedState>,
}

impl Replica {
    /// Creates an empty state machine that supports feature levels up to `max_feature_level`. Also returns
    /// the state that it publishes.
    #[must_use]
    pub fn new(max_feature_level: Level) -> (Self, Arc<PublishedState>) {
        let (changes, _) = broadcast::channel(SUBSCRIBER_QUEUE);
        let published =
            Arc::new(PublishedState { view: RwLock::default(), changes, selective: Mutex::default() });
        let replica = Replica {
            max_feature_level,
            state: State::default(),
            events: Vec::new(),
            was_restored: false,
            was_upgraded: false,
            published: published.clone(),
        };
        (replica, published)
    }
}

impl StateMachine for Replica {
    type Output = Outcome;
    type Restored = State;

    fn apply(&mut self, _index: u64, _term: u64, command: &[u8]) -> Result<Outcome, ApplyError> {
        // A command that cannot be decoded is an error: it is committed, so the other replicas apply it, and
        // this replica would differ from them without it.
        let known = if planted_bugs::is_active(Bug::NewCommandsUnreadable) {
            Level::FIRST
        } else {
            self.max_feature_level
        };
        let mut envelope = decode_command(command, known).map_err(|error| ApplyError(error.to_string()))?;
        // Deliberate bug, which only tests activate: the result depends on how this replica batches commands.
        if planted_bugs::is_active(Bug::LocalTime) {
            envelope.at = envelope.at.plus_millis(self.events.len() as u64);
        }
        let before = self.state.level();
        let (outcome, events) = self.state.execute(&envelope);
        // Each new cluster leaves the first level at once, and has no history to drop then.
        let after = self.state.level();
        self.was_upgraded |= after > before && after >= Level::PREVIOUS && !before.is_first();
        self.events.extend(events);
        Ok(outcome)
    }

    fn is_batch_full(&self) -> bool {
        self.events.len() >= MAX_BATCH_EVENTS
    }

    fn applied_batch(&mut self, applied: u64) {
        // Copying the state is cheap, because the maps of both copies share their content.
        let view = View { index: applied, state: Arc::new(self.state.clone()) };
        let events = std::mem::take(&mut self.events);
        let change = if std::mem::take(&mut self.was_restored) {
            Change::Resync
        } else {
            Change::Batch(Arc::new(Batch { index: applied, events }))
        };
        self.published.publish(view, change);
    }

    /// Ignored: the addresses of members are in the table of controllers, which is part of the state.
    fn membership_changed(&mut self, _index: u64, _members: &ConfState, _changed: &[MemberChange]) {}

    fn estimate_snapshot_cost(&self) -> u64 {
        self.state.task_count() as u64 * LOG_BYTES_PER_TASK
    }

    /// After an upgrade, neither a restart nor a new controller has to replay the rules of the old level.
    fn take_compaction_request(&mut self) -> bool {
        std::mem::take(&mut self.was_upgraded)
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let state = self.state.clone();
        Box::new(move |to| encode_snapshot(&state, to))
    }

    fn decoder(&self) -> SnapshotDecoder<State> {
        let max_feature_level = self.max_feature_level;
        Box::new(move |from| {
            decode_snapshot(from, max_feature_level).map_err(|error| RestoreError(error.to_string()))
        })
    }

    fn restore(&mut self, index: u64, state: State) {
        // `previous` also holds a reference to the published state, so that `applied_batch` does not free
        // that state on this thread.
        let previous = (std::mem::replace(&mut self.state, state), self.published.view());
        self.events.clear();
        self.was_restored = true;
        self.applied_batch(index);
        // Freeing a large state can take as long as an election timeout, so another thread does it.
        let _ = std::thread::Builder::new().name("free-state".to_owned()).spawn(move || drop(previous));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_codec::encode_command;
    use wharf_model::{NodeDescription, ids::Timestamp};
    use wharf_replicated::command::{Command, Envelope};

    fn register(hostname: &str) -> Vec<u8> {
        let description = NodeDescription { hostname: hostname.to_owned(), ..NodeDescription::default() };
        let command = Command::RegisterNode { description };
        encode_command(&Envelope { at: Timestamp(1), request: None, command, audit: None })
    }

    #[tokio::test]
    async fn applied_commands_are_published() {
        let (mut replica, published) = Replica::new(Level::NEWEST);
        let mut changes = published.subscribe();
        replica.apply(1, 1, &register("one")).unwrap().unwrap();
        replica.apply(2, 1, &register("two")).unwrap().unwrap();
        assert_eq!(published.view().index, 0);
        replica.applied_batch(2);
        assert_eq!(published.view().index, 2);
        assert_eq!(published.state().nodes().count(), 2);
        let Some(Change::Batch(batch)) = changes.next().await else { panic!("no batch") };
        assert_eq!((batch.index, batch.events.len()), (2, 2));
    }

    #[test]
    fn many_events_end_a_batch() {
        let (mut replica, _) = Replica::new(Level::NEWEST);
        for index in 1..=MAX_BATCH_EVENTS as u64 {
            assert!(!replica.is_batch_full());
            replica.apply(index, 1, &register(&format!("n{index}"))).unwrap().unwrap();
        }
        assert!(replica.is_batch_full());
        replica.applied_batch(MAX_BATCH_EVENTS as u64);
        assert!(!replica.is_batch_full());
    }

    #[tokio::test]
    async fn a_subscriber_that_falls_behind_is_notified() {
        let (mut replica, published) = Replica::new(Level::NEWEST);
        let mut changes = published.subscribe();
        for index in 0..SUBSCRIBER_QUEUE as u64 + 10 {
            replica.applied_batch(index);
        }
        assert!(matches!(changes.next().await, Some(Change::Resync)));
        assert!(matches!(changes.next().await, Some(Change::Batch(_))));
    }

    #[test]
    fn a_selective_subscriber_gets_only_its_events_and_restored_states() {
        let (mut replica, published) = Replica::new(Level::NEWEST);
        let mut changes = published
            .subscribe_to(|event| matches!(event, Event::NodeRegistered { node } if node.name == "two"));
        for (index, name) in (1..).zip(["one", "two", "three"]) {
            replica.apply(index, 1, &register(name)).unwrap().unwrap();
            replica.applied_batch(index);
        }
        replica.restore(4, State::default());
        assert!(matches!(changes.try_next(), Some(Change::Batch(batch)) if batch.index == 2));
        assert!(matches!(changes.try_next(), Some(Change::Resync)));
        assert!(changes.try_next().is_none());
    }

    #[test]
    fn a_snapshot_restores_the_state() {
        let (mut replica, published) = Replica::new(Level::NEWEST);
        replica.apply(1, 1, &register("one")).unwrap().unwrap();
        replica.applied_batch(1);
        let mut bytes = Vec::new();
        replica.snapshot()(&mut bytes).unwrap();
        let (mut other, restored) = Replica::new(Level::NEWEST);
        let state = other.decoder()(&mut bytes.as_slice()).unwrap();
        other.restore(1, state);
        assert_eq!(*restored.state(), *published.state());
        assert!(other.decoder()(&mut b"nonsense".as_slice()).is_err());
    }

    #[test]
    fn only_an_upgrade_asks_for_compaction() {
        let (mut replica, _) = Replica::new(Level::NEWEST);
        for (to, is_upgrade) in [(Level::PREVIOUS, false), (Level::NEWEST, true), (Level::NEWEST, false)] {
            let command = Command::RaiseLevel { to };
            let envelope = Envelope { at: Timestamp(1), request: None, command, audit: None };
            replica.apply(1, 1, &encode_command(&envelope)).unwrap().unwrap();
            assert_eq!(replica.take_compaction_request(), is_upgrade, "{to}");
        }
    }

    #[test]
    fn data_of_a_higher_level_is_rejected_before_anything_is_applied() {
        let raise = Command::RaiseLevel { to: Level(2) };
        let raise =
            encode_command(&Envelope { at: Timestamp(1), request: None, command: raise, audit: None });
        let (mut old_replica, published) = Replica::new(Level::FIRST);
        let refused = old_replica.apply(1, 1, &raise).unwrap_err().to_string();
        assert!(refused.contains("level 2") && refused.contains("upgrade"), "{refused}");
        old_replica.applied_batch(1);
        assert_eq!(*published.state(), State::default());

        let (mut new_replica, _) = Replica::new(Level(2));
        new_replica.apply(1, 1, &raise).unwrap().unwrap();
        let mut bytes = Vec::new();
        new_replica.snapshot()(&mut bytes).unwrap();
        let refused = old_replica.decoder()(&mut bytes.as_slice()).unwrap_err().to_string();
        assert!(refused.contains("level 2"), "{refused}");
    }
}
