//! Encodes log entries, snapshot chunks and records for the disk: a CRC-32 over key and contents, then the
//! contents. The checksum includes the key (log index, id and chunk number, or name), so that contents
//! under a wrong key are detected. Each snapshot has an id, a number under which its chunks are stored.
//!
//! The functions for the hard state, the log position and the snapshot record handle only the contents.
//! Their callers add and verify the checksum.

use ::raft::eraftpb::{ConfState, Entry, EntryType, HardState};
use protobuf_for_raft::Message as _;

use super::{LogPosition, SnapshotRecord, StoreError};

/// Log entry in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedEntry {
    /// Log index.
    pub index: u64,
    /// Raft term of the entry.
    pub term: u64,
    /// Checksum and encoded entry.
    pub bytes: Vec<u8>,
}

/// Returns a checksum of four bytes, followed by the contents that `write` appends. The checksum covers `key`
/// and the contents. `payload_len` is the expected length of the contents.
fn add_checksum(key: &[u8], payload_len: usize, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + payload_len);
    bytes.extend_from_slice(&[0; 4]);
    write(&mut bytes);
    let sum = calculate_checksum(key, &bytes[4..]);
    bytes[..4].copy_from_slice(&sum.to_le_bytes());
    bytes
}

fn calculate_checksum(key: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(payload);
    hasher.finalize()
}

/// Returns the contents after the checksum, if the checksum is correct.
pub(super) fn verify_checksum<'a>(key: &[u8], bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (sum, payload) = bytes.split_first_chunk::<4>()?;
    (u32::from_le_bytes(*sum) == calculate_checksum(key, payload)).then_some(payload)
}

/// Encodes a log entry.
#[must_use]
pub fn encode_entry(entry: &Entry) -> EncodedEntry {
    let bytes = add_checksum(&entry.index.to_le_bytes(), entry.encoded_len(), |out| {
        entry.encode(out).expect("encoding to a vector cannot fail");
    });
    EncodedEntry { index: entry.index, term: entry.term, bytes }
}

/// Decodes and verifies the entry that is stored at `index`.
pub fn decode_entry(index: u64, bytes: &[u8]) -> Result<Entry, StoreError> {
    let damaged = |what: &str| StoreError::Corrupted(format!("entry {index} {what}"));
    let payload =
        verify_checksum(&index.to_le_bytes(), bytes).ok_or_else(|| damaged("has a wrong checksum"))?;
    let entry = Entry::decode(payload).map_err(|_| damaged("is not a valid entry"))?;
    if entry.index != index || EntryType::from_i32(entry.entry_type).is_none() {
        return Err(damaged("has another index or an unknown type"));
    }
    Ok(entry)
}

fn encode_chunk_key(snapshot_id: u64, sequence: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&snapshot_id.to_le_bytes());
    key[8..].copy_from_slice(&sequence.to_le_bytes());
    key
}

/// Encodes a snapshot chunk.
pub(super) fn encode_chunk(snapshot_id: u64, sequence: u32, data: &[u8]) -> Vec<u8> {
    add_checksum(&encode_chunk_key(snapshot_id, sequence), data.len(), |out| out.extend_from_slice(data))
}

/// Decodes and verifies a snapshot chunk.
pub(super) fn decode_chunk(snapshot_id: u64, sequence: u32, bytes: &[u8]) -> Result<Vec<u8>, StoreError> {
    verify_checksum(&encode_chunk_key(snapshot_id, sequence), bytes).map(<[u8]>::to_vec).ok_or_else(|| {
        StoreError::Corrupted(format!("chunk {sequence} of snapshot {snapshot_id} has a wrong checksum"))
    })
}

/// Encodes a named record.
pub(super) fn encode_record(name: &str, payload: &[u8]) -> Vec<u8> {
    add_checksum(name.as_bytes(), payload.len(), |out| out.extend_from_slice(payload))
}

