//! Opens a log without changing its file, for `wharf-controller inspect`. The database writes even when it is
//! only opened and read, so all writes stay in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

/// Size of the blocks in which changes are kept, in bytes.
const BLOCK_BYTES: u64 = 4 << 10;

/// File whose changes are kept in memory. Locks still apply to the file itself, so the log of a running
/// controller cannot be opened.
#[derive(Debug)]
pub(super) struct MemoryOverlay<F> {
    file: F,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    /// Current length, including changes.
    length: u64,
    /// Number of bytes at the start of the real file that are still valid, except where a block replaces
    /// them. It shrinks when the overlay is truncated.
    unchanged_length: u64,
    /// Changed blocks by offset.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl<F: StorageBackend> MemoryOverlay<F> {
    pub(super) fn new(file: F) -> io::Result<Self> {
        let length = file.len()?;
        let changes = Changes { length, unchanged_length: length, blocks: BTreeMap::new() };
        Ok(Self { file, changes: Mutex::new(changes) })
    }

    /// Reads bytes of the file without the changed blocks. Bytes after its valid part are zero.
    fn read_unchanged(&self, changes: &Changes, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let available = changes.unchanged_length.saturating_sub(offset).min(out.len() as u64);
        let (stored, missing) = out.split_at_mut(available as usize);
        missing.fill(0);
        if stored.is_empty() { Ok(()) } else { self.file.read(offset, stored) }
    }
}

impl<F: StorageBackend> StorageBackend for MemoryOverlay<F> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let changes = self.changes.lock();
        let end = offset + out.len() as u64;
        if end > changes.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Read the real file, and then copy the changed blocks over the result.
        self.read_unchanged(&changes, offset, out)?;
        let first_block_start = offset - offset % BLOCK_BYTES;
        for (block_start, block) in changes.blocks.range(first_block_start..end) {
            // File offsets of the part that is both in the block and in the requested range.
            let from = offset.max(*block_start);
            let to = end.min(block_start + BLOCK_BYTES);
            let range_in_out = (from - offset) as usize..(to - offset) as usize;
            let range_in_block = (from - block_start) as usize..(to - block_start) as usize;
            out[range_in_out].copy_from_slice(&block[range_in_block]);
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut changes = self.changes.lock();
        if length < changes.length {
            // Bytes after the new end must be zero if the file grows again. So the real file's bytes there
            // become invalid, blocks that start there are dropped, and the rest of the last block is cleared.
            changes.unchanged_length = changes.unchanged_length.min(length);
            drop(changes.blocks.split_off(&length));
            if let Some((start, last_block)) = changes.blocks.iter_mut().next_back() {
                let kept_bytes = (length - start).min(last_block.len() as u64) as usize;
                last_block[kept_bytes..].fill(0);
            }
        }
        changes.length = length;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut changes = self.changes.lock();
        let mut offset = offset;
        let mut data = data;
        // Each round writes the part of `data` that falls into one block. A block is copied from the file
        // when it first changes.
        while !data.is_empty() {
            let start = offset - offset % BLOCK_BYTES;
            if !changes.blocks.contains_key(&start) {
                let mut block = vec![0; BLOCK_BYTES as usize];
                self.read_unchanged(&changes, start, &mut block)?;
                changes.blocks.insert(start, block);
            }
            let position = (offset - start) as usize;
            let (block_data, rest) = data.split_at(data.len().min(BLOCK_BYTES as usize - position));
            if let Some(block) = changes.blocks.get_mut(&start) {
                block[position..position + block_data.len()].copy_from_slice(block_data);
            }
            offset += block_data.len() as u64;
            data = rest;
            changes.length = changes.length.max(offset);
        }
        Ok(())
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
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    #[derive(Debug, Clone)]
    enum Step {
        Write(u64, Vec<u8>),
        SetLength(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let data = proptest::collection::vec(1u8..=255, 1..6000);
        prop_oneof![
            3 => (0u64..20_000, data).prop_map(|(offset, data)| Step::Write(offset, data)),
            1 => (0u64..20_000).prop_map(Step::SetLength),
        ]
    }

    proptest! {
        #[test]
        fn an_overlay_behaves_like_a_file_and_changes_nothing(
            steps in proptest::collection::vec(step(), 0..20),
        ) {
            let original: Vec<u8> = (0..9000u32).map(|number| (number % 251) as u8 + 1).collect();
            let file = InMemoryBackend::new();
            file.set_len(original.len() as u64).unwrap();
            file.write(0, &original).unwrap();
            let (overlay, mut expected) = (MemoryOverlay::new(file).unwrap(), original.clone());
            for step in steps {
                match step {
                    Step::Write(offset, data) => {
                        let (start, end) = (offset as usize, offset as usize + data.len());
                        expected.resize(expected.len().max(end), 0);
                        expected[start..end].copy_from_slice(&data);
                        overlay.write(offset, &data).unwrap();
                    }
                    Step::SetLength(length) => {
                        expected.resize(length as usize, 0);
                        overlay.set_len(length).unwrap();
                    }
                }
                let mut contents = vec![0; expected.len()];
                prop_assert_eq!(overlay.len().unwrap(), expected.len() as u64);
                overlay.read(0, &mut contents).unwrap();
                prop_assert!(contents == expected);
                // Reading one byte beyond the end fails.
                prop_assert!(overlay.read(1, &mut contents).is_err() || contents.is_empty());
            }
            let mut unchanged = vec![0; original.len()];
            overlay.file.read(0, &mut unchanged).unwrap();
            prop_assert!(unchanged == original);
        }
    }
}
