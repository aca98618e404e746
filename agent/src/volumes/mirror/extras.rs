//! Keeps what restic loses: holes, hard links between other files than regular ones, targets of links and
//! names of attributes that are not UTF-8, and attributes of links. All functions block.
//!
//! The backup of a volume with such links or attributes has the file [`EXTRAS_FILE`] beside `_data`, with the
//! updates that correct them after a restore. Holes need no list, because they are zeros.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_files::if_exists;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileUpdate, FileUpdates};

use super::blocks::BlockReader;
use super::description::{Description, describe_tree};
use super::{Replica, UpdateSink};

/// Name of the file with the corrections. It is stored in backups, so it stays the same in all versions.
pub(crate) const EXTRAS_FILE: &str = "_extras";
/// Largest size of this file, which is read into memory.
const MAX_EXTRAS_SIZE: u64 = 64 << 20;
/// Size of the parts of a file that become holes.
const HOLE_SIZE: u64 = 64 << 10;
/// Smallest size of all holes that is worth reading a restored volume once more.
const MIN_HOLES: u64 = 1 << 20;

/// Additions to the backup of a directory.
#[derive(Default)]
pub(crate) struct Extras {
    /// Size of the data without the holes; `None` if the files have hardly any.
    pub(crate) sparse_bytes: Option<u64>,
    /// Path of [`EXTRAS_FILE`], if the backup needs it. The file is deleted with this value.
    pub(crate) file: Option<PathBuf>,
}

impl Extras {
    /// Examines `_data` in `directory`, and writes the corrections beside it. Fails only if the backup is
    /// cancelled.
    pub(crate) fn collect(directory: &Path, cancelled: &CancellationToken) -> io::Result<Self> {
        match Self::try_to_collect(directory, cancelled) {
            // A backup without them is better than none, and restic reports the files that it cannot read
            // itself.
            Err(error) if !cancelled.is_cancelled() => {
                tracing::warn!(directory = %directory.display(), %error, "a backup omits its holes and unusual links");
                Ok(Extras::default())
            }
            result => result,
        }
    }

    fn try_to_collect(directory: &Path, cancelled: &CancellationToken) -> io::Result<Self> {
        let mut updates = Vec::new();
        let mut total = 0_u64;
        let mut holes = 0_u64;
        describe_tree(&directory.join("_data"), &mut |handle, file| {
            if cancelled.is_cancelled() {
                return Err(io::Error::other("the backup was cancelled"));
            }
            let size = file.size.unwrap_or_default();
            total = total.saturating_add(size);
            // A file system with compression also needs fewer blocks for files without holes.
            if handle.metadata().blocks().saturating_mul(512) < size {
                let reader =
                    BlockReader { file: &File::open(handle.path())?, size, block_size: HOLE_SIZE, cancelled };
                holes =
                    holes.saturating_add(size.saturating_sub(reader.list_blocks()?.len() as u64 * HOLE_SIZE));
            }
            updates.extend(list_corrections(file));
            Ok(())
        })?;
        let sparse_bytes = (holes >= MIN_HOLES).then(|| total.saturating_sub(holes));
        let extras =
            Extras { sparse_bytes, file: (!updates.is_empty()).then(|| directory.join(EXTRAS_FILE)) };
        if let Some(path) = &extras.file {
            let mut content = FileUpdates { updates }.encode_to_vec();
            if content.len() as u64 > MAX_EXTRAS_SIZE {
                // A backup that lacks them is better than none.
                tracing::warn!(directory = %directory.display(), "a backup omits its unusual links, because there are too many");
                content.clear();
            }
            File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(path)?
                .write_all(&content)?;
        }
        Ok(extras)
    }
}

impl Drop for Extras {
    fn drop(&mut self) {
        // The next backup overwrites a file that is left.
        let _ = self.file.as_ref().map(fs::remove_file);
    }
}

