//! Journal at the start of the Raft log's file, which makes small changes durable before the database has
//! them.
//!
//! To commit one small entry, the `redb` database writes nine separate pages. The journal appends a single
//! record instead, which is faster. When a record no longer fits, one transaction stores the content of all
//! records in the database, and the journal is filled again from its start. The same happens when the log is
//! opened.
//!
//! Each such filling of the journal is an *epoch*. The database stores the number of the current epoch, and
//! each record has the number of its own. Records of older epochs are ignored, so they need not be erased.
//!
//! ```text
//! file:     MAGIC, zeros up to 4 KiB | records, up to 256 KiB | database
//! record:   crc32 u32 | payload length u32 | epoch u64 | sequence u64 | payload | padding to 8 bytes
//! payload:  hard state, then for each batch: number of entries u32, and index, term and bytes of each entry
//! ```
//!
//! Numbers are little endian. The checksum covers the rest of the header and the payload.

use std::io;
use std::ops::{Bound, Range};
use std::sync::Arc;

use redb::{BackendError, StorageBackend};

use super::{Batch, EncodedEntry, StoreError, codec};

/// Size of the journal in bytes. In the file, the database follows the journal.
pub(super) const JOURNAL_BYTES: u64 = 256 << 10;
/// Offset of the first record.
const FIRST_RECORD_OFFSET: u64 = 4 << 10;
/// First bytes of a file with a journal.
const MAGIC: &[u8; 8] = b"wharflog";
/// Largest record in bytes. Writing a larger record to the journal and later to the database would cost more
/// than the journal saves.
const MAX_RECORD_BYTES: usize = 64 << 10;
/// Size of a record's header: checksum, payload length, epoch and sequence number.
const HEADER_BYTES: usize = 4 + 4 + 8 + 8;
/// Alignment of records in bytes.
const RECORD_ALIGNMENT: usize = 8;

/// File that is shared by the journal and the database.
pub(super) type SharedFile = Arc<dyn StorageBackend>;

/// Returns whether the file has a journal. Creates one in an empty file. Logs of earlier versions have none.
pub(super) fn detect_or_create(file: &SharedFile) -> io::Result<bool> {
    if file.len()? == 0 {
        let mut area = vec![0; usize::try_from(JOURNAL_BYTES).unwrap_or_default()];
        area[..MAGIC.len()].copy_from_slice(MAGIC);
        // Write the area instead of only reserving it, because overwriting a block is cheaper than allocating
        // one.
        file.set_len(JOURNAL_BYTES)?;
        file.write(0, &area)?;
        file.sync_data()?;
        return Ok(true);
    }
    if file.len()? < JOURNAL_BYTES {
        return Ok(false);
    }
    let mut magic = [0; MAGIC.len()];
    file.read(0, &mut magic)?;
    Ok(magic == *MAGIC)
}

/// Reads the batches (atomic changes of the log) of an epoch, which the database does not have yet.
pub(super) fn read(file: &SharedFile, epoch: u64) -> Result<Vec<Batch>, StoreError> {
    let mut area = vec![0; usize::try_from(JOURNAL_BYTES - FIRST_RECORD_OFFSET).unwrap_or_default()];
    file.read(FIRST_RECORD_OFFSET, &mut area)
        .map_err(|error| StoreError::Database(Box::new(error.into())))?;
    let mut batches = Vec::new();
    let mut at = 0;
    let mut sequence = 0;
    while let Some(record) = Record::read_at(&area, at, epoch).filter(|record| record.sequence == sequence) {
        let damaged = || StoreError::Corrupted(format!("record {sequence} of the journal cannot be decoded"));
        batches.extend(decode(record.payload).ok_or_else(damaged)?);
        at += record_size(record.payload.len());
        sequence += 1;
    }
    // There is no valid record with the number `sequence`. Either it was never written, or a crash has torn
    // it before it was acknowledged; both are harmless. But if a later record of this epoch exists, the
    // record was complete once, and the disk has corrupted it. Its length cannot be trusted, so the search
    // tries each aligned offset.
    let offsets = list_used_blocks(&area, at).flat_map(|block| block.step_by(RECORD_ALIGNMENT));
    let mut later_records = offsets.filter_map(|offset| Record::read_at(&area, offset, epoch));
    if later_records.any(|record| record.sequence > sequence) {
        return Err(StoreError::Corrupted(format!("record {sequence} of the journal has a wrong checksum")));
    }
    Ok(batches)
}

