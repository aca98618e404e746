//! Reads the Raft log from its database at start, and verifies all checksums and the order of the entries.
//!
//! The database has a table of `entries` by log index, and a table of `records`: single values by name, such
//! as the hard state (term, vote and commit index).

use std::collections::VecDeque;

use redb::ReadableTable;

use super::redb_store::{COMPACTED, HARD_STATE, ID, SNAPSHOT, database_error};
use super::{LoadedLog, LogPosition, SnapshotRecord, StoreError, TermRuns, codec};

fn read_record(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(value) = records.get(name).map_err(database_error)? else { return Ok(None) };
    codec::decode_record(name, value.value()).map(|payload| Some(payload.to_vec()))
}

/// Reads a record that contains a number.
pub(super) fn read_number(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<u64>, StoreError> {
    let Some(payload) = read_record(records, name)? else { return Ok(None) };
    let bytes = payload.as_slice().try_into();
    let bytes = bytes.map_err(|_| StoreError::Corrupted(format!("the record `{name}` is not a number")))?;
    Ok(Some(u64::from_le_bytes(bytes)))
}

/// Reads the description of the newest snapshot.
pub(super) fn read_snapshot_record(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Option<SnapshotRecord>, StoreError> {
    read_record(records, SNAPSHOT)?.map(|payload| codec::decode_snapshot(&payload)).transpose()
}

/// Reads everything except the incarnation (the number of starts), which the caller reads and increments.
pub(super) fn load(
    records: &impl ReadableTable<&'static str, &'static [u8]>,
    entries: &impl ReadableTable<u64, &'static [u8]>,
    cache_bytes: usize,
) -> Result<LoadedLog, StoreError> {
    let id = read_number(records, ID)?.ok_or(StoreError::Empty)?;
    let hard_state =
        read_record(records, HARD_STATE)?.ok_or_else(|| corruption_error("the hard state is missing"))?;
    let hard_state = codec::decode_hard_state(&hard_state)?;
    let snapshot = read_snapshot_record(records)?;
    // Position of the last entry that was deleted, because a snapshot contains its effect.
    let compacted = read_record(records, COMPACTED)?
        .map(|payload| codec::decode_position(&payload))
        .transpose()?
        .unwrap_or_default();

    let mut log = Scan::new(compacted, cache_bytes);
    for row in entries.iter().map_err(database_error)? {
        let (index, value) = row.map_err(database_error)?;
        log.push(index.value(), value.value())?;
    }
    let snapshot_end = snapshot.as_ref().map_or(0, |record| record.index);
    if snapshot_end < compacted.index {
        return Err(corruption_error("the log starts after the snapshot ends"));
    }
    if snapshot_end > log.last.index {
        return Err(corruption_error("the log ends before the snapshot does"));
    }
    if hard_state.commit > log.last.index {
        return Err(corruption_error("committed entries are missing"));
    }
    if hard_state.term < log.last.term {
        return Err(corruption_error("an entry is newer than the last known term"));
    }
    Ok(LoadedLog {
        id,
        incarnation: 0,
        hard_state,
        snapshot,
        compacted,
        terms: log.terms.iter().collect(),
        last_index: log.last.index,
        tail: log.tail.into_iter().map(|(entry, _)| entry).collect(),
    })
}

/// State of the pass that checks all entries in their order. It keeps the newest entries, up to
/// `cache_bytes`, for the cache of the replica.
struct Scan {
    /// Position of the last entry that was checked.
    last: LogPosition,
    /// Terms of all entries.
    terms: TermRuns,
    /// Newest entries, each with its stored size in bytes.
    tail: VecDeque<(::raft::eraftpb::Entry, usize)>,
    tail_bytes: usize,
    cache_bytes: usize,
}

impl Scan {
    fn new(start: LogPosition, cache_bytes: usize) -> Self {
        Self { last: start, terms: TermRuns::default(), tail: VecDeque::new(), tail_bytes: 0, cache_bytes }
    }

    fn push(&mut self, index: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let entry = codec::decode_entry(index, bytes)?;
        if index != self.last.index + 1 {
            return Err(corruption_error(&format!("entry {} is missing", self.last.index + 1)));
        }
        if entry.term < self.last.term {
            return Err(corruption_error(&format!("entry {index} has an older term than the one before it")));
        }
        self.last = LogPosition { index, term: entry.term };
        self.terms.push(index, entry.term);
        self.tail_bytes += bytes.len();
        self.tail.push_back((entry, bytes.len()));
        while self.tail_bytes > self.cache_bytes {
            let Some((_, size)) = self.tail.pop_front() else { break };
            self.tail_bytes -= size;
        }
        Ok(())
    }
}

fn corruption_error(what: &str) -> StoreError {
    StoreError::Corrupted(what.to_owned())
}
