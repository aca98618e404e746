//! Applies committed Raft entries to the state machine.
//!
//! Entries are applied in *rounds* of limited size. Between two rounds, the driver (the loop that runs this
//! core) sends and receives messages. The reply to a proposal is held back until the state that results from
//! its entry was published to readers (`publish` in `ready.rs`).

use std::collections::VecDeque;

use ::raft::eraftpb::{ConfChangeV2, Entry, EntryType};
use ::raft::{GetEntriesContext, StateRole, Storage as _};
use protobuf_for_raft::Message as _;

use super::pending::PendingWrite;
use super::proposals::Waiter;
use super::{CoreError, ProposeReply, RaftCore};
use crate::raft::reply::{Applied, ChangeError, Members, Reply};
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::Store;

/// Size of applied entries, in bytes, after which a round ends, so that a long backlog does not delay
/// messages.
const MAX_ROUND_BYTES: usize = 512 << 10;
/// Size of committed entries, in bytes, that a follower collects while further commits are about to follow.
const MAX_DELAYED_BYTES: usize = 4 << 10;
/// Approximate memory that an entry needs besides its data, in bytes.
const ENTRY_BYTES: usize = 64;

/// Reply that is sent after the resulting state was published.
pub(super) enum PendingReply<T> {
    Command(ProposeReply<T>, Applied<T>),
    Change(Reply<Result<Members, ChangeError>>, Result<Members, ChangeError>),
}

/// Committed entries that wait to be applied, and replies for applied ones.
///
/// While a snapshot is being restored, which may take long, no entries are applied. The replica still accepts
/// entries from the leader, because a quorum may need its acknowledgement. So the queue can become long, and
/// only its beginning is kept in memory, up to `limit`. The later entries, from `last_loaded + 1` to
/// `last_committed`, are read from the log again when it is their turn.
pub(super) struct ApplyQueue<T> {
    entries: VecDeque<Entry>,
    /// Size of `entries` in bytes.
    bytes: usize,
    /// Size of `entries`, in bytes, at which no further entries are kept in memory.
    limit: usize,
    /// Index of the last entry that was kept in memory, or read from the log again.
    last_loaded: u64,
    /// Index of the last committed entry.
    last_committed: u64,
    /// Replies for applied entries that `send_replies` has not sent yet.
    replies: Vec<PendingReply<T>>,
    /// True if the round ended before all entries were applied.
    has_more: bool,
    /// Tick of the last round.
    last_round_at: u64,
}

