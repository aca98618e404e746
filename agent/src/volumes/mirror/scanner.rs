//! Sending side of the incremental copy of a directory, while containers write to it.
//!
//! Each *round* walks the directory and sends the changes since the previous round to an `UpdateSink`. The
//! scanner remembers the attributes and block hashes that it has sent, so it knows the content of the copy
//! without asking.
//!
//! To find changed blocks, a round has to read and hash a file. It skips a file whose `Version` (inode, size
//! and ctime) is unchanged, but only if every write is certain to change the ctime (`settling`).

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree_except};
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileAttributes, FileBlock, FileType, FileUpdate, NoArguments};

use super::blocks::{BlockHashes, BlockReader, choose_block_size, hash_block};
use super::description::{Description, IsKnown, TreeDigest, describe_selected};
use super::settling::find_reliable_version;
use super::{UpdateSink, Version};

/// Number of bytes of adjacent blocks that one system call reads.
const READ_SIZE: u64 = 256 << 10;

/// Returns the disk space of the regular files in a directory, with one system call for each.
pub(crate) fn measure_files(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0_u64;
    let count = |file: &Metadata, _: &[u8]| {
        // `st_blocks` counts units of 512 bytes.
        bytes = bytes.saturating_add(file.len().min(file.blocks().saturating_mul(512)));
        true
    };
    let root = FileHandle::open_local(directory, /* follow */ false)?;
    visit_tree_except(root, count, |_, _| Ok(())).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Finds the changes of one directory.
pub(crate) struct Scanner {
    root: PathBuf,
    block_size: u64,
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
    size: u64,
    blocks: BlockHashes,
    /// Version of the original when it was read; `None` if the next round has to read it again in any case.
    version: Option<Version>,
}

impl Scanner {
    /// Creates a scanner for a directory with about this number of bytes, and for an empty copy.
    pub(crate) fn new(root: PathBuf, bytes: u64, cancelled: CancellationToken) -> Self {
        let block_size = choose_block_size(bytes);
        Scanner { root, block_size, cancelled, entries: HashMap::new() }
    }

    /// Runs a round: sends the changes since the previous round. The last round also computes the digest.
    ///
    /// This function blocks. After an error, the scanner no longer knows the content of the copy, so both
    /// must be discarded.
    pub(crate) fn scan(&mut self, sink: &mut dyn UpdateSink, is_last: bool) -> io::Result<Round> {
        let previous = std::mem::take(&mut self.entries);
        let round = RefCell::new(ScanRound {
            scanner: self,
            sink,
            bytes: 0,
            new_linked_files: HashSet::new(),
            entries: HashMap::with_capacity(previous.len()),
            previous,
            digest: is_last.then(TreeDigest::default),
        });
        let mut add = |handle: &FileHandle, file: Description| round.borrow_mut().add(handle, file);
        let is_known: IsKnown<'_> = &mut |metadata, path| round.borrow_mut().add_known(metadata, path);
        // In a first round, the question would only cost time.
        let is_known = if round.borrow().previous.is_empty() { None } else { Some(is_known) };
        describe_selected(&self.root, is_known, &mut |_, _| Ok(true), &mut add)?;
        let mut round = round.into_inner();
        // The walk has taken out every file that still exists, so the remaining ones were deleted.
        for path in std::mem::take(&mut round.previous).into_keys() {
            round.send(&path, Update::Remove(NoArguments {}))?;
        }
        let ScanRound { bytes, entries, digest, .. } = round;
        self.entries = entries;
        Ok(Round { bytes, digest: digest.as_ref().map(TreeDigest::finish).unwrap_or_default() })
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
    /// Files of the copy that the walk has met, and those that it has not met yet.
    entries: HashMap<Bytes, Entry>,
    previous: HashMap<Bytes, Entry>,
    /// Present in the last round.
    digest: Option<TreeDigest>,
}

impl ScanRound<'_> {
    fn send(&mut self, path: &Bytes, update: Update) -> io::Result<()> {
        let update = FileUpdate { path: path.clone(), update: Some(update) };
        self.bytes += update.encoded_len() as u64;
        self.sink.send(update)
    }

    /// Takes over a regular file of the previous round. Returns false if it may have changed.
    fn add_known(&mut self, metadata: &Metadata, path: &[u8]) -> bool {
        let is_known =
            self.previous.get(path).is_some_and(|entry| entry.version == Some(Version::of(metadata)));
        if is_known && let Some((path, entry)) = self.previous.remove_entry(path) {
            if let Some(digest) = &mut self.digest {
                let file = Description {
                    path: path.clone(),
                    file_type: entry.file_type.clone(),
                    attributes: entry.attributes.clone().unwrap_or_default(),
                    size: Some(metadata.len()),
                };
                digest.add(&file, &entry.blocks);
            }
            self.entries.insert(path, entry);
        }
        is_known
    }

    fn add(&mut self, handle: &FileHandle, file: Description) -> io::Result<()> {
        let previous = self.previous.remove(&file.path);
        let entry = self.update_file(handle, &file, previous)?;
        if let Some(digest) = &mut self.digest {
            digest.add(&file, &entry.blocks);
        }
        self.entries.insert(file.path, entry);
        Ok(())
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
            && entry.version != Some(Version::of(handle.metadata()))
        {
            let sent_bytes = self.bytes;
            self.update_data(handle, path, size, &mut entry)?;
            // Writing to the copy changes its modification time and clears set-id bits, so the attributes are
            // sent again.
            if self.bytes > sent_bytes {
                entry.attributes = None;
            }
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
        let Scanner { block_size, cancelled, .. } = self.scanner;
        let file = File::open(handle.path())?;
        let metadata = handle.metadata();
        entry.version = find_reliable_version(&file, metadata);
        // A clone replaces the whole content, so it is only tried if no blocks of the file have been sent.
        if entry.blocks.is_empty() && size > 0 && self.sink.clone_data(path, &file)? {
            return self.resize(path, size, entry);
        }
        // Without blocks, the copy may have the data of an earlier clone.
        let kept_size = if entry.blocks.is_empty() { 0 } else { size };
        if entry.size > kept_size {
            self.resize(path, kept_size, entry)?;
        }
        let reader = BlockReader { file: &file, size, block_size: *block_size, cancelled };
        let is_one_block = (1..=*block_size).contains(&size) && metadata.blocks() > 0;
        let offsets = if is_one_block { vec![0] } else { reader.list_blocks()? };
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
        let changed = reader.find_changed(&offsets, &entry.blocks)?;
        let are_read_together =
            |first: &u64, next: &u64| first + block_size == *next && !next.is_multiple_of(READ_SIZE);
        for run in changed.chunk_by(are_read_together) {
            // The blocks may have changed again, so the hashes are computed from the data that is sent.
            let whole = BlockReader { block_size: block_size * run.len() as u64, ..reader };
            let mut rest = Bytes::from(whole.read_block(run[0])?);
            for &offset in run {
                let data =
                    rest.split_to(usize::try_from(reader.find_length(offset)).map_err(io::Error::other)?);
                entry.blocks.insert(offset, hash_block(&data));
                entry.size = entry.size.max(offset + data.len() as u64);
                self.send(path, Update::Block(FileBlock { offset, data, hole: 0 }))?;
            }
        }
        // Blocks extend the copy, so this is needed only for a hole at the end.
        if entry.size == size { Ok(()) } else { self.resize(path, size, entry) }
    }

    fn resize(&mut self, path: &Bytes, size: u64, entry: &mut Entry) -> io::Result<()> {
        // Forgets the hashes of the blocks beyond the new end.
        entry.blocks.split_off(&size);
        entry.size = size;
        self.send(path, Update::Size(size))
    }
}
