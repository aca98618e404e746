//! Computes a digest of a directory tree. Trees with equal digests have the same files, data and attributes.
//! Moves of volumes between nodes use it to check the copy.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::pack::{FileSink, MountedContent, walk};
use super::{CopyError, FileHandle};
use crate::formats::archive::Segment;
use crate::formats::archive::sparse::find_data_segments;

/// Size of the blocks in which data is hashed. A block that contains only zeros counts as a hole, because
/// file systems differ in where they create holes.
const BLOCK_SIZE: usize = 4096;
/// Number of bytes read at a time.
const BUFFER_SIZE: usize = 64 * BLOCK_SIZE;

/// Returns the SHA-256 digest of everything in `start`: names, types, owners, modes, times in seconds, links,
/// devices, attributes and data. Times of directories are omitted, because `unpack.rs`, which creates the
/// copy, does not restore all of them.
///
/// # Errors
/// If a file cannot be read.
pub fn fingerprint_tree(start: FileHandle) -> Result<[u8; 32], CopyError> {
    let mut hasher = TreeHasher { hash: Sha256::new(), links: HashMap::new(), buffer: vec![0; BUFFER_SIZE] };
    walk(start, Path::new("./"), MountedContent::Included, &mut hasher)?;
    Ok(hasher.hash.finalize().into())
}

struct TreeHasher {
    hash: Sha256,
    /// First path of each file with several hard links, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl TreeHasher {
    /// Hashes the length before the bytes, so that different sequences cannot give the same input.
    fn add_bytes(&mut self, bytes: &[u8]) {
        self.add_number(bytes.len() as u64);
        self.hash.update(bytes);
    }

    fn add_number(&mut self, number: u64) {
        self.hash.update(number.to_le_bytes());
    }

    /// Hashes the size and the data of a regular file. Holes are not read.
    fn add_content(&mut self, handle: &FileHandle) -> io::Result<()> {
        let metadata = handle.metadata();
        self.add_number(metadata.len());
        // A segment is a range of the file that contains data. A file without holes has a single one.
        let whole_file = || vec![Segment { offset: 0, length: metadata.len() }];
        let segments = find_data_segments(&handle.path(), metadata)?.unwrap_or_else(whole_file);
        let file = File::open(handle.path())?;
        let mut hashed_until = 0;
        for segment in segments {
            // Whole blocks are hashed, so the last block of the previous segment may have covered the start
            // of this one.
            //
            // The empty segment at the end of a sparse file hashes an incomplete last block again. So a move
            // fails if such a file is sparse on only one of the nodes. This has to stay: agents of feature
            // level 9 compute the same digest, and any other would fail the moves in which it is sparse on
            // both.
            let end = segment.offset + segment.length;
            let start = segment.offset.max(hashed_until).min(end);
            self.add_blocks(&file, start, end)?;
            hashed_until = end.next_multiple_of(BLOCK_SIZE as u64);
        }
        Ok(())
    }

    /// Hashes the blocks of a file, from the one that contains `start` to the last one that begins before
    /// `end`. Each block is hashed with its offset. Blocks of zeros are skipped.
    fn add_blocks(&mut self, file: &File, start: u64, end: u64) -> io::Result<()> {
        // Blocks start at multiples of their size, regardless of where data begins.
        let mut position = start - start % BLOCK_SIZE as u64;
        while position < end {
            // The buffer is taken out of `self`, so that methods of `self` can be called while it is
            // borrowed.
            let mut buffer = std::mem::take(&mut self.buffer);
            let count = fill(file, &mut buffer, position)?;
            for (block, offset) in buffer[..count].chunks(BLOCK_SIZE).zip((position..).step_by(BLOCK_SIZE)) {
                // The buffer can reach beyond `end`. A block is hashed without its trailing zeros.
                if offset < end
                    && let Some(last_nonzero) = block.iter().rposition(|byte| *byte != 0)
                {
                    self.add_number(offset);
                    self.add_bytes(&block[..=last_nonzero]);
                }
            }
            self.buffer = buffer;
            if count == 0 {
                break;
            }
            position += count as u64;
        }
        Ok(())
    }
}