impl<T> ApplyQueue<T> {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            limit,
            last_loaded: 0,
            last_committed: 0,
            replies: Vec::new(),
            has_more: false,
            last_round_at: 0,
        }
    }

    /// Adds committed entries, which are all in the log.
    pub(super) fn extend(&mut self, committed: Vec<Entry>) {
        for entry in committed {
            // After an entry that was not kept in memory, none is kept until the log was read up to there.
            // Otherwise they would be applied out of order.
            let index = entry.index;
            let has_no_gap = self.last_loaded == self.last_committed;
            if has_no_gap && self.bytes < self.limit {
                self.push(entry);
            }
            self.last_committed = index;
        }
    }

    fn push(&mut self, entry: Entry) {
        self.last_loaded = entry.index;
        self.bytes += measure_entry(&entry);
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= measure_entry(&entry);
        Some(entry)
    }

    /// Returns the range of entries to read from the log next: from the first index up to but not including
    /// the second.
    fn missing_range(&self) -> Option<(u64, u64)> {
        (self.entries.is_empty() && self.last_loaded < self.last_committed)
            .then_some((self.last_loaded + 1, self.last_committed + 1))
    }

    /// Returns the size of the entries in memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes all entries, because a snapshot from the leader replaces them.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
        self.last_loaded = self.last_committed;
    }

    pub(super) fn defer_reply(&mut self, pending: PendingReply<T>) {
        self.replies.push(pending);
    }

    /// Sends the replies for all applied entries.
    pub(super) fn send_replies(&mut self) {
        for pending in self.replies.drain(..) {
            match pending {
                PendingReply::Command(reply, applied) => reply(Ok(applied)),
                PendingReply::Change(reply, result) => reply(result),
            }
        }
    }
}

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Returns whether [`RaftCore::poll`] can apply further entries at once.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.apply_queue.has_more
    }

    /// Returns whether the queued entries can wait for the next commit, at most until the next tick. A
    /// follower then acknowledges new entries sooner, and copies and publishes its state once for several.
    fn can_delay_round(&self) -> bool {
        let (raft, queue) = (&self.raw.raft, &self.apply_queue);
        let expects_commit =
            raft.state == StateRole::Follower && raft.raft_log.committed < raft.raft_log.last_index();
        let is_short = queue.bytes < MAX_DELAYED_BYTES && queue.last_loaded == queue.last_committed;
        // raft-rs starts no election while a membership change waits.
        let is_command = |entry: &Entry| entry.entry_type == EntryType::EntryNormal as i32;
        expects_commit
            && is_short
            && queue.last_round_at == self.now
            && !self.reads.has_confirmed()
            && queue.entries.iter().all(is_command)
    }

    /// Applies committed entries until the queue is empty, the round is full, or a membership change has to
    /// wait for the disk.
    pub(super) fn apply_committed(&mut self) -> Result<(), CoreError> {
        self.apply_queue.has_more = false;
        if self.is_installing_snapshot() || self.can_delay_round() {
            return Ok(());
        }
        self.apply_queue.last_round_at = self.now;
        let mut bytes = 0;
        loop {
            self.read_missing_entries()?;
            let Some(entry) = self.apply_queue.entries.front() else { break };
            // The state machine can end the round too, if its commands have taken much work.
            if bytes >= MAX_ROUND_BYTES || self.machine.is_batch_full() {
                self.apply_queue.has_more = true;
                break;
            }
            bytes += measure_entry(entry);
            let index = entry.index;
            let changes_members = entry.entry_type != EntryType::EntryNormal as i32;
            if changes_members && index > self.pending_writes.durable_commit() {
                // A membership change is applied only after a commit index that covers it is durable.
                // Otherwise a restart could bring back an older set of members, which could elect a second
                // leader. A later round continues here.
                self.write_commit_index(index);
                break;
            }
            let Some(entry) = self.apply_queue.pop() else { break };
            self.snapshots.count_entry(&entry);
            self.apply(&entry)?;
            self.applied = index;
        }
        // Tell raft-rs about the progress.
        if self.raw.raft.raft_log.applied < self.applied {
            self.raw.advance_apply_to(self.applied);
        }
        Ok(())
    }

    /// Makes sure that a pending write contains a commit index of at least `index`. If none does, requests a
    /// write of only the hard state (term, vote and commit index).
    fn write_commit_index(&mut self, index: u64) {
        if index > self.pending_writes.requested_commit() {
            let batch = self.raw.store().batch();
            let commit = batch.hard_state.commit;
            self.push_write(PendingWrite { commit, ..PendingWrite::default() }, batch);
        }
    }

    /// Reads the next entries that were not kept in memory, if it is their turn.
    fn read_missing_entries(&mut self) -> Result<(), CoreError> {
        let Some((low, high)) = self.apply_queue.missing_range() else { return Ok(()) };
        let error = |reason| CoreError::Entry { index: low, reason };
        let fetched =
            self.raw.store().entries(low, high, MAX_ROUND_BYTES as u64, GetEntriesContext::empty(false));
        self.check_log_errors()?;
        let fetched = fetched.map_err(|source| error(source.to_string()))?;
        if fetched.first().map(|entry| entry.index) != Some(low) {
            return Err(error("it is missing in the log".to_owned()));
        }
        for entry in fetched {
            self.apply_queue.push(entry);
        }
        Ok(())
    }

    /// Applies one entry. If this replica has proposed it, also replies to the proposer or queues that reply.
    fn apply(&mut self, entry: &Entry) -> Result<(), CoreError> {
        let index = entry.index;
        let term = entry.term;
        let waiter = self.proposals.take(index, term);
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                // An empty entry changes nothing. But raft-rs also replaces a membership change with an empty
                // entry if another change is in progress. There is no new state to publish, so the proposer
                // is told at once.
                if let Some(Waiter::Change(reply)) = waiter {
                    reply(Err(ChangeError::InProgress));
                }
            }
            EntryType::EntryNormal => {
                let output = self
                    .machine
                    .apply(index, term, &entry.data)
                    .map_err(|error| CoreError::Entry { index, reason: error.to_string() })?;
                if let Some(Waiter::Command(reply)) = waiter {
                    self.apply_queue
                        .defer_reply(PendingReply::Command(reply, Applied { index, term, output }));
                }
            }
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                let result = self.apply_change(index, &decode_change(entry)?);
                if let Some(Waiter::Change(reply)) = waiter {
                    self.apply_queue.defer_reply(PendingReply::Change(reply, result));
                }
            }
        }
        Ok(())
    }
}

/// Returns the size of a queued entry in bytes.
fn measure_entry(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.data.len()
}

fn decode_change(entry: &Entry) -> Result<ConfChangeV2, CoreError> {
    let error = |reason: String| CoreError::Entry { index: entry.index, reason };
    if entry.get_entry_type() == EntryType::EntryConfChange {
        return Err(error("it is a membership change in a format that is never written".to_owned()));
    }
    ConfChangeV2::decode(entry.data.as_slice()).map_err(|source| error(source.to_string()))
}
