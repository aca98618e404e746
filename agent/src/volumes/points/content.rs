//! Hashes and copies the content of regular files, and knows when a file need not be read again.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate};
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::FileHandle;

use super::manifest::{Content, Entry, Header, Manifest};
use super::store::{HASHES_FILE, Pool, Store};
use crate::volumes::mirror::Version;
use crate::volumes::mirror::blocks::{BlockHashes, BlockReader, hash_block};
use crate::volumes::mirror::replica::clone_file;
pub(super) use crate::volumes::mirror::settling::{
    TICK, find_reliable_version, has_changed_within, is_idle, is_recent, is_settled,
};

/// Size of the blocks of a hash. Stored hashes depend on it.
pub(super) const BLOCK_SIZE: u64 = 64 << 10;

/// Returns the disk space of a file.
pub(super) fn count_bytes(metadata: &Metadata) -> u64 {
    // `st_blocks` counts units of 512 bytes.
    metadata.blocks().saturating_mul(512)
}

/// Returns the content of a file of which nothing is kept or known yet.
pub(super) fn describe_content(metadata: &Metadata) -> Content {
    Content { size: metadata.len(), bytes: count_bytes(metadata), ..Content::default() }
}

pub(super) fn read_blocks<'a>(
    file: &'a File,
    size: u64,
    cancelled: &'a CancellationToken,
) -> BlockReader<'a> {
    BlockReader { file, size, block_size: BLOCK_SIZE, cancelled }
}

/// Hash of a file. It leaves out blocks of zeros, so that it does not depend on holes.
struct FileHash {
    hasher: blake3::Hasher,
    size: u64,
}

impl FileHash {
    fn new(size: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&size.to_le_bytes());
        FileHash { hasher, size }
    }

    fn add(&mut self, offset: u64, hash: &[u8; blake3::OUT_LEN]) {
        static ZEROS: [u8; BLOCK_SIZE as usize] = [0; BLOCK_SIZE as usize];
        static OF_ZEROS: std::sync::LazyLock<[u8; blake3::OUT_LEN]> =
            std::sync::LazyLock::new(|| hash_block(&ZEROS));
        let length = BLOCK_SIZE.min(self.size - offset);
        let of_zeros = if length == BLOCK_SIZE { *OF_ZEROS } else { hash_block(&ZEROS[..length as usize]) };
        if *hash != of_zeros {
            self.hasher.update(&offset.to_le_bytes()).update(hash);
        }
    }

    fn finish(&self) -> Bytes {
        Bytes::copy_from_slice(self.hasher.finalize().as_bytes())
    }
}

pub(super) fn hash_file(reader: &BlockReader<'_>) -> io::Result<Bytes> {
    let mut hash = FileHash::new(reader.size);
    for offset in reader.list_blocks()? {
        hash.add(offset, &hash_block(&reader.read_block(offset)?));
    }
    Ok(hash.finish())
}

/// Gives the store a reflink or a copy of a regular file.
pub(super) fn copy_file(
    pool: &mut Pool,
    handle: &FileHandle,
    can_clone: bool,
    cancelled: &CancellationToken,
) -> io::Result<Content> {
    let (original, (file, copy)) = (File::open(handle.path())?, pool.create()?);
    let content = Content { file, is_copy: true, ..describe_content(handle.metadata()) };
    if can_clone && clone_file(&original, &copy)? {
        return Ok(Content { size: copy.metadata()?.len(), ..content });
    }
    let (hash, _) =
        update_copy(&read_blocks(&original, content.size, cancelled), &copy, &mut BlockHashes::new())?;
    Ok(Content { hash, ..content })
}

/// Makes `copy`, which must not be longer, equal to the file of `reader`. `blocks` describes the copy,
/// before and afterwards. Returns the hash of the copy, and the number of written bytes.
pub(super) fn update_copy(
    reader: &BlockReader<'_>,
    copy: &File,
    blocks: &mut BlockHashes,
) -> io::Result<(Bytes, u64)> {
    update_copy_with(reader, copy, blocks, &mut |_| Ok(()))
}

