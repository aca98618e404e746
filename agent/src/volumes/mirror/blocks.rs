//! Reads a file in blocks, and finds the blocks that have changed since the previous round of an incremental
//! copy. Holes of sparse files are skipped.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::thread;

use rustix::buffer::spare_capacity;
use rustix::fs::{SeekFrom, seek};
use rustix::io::{Errno, pread};
use tokio_util::sync::CancellationToken;

/// Smallest size of a block. Databases change pages of about this size.
const MIN_BLOCK_SIZE: u64 = 16 << 10;
/// Largest size of a block, which has to fit into a message.
const MAX_BLOCK_SIZE: u64 = 1 << 20;
/// Number of blocks in a directory tree above which larger blocks are used, to limit the memory for their
/// hashes.
const MAX_BLOCKS: u64 = 1 << 21;
/// Number of blocks for which another thread is worth starting.
const BLOCKS_PER_THREAD: usize = 256;
const MAX_THREADS: usize = 8;

/// Hashes of the blocks of a file that are not holes, by their offsets.
pub(crate) type BlockHashes = BTreeMap<u64, [u8; blake3::OUT_LEN]>;

/// Returns the size of the blocks for a tree with this number of bytes.
pub(super) fn choose_block_size(bytes: u64) -> u64 {
    (bytes / MAX_BLOCKS).next_power_of_two().clamp(MIN_BLOCK_SIZE, MAX_BLOCK_SIZE)
}

pub(crate) fn hash_block(data: &[u8]) -> [u8; blake3::OUT_LEN] {
    *blake3::hash(data).as_bytes()
}

/// File that is read up to the size that it had at the start.
pub(crate) struct BlockReader<'a> {
    pub(crate) file: &'a File,
    pub(crate) size: u64,
    pub(crate) block_size: u64,
    pub(crate) cancelled: &'a CancellationToken,
}

impl BlockReader<'_> {
    /// Returns the offsets of the blocks that are not entirely a hole, in ascending order.
    ///
    /// With blocks of 16 bytes, data in the range `20..40` gives `[16, 32]`.
    pub(crate) fn list_blocks(&self) -> io::Result<Vec<u64>> {
        let mut offsets = Vec::new();
        let mut position = 0;
        while position < self.size {
            let data_range = seek(self.file, SeekFrom::Data(position))
                .and_then(|start| Ok((start, seek(self.file, SeekFrom::Hole(start))?)));
            let (start, end) = match data_range {
                // The file may change between the two seeks. At least one byte is taken, so the loop always
                // advances.
                Ok((start, end)) if start < self.size => (start, end.clamp(start + 1, self.size)),
                // The rest is a hole.
                Ok(_) | Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            position = start - start % self.block_size;
            while position < end {
                offsets.push(position);
                position += self.block_size;
            }
        }
        Ok(offsets)
    }

    /// Returns the length of the block at an offset.
    pub(crate) fn find_length(&self, offset: u64) -> u64 {
        self.block_size.min(self.size.saturating_sub(offset))
    }

    /// Reads a block. If the file has become shorter, the rest of the block is zeros, and the next round
    /// corrects the size.
    pub(crate) fn read_block(&self, offset: u64) -> io::Result<Vec<u8>> {
        if self.cancelled.is_cancelled() {
            return Err(io::Error::other("the copy was cancelled"));
        }
        let length = usize::try_from(self.find_length(offset)).map_err(io::Error::other)?;
        let mut block: Vec<u8> = Vec::with_capacity(length);
        while block.len() < length {
            let position = offset + block.len() as u64;
            match pread(self.file, spare_capacity(&mut block), position) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        block.resize(length, 0);
        Ok(block)
    }

    /// Returns the offsets of the blocks whose hashes differ from `known_hashes`. It uses several threads,
    /// because the volume's containers are paused during the last round of a copy.
    pub(crate) fn find_changed(&self, offsets: &[u64], known_hashes: &BlockHashes) -> io::Result<Vec<u64>> {
        if offsets.len() <= BLOCKS_PER_THREAD {
            return self.compare(offsets, known_hashes);
        }
        let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let mut parts = offsets.chunks(offsets.len().div_ceil(threads).max(BLOCKS_PER_THREAD));
        // The calling thread takes a part, too, because `volumes::progress` watches this thread's I/O
        // counters to tell whether the copy advances.
        let own_part = parts.next().unwrap_or_default();
        thread::scope(|scope| {
            let spawn =
                |part| thread::Builder::new().spawn_scoped(scope, move || self.compare(part, known_hashes));
            let others = parts.map(spawn).collect::<io::Result<Vec<_>>>()?;
            let mut changed = self.compare(own_part, known_hashes)?;
            for thread in others {
                changed.extend(thread.join().map_err(|_| io::Error::other("a thread panicked"))??);
            }
            Ok(changed)
        })
    }

    /// Returns the offsets of the blocks that are new or have changed. A new block is not read.
    fn compare(&self, offsets: &[u64], known_hashes: &BlockHashes) -> io::Result<Vec<u64>> {
        let mut changed = Vec::new();
        for &offset in offsets {
            match known_hashes.get(&offset) {
                Some(hash) if *hash == hash_block(&self.read_block(offset)?) => {}
                _ => changed.push(offset),
            }
        }
        Ok(changed)
    }
}
