//! Receiving side of the incremental copy of a directory: applies the `FileUpdate`s of a `Scanner` to the
//! copy.
//!
//! The updates may come from another node and are untrusted, so no path may lead out of the copy. Each
//! written block is read back and hashed. `Replica::finish` computes the digest of the copy from these
//! hashes, and compares it with the digest of the original.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink,
};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FallocateFlags, IFlags, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT,
    fallocate, ioctl_ficlone, ioctl_getflags, ioctl_setflags, mknodat, openat2, utimensat,
};
use rustix::io::Errno;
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
}

/// Path of a file in the copy, in the form `/proc/self/fd/PARENT/NAME`. Only its last part can be a symbolic
/// link.
struct Location {
    path: PathBuf,
    /// Keeps the descriptor open that `path` names.
    _parent: OwnedFd,
}

impl Replica {
    /// Opens the directory for the copy, and creates it if it is missing. For updates of a `Scanner`, it has
    /// to be empty.
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let root = File::open(&path)?;
        Ok(Replica { path, root, blocks: HashMap::new(), directory_times: HashMap::new(), open_file: None })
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
        self.directory_times.iter().try_for_each(|(path, time)| set_time(&self.locate(path)?.path, *time))
    }

    /// Returns the metadata of a file, if it exists.
    pub(super) fn find_file(&self, path: &[u8]) -> Option<fs::Metadata> {
        self.locate(path).and_then(|location| location.path.symlink_metadata()).ok()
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
    fn locate(&self, path: &[u8]) -> io::Result<Location> {
        let path = Path::new(OsStr::from_bytes(path));
        let (parent, name) = match path.parent().zip(path.file_name()) {
            Some(parts) => parts,
            None if path.as_os_str().is_empty() => (path, OsStr::new(".")),
            None => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let parent_fd = openat2(&self.root, Path::new(".").join(parent), flags, Mode::empty(), resolve)?;
        let path_through_fd = Path::new(&format!("/proc/self/fd/{}", parent_fd.as_raw_fd())).join(name);
        Ok(Location { path: path_through_fd, _parent: parent_fd })
    }

    fn apply(&mut self, path: &Bytes, update: Update) -> io::Result<()> {
        match update {
            Update::Remove(_) => self.remove(path),
            Update::Create(file_type) => {
                self.remove(path)?;
                self.create_file(path, &file_type)
            }
            Update::Size(size) => {
                // Forgets the hashes of the blocks beyond the new end.
                self.blocks.entry(path.clone()).or_default().split_off(&size);
                self.open(path)?.set_len(size)
            }
            Update::Block(block) => self.write_block(path, &block),
            Update::Attributes(attributes) => self.set_attributes(path, &attributes),
        }
    }

    /// Removes a file or a whole directory, if it exists. The root of the copy cannot be removed.
    fn remove(&mut self, path: &Bytes) -> io::Result<()> {
        if path.is_empty() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.open_file = None;
        self.blocks.remove(path);
        self.directory_times.remove(path);
        let removed = self.locate(path).and_then(|location| match fs::remove_file(&location.path) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir_all(&location.path),
            removed => removed,
        });
        match removed.as_ref().err().and_then(Errno::from_io_error) {
            // The file is missing, or its directory was removed or replaced before.
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            _ => removed,
        }
    }

    fn create_file(&self, path: &[u8], file_type: &FileType) -> io::Result<()> {
        let location = self.locate(path)?;
        match file_type.mode {
            _ if !file_type.same_as.is_empty() => {
                fs::hard_link(&self.locate(&file_type.same_as)?.path, &location.path)
            }
            libc::S_IFDIR => DirBuilder::new().mode(0o700).create(&location.path),
            libc::S_IFLNK => symlink(OsStr::from_bytes(&file_type.target), &location.path),
            libc::S_IFREG => {
                File::options().write(true).create_new(true).mode(0o600).open(&location.path).map(drop)
            }
            mode => {
                let kind = rustix::fs::FileType::from_raw_mode(mode);
                Ok(mknodat(CWD, &location.path, kind, Mode::from_raw_mode(0o600), file_type.device)?)
            }
        }
    }

    /// Creates a hard link to a file of the agent.
    pub(crate) fn link(&self, path: &[u8], file: &Path) -> io::Result<()> {
        fs::hard_link(file, &self.locate(path)?.path)
    }

    /// Opens a regular file, and refuses other types: writing to a device or through a symbolic link would
    /// change something outside of the copy.
    pub(crate) fn open(&mut self, path: &Bytes) -> io::Result<&File> {
        let opened = match self.open_file.take().filter(|(open_path, _)| open_path == path) {
            Some(opened) => opened,
            None => {
                let handle = FileHandle::open_local(&self.locate(path)?.path, /* follow */ false)?;
                if !handle.metadata().is_file() {
                    return Err(io::Error::other("it is not a regular file"));
                }
                (path.clone(), File::options().read(true).write(true).open(handle.path())?)
            }
        };
        Ok(&self.open_file.insert(opened).1)
    }

    /// Writes a block, and records the hash of what was stored. A block without data stands for a hole of
    /// `block.hole` bytes.
    fn write_block(&mut self, path: &Bytes, block: &FileBlock) -> io::Result<()> {
        let file = self.open(path)?;
        if block.data.is_empty() {
            fallocate(
                file,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                block.offset,
                block.hole,
            )?;
            self.blocks.entry(path.clone()).or_default().remove(&block.offset);
            return Ok(());
        }
        file.write_all_at(&block.data, block.offset)?;
        let mut stored = vec![0; block.data.len()];
        file.read_exact_at(&mut stored, block.offset)?;
        self.blocks.entry(path.clone()).or_default().insert(block.offset, hash_block(&stored));
        Ok(())
    }

    fn set_attributes(&mut self, path: &Bytes, attributes: &FileAttributes) -> io::Result<()> {
        let location = self.locate(path)?;
        // The owner is set first, because changing it clears set-user-ID bits and capabilities.
        lchown(&location.path, Some(attributes.user), Some(attributes.group))?;
        let handle = FileHandle::open_local(&location.path, /* follow */ false)?;
        // A new file may have inherited an access control list from its directory, so the present extended
        // attributes are removed first.
        for (name, _) in handle.read_stored_attributes()? {
            xattr::remove(&location.path, name)?;
        }
        if !handle.metadata().is_symlink() {
            // In a directory of the node, somebody may have replaced the file with a link meanwhile.
            fs::set_permissions(handle.path(), Permissions::from_mode(attributes.mode))?;
        }
        let utf8_named = attributes.extended.iter().map(|(name, value)| (name.as_bytes(), value));
        let binary_named =
            attributes.binary_extended.iter().map(|attribute| (&attribute.name[..], &attribute.value));
        for (name, value) in utf8_named.chain(binary_named) {
            xattr::set(&location.path, OsStr::from_bytes(name), value)?;
        }
        let time = Timespec { tv_sec: attributes.seconds, tv_nsec: attributes.nanoseconds };
        if handle.metadata().is_dir() {
            self.directory_times.insert(path.clone(), time);
            return Ok(());
        }
        set_time(&location.path, time)
    }
}

