//! Reads the log of a stopped replica (`wharf-controller inspect`), or replaces it with a new log with one
//! member, to recover a cluster that has lost most of its replicas or to restore a backup.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use ::raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, HardState};
use protobuf_for_raft::Message as _;

use super::state_machine::{MemberChange, MemberChangeKind};
use super::storage::{
    Batch, LoadedLog, LogPosition, LogStore, Store, StoreError, read_snapshot, write_snapshot,
};

/// Size of the entries that are read at once, in bytes.
const READ_BYTES: u64 = 4 << 20;
/// A recovery raises the term at least to the next multiple of this, because lost replicas may have seen
/// newer terms. No cluster holds that many elections between two recoveries.
const TERM_STEP: u64 = 1 << 32;
/// Upper bound of the number of elections in a millisecond.
const MAX_TERMS_PER_MILLISECOND: u64 = 1 << 10;
/// Time before which no cluster existed: 2026-01-01T00:00:00Z, in milliseconds since the epoch.
const EARLIEST_TIME: u64 = 1_767_225_600_000;

/// Part of a log, passed to a visitor in order.
pub enum LogItem<'a> {
    /// Newest snapshot, if there is one. Always the first item.
    Snapshot(&'a mut dyn Read),
    /// Log entry with a command.
    Command {
        /// Log index.
        index: u64,
        /// Encoded command.
        bytes: &'a [u8],
    },
}

/// Contents of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryContent {
    /// Encoded command.
    Command(Vec<u8>),
    /// Changes of the members.
    Members(Vec<MemberChange>),
    /// Empty entry. Every new leader appends one.
    Empty,
}

/// Log of a stopped replica.
#[derive(Debug)]
pub struct OfflineLog<'a> {
    store: &'a LogStore,
    loaded: LoadedLog,
}

/// Members at the end of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogMembers {
    /// Ids of the voters.
    pub voters: BTreeSet<u64>,
    /// Ids of the learners.
    pub learners: BTreeSet<u64>,
}

impl<'a> OfflineLog<'a> {
    /// Opens and verifies a log. The open [`LogStore`] prevents other processes from using it.
    ///
    /// # Errors
    /// When the log is empty or corrupt, or cannot be read.
    pub fn open(store: &'a LogStore) -> Result<Self, StoreError> {
        // No entries have to be cached in memory.
        Ok(OfflineLog { store, loaded: store.load(0)? })
    }

    /// Returns the id of the replica that owns the log.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.loaded.id
    }

    /// Returns the newest term that the replica has seen.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.loaded.hard_state.term
    }

    /// Returns the last log index that the replica knew to be committed. Compacted entries are always
    /// committed.
    #[must_use]
    pub fn commit(&self) -> u64 {
        self.loaded.hard_state.commit.max(self.loaded.compacted.index)
    }

    /// Returns the log index of the newest snapshot, if there is one.
    #[must_use]
    pub fn snapshot_index(&self) -> Option<u64> {
        self.loaded.snapshot.as_ref().map(|record| record.index)
    }

    /// Returns the first log index. It is higher than the last one if the log has no entries.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.loaded.compacted.index + 1
    }

    /// Returns the last log index.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.loaded.last_index
    }

    /// Passes all items of the log to `visit`, including entries that may not be committed. Returns the
    /// members at its end.
    ///
    /// # Errors
    /// When the log cannot be read, or `visit` fails.
    pub fn read<E: From<StoreError>>(
        &self,
        mut visit: impl FnMut(LogItem<'_>) -> Result<(), E>,
    ) -> Result<LogMembers, E> {
        let mut members = LogMembers::default();
        let mut next = 1;
        if let Some(record) = &self.loaded.snapshot {
            members = LogMembers::from_conf_state(&record.conf_state);
            read_snapshot(self.store, record, |from| visit(LogItem::Snapshot(from)))??;
            next = record.index + 1;
        }
        self.read_entries(next, self.last(), |index, _, content| match content {
            EntryContent::Command(bytes) => visit(LogItem::Command { index, bytes: &bytes }),
            EntryContent::Members(changes) => {
                members.apply(&changes);
                Ok(())
            }
            EntryContent::Empty => Ok(()),
        })?;
        Ok(members)
    }

    /// Passes index, term and contents of the entries from `first` to `last` to `visit`. Ignores indexes
    /// outside the log.
    ///
    /// # Errors
    /// When the log cannot be read, or `visit` fails.
    pub fn read_entries<E: From<StoreError>>(
        &self,
        first: u64,
        last: u64,
        mut visit: impl FnMut(u64, u64, EntryContent) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut next = first.max(self.first());
        let last = last.min(self.last());
        while next <= last {
            // The store returns about `READ_BYTES` at a time. Its upper bound is exclusive.
            for entry in self.store.entries(next, last + 1, READ_BYTES)? {
                next = entry.index + 1;
                visit(entry.index, entry.term, decode_content(entry)?)?;
            }
        }
        Ok(())
    }

    /// Replaces the log atomically with one that starts in `term` with the snapshot that `state` writes. This
    /// replica is the only member in the new log.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn replace_with(
        self,
        term: u64,
        state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<LogPosition, StoreError> {
        // The new state differs from the state at the end of the old log, so it gets an index of its own.
        let position = LogPosition { index: self.last() + 1, term };
        replace_log(self.store, self.id(), position, state)?;
        Ok(position)
    }
}