/// Like [`update_copy`], and calls `count` with the size of each block that it has written.
pub(super) fn update_copy_with(
    reader: &BlockReader<'_>,
    copy: &File,
    blocks: &mut BlockHashes,
    count: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<(Bytes, u64)> {
    blocks.split_off(&reader.size);
    let offsets = reader.list_blocks()?;
    // Writing the last block sets the size, unless the file ends with a hole.
    if offsets.last().is_none_or(|last| last + BLOCK_SIZE < reader.size) {
        copy.set_len(reader.size)?;
    }
    let holes =
        Vec::from_iter(blocks.keys().copied().filter(|offset| offsets.binary_search(offset).is_err()));
    for offset in holes {
        blocks.remove(&offset);
        fallocate(copy, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, BLOCK_SIZE)?;
    }
    let mut written = 0;
    for offset in reader.find_changed(&offsets, blocks)? {
        // The block may have changed again, so the hash is computed from the data that is written.
        let data = reader.read_block(offset)?;
        copy.write_all_at(&data, offset)?;
        blocks.insert(offset, hash_block(&data));
        written += data.len() as u64;
        count(data.len() as u64)?;
    }
    Ok((combine_hashes(reader.size, blocks), written))
}

/// Returns the hash of a file with this size and these blocks.
pub(super) fn combine_hashes(size: u64, blocks: &BlockHashes) -> Bytes {
    let mut hash = FileHash::new(size);
    for (offset, block) in blocks {
        hash.add(*offset, block);
    }
    hash.finish()
}

/// What the points of a store know about the versions of files.
#[derive(Default)]
pub(super) struct Known {
    /// Manifests that are read with the first question, because most files are recognized without one.
    unread: Vec<PathBuf>,
    hashes: HashMap<Version, Bytes>,
    /// Hashes that this value has computed or used.
    recent: HashMap<Version, Bytes>,
}

impl Known {
    pub(super) fn load(store: &Store) -> io::Result<Self> {
        let mut unread = store.list_manifests()?;
        unread.push(store.directory.join(HASHES_FILE));
        Ok(Known { unread, ..Known::default() })
    }

    fn read_manifests(&mut self) {
        for path in std::mem::take(&mut self.unread) {
            // What cannot be read is computed again.
            let Ok(manifest) = Manifest::read(&path) else { continue };
            for content in manifest.contents() {
                let Some(version) = content.original else { continue };
                if !content.hash.is_empty() {
                    // The copy of the hash lets the memory of the manifest go.
                    self.hashes.insert(version, Bytes::copy_from_slice(&content.hash));
                }
            }
        }
    }

    /// Stores the recent hashes for the next step of a return, which runs during the outage.
    pub(super) fn save(&self, store: &Store) -> io::Result<()> {
        let describe = |(version, hash): (&Version, &Bytes)| Entry {
            content: Some(Content { original: Some(*version), hash: hash.clone(), ..Content::default() }),
            ..Entry::default()
        };
        Manifest::new(Header::default(), self.recent.iter().map(describe).collect())
            .write(&store.directory.join(HASHES_FILE))
    }

    pub(super) fn find_hash(&mut self, version: Version) -> Option<&Bytes> {
        self.read_manifests();
        self.hashes.get(&version)
    }

    /// Returns the hash of a regular file, and reads the file only if necessary.
    pub(super) fn hash(&mut self, handle: &FileHandle, cancelled: &CancellationToken) -> io::Result<Bytes> {
        let metadata = handle.metadata();
        let version = Version::of(metadata);
        if let Some(hash) = self.find_hash(version).cloned() {
            self.recent.insert(version, hash.clone());
            return Ok(hash);
        }
        let file = File::open(handle.path())?;
        let reliable = find_reliable_version(&file, metadata);
        let hash = hash_file(&read_blocks(&file, metadata.len(), cancelled))?;
        if let Some(version) = reliable {
            self.hashes.insert(version, hash.clone());
            self.recent.insert(version, hash.clone());
        }
        Ok(hash)
    }

    /// Returns whether a regular file has this content.
    pub(super) fn has_content(
        &mut self,
        handle: &FileHandle,
        content: &Content,
        cancelled: &CancellationToken,
    ) -> io::Result<bool> {
        let version = Version::of(handle.metadata());
        Ok(version.size == content.size
            && (content.size == 0
                || content.original == Some(version)
                || (!content.hash.is_empty() && self.hash(handle, cancelled)? == content.hash)))
    }
}