/// Divides the area after `start` into blocks of 4 KiB, and returns the ranges of the blocks that are not all
/// zeros.
///
/// No record can begin in the other blocks, because the length in its first bytes is not 0. Skipping them
/// saves time, because most of the journal was usually never written.
fn list_used_blocks(area: &[u8], start: usize) -> impl Iterator<Item = Range<usize>> {
    static ZEROS: [u8; 4096] = [0; 4096];
    let block_starts = (start..area.len()).step_by(ZEROS.len());
    let blocks = block_starts.map(|block_start| block_start..area.len().min(block_start + ZEROS.len()));
    blocks.filter(|block| area.get(block.clone()) != ZEROS.get(..block.len()))
}

/// Journal of an open log.
#[derive(Debug)]
pub(super) struct Journal {
    file: SharedFile,
    /// Offset of the end of the journal, or 0 without a journal.
    end: u64,
    /// Increases whenever the journal is emptied. Each record contains it.
    epoch: u64,
    /// Number of the next record in this epoch, from 0.
    sequence: u64,
    /// Offset of the next record.
    next_offset: u64,
    /// Batches that the database does not have yet.
    batches: Vec<Batch>,
}

impl Journal {
    /// Creates an empty journal. If `exists` is false, the file has no journal, and no record ever fits.
    pub(super) fn new(file: SharedFile, exists: bool, epoch: u64) -> Self {
        let end = if exists { JOURNAL_BYTES } else { 0 };
        Self { file, end, epoch, sequence: 0, next_offset: FIRST_RECORD_OFFSET, batches: Vec::new() }
    }

    /// Returns the batches that the database does not have yet.
    pub(super) fn batches(&self) -> &[Batch] {
        &self.batches
    }

    pub(super) fn next_epoch(&self) -> u64 {
        self.epoch + 1
    }

    /// Starts a new epoch after the database has stored all batches.
    pub(super) fn start_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.sequence = 0;
        self.next_offset = FIRST_RECORD_OFFSET;
        self.batches.clear();
    }

    /// Returns whether these batches fit into one more record and contain no snapshot.
    pub(super) fn can_append(&self, batches: &[Batch]) -> bool {
        let bytes = batches.iter().map(encoded_len).sum::<usize>() + MAX_HARD_STATE_BYTES;
        bytes <= MAX_RECORD_BYTES
            && self.next_offset + record_size(bytes) as u64 <= self.end
            && batches.iter().all(Batch::has_no_snapshot)
    }

    /// Writes batches durably. Call this only if [`Journal::can_append`] returns true for them.
    pub(super) fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        let record = encode(batches, self.epoch, self.sequence);
        self.file.write(self.next_offset, &record)?;
        self.file.sync_data()?;
        self.next_offset += record.len() as u64;
        self.sequence += 1;
        self.batches.extend_from_slice(batches);
        Ok(())
    }
}

/// Upper bound of the size of an encoded hard state.
const MAX_HARD_STATE_BYTES: usize = 64;

/// Returns the size of an encoded batch: the number of entries (4 bytes), then index, term and length (20
/// bytes) and contents of each.
fn encoded_len(batch: &Batch) -> usize {
    4 + batch.entries.iter().map(|entry| 20 + entry.bytes.len()).sum::<usize>()
}

/// Returns the size of a record with this payload, including header and padding.
fn record_size(payload_size: usize) -> usize {
    (HEADER_BYTES + payload_size).next_multiple_of(RECORD_ALIGNMENT)
}

