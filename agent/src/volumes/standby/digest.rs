//! Digest of a btrfs snapshot, with which a writer and its standby compare their data. All functions block.
//!
//! It has only what `btrfs send` always preserves: names, types, owners, modes, links, and the content, size,
//! time and user attributes of files. Both nodes must compute the same, so it is part of their protocol.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use tokio_util::sync::{CancellationToken, DropGuard};
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};

const BLOCK_SIZE: usize = 64 << 10;
static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
/// Limits of a sample. One file gets at most a quarter of the remaining bytes.
const SAMPLE_FILES: u64 = 50_000;
const SAMPLE_BYTES: u64 = 512 << 20;

/// Part of a snapshot that a digest covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// All of a small snapshot, and a bounded part of a large one. Tasks wait for it during a handover.
    Sample,
}

/// Result of a scan.
#[derive(Clone)]
pub(super) struct Reading {
    /// The digest, or the reason why the data cannot be read.
    pub(super) digest: Result<blake3::Hash, String>,
    pub(super) duration: Duration,
}

/// Thread that computes a digest. Dropping it cancels the work.
pub(super) struct Scan {
    pub(super) snapshot: String,
    pub(super) scope: Scope,
    reading: Arc<OnceLock<Reading>>,
    _cancel: DropGuard,
}

impl Scan {
    /// Starts to read `directory`, which has the content of `snapshot`.
    pub(super) fn start(snapshot: &str, scope: Scope, directory: &Path) -> io::Result<Self> {
        let root = FileHandle::open_local(directory, /* follow */ false)?;
        let cancelled = CancellationToken::new();
        let reading = Arc::new(OnceLock::new());
        let scan = Scan {
            snapshot: snapshot.to_owned(),
            scope,
            reading: Arc::clone(&reading),
            _cancel: cancelled.clone().drop_guard(),
        };
        std::thread::Builder::new().spawn(move || {
            let start = Instant::now();
            let digest = digest_tree(root, scope, &cancelled);
            reading.get_or_init(|| Reading { digest, duration: start.elapsed() });
        })?;
        Ok(scan)
    }

    /// Returns the result, once there is one.
    pub(super) fn read(&self) -> Option<Reading> {
        self.reading.get().cloned()
    }
}

struct TreeHasher<'a> {
    hasher: blake3::Hasher,
    /// Bytes of content that may still be read; `None` if there is no limit.
    budget: Option<u64>,
    /// First path of each file with several hard links, by inode.
    links: HashMap<u64, Vec<u8>>,
    block: Vec<u8>,
    cancelled: &'a CancellationToken,
}

fn digest_tree(
    root: FileHandle,
    scope: Scope,
    cancelled: &CancellationToken,
) -> Result<blake3::Hash, String> {
    let mut tree = TreeHasher {
        hasher: blake3::Hasher::new(),
        budget: (scope == Scope::Sample).then_some(SAMPLE_BYTES),
        links: HashMap::new(),
        block: vec![0; BLOCK_SIZE],
        cancelled,
    };
    let mut count: u64 = 0;
    let is_complete = |count: u64| scope == Scope::Sample && count > SAMPLE_FILES;
    let visited = visit_tree(root, &mut |file, path| {
        count += 1;
        // The error only ends the walk.
        if is_complete(count) { Err(io::ErrorKind::Other.into()) } else { tree.add_file(file, path) }
    });
    match visited {
        Err(error) if !is_complete(count) => Err(error.to_string()),
        _ => Ok(tree.hasher.finalize()),
    }
}

impl TreeHasher<'_> {
    /// Adds bytes with their length, so that different sequences cannot give the same input.
    fn add(&mut self, bytes: &[u8]) {
        self.hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    }

    fn check_cancelled(&self) -> io::Result<()> {
        if self.cancelled.is_cancelled() { Err(io::Error::other("the scan was cancelled")) } else { Ok(()) }
    }

    fn add_file(&mut self, file: &FileHandle, path: &[u8]) -> io::Result<()> {
        self.check_cancelled()?;
        let found = file.metadata();
        // The top directory is no part of a volume, and streams do not keep the modes of sockets and pipes.
        if path.is_empty() || !(found.is_file() || found.is_dir() || found.is_symlink()) {
            return Ok(());
        }
        self.add(path);
        if found.is_symlink() {
            self.add(file.read_link()?.as_os_str().as_bytes());
            return Ok(());
        }
        self.add(format!("{} {} {}", found.mode(), found.uid(), found.gid()).as_bytes());
        if found.is_dir() {
            return Ok(());
        }
        if found.nlink() > 1 {
            let first = self.links.entry(found.ino()).or_insert_with(|| path.to_vec()).clone();
            if first != path {
                self.add(&first);
                return Ok(());
            }
        }
        self.add(format!("{} {}", found.len(), found.mtime()).as_bytes());
        // Other attributes, such as the labels of SELinux, can depend on the node.
        let mut attributes = file.read_stored_attributes()?;
        attributes.retain(|(name, _)| name.as_bytes().starts_with(b"user."));
        attributes.sort();
        for (name, value) in attributes {
            self.add(name.as_bytes());
            self.add(&value);
        }
        self.add_content(&File::open(file.path())?, found.len())
    }

    /// Adds the blocks that have other bytes than zeros, because a hole can be zeros on the other node.
    fn add_content(&mut self, file: &File, size: u64) -> io::Result<()> {
        // A sample has the end of a large file, where logs have their latest writes.
        let length = self.budget.map_or(size, |budget| size.min(budget / 4));
        self.budget = self.budget.map(|budget| budget - length);
        let mut position = size - length;
        while position < size {
            self.check_cancelled()?;
            let data = match seek(file, SeekFrom::Data(position)) {
                Ok(data) if data < size => data,
                // The rest is a hole.
                Ok(_) | Err(Errno::NXIO) => break,
                Err(error) => return Err(error.into()),
            };
            // Only whole blocks are skipped, so that they begin at the same offsets on both nodes.
            position = data - (data - position) % BLOCK_SIZE as u64;
            let count = (size - position).min(BLOCK_SIZE as u64) as usize;
            let block = &mut self.block[..count];
            file.read_exact_at(block, position)?;
            if *block != ZEROS[..count] {
                self.hasher.update(&position.to_le_bytes()).update(block);
            }
            position += count as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_digest_depends_on_each_byte_but_not_on_holes() {
        for scope in [Scope::All, Scope::Sample] {
            let digest = |offset: u64, bytes: &[u8]| {
                let directory = tempfile::tempdir().unwrap();
                let file = File::create(directory.path().join("file")).unwrap();
                file.set_len(1 << 20).unwrap();
                file.write_all_at(b"data", 300_000).unwrap();
                file.write_all_at(bytes, offset).unwrap();
                file.set_modified(UNIX_EPOCH).unwrap();
                let root = FileHandle::open_local(directory.path(), /* follow */ false).unwrap();
                digest_tree(root, scope, &CancellationToken::new()).unwrap()
            };
            assert_eq!(digest(0, b""), digest(100_000, &ZEROS));
            assert_ne!(digest(0, b""), digest(300_001, b"A"));
            assert_ne!(digest(500_000, b"x"), digest(500_000 + BLOCK_SIZE as u64, b"x"));
        }
    }
}
