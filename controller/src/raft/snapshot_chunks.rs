//! Transfers snapshots between replicas in chunks, which are read from the sender's disk and written to the
//! receiver's one by one. So neither of them needs memory for a whole snapshot.
//!
//! A chunk is `version u8, transfer u64, sequence u32, last u8, crc32 u32` (little endian), followed by its
//! payload. The payload of sequence 0 is the Raft message that announces the snapshot; the snapshot's chunks
//! start at 1.

use std::collections::HashMap;
use std::sync::Arc;

use ::raft::eraftpb::Message;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;

use super::message::{self, MessageError};
use super::storage::{SnapshotRecord, SnapshotSource, Store, StoreError};

/// Version of the chunk format.
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 18;

/// Largest chunk that is accepted from a peer, in bytes. Earlier versions send larger chunks than this
/// version.
const MAX_CHUNK_BYTES: usize = 256 << 10;
/// Largest snapshot that is accepted from a peer, in bytes.
pub const MAX_SNAPSHOT_BYTES: u64 = 16 << 30;

/// Start of the errors of a chunk that is malformed or corrupt.
const MALFORMED: &str = "malformed snapshot chunk";

/// Snapshot that is being sent to a peer. Send the chunks from [`OutgoingSnapshot::next_chunk`] one by one,
/// then call [`OutgoingSnapshot::mark_delivered`]. If it is dropped earlier, the transfer counts as failed.
pub struct OutgoingSnapshot {
    announcement: Message,
    record: SnapshotRecord,
    source: Box<dyn SnapshotSource>,
    /// Number of the transfer, which each chunk contains.
    transfer: u64,
    /// Sequence number of the next chunk.
    next: u32,
    /// Called once with whether the transfer succeeded.
    report: Option<Box<dyn FnOnce(bool) + Send>>,
}

impl OutgoingSnapshot {
    /// Creates the transfer number `transfer`, of the snapshot in `source`. `report` is called with whether
    /// it succeeded.
    pub fn new(
        announcement: Message,
        record: SnapshotRecord,
        source: Box<dyn SnapshotSource>,
        transfer: u64,
        report: Box<dyn FnOnce(bool) + Send>,
    ) -> Self {
        Self { announcement, record, source, transfer, next: 0, report: Some(report) }
    }

    /// Returns the id of the receiver.
    #[must_use]
    pub fn to(&self) -> u64 {
        self.announcement.to
    }

    /// Returns the size of the snapshot in bytes.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.record.bytes
    }

    /// Returns the next chunk, or `None` after the last one. Reads at most 256 KiB from the disk.
    ///
    /// # Errors
    /// When the snapshot cannot be read.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, StoreError> {
        if self.next > self.record.chunks {
            return Ok(None);
        }
        // On the wire, chunk 0 is the announcement. So chunk `n` is the store's chunk `n - 1`.
        let payload = if self.next == 0 {
            message::encode(&self.announcement)
        } else {
            self.source.chunk(self.next - 1)?
        };
        let chunk = encode_chunk(&Chunk {
            transfer: self.transfer,
            sequence: self.next,
            last: self.next == self.record.chunks,
            payload: &payload,
        });
        self.next += 1;
        Ok(Some(chunk))
    }

    /// Reports that the receiver has confirmed the last chunk.
    pub fn mark_delivered(mut self) {
        if let Some(report) = self.report.take() {
            report(true);
        }
    }
}

impl Drop for OutgoingSnapshot {
    fn drop(&mut self) {
        if let Some(report) = self.report.take() {
            report(false);
        }
    }
}

/// Contents of an encoded chunk.
struct Chunk<'a> {
    transfer: u64,
    sequence: u32,
    /// Set for the last chunk of the snapshot.
    last: bool,
    payload: &'a [u8],
}

fn encode_chunk(chunk: &Chunk<'_>) -> Bytes {
    let Chunk { transfer, sequence, last, payload } = chunk;
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.push(VERSION);
    bytes.extend_from_slice(&transfer.to_le_bytes());
    bytes.extend_from_slice(&sequence.to_le_bytes());
    bytes.push(u8::from(*last));
    bytes.extend_from_slice(&crc32fast::hash(payload).to_le_bytes());
    bytes.extend_from_slice(payload);
    bytes.into()
}

fn decode_chunk(bytes: &[u8]) -> Result<Chunk<'_>> {
    let (&[version], rest) = split_field(bytes)?;
    let (transfer, rest) = split_field(rest)?;
    let (sequence, rest) = split_field(rest)?;
    let (&[last], rest) = split_field(rest)?;
    let (checksum, payload) = split_field(rest)?;
    ensure!(version == VERSION, "{MALFORMED}: it has an unknown format version");
    ensure!(payload.len() <= MAX_CHUNK_BYTES, "{MALFORMED}: it is too long");
    ensure!(u32::from_le_bytes(*checksum) == crc32fast::hash(payload), "{MALFORMED}: its checksum is wrong");
    ensure!(last <= 1, "{MALFORMED}: its `last` field is neither 0 nor 1");
    let transfer = u64::from_le_bytes(*transfer);
    let sequence = u32::from_le_bytes(*sequence);
    Ok(Chunk { transfer, sequence, last: last == 1, payload })
}