/// Encodes a record with padding. It contains only the hard state of the last batch, because that replaces
/// the hard states of the earlier batches.
fn encode(batches: &[Batch], epoch: u64, sequence: u64) -> Vec<u8> {
    let hard_state =
        batches.last().map(|batch| codec::encode_hard_state(&batch.hard_state)).unwrap_or_default();
    let mut record = vec![0; HEADER_BYTES];
    put_bytes(&mut record, &hard_state);
    for batch in batches {
        record.extend_from_slice(&(batch.entries.len() as u32).to_le_bytes());
        for entry in &batch.entries {
            record.extend_from_slice(&entry.index.to_le_bytes());
            record.extend_from_slice(&entry.term.to_le_bytes());
            put_bytes(&mut record, &entry.bytes);
        }
    }
    // Fill in the header, now that the payload is known.
    let length = (record.len() - HEADER_BYTES) as u32;
    record[4..8].copy_from_slice(&length.to_le_bytes());
    record[8..16].copy_from_slice(&epoch.to_le_bytes());
    record[16..24].copy_from_slice(&sequence.to_le_bytes());
    let sum = crc32fast::hash(&record[4..]);
    record[..4].copy_from_slice(&sum.to_le_bytes());
    record.resize(record.len().next_multiple_of(RECORD_ALIGNMENT), 0);
    record
}

/// Appends the length of `bytes` as a `u32`, and then `bytes`. `take_bytes` reads this.
fn put_bytes(record: &mut Vec<u8>, bytes: &[u8]) {
    record.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    record.extend_from_slice(bytes);
}

/// Record with a valid checksum.
struct Record<'a> {
    sequence: u64,
    payload: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns the record at `at`, if it is complete and belongs to this epoch.
    fn read_at(area: &'a [u8], at: usize, epoch: u64) -> Option<Self> {
        // The epoch is in the bytes 8 to 15. It is checked first, because this function is called for
        // thousands of offsets.
        if area.get(at + 8..at + 16)? != epoch.to_le_bytes() {
            return None;
        }
        let (mut header, payload) = area.get(at..)?.split_at_checked(HEADER_BYTES)?;
        let sum = take_u32(&mut header)?;
        let length = take_u32(&mut header)? as usize;
        let _epoch = take_u64(&mut header)?;
        let sequence = take_u64(&mut header)?;
        // Every record has a payload. Unused space, which contains only zeros, has none.
        let payload = payload.get(..length).filter(|payload| !payload.is_empty())?;
        let checked = &area[at + 4..at + HEADER_BYTES + length];
        (crc32fast::hash(checked) == sum).then_some(Self { sequence, payload })
    }
}

/// Decodes the batches in a record's payload.
fn decode(mut payload: &[u8]) -> Option<Vec<Batch>> {
    let rest = &mut payload;
    let hard_state = codec::decode_hard_state(take_bytes(rest)?).ok()?;
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let mut entries = Vec::new();
        for _ in 0..take_u32(rest)? {
            let index = take_u64(rest)?;
            let term = take_u64(rest)?;
            entries.push(EncodedEntry { index, term, bytes: take_bytes(rest)?.to_vec() });
        }
        batches.push(Batch { hard_state: hard_state.clone(), entries, ..Batch::default() });
    }
    Some(batches)
}

fn take_u32(from: &mut &[u8]) -> Option<u32> {
    let (head, rest) = from.split_first_chunk::<4>()?;
    *from = rest;
    Some(u32::from_le_bytes(*head))
}

fn take_u64(from: &mut &[u8]) -> Option<u64> {
    let (head, rest) = from.split_first_chunk::<8>()?;
    *from = rest;
    Some(u64::from_le_bytes(*head))
}

fn take_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_u32(from)? as usize;
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(bytes)
}

/// Part of the file after the journal, as a file for the database.
#[derive(Debug)]
pub(super) struct DatabaseFile {
    file: SharedFile,
    /// Offset of the database in the file: the size of the journal before it.
    start: u64,
}

impl DatabaseFile {
    pub(super) fn new(file: SharedFile, has_journal: bool) -> Self {
        Self { file, start: if has_journal { JOURNAL_BYTES } else { 0 } }
    }
}

