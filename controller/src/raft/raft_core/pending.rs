//! Tracks the writes to the Raft log that are not durable yet, with the actions that wait for them.

use std::collections::VecDeque;

use ::raft::eraftpb::Message;

use crate::raft::storage::SnapshotRecord;

/// Pending write.
#[derive(Debug, Default)]
pub(super) struct PendingWrite {
    /// Consecutive number, which `PendingWrites::push` assigns.
    pub(super) id: u64,
    /// Tick at which the write was requested.
    pub(super) requested_at: u64,
    /// Number of the newest `Ready` that the write covers. A `Ready` is a batch of output of raft-rs, which
    /// has to be confirmed to raft-rs once it is durable.
    pub(super) ready: Option<u64>,
    /// Commit index that becomes durable with the write.
    pub(super) commit: u64,
    /// True if the write contains a new term or vote.
    pub(super) new_term: bool,
    /// Index of the first entry in the write.
    pub(super) first_entry: Option<u64>,
    /// Snapshot from the leader that the write installs.
    pub(super) install: Option<SnapshotRecord>,
    /// Messages to send when the write is durable.
    pub(super) messages: Vec<Message>,
}

/// Queue of pending writes.
#[derive(Debug)]
pub(super) struct PendingWrites {
    queue: VecDeque<PendingWrite>,
    next_id: u64,
    durable_commit: u64,
    requested_commit: u64,
}

impl PendingWrites {
    pub(super) fn new(durable_commit: u64) -> Self {
        Self { queue: VecDeque::new(), next_id: 1, durable_commit, requested_commit: durable_commit }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues a write under the next id, and returns that id.
    pub(super) fn push(&mut self, write: PendingWrite) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.requested_commit = self.requested_commit.max(write.commit);
        self.queue.push_back(PendingWrite { id, ..write });
        id
    }

    /// Returns the newest pending write.
    pub(super) fn last(&mut self) -> Option<&mut PendingWrite> {
        self.queue.back_mut()
    }

    /// Removes the oldest write, if its number is at most `id`. The caller repeats this until it returns
    /// `None`, because the disk confirms all writes up to `id` at once.
    pub(super) fn finish(&mut self, id: u64) -> Option<PendingWrite> {
        if self.queue.front()?.id > id {
            return None;
        }
        let write = self.queue.pop_front()?;
        self.durable_commit = self.durable_commit.max(write.commit);
        Some(write)
    }

    /// Returns the tick at which the oldest pending write was requested.
    pub(super) fn find_oldest_tick(&self) -> Option<u64> {
        self.queue.front().map(|write| write.requested_at)
    }

    /// Returns whether a new term or vote is not durable yet.
    pub(super) fn has_new_term(&self) -> bool {
        self.queue.iter().any(|write| write.new_term)
    }

    /// Returns whether a snapshot from the leader is not durable yet.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.queue.iter().any(|write| write.install.is_some())
    }

    /// Returns the lowest index of an entry that is not durable yet, or `u64::MAX` if all are durable.
    pub(super) fn first_undurable_index(&self) -> u64 {
        self.queue.iter().filter_map(|write| write.first_entry).min().unwrap_or(u64::MAX)
    }

    /// Returns the commit index that is durable.
    pub(super) fn durable_commit(&self) -> u64 {
        self.durable_commit
    }

    /// Returns the commit index that is durable once all pending writes are.
    pub(super) fn requested_commit(&self) -> u64 {
        self.requested_commit
    }
}
