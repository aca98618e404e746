//! Receiving side of the incremental copy of a directory: applies the `FileUpdate`s of a `Scanner` to the
//! copy.
//!
//! The updates may come from another node and are untrusted, so no path may lead out of the copy. Each
//! written block is read back and hashed. `Replica::finish` computes the digest of the copy from these
//! hashes, and compares it with the digest of the original.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, CWD, FallocateFlags, IFlags, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT,
    fallocate, flistxattr, futimens, ioctl_ficlone, ioctl_getflags, ioctl_setflags, mknodat, openat, openat2,
    utimensat,
};
use rustix::io::{Errno, pwritev};
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileAttributes, FileBlock, FileType, FileUpdate};

use super::UpdateSink;
use super::blocks::{BlockHashes, hash_block};
use super::description::{TreeDigest, describe_tree};

/// Copy of a directory. It is unrelated to the replicas of a service. Only this value may change the copy's
/// files.
pub(crate) struct Replica {
    path: PathBuf,
    root: File,
    /// Hashes of the data that was read back after writing it, by path.
    blocks: HashMap<Bytes, BlockHashes>,
    /// Times of directories. They are set at the end, because each new file changes them.
    directory_times: HashMap<Bytes, Timespec>,
    /// Path and descriptor of the file that was written last, so that its next block need not open it again.
    open_file: Option<(Bytes, File)>,
    /// The same for the directory that was used last.
    open_directory: RefCell<Option<(PathBuf, Arc<OwnedFd>)>>,
    /// False once the file system has said that it has no reflinks of the originals.
    may_clone: bool,
    /// Memory for the blocks that are read back.
    buffer: Vec<u8>,
}

/// Name of a file in an open directory of the copy.
struct Location<'a> {
    parent: Arc<OwnedFd>,
    name: &'a OsStr,
}

impl Location<'_> {
    /// Returns a path of which only the last part can be a symbolic link. It is valid while this value
    /// exists.
    fn path(&self) -> PathBuf {
        Path::new(&format!("/proc/self/fd/{}", self.parent.as_raw_fd())).join(self.name)
    }
}