/// Decodes and verifies a named record.
pub(super) fn decode_record<'a>(name: &str, bytes: &'a [u8]) -> Result<&'a [u8], StoreError> {
    verify_checksum(name.as_bytes(), bytes)
        .ok_or_else(|| StoreError::Corrupted(format!("the record `{name}` has a wrong checksum")))
}

pub(super) fn encode_hard_state(state: &HardState) -> Vec<u8> {
    state.encode_to_vec()
}

pub(super) fn decode_hard_state(payload: &[u8]) -> Result<HardState, StoreError> {
    HardState::decode(payload).map_err(|_| StoreError::Corrupted("the hard state cannot be decoded".into()))
}

pub(super) fn encode_position(position: LogPosition) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&position.index.to_le_bytes());
    bytes[8..].copy_from_slice(&position.term.to_le_bytes());
    bytes
}

pub(super) fn decode_position(payload: &[u8]) -> Result<LogPosition, StoreError> {
    let mut reader = Reader(payload);
    match (reader.u64(), reader.u64()) {
        (Some(index), Some(term)) => Ok(LogPosition { index, term }),
        _ => Err(StoreError::Corrupted("the start position of the log cannot be decoded".into())),
    }
}

/// Encodes the record of a snapshot: five numbers of eight bytes, and then its members as protobuf.
pub(super) fn encode_snapshot(record: &SnapshotRecord) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in [record.snapshot_id, record.index, record.term, u64::from(record.chunks), record.bytes] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    record.conf_state.encode(&mut bytes).expect("encoding to a vector cannot fail");
    bytes
}

pub(super) fn decode_snapshot(payload: &[u8]) -> Result<SnapshotRecord, StoreError> {
    let mut reader = Reader(payload);
    let mut read = || {
        let snapshot_id = reader.u64()?;
        let index = reader.u64()?;
        let term = reader.u64()?;
        let chunks = u32::try_from(reader.u64()?).ok()?;
        let bytes = reader.u64()?;
        let conf_state = ConfState::decode(reader.0).ok()?;
        Some(SnapshotRecord { snapshot_id, index, term, conf_state, chunks, bytes })
    };
    read().ok_or_else(|| StoreError::Corrupted("the snapshot record cannot be decoded".into()))
}

/// Reads numbers from the front of a slice, and keeps the rest.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn u64(&mut self) -> Option<u64> {
        let (head, rest) = self.0.split_first_chunk::<8>()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*head))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_can_be_decoded_and_changed_bits_or_indexes_are_detected() {
        let entry = Entry { index: 7, term: 3, data: b"hello".to_vec(), ..Entry::default() };
        let encoded = encode_entry(&entry);
        assert_eq!(decode_entry(7, &encoded.bytes).unwrap(), entry);
        for bit in 0..encoded.bytes.len() * 8 {
            let mut bytes = encoded.bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode_entry(7, &bytes), Err(StoreError::Corrupted(_))), "bit {bit}");
        }
        assert!(decode_entry(8, &encoded.bytes).is_err());
        assert!(decode_entry(7, &encoded.bytes[..3]).is_err());
    }

    #[test]
    fn a_snapshot_record_can_be_decoded() {
        let record = SnapshotRecord {
            snapshot_id: 4,
            index: 9,
            term: 2,
            conf_state: ConfState { voters: vec![1, 2], learners: vec![3], ..ConfState::default() },
            chunks: 5,
            bytes: 77,
        };
        assert_eq!(decode_snapshot(&encode_snapshot(&record)).unwrap(), record);
        assert!(decode_snapshot(&[1; 12]).is_err());
    }

    #[test]
    fn a_chunk_is_bound_to_its_snapshot_and_sequence() {
        let bytes = encode_chunk(1, 2, b"data");
        assert_eq!(decode_chunk(1, 2, &bytes).unwrap(), b"data");
        assert!(decode_chunk(1, 3, &bytes).is_err());
        assert!(decode_chunk(2, 2, &bytes).is_err());
    }
}