/// Returns the updates that correct what restic makes of a file.
fn list_corrections(Description { path, file_type, attributes, .. }: Description) -> Vec<FileUpdate> {
    let is_same_as_other = !file_type.same_as.is_empty() && file_type.mode != libc::S_IFREG;
    let has_binary_target = str::from_utf8(&file_type.target).is_err();
    let needs_attributes = has_binary_target
        || !attributes.binary_extended.is_empty()
        || (file_type.mode == libc::S_IFLNK && !attributes.extended.is_empty());
    let create = (is_same_as_other || has_binary_target).then_some(Update::Create(file_type));
    let updates = create.into_iter().chain(needs_attributes.then_some(Update::Attributes(attributes)));
    updates.map(|update| FileUpdate { path: path.clone(), update: Some(update) }).collect()
}

/// Corrects `_data` in `directory` after restic has restored it, and deletes [`EXTRAS_FILE`].
pub(crate) fn restore(directory: &Path, is_sparse: bool, cancelled: &CancellationToken) -> io::Result<()> {
    let data = directory.join("_data");
    let mut replica = Replica::create(data.clone())?;
    for update in take_corrections(&directory.join(EXTRAS_FILE))? {
        if is_applicable(&replica, &update) {
            replica.keep_parent_time(&update.path);
            replica.send(update)?;
        }
    }
    if is_sparse {
        describe_tree(&data, &mut |handle, Description { path, attributes, size, .. }| {
            let Some(size) = size.filter(|size| *size >= HOLE_SIZE) else { return Ok(()) };
            let file = File::options().read(true).write(true).open(handle.path())?;
            make_holes(&BlockReader { file: &file, size, block_size: HOLE_SIZE, cancelled })?;
            // A new hole changes the time, and removes privileges.
            replica.send(FileUpdate { path, update: Some(Update::Attributes(attributes)) })
        })?;
    }
    replica.set_directory_times()
}

/// Reads and deletes the corrections. Whoever can write to the repository chooses the type and the content of
/// their file.
fn take_corrections(path: &Path) -> io::Result<Vec<FileUpdate>> {
    let invalid = || io::Error::other(format!("the file {EXTRAS_FILE} of the backup was not made by Wharf"));
    let Some(found) = if_exists(path.symlink_metadata())? else { return Ok(Vec::new()) };
    if !found.is_file() || found.len() > MAX_EXTRAS_SIZE {
        return Err(invalid());
    }
    let content = fs::read(path)?;
    fs::remove_file(path)?;
    Ok(FileUpdates::decode(Bytes::from(content)).map_err(|_| invalid())?.updates)
}

/// Returns whether a correction fits the restored files. With `programs: run`, they may have changed before
/// restic read them.
fn is_applicable(replica: &Replica, FileUpdate { path, update }: &FileUpdate) -> bool {
    let find_type = |path: &[u8]| replica.find_file(path).map(|found| found.mode() & libc::S_IFMT);
    match update {
        Some(Update::Create(wanted)) => {
            !matches!(wanted.mode, libc::S_IFREG | libc::S_IFDIR)
                && find_type(path) == Some(wanted.mode)
                && (wanted.same_as.is_empty() || find_type(&wanted.same_as) == Some(wanted.mode))
        }
        Some(Update::Attributes(_)) => find_type(path).is_some(),
        _ => false,
    }
}

/// Frees the blocks of a file that have only zeros.
fn make_holes(reader: &BlockReader<'_>) -> io::Result<()> {
    let zeros = vec![0; HOLE_SIZE as usize];
    for offset in reader.list_blocks()? {
        if zeros.starts_with(&reader.read_block(offset)?) {
            match fallocate(
                reader.file,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                HOLE_SIZE,
            ) {
                // This file system has no holes.
                Err(Errno::OPNOTSUPP) => break,
                result => result?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_that_is_too_deep_to_examine_is_saved_without_extras() {
        let volume = tempfile::tempdir().unwrap();
        let cancelled = CancellationToken::new();
        fs::create_dir_all(volume.path().join("_data").join("d/".repeat(520))).unwrap();
        let extras = Extras::collect(volume.path(), &cancelled).unwrap();
        assert!(extras.file.is_none() && extras.sparse_bytes.is_none());
        cancelled.cancel();
        assert!(Extras::collect(volume.path(), &cancelled).is_err());
    }
}
