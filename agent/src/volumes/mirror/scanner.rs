//! Sending side of the incremental copy of a directory, while containers write to it.
//!
//! Each *round* walks the directory and sends the changes since the previous round to an `UpdateSink`. The
//! scanner remembers the attributes and block hashes that it has sent, so it knows the content of the copy
//! without asking.
//!
//! To find changed blocks, a round has to read and hash a file. It skips a file whose `Version` (inode, size
//! and ctime) is unchanged, but only if every write is certain to change the ctime (`will_show_changes`).

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileAttributes, FileBlock, FileType, FileUpdate, NoArguments};

use super::UpdateSink;
use super::blocks::{BlockHashes, BlockReader, choose_block_size, hash_block};
use super::description::{Description, TreeDigest, describe_tree};

/// Minimum age of a file's ctime before the ctime is trusted to reveal further changes. The kernel sets it
/// when a write begins, so a more recent write may still be in progress. The value is the kernel's timeout
/// for disk requests.
pub(crate) const QUIET_TIME: Duration = Duration::from_secs(30);
/// Magic numbers of the file systems that also set the times for writes to mapped memory: ext4, XFS and
/// btrfs.
const FILE_SYSTEMS_WITH_EXACT_TIMES: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// Finds the changes of one directory.
pub(crate) struct Scanner {
    root: PathBuf,
    block_size: u64,
    /// `QUIET_TIME`, except in tests.
    pub(super) quiet_time: Duration,
    cancelled: CancellationToken,
    /// Files of the copy, by path.
    entries: HashMap<Bytes, Entry>,
}

/// Result of a round.
pub(crate) struct Round {
    /// Size of the changes.
    pub(crate) bytes: u64,
    /// Digest of the directory; empty unless this was the last round.
    pub(crate) digest: Bytes,
}

/// File of the copy.
#[derive(Default)]
struct Entry {
    file_type: FileType,
    attributes: Option<FileAttributes>,
    blocks: BlockHashes,
    /// Version of the original when it was read; `None` if the next round has to read it again in any case.
    version: Option<Version>,
}

/// Metadata that changes when a file is written or replaced. Unlike the mtime, programs cannot set the ctime.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    device: u64,
    inode: u64,
    size: u64,
    ctime_seconds: i64,
    ctime_nanoseconds: i64,
}

fn find_version(metadata: &Metadata) -> Version {
    Version {
        device: metadata.dev(),
        inode: metadata.ino(),
        size: metadata.len(),
        ctime_seconds: metadata.ctime(),
        ctime_nanoseconds: metadata.ctime_nsec(),
    }
}

impl Scanner {
    /// Creates a scanner for a directory with about this number of bytes, and for an empty copy.
    pub(crate) fn new(root: PathBuf, bytes: u64, cancelled: CancellationToken) -> Self {
        let block_size = choose_block_size(bytes);
        Scanner { root, block_size, quiet_time: QUIET_TIME, cancelled, entries: HashMap::new() }
    }

    /// Runs a round: sends the changes since the previous round. The last round also computes the digest.
    ///
    /// This function blocks. After an error, the scanner no longer knows the content of the copy, so both
    /// must be discarded.
    pub(crate) fn scan(&mut self, sink: &mut dyn UpdateSink, is_last: bool) -> io::Result<Round> {
        let mut previous = std::mem::take(&mut self.entries);
        let mut entries = HashMap::with_capacity(previous.len());
        let mut round = ScanRound { scanner: self, sink, bytes: 0, new_linked_files: HashSet::new() };
        let mut digest = TreeDigest::default();
        describe_tree(&self.root, &mut |handle, file| {
            let entry = round.update_file(handle, &file, previous.remove(&file.path))?;
            if is_last {
                digest.add(&file, &entry.blocks);
            }
            entries.insert(file.path, entry);
            Ok(())
        })?;
        // The walk has taken out every file that still exists, so the remaining ones were deleted.
        for path in previous.keys() {
            round.send(path, Update::Remove(NoArguments {}))?;
        }
        let bytes = round.bytes;
        self.entries = entries;
        Ok(Round { bytes, digest: if is_last { digest.finish() } else { Bytes::new() } })
    }
}

/// State of one round.
struct ScanRound<'a> {
    scanner: &'a Scanner,
    sink: &'a mut dyn UpdateSink,
    bytes: u64,
    /// Files with several hard links that this round has created anew in the copy. Their other paths still
    /// link to the old file, so these links have to be created again.
    new_linked_files: HashSet<Bytes>,
}