impl Replica {
    /// Opens the directory for the copy, and creates it if it is missing. For updates of a `Scanner`, it has
    /// to be empty.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let root = File::open(&path)?;
        Ok(Replica {
            path,
            root,
            blocks: HashMap::new(),
            directory_times: HashMap::new(),
            open_file: None,
            open_directory: RefCell::default(),
            may_clone: true,
            buffer: Vec::new(),
        })
    }

    /// Completes the copy after the last round, and compares it with the digest of the original. Blocks.
    pub(crate) fn finish(mut self, expected: &[u8]) -> io::Result<()> {
        self.open_file = None;
        self.set_directory_times()?;
        let mut digest = TreeDigest::default();
        let no_blocks = BlockHashes::new();
        describe_tree(&self.path, &mut |_, file| {
            digest.add(&file, self.blocks.get(&file.path).unwrap_or(&no_blocks));
            Ok(())
        })?;
        if digest.finish() == expected {
            return Ok(());
        }
        Err(io::Error::other(
            "the copy differs from the volume in owners, times, links, attributes or data: check that the file system \
             of this node supports them all",
        ))
    }

    /// Sets the modification times of directories, which were put off until all files exist. Callers that
    /// have no digest to verify complete the copy with this function instead of `finish`.
    pub(crate) fn set_directory_times(&self) -> io::Result<()> {
        self.directory_times.iter().try_for_each(|(path, time)| set_time(&self.locate(path)?.path(), *time))
    }

    /// Returns the metadata of a file, if it exists.
    pub(super) fn find_file(&self, path: &[u8]) -> Option<fs::Metadata> {
        self.locate(path).and_then(|location| location.path().symlink_metadata()).ok()
    }

    /// Remembers the current modification time of a file's directory, so that
    /// [`Replica::set_directory_times`] restores it.
    pub(super) fn keep_parent_time(&mut self, path: &Bytes) {
        // `a/b/c` gives `a/b`, and `a` gives the empty path, which is the root of the copy.
        let parent = path.slice(..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
        if let Some(found) = self.find_file(&parent) {
            let time = Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() };
            self.directory_times.entry(parent).or_insert(time);
        }
    }

    /// Resolves a path relative to the copy; the empty path is the root. Fails if the file's directory lies
    /// outside of the copy, or is reached through a symbolic link.
    fn locate<'a>(&self, path: &'a [u8]) -> io::Result<Location<'a>> {
        let path = Path::new(OsStr::from_bytes(path));
        let (parent, name) = match path.parent().zip(path.file_name()) {
            Some(parts) => parts,
            None if path.as_os_str().is_empty() => (path, OsStr::new(".")),
            None => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let mut last = self.open_directory.borrow_mut();
        if let Some((_, opened)) = last.as_ref().filter(|(path, _)| path.as_os_str() == parent.as_os_str()) {
            return Ok(Location { parent: opened.clone(), name });
        }
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let opened =
            Arc::new(openat2(&self.root, Path::new(".").join(parent), flags, Mode::empty(), resolve)?);
        *last = Some((parent.to_owned(), opened.clone()));
        Ok(Location { parent: opened, name })
    }

    /// Applies the updates of a message. Adjacent blocks share their system calls.
    pub(crate) fn send_all(&mut self, updates: &[FileUpdate]) -> io::Result<()> {
        let are_adjacent = |first: &FileUpdate, next: &FileUpdate| {
            let end = |block: &FileBlock| block.offset.checked_add(block.data.len() as u64);
            find_data(first).zip(find_data(next)).is_some_and(|(first, next)| end(first) == Some(next.offset))
                && first.path == next.path
        };
        updates.chunk_by(are_adjacent).try_for_each(|run| match run {
            [first, _, ..] => {
                let blocks = Vec::from_iter(run.iter().filter_map(find_data));
                self.write_blocks(&first.path, &blocks).map_err(|error| add_path(&first.path, &error))
            }
            _ => run.iter().try_for_each(|update| self.send(update.clone())),
        })
    }

    fn apply(&mut self, path: &Bytes, update: Update) -> io::Result<()> {
        match update {
            Update::Remove(_) => self.remove(path),
            Update::Create(file_type) => match self.create_file(path, &file_type) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.remove(path)?;
                    self.create_file(path, &file_type)
                }
                created => created,
            },
            Update::Size(size) => {
                // Forgets the hashes of the blocks beyond the new end.
                self.blocks.entry(path.clone()).or_default().split_off(&size);
                self.open(path)?.set_len(size)
            }
            Update::Block(block) if block.data.is_empty() => self.make_hole(path, &block),
            Update::Block(block) => self.write_blocks(path, &[&block]),
            Update::Attributes(attributes) => self.set_attributes(path, &attributes),
        }
    }

    /// Removes a file or a whole directory, if it exists. The root of the copy cannot be removed.
    fn remove(&mut self, path: &Bytes) -> io::Result<()> {
        if path.is_empty() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.forget(path);
        let removed = self.locate(path).and_then(|location| match fs::remove_file(location.path()) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                self.open_directory.take();
                fs::remove_dir_all(location.path())
            }
            removed => removed,
        });
        match removed.as_ref().err().and_then(Errno::from_io_error) {
            // The file is missing, or its directory was removed or replaced before.
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            _ => removed,
        }
    }

    fn forget(&mut self, path: &Bytes) {
        self.open_file = None;
        self.blocks.remove(path);
        self.directory_times.remove(path);
    }

    /// Fails if the path exists, even as a symbolic link.
    fn create_file(&mut self, path: &Bytes, file_type: &FileType) -> io::Result<()> {
        self.forget(path);
        let location = self.locate(path)?;
        let mode = Mode::from_raw_mode(0o600);
        match file_type.mode {
            _ if !file_type.same_as.is_empty() => {
                fs::hard_link(self.locate(&file_type.same_as)?.path(), location.path())
            }
            libc::S_IFDIR => DirBuilder::new().mode(0o700).create(location.path()),
            libc::S_IFLNK => symlink(OsStr::from_bytes(&file_type.target), location.path()),
            libc::S_IFREG => {
                let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = openat(&*location.parent, location.name, flags, mode)?;
                self.open_file = Some((path.clone(), file.into()));
                Ok(())
            }
            kind => {
                let kind = rustix::fs::FileType::from_raw_mode(kind);
                Ok(mknodat(&*location.parent, location.name, kind, mode, file_type.device)?)
            }
        }
    }

    /// Creates a hard link to a file of the agent.
    pub(crate) fn link(&self, path: &[u8], file: &Path) -> io::Result<()> {
        fs::hard_link(file, self.locate(path)?.path())
    }

    /// Opens a regular file, and refuses other types: writing to a device or through a symbolic link would
    /// change something outside of the copy.
    pub(crate) fn open(&mut self, path: &Bytes) -> io::Result<&File> {
        let opened = match self.open_file.take().filter(|(open_path, _)| open_path == path) {
            Some(opened) => opened,
            None => {
                let handle = FileHandle::open_local(&self.locate(path)?.path(), /* follow */ false)?;
                if !handle.metadata().is_file() {
                    return Err(io::Error::other("it is not a regular file"));
                }
                (path.clone(), File::options().read(true).write(true).open(handle.path())?)
            }
        };
        Ok(&self.open_file.insert(opened).1)
    }

    /// A block without data stands for a hole of `block.hole` bytes.
    fn make_hole(&mut self, path: &Bytes, block: &FileBlock) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(self.open(path)?, flags, block.offset, block.hole)?;
        self.blocks.entry(path.clone()).or_default().remove(&block.offset);
        Ok(())
    }

    /// Writes adjacent blocks, and records the hashes of what was stored.
    fn write_blocks(&mut self, path: &Bytes, blocks: &[&FileBlock]) -> io::Result<()> {
        let Some(first) = blocks.first() else { return Ok(()) };
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize(blocks.iter().map(|block| block.data.len()).sum(), 0);
        let file = self.open(path)?;
        write_adjacent(file, blocks, first.offset)?;
        file.read_exact_at(&mut buffer, first.offset)?;
        let hashes = self.blocks.entry(path.clone()).or_default();
        let mut rest = buffer.as_slice();
        for block in blocks {
            let (stored, following) = rest.split_at(block.data.len());
            hashes.insert(block.offset, hash_block(stored));
            rest = following;
        }
        self.buffer = buffer;
        Ok(())
    }

    fn set_attributes(&mut self, path: &Bytes, attributes: &FileAttributes) -> io::Result<()> {
        let time = Timespec { tv_sec: attributes.seconds, tv_nsec: attributes.nanoseconds };
        // Most files have just been written, and have no extended attributes.
        if let Some((_, file)) = self.open_file.as_ref().filter(|(open_path, _)| open_path == path)
            && attributes.extended.is_empty()
            && attributes.binary_extended.is_empty()
            // No name fits into one byte, so this fails if the file has inherited any.
            && flistxattr(file, &mut [0_u8; 1]) == Ok(0)
        {
            fchown(file, Some(attributes.user), Some(attributes.group))?;
            file.set_permissions(Permissions::from_mode(attributes.mode))?;
            return Ok(futimens(file, &describe_time(time))?);
        }
        let location = self.locate(path)?;
        let located = location.path();
        // The owner is set first, because changing it clears set-user-ID bits and capabilities.
        lchown(&located, Some(attributes.user), Some(attributes.group))?;
        let handle = FileHandle::open_local(&located, /* follow */ false)?;
        // A new file may have inherited an access control list from its directory, so the present extended
        // attributes are removed first.
        for (name, _) in handle.read_stored_attributes()? {
            xattr::remove(&located, name)?;
        }
        if !handle.metadata().is_symlink() {
            // In a directory of the node, somebody may have replaced the file with a link meanwhile.
            fs::set_permissions(handle.path(), Permissions::from_mode(attributes.mode))?;
        }
        let utf8_named = attributes.extended.iter().map(|(name, value)| (name.as_bytes(), value));
        let binary_named =
            attributes.binary_extended.iter().map(|attribute| (&attribute.name[..], &attribute.value));
        for (name, value) in utf8_named.chain(binary_named) {
            xattr::set(&located, OsStr::from_bytes(name), value)?;
        }
        if handle.metadata().is_dir() {
            self.directory_times.insert(path.clone(), time);
            return Ok(());
        }
        set_time(&located, time)
    }
}