/// Reads until the buffer is full or the file ends.
fn fill(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

impl FileSink for TreeHasher {
    fn add(&mut self, file: &FileHandle, name: &Path) -> io::Result<()> {
        let metadata = file.metadata();
        let kind = metadata.file_type();
        // Archives contain no sockets, so a copy has none.
        if kind.is_socket() {
            return Ok(());
        }
        self.add_bytes(name.as_os_str().as_bytes());
        for number in [metadata.mode().into(), metadata.uid().into(), metadata.gid().into()] {
            self.add_number(number);
        }
        if !kind.is_dir() {
            self.add_number(metadata.mtime().cast_unsigned());
        }
        if kind.is_symlink() {
            self.add_bytes(file.read_link()?.as_os_str().as_bytes());
            return Ok(());
        }
        if kind.is_block_device() || kind.is_char_device() {
            self.add_number(metadata.rdev());
        }
        if kind.is_file() && metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            // A further hard link to a file is hashed as the first name of that file.
            if let Some(first_name) = self.links.get(&inode).cloned() {
                self.add_bytes(first_name.as_os_str().as_bytes());
                return Ok(());
            }
            self.links.insert(inode, name.to_owned());
        }
        for (attribute, value) in file.read_attributes()? {
            self.add_bytes(attribute.as_bytes());
            self.add_bytes(&value);
        }
        if kind.is_file() {
            self.add_content(file)?;
        }
        Ok(())
    }

    /// Never called, because no mounts are skipped.
    fn add_mount_point(&mut self, _name: &Path) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NameMapping, Ownership, Root, pack_exactly, unpack};
    use super::*;
    use std::fs::{self, FileTimes, Permissions};
    use std::os::unix::fs::{PermissionsExt, chown, symlink};
    use std::time::{Duration, SystemTime};

    fn hash(directory: &Path) -> [u8; 32] {
        fingerprint_tree(FileHandle::open_local(directory, false).unwrap()).unwrap()
    }

    fn copy_data(from: &Path, to: &Path) {
        let mut archive = Vec::new();
        pack_exactly(FileHandle::open_local(from, false).unwrap(), Path::new("copy"), &mut archive).unwrap();
        let root = Root::open_directory(to).unwrap();
        // The empty path is the root itself, and the empty prefix leaves the names in the archive unchanged.
        unpack(&archive[..], &root, b"", &NameMapping::AddPrefix(Vec::new()), Ownership::Exact).unwrap();
    }

    /// Creates a file for each property that a copy must preserve.
    fn create_tree(top: &Path) {
        fs::create_dir_all(top.join("data/deep")).unwrap();
        fs::write(top.join("data/file"), vec![7; 70_000]).unwrap();
        fs::hard_link(top.join("data/file"), top.join("data/deep/same")).unwrap();
        symlink("/nowhere", top.join("data/link")).unwrap();
        fs::write(top.join("data/empty"), "").unwrap();
        let sparse = File::create(top.join("data/sparse")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        sparse.write_all_at(b"in the middle", 500_000_123).unwrap();
        chown(top.join("data/empty"), Some(999), Some(998)).unwrap();
        fs::set_permissions(top.join("data/empty"), Permissions::from_mode(0o4711)).unwrap();
        fs::set_permissions(top.join("data"), Permissions::from_mode(0o2750)).unwrap();
        xattr::set(top.join("data/file"), "user.note", b"a\0b\n").unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(1_234_567_890_123_456_789);
        let times = FileTimes::new().set_modified(time);
        File::options().write(true).open(top.join("data/file")).unwrap().set_times(times).unwrap();
    }

    #[test]
    fn a_copy_has_the_same_fingerprint_and_attributes() {
        assert!(rustix::process::geteuid().is_root(), "this test requires root");
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        create_tree(from.path());
        copy_data(&from.path().join("data"), to.path());
        let data = from.path().join("data");
        let copy = to.path().join("copy");
        assert_eq!(hash(&data), hash(&copy));
        let metadata = |path: PathBuf| fs::symlink_metadata(path).unwrap();
        assert_eq!(metadata(copy.join("empty")).mode() & 0o7777, 0o4711);
        assert_eq!((metadata(copy.join("empty")).uid(), metadata(copy.join("empty")).gid()), (999, 998));
        assert_eq!(metadata(copy.clone()).mode() & 0o7777, 0o2750);
        assert_eq!(metadata(copy.join("file")).ino(), metadata(copy.join("deep/same")).ino());
        assert_eq!(metadata(copy.join("file")).mtime_nsec(), 123_456_789);
        assert_eq!(xattr::get(copy.join("file"), "user.note").unwrap().unwrap(), b"a\0b\n");
        let sparse = metadata(copy.join("sparse"));
        assert_eq!(sparse.len(), 1 << 30);
        assert!(sparse.blocks() * 512 < 1 << 20, "holes are preserved: {} blocks", sparse.blocks());
    }

    #[test]
    fn every_difference_changes_the_fingerprint() {
        let changes: [fn(&Path); 8] = [
            |data| fs::write(data.join("new"), "").unwrap(),
            |data| fs::remove_file(data.join("deep/same")).unwrap(),
            |data| fs::set_permissions(data.join("empty"), Permissions::from_mode(0o4710)).unwrap(),
            |data| chown(data.join("empty"), Some(1), None).unwrap(),
            |data| xattr::set(data.join("file"), "user.note", b"other").unwrap(),
            |data| File::options().write(true).open(data.join("sparse")).unwrap().set_len(5).unwrap(),
            // Other data, but the same size and time.
            |data| {
                let file = File::options().write(true).open(data.join("sparse")).unwrap();
                let time = file.metadata().unwrap().modified().unwrap();
                file.write_all_at(b"I", 500_000_123).unwrap();
                file.set_times(FileTimes::new().set_modified(time)).unwrap();
            },
            // A copy instead of a hard link.
            |data| {
                fs::remove_file(data.join("deep/same")).unwrap();
                fs::copy(data.join("file"), data.join("deep/same")).unwrap();
            },
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let from = tempfile::tempdir().unwrap();
            let to = tempfile::tempdir().unwrap();
            create_tree(from.path());
            copy_data(&from.path().join("data"), to.path());
            change(&to.path().join("copy"));
            assert_ne!(hash(&from.path().join("data")), hash(&to.path().join("copy")), "change {number}");
        }
    }
}