impl ScanRound<'_> {
    fn send(&mut self, path: &Bytes, update: Update) -> io::Result<()> {
        let update = FileUpdate { path: path.clone(), update: Some(update) };
        self.bytes += update.encoded_len() as u64;
        self.sink.send(update)
    }

    /// Sends what the copy lacks of one file: its creation, its content and its attributes. `previous` is the
    /// state of the copy before, and the result is its state afterwards.
    fn update_file(
        &mut self,
        handle: &FileHandle,
        file: &Description,
        previous: Option<Entry>,
    ) -> io::Result<Entry> {
        if self.scanner.cancelled.is_cancelled() {
            return Err(io::Error::other("the copy was cancelled"));
        }
        let Description { path, file_type, attributes, size } = file;
        let is_stale_hard_link = self.new_linked_files.contains(&file_type.same_as);
        let mut entry = match previous {
            Some(entry) if entry.file_type == *file_type && !is_stale_hard_link => entry,
            _ => self.create_file(handle, file)?,
        };
        // Only regular files have a size, and only at the first of their hard links.
        if let Some(size) = *size
            && entry.version != Some(find_version(handle.metadata()))
        {
            self.update_data(handle, path, size, &mut entry)?;
            // Writing to the copy changes its modification time and clears set-id bits, so the attributes are
            // sent again.
            entry.attributes = None;
        }
        // `same_as` marks a further hard link to an earlier file, whose attributes were sent with that file.
        if file_type.same_as.is_empty() && entry.attributes.as_ref() != Some(attributes) {
            self.send(path, Update::Attributes(attributes.clone()))?;
            entry.attributes = Some(attributes.clone());
        }
        Ok(entry)
    }

    fn create_file(&mut self, handle: &FileHandle, file: &Description) -> io::Result<Entry> {
        // The top directory exists already.
        if !file.path.is_empty() {
            self.send(&file.path, Update::Create(file.file_type.clone()))?;
        }
        if file.file_type.same_as.is_empty() && !handle.metadata().is_dir() && handle.metadata().nlink() > 1 {
            self.new_linked_files.insert(file.path.clone());
        }
        Ok(Entry { file_type: file.file_type.clone(), ..Entry::default() })
    }

    /// Sends the size of a regular file, its new holes and its changed blocks. If the sink can clone the
    /// file, no blocks are sent.
    fn update_data(
        &mut self,
        handle: &FileHandle,
        path: &Bytes,
        size: u64,
        entry: &mut Entry,
    ) -> io::Result<()> {
        let Scanner { block_size, quiet_time, cancelled, .. } = self.scanner;
        let file = File::open(handle.path())?;
        let metadata = handle.metadata();
        entry.version = will_show_changes(&file, metadata, *quiet_time).then(|| find_version(metadata));
        // A clone replaces the whole content, so it is only tried if no blocks of the file have been sent.
        let is_cloned = entry.blocks.is_empty() && self.sink.clone_data(path, &file)?;
        self.send(path, Update::Size(size))?;
        if is_cloned {
            return Ok(());
        }
        // Forgets the hashes of the blocks beyond the new end.
        entry.blocks.split_off(&size);
        let reader = BlockReader { file: &file, size, block_size: *block_size, cancelled };
        let offsets = reader.list_blocks()?;
        // Blocks that have data in the copy, but have become holes in the original.
        let holes: Vec<u64> =
            entry.blocks.keys().copied().filter(|offset| offsets.binary_search(offset).is_err()).collect();
        for offset in holes {
            entry.blocks.remove(&offset);
            self.send(
                path,
                Update::Block(FileBlock { offset, data: Bytes::new(), hole: reader.find_length(offset) }),
            )?;
        }
        for offset in reader.find_changed(&offsets, &entry.blocks)? {
            // The block may have changed again, so the hash is computed from the data that is sent.
            let data = reader.read_block(offset)?;
            entry.blocks.insert(offset, hash_block(&data));
            self.send(path, Update::Block(FileBlock { offset, data: data.into(), hole: 0 }))?;
        }
        Ok(())
    }
}

/// Returns whether each write to a file from now on changes its version, so that later rounds need not read
/// it.
pub(crate) fn will_show_changes(file: &File, metadata: &Metadata, quiet_time: Duration) -> bool {
    let changed = UNIX_EPOCH + Duration::new(metadata.ctime().unsigned_abs(), metadata.ctime_nsec() as u32);
    let is_quiet = SystemTime::now().duration_since(changed).is_ok_and(|age| age >= quiet_time);
    is_quiet && has_exact_times(file) && make_writes_visible(file)
}

/// Returns whether the file system of a file sets its times for all kinds of writes.
pub(crate) fn has_exact_times(file: &File) -> bool {
    // The width of the type differs between architectures; magic numbers have 32 bits.
    rustix::fs::fstatfs(file)
        .is_ok_and(|found| FILE_SYSTEMS_WITH_EXACT_TIMES.contains(&(found.f_type as u32)))
}

/// Writes the dirty pages of a file to disk, because a write to mapped memory sets the times only if its page
/// is clean. Unlike `fsync`, this does not wait for the disk's cache, which would take long with many files.
pub(super) fn make_writes_visible(file: &File) -> bool {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: The descriptor is open, and the call takes no pointers. The length 0 means the whole file.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) == 0 }
}