impl UpdateSink for Replica {
    fn send(&mut self, update: FileUpdate) -> io::Result<()> {
        let FileUpdate { path, update } = update;
        let update = update.ok_or_else(|| {
            io::Error::other("the other node has sent an unknown change: upgrade this node")
        })?;
        self.apply(&path, update).map_err(|error| add_path(&path, &error))
    }

    fn clone_data(&mut self, path: &Bytes, original: &File) -> io::Result<bool> {
        if !self.may_clone {
            return Ok(false);
        }
        let cloned = try_to_clone(original, self.open(path)?)?;
        self.may_clone = !matches!(cloned, Err(Errno::OPNOTSUPP | Errno::XDEV | Errno::NOTTY));
        Ok(cloned.is_ok())
    }
}

/// Writes the data of blocks one after the other, without joining it in memory.
fn write_adjacent(file: &File, blocks: &[&FileBlock], mut offset: u64) -> io::Result<()> {
    let mut parts = Vec::from_iter(blocks.iter().map(|block| IoSlice::new(&block.data)));
    let mut rest = parts.as_mut_slice();
    while !rest.is_empty() {
        match pwritev(file, rest, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                IoSlice::advance_slices(&mut rest, count);
                offset += count as u64;
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the block of an update, unless it is a hole.
fn find_data(update: &FileUpdate) -> Option<&FileBlock> {
    match &update.update {
        Some(Update::Block(block)) if !block.data.is_empty() => Some(block),
        _ => None,
    }
}

fn add_path(path: &[u8], error: &io::Error) -> io::Error {
    let path = String::from_utf8_lossy(path);
    io::Error::new(error.kind(), format!("cannot write the copy of /{}: {error}", path.escape_debug()))
}

/// Makes `file` a reflink of `original`. If that is not possible, empties it and returns false.
pub(crate) fn clone_file(original: &File, file: &File) -> io::Result<bool> {
    Ok(try_to_clone(original, file)?.is_ok())
}

/// Like [`clone_file`], and returns the reason of a refusal.
fn try_to_clone(original: &File, file: &File) -> io::Result<Result<(), Errno>> {
    // After a truncation to 0, ext4 writes the file to the disk as soon as it is closed.
    let empty = || if file.metadata()?.len() > 0 { file.set_len(0) } else { Ok(()) };
    empty()?;
    let cloned = match ioctl_ficlone(file, original) {
        // The files may differ in `chattr +C`.
        Err(Errno::INVAL) if copy_no_cow_flag(original, file).is_ok() => ioctl_ficlone(file, original),
        cloned => cloned,
    };
    if cloned.is_err() {
        // A failed attempt may have cloned a part of the file.
        empty()?;
    }
    Ok(cloned)
}

/// Gives an empty file the setting of `chattr +C` that its original has. btrfs shares data only between files
/// that agree in it.
fn copy_no_cow_flag(original: &File, copy: &File) -> Result<(), Errno> {
    let mut flags = ioctl_getflags(copy)?;
    flags.set(IFlags::NOCOW, ioctl_getflags(original)?.contains(IFlags::NOCOW));
    ioctl_setflags(copy, flags)
}

fn describe_time(modified: Timespec) -> Timestamps {
    Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification: modified }
}

fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    Ok(utimensat(CWD, path, &describe_time(time), AtFlags::SYMLINK_NOFOLLOW)?)
}
