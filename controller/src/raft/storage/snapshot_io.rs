//! Writes and reads snapshots in a store, with one chunk in memory at a time. Each snapshot has an id, a
//! number under which its chunks are stored.

use std::io::{self, Read, Write};

use ::raft::eraftpb::ConfState;

use super::{CHUNK_BYTES, LogPosition, SnapshotRecord, SnapshotSource, Store, StoreError};

/// Writes the output of `encode` as chunks under a new id and returns its description.
///
/// # Errors
/// When the state cannot be encoded or a chunk cannot be written. The snapshot is discarded then.
pub fn write_snapshot(
    store: &dyn Store,
    at: LogPosition,
    conf_state: ConfState,
    encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<SnapshotRecord, StoreError> {
    let snapshot_id = store.allocate_snapshot_id();
    let mut writer =
        ChunkWriter { store, snapshot_id, chunks: 0, bytes: 0, buffer: Vec::new(), failure: None };
    // `store_chunk` writes the last chunk, which is still in the buffer.
    match encode(&mut writer).and_then(|()| writer.store_chunk()) {
        Ok(()) => {
            let ChunkWriter { chunks, bytes, .. } = writer;
            Ok(SnapshotRecord { snapshot_id, index: at.index, term: at.term, conf_state, chunks, bytes })
        }
        Err(error) => {
            // If this fails, the next start deletes the snapshot.
            let _ = store.discard_snapshot(snapshot_id);
            Err(writer.failure.unwrap_or(StoreError::Encode(error)))
        }
    }
}

struct ChunkWriter<'a> {
    store: &'a dyn Store,
    snapshot_id: u64,
    chunks: u32,
    bytes: u64,
    buffer: Vec<u8>,
    /// Error of the store. The encoder only gets an I/O error without details.
    failure: Option<StoreError>,
}

impl ChunkWriter<'_> {
    /// Stores the buffered bytes as a chunk.
    fn store_chunk(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.store.write_chunk(self.snapshot_id, self.chunks, &self.buffer) {
            self.failure = Some(error);
            return Err(io::Error::other("cannot write to the store"));
        }
        self.chunks += 1;
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.store_chunk()?;
        }
        self.buffer.reserve_exact(CHUNK_BYTES - self.buffer.len());
        let taken = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// Does nothing: a chunk is stored when it is full or the snapshot is complete.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes the bytes of a snapshot to `decode` and returns its result.
///
/// # Errors
/// When a chunk is missing or corrupt, or the total size is wrong.
pub fn read_snapshot<T>(
    store: &dyn Store,
    record: &SnapshotRecord,
    decode: impl FnOnce(&mut dyn Read) -> T,
) -> Result<T, StoreError> {
    let source = store.open_snapshot(record.snapshot_id)?;
    let mut reader =
        ChunkReader { source, record, next: 0, bytes: 0, chunk: Vec::new(), position: 0, failure: None };
    let decoded = decode(&mut reader);
    match reader.failure {
        Some(error) => Err(error),
        None => Ok(decoded),
    }
}

struct ChunkReader<'a> {
    source: Box<dyn SnapshotSource>,
    record: &'a SnapshotRecord,
    /// Number of the next chunk to read.
    next: u32,
    /// Total size of the chunks that were read so far.
    bytes: u64,
    chunk: Vec<u8>,
    /// Number of bytes of the chunk that the decoder has read.
    position: usize,
    /// Error of the store. The decoder only gets an I/O error without details.
    failure: Option<StoreError>,
}

impl ChunkReader<'_> {
    fn read_chunk(&mut self) -> Result<(), StoreError> {
        self.chunk = self.source.chunk(self.next)?;
        self.position = 0;
        self.next += 1;
        self.bytes += self.chunk.len() as u64;
        let is_last = self.next == self.record.chunks;
        if self.bytes > self.record.bytes || (is_last && self.bytes < self.record.bytes) {
            return Err(StoreError::Corrupted(format!(
                "the snapshot at index {} does not have its recorded size of {} bytes",
                self.record.index, self.record.bytes
            )));
        }
        Ok(())
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.position == self.chunk.len() && self.next < self.record.chunks {
            if let Err(error) = self.read_chunk() {
                self.failure = Some(error);
                return Err(io::Error::other("cannot read from the store"));
            }
        }
        let rest = &self.chunk[self.position..];
        let taken = rest.len().min(to.len());
        to[..taken].copy_from_slice(&rest[..taken]);
        self.position += taken;
        Ok(taken)
    }
}
