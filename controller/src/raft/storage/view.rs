//! The log as raft-rs sees it: the newest entries are in memory, older ones on disk.
//!
//! This view never writes. `RaftCore` changes it at once, and has the same change written to the store in the
//! background. So entries that are still being written count as present, and stay in the cache until they are
//! durable.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

use ::raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use ::raft::{Error, GetEntriesContext, RaftState, StorageError};
use protobuf_for_raft::Message as _;

use super::{Batch, LoadedLog, LogPosition, SnapshotRecord, Store, StoreError, TermRuns};

/// Log of a replica. Owned by one thread.
pub(crate) struct LogView<D> {
    store: Arc<D>,
    hard_state: HardState,
    /// Members at the snapshot with which the replica started. raft-rs only reads them at the start.
    start_conf_state: ConfState,
    snapshot: Option<SnapshotRecord>,
    /// True if the snapshot is corrupt.
    is_snapshot_damaged: bool,
    /// Position before the first entry.
    compacted: LogPosition,
    last_index: u64,
    /// Terms of all entries, also of the entries that are only on disk.
    terms: TermRuns,
    /// Newest entries, up to `last_index` without gaps.
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    cache_limit: usize,
    /// True if raft-rs wants to send a snapshot that does not exist.
    snapshot_wanted: Cell<bool>,
    /// First error of a read from the store.
    failure: RefCell<Option<StoreError>>,
}

impl<D: Store> LogView<D> {
    pub(crate) fn new(store: Arc<D>, loaded: LoadedLog, cache_limit: usize) -> Self {
        let start_conf_state =
            loaded.snapshot.as_ref().map(|record| record.conf_state.clone()).unwrap_or_default();
        let mut hard_state = loaded.hard_state;
        // raft-rs panics if the commit index does not cover the entries deleted from the start of the log.
        hard_state.commit = hard_state.commit.max(loaded.compacted.index);
        Self {
            store,
            hard_state,
            start_conf_state,
            snapshot: loaded.snapshot,
            is_snapshot_damaged: false,
            compacted: loaded.compacted,
            last_index: loaded.last_index,
            terms: TermRuns::new(loaded.terms),
            cached_bytes: loaded.tail.iter().map(Entry::encoded_len).sum(),
            cache: loaded.tail.into(),
            cache_limit,
            snapshot_wanted: Cell::new(false),
            failure: RefCell::default(),
        }
    }

    pub(crate) fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(crate) fn snapshot_record(&self) -> Option<&SnapshotRecord> {
        self.snapshot.as_ref()
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |record| record.index)
    }

    /// Returns the first error of a read from the store. Results that raft-rs got after it are invalid.
    pub(crate) fn take_failure(&self) -> Option<StoreError> {
        self.failure.take()
    }

    /// Returns whether raft-rs has requested a missing snapshot since the last call.
    pub(crate) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    /// Returns a batch with only the current hard state.
    pub(crate) fn batch(&self) -> Batch {
        Batch { hard_state: self.hard_state.clone(), ..Batch::default() }
    }

    /// Appends entries and removes the entries that they replace.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        self.terms.truncate(first);
        while self.cache.back().is_some_and(|entry| entry.index >= first) {
            self.pop(VecDeque::pop_back);
        }
        for entry in entries {
            self.terms.push(entry.index, entry.term);
            self.last_index = entry.index;
            self.cached_bytes += entry.encoded_len();
            self.cache.push_back(entry);
        }
    }

    /// Restarts the log after a snapshot from the leader.
    pub(crate) fn install(&mut self, record: SnapshotRecord) {
        self.cache.clear();
        self.cached_bytes = 0;
        self.terms.clear();
        self.compacted = LogPosition { index: record.index, term: record.term };
        self.last_index = record.index;
        self.snapshot = Some(record);
        self.is_snapshot_damaged = false;
    }

    /// Marks the snapshot with this id as corrupt. Returns whether it is the current one and was not marked
    /// before.
    pub(crate) fn mark_snapshot_damaged(&mut self, snapshot_id: u64) -> bool {
        let is_current = self.snapshot.as_ref().is_some_and(|record| record.snapshot_id == snapshot_id);
        if !is_current || self.is_snapshot_damaged {
            return false;
        }
        self.is_snapshot_damaged = true;
        true
    }

    /// Returns whether a new snapshot at `index` would be newer than the current one, or replace a corrupt
    /// one.
    pub(crate) fn needs_snapshot_at(&self, index: u64) -> bool {
        let current = self.snapshot_index();
        index > current || (self.is_snapshot_damaged && index == current)
    }

    /// Sets a snapshot that this replica has created, and removes the entries before `keep_from`. Returns the
    /// position of the last removed entry, or `None` if no entry was removed.
    pub(crate) fn compact(&mut self, record: SnapshotRecord, keep_from: u64) -> Option<LogPosition> {
        debug_assert!(record.index <= self.last_index);
        self.snapshot = Some(record);
        self.is_snapshot_damaged = false;
        let index = keep_from.saturating_sub(1);
        if index <= self.compacted.index {
            return None;
        }
        let term = self.terms.get(index)?;
        self.compacted = LogPosition { index, term };
        self.terms.compact(index);
        while self.cache.front().is_some_and(|entry| entry.index <= index) {
            self.pop(VecDeque::pop_front);
        }
        Some(self.compacted)
    }

    /// Shrinks the cache to its limit, oldest entries first. Entries from the index `first_undurable` on are
    /// kept, because they are not on the disk yet.
    pub(crate) fn evict(&mut self, first_undurable: u64) {
        while self.cached_bytes > self.cache_limit
            && self.cache.front().is_some_and(|entry| entry.index < first_undurable)
        {
            self.pop(VecDeque::pop_front);
        }
    }

    /// Removes a cached entry with `pop`, which is `VecDeque::pop_front` or `VecDeque::pop_back`.
    fn pop(&mut self, pop: impl FnOnce(&mut VecDeque<Entry>) -> Option<Entry>) {
        if let Some(entry) = pop(&mut self.cache) {
            self.cached_bytes -= entry.encoded_len();
        }
    }

    /// Returns the index of the first cached entry, or the next log index if the cache is empty.
    fn cache_start(&self) -> u64 {
        self.cache.front().map_or(self.last_index + 1, |entry| entry.index)
    }
}