/// Splits the next field of a header from the bytes after it.
fn split_field<const SIZE: usize>(bytes: &[u8]) -> Result<(&[u8; SIZE], &[u8])> {
    bytes.split_first_chunk().with_context(|| format!("{MALFORMED}: it is too short"))
}

/// Completely received snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct ArrivedSnapshot {
    /// Raft message that announced the snapshot.
    pub announcement: Message,
    /// Description of the stored snapshot.
    pub record: SnapshotRecord,
}

/// Snapshot that is being received.
struct IncomingSnapshot {
    announcement: Message,
    record: SnapshotRecord,
    transfer: u64,
    /// Sequence number of the next chunk.
    expected: u32,
}

/// Receives snapshots from peers, one at a time for each peer.
pub struct SnapshotInbox<D> {
    store: Arc<D>,
    /// Transfer in progress for each peer, by its id. Each has its own lock, so that writing one peer's chunk
    /// does not block the others.
    peers: Mutex<HashMap<u64, Arc<Mutex<Option<IncomingSnapshot>>>>>,
}

impl<D: Store> SnapshotInbox<D> {
    /// Creates an inbox that writes snapshots to `store`.
    pub fn new(store: Arc<D>) -> Self {
        Self { store, peers: Mutex::default() }
    }

    /// Stores a chunk from an authenticated peer. Returns the snapshot after its last chunk. Blocks until the
    /// chunk is written.
    ///
    /// # Errors
    /// When the chunk is corrupt, not the expected one, or cannot be stored. The transfer is aborted then.
    pub fn accept(&self, from: u64, bytes: &[u8]) -> Result<Option<ArrivedSnapshot>> {
        let peer = self.peers.lock().entry(from).or_default().clone();
        let mut current = peer.lock();
        let result = self.accept_chunk(&mut current, from, bytes);
        if result.is_err() {
            self.abort_transfer(current.take());
        }
        result
    }

    /// Adds a chunk to `current`, which is the peer's transfer in progress. The chunk 0 starts a new
    /// transfer, and aborts an incomplete one.
    fn accept_chunk(
        &self,
        current: &mut Option<IncomingSnapshot>,
        from: u64,
        bytes: &[u8],
    ) -> Result<Option<ArrivedSnapshot>> {
        let chunk = decode_chunk(bytes)?;
        if chunk.sequence == 0 {
            self.abort_transfer(current.take());
            *current = Some(self.start_transfer(from, &chunk)?);
        } else {
            let found = chunk.sequence;
            // If the chunk's transfer has not started or was aborted, only its first chunk is acceptable.
            let incoming = current
                .as_mut()
                .filter(|incoming| incoming.transfer == chunk.transfer)
                .with_context(|| format!("received snapshot chunk {found} instead of 0"))?;
            self.store_chunk(incoming, &chunk)?;
        }
        let completed = if chunk.last { current.take() } else { None };
        Ok(completed
            .map(|incoming| ArrivedSnapshot { announcement: incoming.announcement, record: incoming.record }))
    }

    /// Starts a transfer from its first chunk, which contains the announcement.
    fn start_transfer(&self, from: u64, chunk: &Chunk<'_>) -> Result<IncomingSnapshot> {
        let announcement = message::decode_snapshot_announcement(chunk.payload)?;
        if announcement.from != from {
            return Err(MessageError::Inconsistent("its sender is not the authenticated peer").into());
        }
        let metadata = announcement.get_snapshot().get_metadata();
        let record = SnapshotRecord {
            // Identifies the chunks of this snapshot in the store.
            snapshot_id: self.store.allocate_snapshot_id(),
            index: metadata.index,
            term: metadata.term,
            conf_state: metadata.get_conf_state().clone(),
            chunks: 0,
            bytes: 0,
        };
        Ok(IncomingSnapshot { announcement, record, transfer: chunk.transfer, expected: 1 })
    }

    /// Writes the next chunk of a transfer to the store.
    fn store_chunk(&self, incoming: &mut IncomingSnapshot, chunk: &Chunk<'_>) -> Result<()> {
        let found = chunk.sequence;
        let expected = incoming.expected;
        ensure!(found == expected, "received snapshot chunk {found} instead of {expected}");
        let record = &mut incoming.record;
        record.bytes += chunk.payload.len() as u64;
        ensure!(record.bytes <= MAX_SNAPSHOT_BYTES, "the snapshot is larger than {MAX_SNAPSHOT_BYTES} bytes");
        self.store.write_chunk(record.snapshot_id, record.chunks, chunk.payload)?;
        record.chunks += 1;
        incoming.expected += 1;
        Ok(())
    }

    /// Deletes the chunks of an incomplete transfer, if there is one.
    fn abort_transfer(&self, incoming: Option<IncomingSnapshot>) {
        let Some(incoming) = incoming else { return };
        if let Err(error) = self.store.discard_snapshot(incoming.record.snapshot_id) {
            tracing::warn!(%error, "cannot delete an incomplete snapshot; the next start will delete it");
        }
    }
}
