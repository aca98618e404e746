//! Raft log in memory. As in the real store, a transaction is applied completely or not at all, and data that
//! is not durable is lost in a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use wharf_controller::raft::storage::{
    Batch, EncodedEntry, LoadedLog, LogPosition, SnapshotRecord, SnapshotSource, decode_entry,
};
use wharf_controller::raft::{DiskSpace, Entry, HardState, Store, StoreError};

#[derive(Default)]
struct Contents {
    /// Raft id of the replica, or `None` before the log is initialized.
    id: Option<u64>,
    /// Number of times that the log was loaded. Replicas use it for ids that stay unique when they are
    /// restarted.
    incarnation: u64,
    hard_state: HardState,
    snapshot: Option<SnapshotRecord>,
    /// Position of the last entry that compaction has removed.
    compacted: LogPosition,
    /// Entries after this position, by log index.
    entries: BTreeMap<u64, EncodedEntry>,
    /// Chunks of snapshots, by id and sequence number. Each snapshot has an id of its own.
    chunks: BTreeMap<(u64, u32), Arc<Vec<u8>>>,
    /// Id of the newest snapshot, or 0 before the first one.
    last_snapshot_id: u64,
}

impl Contents {
    fn apply(&mut self, batch: &Batch) {
        if let Some(record) = &batch.snapshot
            && let Some(old) = self.snapshot.replace(record.clone())
        {
            self.chunks.retain(|(snapshot_id, _), _| *snapshot_id != old.snapshot_id);
        }
        if let Some(position) = batch.compact {
            // With `reset`, all existing entries are deleted, and the log starts after this position.
            self.compacted = position;
            self.entries.retain(|index, _| !batch.reset && *index > position.index);
        }
        // New entries replace all entries from their first index on.
        if let Some(first) = batch.entries.first() {
            self.entries.retain(|index, _| *index < first.index);
            self.entries.extend(batch.entries.iter().map(|entry| (entry.index, entry.clone())));
        }
        self.hard_state = batch.hard_state.clone();
    }
}

/// Log of one replica. It outlives the replica's process.
#[derive(Default)]
pub struct MemStore(Mutex<Contents>);

impl MemStore {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a crash: only the chunks of the snapshot that the log refers to survive.
    pub fn crash(&self) {
        let mut contents = self.contents();
        // No snapshot has the id 0.
        let durable = contents.snapshot.as_ref().map_or(0, |record| record.snapshot_id);
        contents.chunks.retain(|(snapshot_id, _), _| *snapshot_id == durable);
    }

    /// Returns the number of entries in the log.
    #[must_use]
    pub fn log_len(&self) -> usize {
        self.contents().entries.len()
    }

    /// Returns the latest snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotRecord> {
        self.contents().snapshot.clone()
    }

    /// Removes the chunks of the latest snapshot, as a disk error would.
    pub fn damage_snapshot(&self) {
        let mut contents = self.contents();
        let latest = contents.snapshot.as_ref().map(|record| record.snapshot_id);
        contents.chunks.retain(|(snapshot_id, _), _| Some(*snapshot_id) != latest);
    }

    /// Returns the number of snapshots with stored chunks, including incomplete ones.
    #[must_use]
    pub fn count_snapshots(&self) -> usize {
        self.contents().chunks.keys().map(|(snapshot_id, _)| snapshot_id).collect::<BTreeSet<_>>().len()
    }

    /// Returns the durable term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.contents().hard_state.term
    }
}

impl Store for MemStore {
    fn initialize(&self, id: u64, batch: &Batch) -> Result<(), StoreError> {
        let mut contents = self.contents();
        if let Some(owner) = contents.id {
            return Err(StoreError::NotEmpty(owner));
        }
        contents.id = Some(id);
        contents.apply(batch);
        Ok(())
    }

    fn load(&self, cache_bytes: usize) -> Result<LoadedLog, StoreError> {
        let mut contents = self.contents();
        let id = contents.id.ok_or(StoreError::Empty)?;
        contents.incarnation += 1;
        // `terms` has the first index of each term, and `tail` the decoded entries.
        let mut terms = Vec::new();
        let mut tail = Vec::new();
        let mut last = contents.compacted;
        for entry in contents.entries.values() {
            if entry.index != last.index + 1 || entry.term < last.term {
                return Err(StoreError::Corrupted(format!("entry {} follows {}", entry.index, last.index)));
            }
            if entry.term != last.term || terms.is_empty() {
                terms.push((entry.index, entry.term));
            }
            last = LogPosition { index: entry.index, term: entry.term };
            tail.push(decode_entry(entry.index, &entry.bytes)?);
        }
        if contents.hard_state.commit > last.index || contents.hard_state.term < last.term {
            return Err(StoreError::Corrupted("the hard state does not match the log".to_owned()));
        }
        let mut bytes = 0;
        let sizes = contents.entries.values().rev().map(|entry| entry.bytes.len());
        let cached = sizes.take_while(|size| {
            bytes += size;
            bytes <= cache_bytes
        });
        // Keeps only the newest entries that fit into the cache.
        tail.drain(..tail.len() - cached.count());
        Ok(LoadedLog {
            id,
            incarnation: contents.incarnation,
            hard_state: contents.hard_state.clone(),
            snapshot: contents.snapshot.clone(),
            compacted: contents.compacted,
            terms,
            last_index: last.index,
            tail,
        })
    }

    fn persist(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let mut contents = self.contents();
        batches.iter().for_each(|batch| contents.apply(batch));
        Ok(())
    }

    /// Every write to memory is as quick as a small write to a disk, which the replica's main thread may do
    /// itself instead of its writer thread.
    fn is_small_append(&self, _batch: &Batch) -> bool {
        true
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let contents = self.contents();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in low..high {
            let entry = contents.entries.get(&index).ok_or(StoreError::Missing(format!("entry {index}")))?;
            bytes += entry.bytes.len() as u64;
            // The first entry is always returned, even if it is too long.
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(decode_entry(index, &entry.bytes)?);
        }
        Ok(entries)
    }

    fn allocate_snapshot_id(&self) -> u64 {
        let mut contents = self.contents();
        contents.last_snapshot_id += 1;
        contents.last_snapshot_id
    }

    fn write_chunk(&self, snapshot_id: u64, sequence: u32, data: &[u8]) -> Result<(), StoreError> {
        self.contents().chunks.insert((snapshot_id, sequence), Arc::new(data.to_vec()));
        Ok(())
    }

    fn open_snapshot(&self, snapshot_id: u64) -> Result<Box<dyn SnapshotSource>, StoreError> {
        let contents = self.contents();
        let chunks = contents.chunks.range((snapshot_id, 0)..=(snapshot_id, u32::MAX));
        Ok(Box::new(SnapshotChunks(chunks.map(|(key, chunk)| (key.1, chunk.clone())).collect())))
    }

    fn discard_snapshot(&self, snapshot_id: u64) -> Result<(), StoreError> {
        self.contents().chunks.retain(|(other, _), _| *other != snapshot_id);
        Ok(())
    }

    /// Reports no limit, because the store does not fill up.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }
}

/// Snapshot that stays readable after a newer one has replaced it.
struct SnapshotChunks(BTreeMap<u32, Arc<Vec<u8>>>);

impl SnapshotSource for SnapshotChunks {
    fn chunk(&self, sequence: u32) -> Result<Vec<u8>, StoreError> {
        let chunk = self.0.get(&sequence).ok_or(StoreError::Missing(format!("chunk {sequence}")))?;
        Ok(chunk.to_vec())
    }
}