impl<D: Store> ::raft::Storage for LogView<D> {
    fn initial_state(&self) -> ::raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.start_conf_state.clone()))
    }

    /// Returns the entries from `low` up to but not including `high`, limited to about `max_size` bytes. The
    /// older ones are read from the store, and the newer ones from the cache.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> ::raft::Result<Vec<Entry>> {
        if low <= self.compacted.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last_index + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        let cache_start = self.cache_start();
        let mut entries = Vec::new();
        let mut bytes = 0;
        if low < cache_start {
            let until = high.min(cache_start);
            entries = match self.store.entries(low, until, limit) {
                Ok(entries) => entries,
                Err(error) => {
                    // The caller of raft-rs gets the error from `take_failure`, and stops the replica. Until
                    // then, raft-rs needs a result on which it does not panic: "try later" if it can wait for
                    // the entries, and otherwise an empty list.
                    self.failure.borrow_mut().get_or_insert(error);
                    return if context.can_async() {
                        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
                    } else {
                        Ok(Vec::new())
                    };
                }
            };
            // The store returns fewer entries if they exceed the limit. Cached entries must not follow then,
            // or there would be a gap.
            if (entries.len() as u64) < until - low {
                return Ok(entries);
            }
            bytes = entries.iter().map(|entry| entry.encoded_len() as u64).sum();
        }
        for index in low.max(cache_start)..high {
            let entry = &self.cache[(index - cache_start) as usize];
            bytes += entry.encoded_len() as u64;
            if bytes > limit && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> ::raft::Result<u64> {
        if index == self.compacted.index {
            return Ok(self.compacted.term);
        }
        if index < self.compacted.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.last_index {
            return Err(Error::Store(StorageError::Unavailable));
        }
        self.terms.get(index).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> ::raft::Result<u64> {
        Ok(self.compacted.index + 1)
    }

    fn last_index(&self) -> ::raft::Result<u64> {
        Ok(self.last_index)
    }

    /// Returns the description of a snapshot for the member `to`. Its `data` is only the id under which the
    /// store keeps the snapshot, because the bytes stay on disk.
    ///
    /// If the stored snapshot is not usable, raft-rs is told to try later, and `take_snapshot_wanted` makes
    /// the core create a new one.
    fn snapshot(&self, request_index: u64, to: u64) -> ::raft::Result<Snapshot> {
        let is_usable = |record: &&SnapshotRecord| {
            let members = &record.conf_state;
            // A replica ignores snapshots in which it is not a member, so `to` must be in one of these sets.
            let member_sets = [&members.voters, &members.learners, &members.voters_outgoing];
            !self.is_snapshot_damaged
                && record.index >= request_index
                && member_sets.iter().any(|set| set.contains(&to))
        };
        let Some(record) = self.snapshot.as_ref().filter(is_usable) else {
            self.snapshot_wanted.set(true);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        Ok(Snapshot {
            data: record.snapshot_id.to_le_bytes().to_vec(),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(record.conf_state.clone()),
                index: record.index,
                term: record.term,
            }),
        })
    }
}