impl UpdateSink for Replica {
    fn send(&mut self, update: FileUpdate) -> io::Result<()> {
        let FileUpdate { path, update } = update;
        let update = update.ok_or_else(|| {
            io::Error::other("the other node has sent an unknown change: upgrade this node")
        })?;
        self.apply(&path, update).map_err(|error| {
            io::Error::other(format!(
                "cannot write the copy of /{}: {error}",
                String::from_utf8_lossy(&path).escape_debug()
            ))
        })
    }

    fn clone_data(&mut self, path: &Bytes, original: &File) -> io::Result<bool> {
        clone_file(original, self.open(path)?)
    }
}

/// Makes `file` a reflink of `original`. If that is not possible, empties it and returns false.
pub(crate) fn clone_file(original: &File, file: &File) -> io::Result<bool> {
    file.set_len(0)?;
    // If the first attempt fails, the files may differ in `chattr +C`, so the second one aligns that.
    let is_cloned = ioctl_ficlone(file, original).is_ok()
        || (copy_no_cow_flag(original, file).is_ok() && ioctl_ficlone(file, original).is_ok());
    if !is_cloned {
        // A failed attempt may have cloned a part of the file.
        file.set_len(0)?;
    }
    Ok(is_cloned)
}

/// Gives an empty file the setting of `chattr +C` that its original has. btrfs shares data only between files
/// that agree in it.
fn copy_no_cow_flag(original: &File, copy: &File) -> Result<(), Errno> {
    let mut flags = ioctl_getflags(copy)?;
    flags.set(IFlags::NOCOW, ioctl_getflags(original)?.contains(IFlags::NOCOW));
    ioctl_setflags(copy, flags)
}

fn set_time(path: &Path, time: Timespec) -> io::Result<()> {
    let times =
        Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification: time };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