impl LogMembers {
    fn from_conf_state(members: &ConfState) -> Self {
        // `learners_next` are voters that become learners at the end of a joint change.
        LogMembers {
            voters: members.voters.iter().copied().collect(),
            learners: members.learners.iter().chain(&members.learners_next).copied().collect(),
        }
    }

    /// Applies membership changes. A change that uses joint consensus is treated as complete at once.
    fn apply(&mut self, changes: &[MemberChange]) {
        for change in changes {
            self.voters.remove(&change.id);
            self.learners.remove(&change.id);
            match change.kind {
                MemberChangeKind::Voter => {
                    self.voters.insert(change.id);
                }
                MemberChangeKind::Learner => {
                    self.learners.insert(change.id);
                }
                MemberChangeKind::Removed => {}
            }
        }
    }
}

fn decode_content(entry: Entry) -> Result<EntryContent, StoreError> {
    match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => Ok(EntryContent::Empty),
        EntryType::EntryNormal => Ok(EntryContent::Command(entry.data)),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            let change = ConfChangeV2::decode(entry.data.as_slice()).map_err(|_| {
                StoreError::Corrupted(format!("entry {} is not a membership change", entry.index))
            })?;
            Ok(EntryContent::Members(MemberChange::list(&change)))
        }
    }
}

/// Replaces the contents of a store atomically with a log for replica `id` as the only member. It starts at
/// `at` with the snapshot that `state` writes.
///
/// # Errors
/// When the store cannot be written.
pub fn replace_log(
    store: &LogStore,
    id: u64,
    at: LogPosition,
    state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), StoreError> {
    let sole_member = ConfState { voters: vec![id], ..ConfState::default() };
    let record = write_snapshot(store, at, sole_member, state)?;
    let batch = Batch {
        hard_state: HardState { term: at.term, commit: at.index, ..HardState::default() },
        snapshot: Some(record),
        compact: Some(at),
        reset: true,
        entries: Vec::new(),
    };
    store.replace(id, &batch)
}

/// Returns a term for a recovered log that is higher than any term that another replica can have reached.
/// `term` is the newest known term, and `now` the time in milliseconds since the epoch.
///
/// The result is the higher of two values:
///
/// * the next multiple of `TERM_STEP`, which exceeds the terms that lost replicas have reached by elections;
/// * a term derived from the time, so that a second recovery from the same old log gets a higher term than
///   the first.
#[must_use]
pub fn choose_recovery_term(term: u64, now: u64) -> u64 {
    let next_step = (term / TERM_STEP + 1).saturating_mul(TERM_STEP);
    let term_from_time = now.saturating_sub(EARLIEST_TIME).saturating_mul(MAX_TERMS_PER_MILLISECOND);
    next_step.max(term_from_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recovery_term_is_higher_than_any_earlier_term() {
        assert_eq!(choose_recovery_term(7, 0), TERM_STEP);
        assert_eq!(choose_recovery_term(TERM_STEP, 0), 2 * TERM_STEP);
        let day = 24 * 3600 * 1000;
        let first = choose_recovery_term(7, EARLIEST_TIME + day);
        let second = choose_recovery_term(7, EARLIEST_TIME + day + 1);
        // A recovery one millisecond later gets a much higher term.
        assert!(first > TERM_STEP && second > first + 1000);
        // The term also increases if the clock was set back.
        assert!(choose_recovery_term(first, EARLIEST_TIME) > first);
        assert!(choose_recovery_term(u64::MAX, u64::MAX) > 0);
    }
}