/// Locks need no offset: `redb` only uses them to exclude other processes, which lock the same ranges.
impl StorageBackend for DatabaseFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()?.saturating_sub(self.start))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(self.start + offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(self.start + len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write(self.start + offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::storage::encode_entry;
    use ::raft::eraftpb::{Entry, HardState};
    use redb::backends::InMemoryBackend;

    fn batch(indexes: std::ops::Range<u64>, size: usize) -> Batch {
        let entry = |index| Entry { index, term: 3, data: vec![index as u8; size], ..Entry::default() };
        let hard_state = HardState { term: 3, vote: 2, commit: indexes.start };
        Batch {
            hard_state,
            entries: indexes.map(|index| encode_entry(&entry(index))).collect(),
            ..Batch::default()
        }
    }

    /// Creates a file whose journal has one record in epoch 7 for each batch.
    fn create_file(batches: &[Batch]) -> SharedFile {
        let file: SharedFile = Arc::new(InMemoryBackend::new());
        assert!(detect_or_create(&file).unwrap());
        let mut journal = Journal::new(file.clone(), true, 7);
        batches.iter().for_each(|batch| journal.append(std::slice::from_ref(batch)).unwrap());
        file
    }

    #[test]
    fn batches_are_only_read_in_their_epoch() {
        // Two entries, none, and entries of which the first one replaces an earlier entry.
        let batches = [batch(1..3, 100), batch(3..3, 0), batch(2..5, 10)];
        let file = create_file(&batches);
        assert!(detect_or_create(&file).unwrap());
        assert_eq!(read(&file, 7).unwrap(), batches);
        assert_eq!(read(&file, 8).unwrap(), []);
        assert_eq!(read(&file, 0).unwrap(), []);
    }

    #[test]
    fn a_torn_last_record_is_ignored_and_earlier_corruption_is_detected() {
        let batches: Vec<_> = (1..20).map(|n| batch(n..n + 1, 50)).collect();
        let file = create_file(&batches);
        let mut whole = vec![0; JOURNAL_BYTES as usize];
        file.read(0, &mut whole).unwrap();
        let mut torn = 0;
        let mut detected = 0;
        // Invert one byte at a time, in a range that contains all records. In the last record this looks like
        // a torn write, in an earlier one it is corruption, and in the padding between records it has no
        // effect.
        for at in (FIRST_RECORD_OFFSET as usize..FIRST_RECORD_OFFSET as usize + 2600).step_by(13) {
            let damaged: SharedFile = Arc::new(InMemoryBackend::new());
            damaged.set_len(JOURNAL_BYTES).unwrap();
            damaged.write(0, &whole).unwrap();
            damaged.write(at as u64, &[!whole[at]]).unwrap();
            match read(&damaged, 7) {
                Ok(left) if left.len() == batches.len() => assert_eq!(left, batches, "{at}"),
                Ok(left) => {
                    assert_eq!(left, batches[..batches.len() - 1], "{at}");
                    torn += 1;
                }
                Err(StoreError::Corrupted(_)) => detected += 1,
                Err(error) => panic!("{at}: {error}"),
            }
        }
        assert!(torn > 5 && detected > 80, "{torn} {detected}");
    }

    #[test]
    fn large_batches_and_snapshots_do_not_fit_into_the_journal() {
        let file: SharedFile = Arc::new(InMemoryBackend::new());
        detect_or_create(&file).unwrap();
        let mut journal = Journal::new(file.clone(), true, 1);
        assert!(!journal.can_append(&[batch(1..2, MAX_RECORD_BYTES)]));
        assert!(!journal.can_append(&[Batch { reset: true, ..batch(1..2, 1) }]));
        assert!(!Journal::new(file, false, 1).can_append(&[batch(1..2, 1)]));
        let step = [batch(1..2, 10_000)];
        let mut count = 0;
        while journal.can_append(&step) {
            journal.append(&step).unwrap();
            count += 1;
        }
        // 252 KiB have room for 25 records of about 10 kB.
        assert!((20..30).contains(&count) && journal.batches().len() == count, "{count}");
        journal.start_epoch(journal.next_epoch());
        assert!(journal.can_append(&step) && journal.batches().is_empty());
    }
}
