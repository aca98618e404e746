//! Unpacks a tar archive into a root directory, for example for `docker cp` into a running container.
//!
//! Both the archive and the directory are untrusted, and other processes may change the directory meanwhile.
//! So each entry's parent is opened through [`Root`], which cannot be escaped, and the entry is created
//! relative to that descriptor without following links. Two properties of directories are set only after the
//! last entry: their times, which each new file would change, and their default ACLs, which new files would
//! inherit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags, chownat, fchmod,
    fchown, fsetxattr, fstat, ftruncate, futimens, linkat, mkdirat, openat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;

use super::root::PARENT_FLAGS;
use super::{CopyError, NameMapping, Root};
use crate::filesystem::entries::{file_type, stat_entry};
use crate::formats::archive::writer::{DEFAULT_ACL, is_image_attribute};
use crate::formats::archive::{ArchiveError, ArchiveReader, Entry, EntryKind};
use crate::formats::compression::decompress;
use crate::rootfs::unpack::{join_name, split_name};

const BUFFER_SIZE: usize = 128 * 1024;
/// Maximum number of bytes after the end of an archive. Tools pad archives to their record size.
const MAX_TRAILER: u64 = 64 << 20;
/// Memory limit in bytes for the properties of directories that are set at the end. Beyond it, a directory
/// keeps the time at which it was written, and its default ACL is set at once.
const MAX_DEFERRED_BYTES: usize = 64 << 20;

/// Owner and permissions of unpacked files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// The calling user. Files get no set-user-ID and set-group-ID bits, and devices are rejected.
    Caller,
    /// User and group 0 of the root directory's user namespace.
    Root,
    /// This user and group of the root directory's user namespace.
    User(u32, u32),
    /// Owners from the archive, as IDs of the root directory's user namespace. Of the extended attributes,
    /// only those that images can contain are set: user attributes, capabilities and ACLs.
    Archive,
    /// Like `Archive`, with all extended attributes. Fails if any of them cannot be set.
    Exact,
}

/// Result of a step of unpacking.
type CopyResult<T> = Result<T, CopyError>;

/// Unpacks an archive (plain or compressed) into `target_directory`, a path in `root`.
///
/// # Errors
/// At the first file that cannot be created, or if the archive is corrupt. Files created before remain.
pub fn unpack(
    source: impl Read + Send,
    root: &Root,
    target_directory: &[u8],
    mapping: &NameMapping,
    ownership: Ownership,
) -> CopyResult<()> {
    let uncompressed = decompress(source).map_err(ArchiveError::Read)?;
    let mut archive = ArchiveReader::new(uncompressed);
    let mut unpacker = Unpacker {
        root,
        target_directory,
        mapping,
        ownership,
        times: BTreeMap::new(),
        default_acls: Vec::new(),
        deferred_bytes: 0,
        buffer: vec![0; BUFFER_SIZE],
    };
    while let Some(entry) = archive.next_entry()? {
        unpacker.unpack_entry(&entry, &mut archive)?;
    }
    archive.finish(MAX_TRAILER)?;
    unpacker.set_default_acls()?;
    unpacker.set_times();
    Ok(())
}

struct Unpacker<'a> {
    /// Directory that contains all unpacked files. [`Root::open`] never leaves it, whatever links the path
    /// contains.
    root: &'a Root,
    target_directory: &'a [u8],
    mapping: &'a NameMapping,
    ownership: Ownership,
    /// Times of directories. They are set at the end, because creating a file changes its directory's time.
    times: BTreeMap<Vec<u8>, Timespec>,
    /// Path and default access control list of directories. They are set at the end (see [`DEFAULT_ACL`]).
    default_acls: Vec<(Vec<u8>, Vec<u8>)>,
    /// Memory that `times` and `default_acls` use, in bytes, which is limited to `MAX_DEFERRED_BYTES`. With
    /// `Ownership::Exact`, ACLs are not counted, because none may be dropped.
    deferred_bytes: usize,
    buffer: Vec<u8>,
}

/// File to create.
struct TargetFile<'a> {
    entry: &'a Entry,
    /// Name for error messages.
    name: Vec<u8>,
    /// Directory of the file in the root.
    directory: Vec<u8>,
    /// File name in that directory.
    file_name: Vec<u8>,
    parent: OwnedFd,
}

impl TargetFile<'_> {
    fn system_error(&self, error: impl Into<io::Error>) -> CopyError {
        CopyError::file(&self.name, error.into())
    }

    fn error(&self, reason: &str) -> CopyError {
        CopyError::file(&self.name, reason)
    }
}

impl Unpacker<'_> {
    fn unpack_entry<R: Read>(&mut self, entry: &Entry, archive: &mut ArchiveReader<R>) -> CopyResult<()> {
        let name = self.mapping.apply(&entry.path);
        let invalid = |reason: &str| CopyError::file(&entry.path, reason);
        // `split_name` rejects names with `..`, and separates the directory from the file name.
        let Some(parts) = split_name(&name).map_err(invalid)? else {
            // The name is empty, so the entry stands for the target directory itself, which already exists.
            return if entry.kind == EntryKind::Directory {
                Ok(())
            } else {
                Err(invalid("the name is empty"))
            };
        };
        let directory = join_name(self.target_directory, &parts.directory);
        let parent = self.open_or_create_directory(&directory, &name)?;
        let target = TargetFile { entry, name, directory, file_name: parts.file_name, parent };
        match entry.kind {
            EntryKind::Directory => self.create_directory(&target),
            EntryKind::File => self.write_file(&target, archive),
            EntryKind::HardLink => self.create_hard_link(&target),
            EntryKind::Symlink => self.create_symlink(&target),
            EntryKind::CharDevice | EntryKind::BlockDevice | EntryKind::Fifo => {
                self.create_special_file(&target)
            }
        }
    }

    /// Opens the directory at `path` in the root. Creates it and its parents if needed. `entry_name` is only
    /// used in errors.
    fn open_or_create_directory(&self, path: &[u8], entry_name: &[u8]) -> CopyResult<OwnedFd> {
        let convert_error = |error: Errno| match error {
            Errno::NOTDIR => CopyError::file(entry_name, "the parent is not a directory"),
            Errno::LOOP => {
                CopyError::file(entry_name, "the parent is a symbolic link, which is not followed")
            }
            Errno::XDEV => CopyError::file(entry_name, "the path is outside the root"),
            error => CopyError::file(entry_name, io::Error::from(error)),
        };
        // Go up until a directory exists: `a/b/c`, `a/b`, `a`, and last the root. `path[..end]` is then the
        // existing part of the path.
        let mut end = path.len();
        let mut directory = loop {
            match self.root.open(&path[..end], PARENT_FLAGS) {
                Ok(directory) => break directory,
                Err(Errno::NOENT) if end > 0 => {
                    end = path[..end].iter().rposition(|b| *b == b'/').unwrap_or(0);
                }
                Err(error) => return Err(convert_error(error)),
            }
        };
        // Go down again, and create one missing component, `path[start..end]`, at a time.
        while end < path.len() {
            let start = if path[end] == b'/' { end + 1 } else { end };
            end = path[start..].iter().position(|b| *b == b'/').map_or(path.len(), |n| start + n);
            let component = &path[start..end];
            // A double or final slash gives an empty component.
            if component.is_empty() {
                continue;
            }
            self.create_missing_parent(&directory, component).map_err(convert_error)?;
            directory = self.root.open(&path[..end], PARENT_FLAGS).map_err(convert_error)?;
        }
        Ok(directory)
    }

    /// Creates the directory `name` in `parent`, unless the name exists. The archive has no entry for it yet,
    /// so it gets mode 0755. It belongs to the container's root user, or with `Ownership::Caller` to the
    /// caller.
    fn create_missing_parent(&self, parent: &OwnedFd, name: &[u8]) -> Result<(), Errno> {
        match mkdirat(parent, name, Mode::from_raw_mode(0o755)) {
            Ok(()) => {}
            Err(Errno::EXIST) => return Ok(()),
            Err(error) => return Err(error),
        }
        if self.ownership != Ownership::Caller
            && let Some((uid, gid)) = self.root.id_maps().to_host((0, 0))
        {
            chownat(
                parent,
                name,
                Some(Uid::from_raw(uid)),
                Some(Gid::from_raw(gid)),
                AtFlags::SYMLINK_NOFOLLOW,
            )?;
        }
        Ok(())
    }

    /// Unpacks a directory entry. The result depends on what has this name already:
    ///
    /// * nothing: the directory is created
    /// * a directory: it is kept, with its content
    /// * a link to a directory, if the root follows links: it is kept, and nothing is changed
    /// * any other link: it is replaced by a directory
    /// * any other file: an error
    fn create_directory(&mut self, target: &TargetFile<'_>) -> CopyResult<()> {
        let path = join_name(&target.directory, &target.file_name);
        let is_new = match stat_existing(target)? {
            Some(stat) if file_type(&stat) == FileType::Directory => false,
            Some(stat)
                if file_type(&stat) == FileType::Symlink
                    && self.root.follows_links()
                    && self.root.open(&path, PARENT_FLAGS).is_ok() =>
            {
                return Ok(());
            }
            Some(stat) if file_type(&stat) != FileType::Symlink => {
                return Err(
                    target.error("a file with this name exists and cannot be replaced by a directory")
                );
            }
            _ => {
                remove_existing(target)?;
                mkdirat(&target.parent, &*target.file_name, Mode::from_raw_mode(0o700))
                    .map_err(|e| target.system_error(e))?;
                true
            }
        };
        // `wharf cp` uses these two kinds of ownership, unless the user asks for the attributes of the
        // archive. With them, an existing directory keeps its attributes. `docker cp` changes them.
        if !is_new && matches!(self.ownership, Ownership::Caller | Ownership::Root) {
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = openat(&target.parent, &*target.file_name, flags, Mode::empty())
            .map_err(|e| target.system_error(e))?;
        self.set_attributes(target, &directory)?;
        if self.deferred_bytes + path.len() <= MAX_DEFERRED_BYTES {
            self.deferred_bytes += path.len();
            self.times.insert(path, build_timestamps(target.entry).last_modification);
        }
        Ok(())
    }

    fn write_file<R: Read>(
        &mut self,
        target: &TargetFile<'_>,
        archive: &mut ArchiveReader<R>,
    ) -> CopyResult<()> {
        // With `NONBLOCK`, opening an existing pipe does not wait for a reader.
        let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = match remove_existing_or_keep_mount(target)? {
            Removal::Removed => openat(
                &target.parent,
                &*target.file_name,
                flags | OFlags::CREATE | OFlags::EXCL,
                Mode::from_raw_mode(0o600),
            ),
            // The file is a mount point, such as /etc/hosts. It can be written but not replaced.
            Removal::Mounted => openat(&target.parent, &*target.file_name, flags, Mode::empty()),
        };
        let file = File::from(file.map_err(|e| target.system_error(e))?);
        let stat = fstat(&file).map_err(|e| target.system_error(e))?;
        if file_type(&stat) != FileType::RegularFile {
            return Err(target.error("the existing file is not a regular file"));
        }
        // After any truncation to 0, closing the file makes ext4 allocate and submit all its blocks.
        if stat.st_size > 0 {
            ftruncate(&file, 0).map_err(|e| target.system_error(e))?;
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut written_until = 0;
        let copied = archive.copy_data(&target.entry.segments, &mut buffer, |offset, bytes| {
            written_until = offset + bytes.len() as u64;
            file.write_all_at(bytes, offset)
        });
        self.buffer = buffer;
        // The outer error comes from reading the archive, and the inner one from writing the file.
        copied?.map_err(|e| target.system_error(e))?;
        // The file may end with a hole, for which the archive contains no data.
        if written_until < target.entry.size {
            ftruncate(&file, target.entry.size).map_err(|e| target.system_error(e))?;
        }
        let file = OwnedFd::from(file);
        self.set_attributes(target, &file)?;
        futimens(&file, &build_timestamps(target.entry)).map_err(|e| target.system_error(e))
    }

    fn create_symlink(&self, target: &TargetFile<'_>) -> CopyResult<()> {
        let entry = target.entry;
        if entry.link.is_empty() || entry.link.contains(&0) {
            return Err(target.error("a symbolic link without a target"));
        }
        remove_existing(target)?;
        symlinkat(&*entry.link, &target.parent, &*target.file_name).map_err(|e| target.system_error(e))?;
        if let Some((uid, gid)) = self.owner(target)? {
            chownat(&target.parent, &*target.file_name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
                .map_err(|e| target.system_error(e))?;
        }
        utimensat(&target.parent, &*target.file_name, &build_timestamps(entry), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| target.system_error(e))
    }

    fn create_hard_link(&self, target: &TargetFile<'_>) -> CopyResult<()> {
        // The name of the linked file is a name in the archive, so it is mapped and checked like the entry's
        // own.
        let source_name = self.mapping.apply(&target.entry.link);
        let source = split_name(&source_name).map_err(|reason| target.error(reason))?;
        let source = source.ok_or_else(|| target.error("the link target is a directory"))?;
        let missing = || target.error("the link target is not in the archive");
        let directory = join_name(self.target_directory, &source.directory);
        let directory = self.root.open(&directory, PARENT_FLAGS).map_err(|_| missing())?;
        remove_existing(target)?;
        match linkat(&directory, &*source.file_name, &target.parent, &*target.file_name, AtFlags::empty()) {
            Err(Errno::NOENT) => Err(missing()),
            linked => linked.map_err(|e| target.system_error(e)),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn create_special_file(&self, target: &TargetFile<'_>) -> CopyResult<()> {
        Err(target.error("pipes and devices can only be copied to Linux; to get an archive, copy to -"))
    }

    #[cfg(target_os = "linux")]
    fn create_special_file(&self, target: &TargetFile<'_>) -> CopyResult<()> {
        use rustix::fs::{chmod, makedev, mknodat};
        use std::os::fd::AsRawFd;

        let entry = target.entry;
        let (kind, device) = match entry.kind {
            EntryKind::CharDevice => (FileType::CharacterDevice, makedev(entry.device.0, entry.device.1)),
            EntryKind::BlockDevice => (FileType::BlockDevice, makedev(entry.device.0, entry.device.1)),
            _ => (FileType::Fifo, 0),
        };
        if kind != FileType::Fifo && self.ownership == Ownership::Caller {
            return Err(target.error("the file is a device: devices are only copied with -a, by root"));
        }
        remove_existing(target)?;
        mknodat(&target.parent, &*target.file_name, kind, Mode::from_raw_mode(0o600), device)
            .map_err(|e| target.system_error(e))?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // The container could replace the new file, for example by a link. So it is opened and checked, and
        // its owner and mode are set through the descriptor.
        let created = openat(&target.parent, &*target.file_name, flags, Mode::empty())
            .map_err(|e| target.system_error(e))?;
        if file_type(&fstat(&created).map_err(|e| target.system_error(e))?) != kind {
            return Err(target.error("the file was replaced by another process"));
        }
        if let Some((uid, gid)) = self.owner(target)? {
            rustix::fs::chownat(&created, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)
                .map_err(|e| target.system_error(e))?;
        }
        // `fchmod` does not accept a file that was opened with `PATH`.
        chmod(format!("/proc/self/fd/{}", created.as_raw_fd()), self.mode(entry))
            .map_err(|e| target.system_error(e))?;
        utimensat(&target.parent, &*target.file_name, &build_timestamps(entry), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|e| target.system_error(e))
    }

    /// Returns the owner to set on the host, or none to leave it unchanged.
    fn owner(&self, target: &TargetFile<'_>) -> CopyResult<Option<(Uid, Gid)>> {
        let container_owner = match self.ownership {
            Ownership::Caller => return Ok(None),
            Ownership::Root => (0, 0),
            Ownership::User(uid, gid) => (uid, gid),
            Ownership::Archive | Ownership::Exact => (target.entry.uid, target.entry.gid),
        };
        let host_owner = self.root.id_maps().to_host(container_owner).ok_or_else(|| {
            target.error(&format!(
                "the owner {}:{} is not mapped in the container's user namespace",
                container_owner.0, container_owner.1
            ))
        })?;
        Ok(Some((Uid::from_raw(host_owner.0), Gid::from_raw(host_owner.1))))
    }

    fn mode(&self, entry: &Entry) -> Mode {
        // Set-user-ID programs from a container would run with the rights of the user who copied them.
        let mask = if self.ownership == Ownership::Caller { 0o1777 } else { 0o7777 };
        Mode::from_raw_mode((entry.mode & mask) as _)
    }

    fn set_attributes(&mut self, target: &TargetFile<'_>, file: &OwnedFd) -> CopyResult<()> {
        // The owner is set first, because changing the owner clears set-user-ID bits and capabilities.
        if let Some((uid, gid)) = self.owner(target)? {
            fchown(file, Some(uid), Some(gid)).map_err(|e| target.system_error(e))?;
        }
        fchmod(file, self.mode(target.entry)).map_err(|e| target.system_error(e))?;
        for (name, value) in &target.entry.xattrs {
            if self.ownership == Ownership::Exact {
                self.set_exact_xattr(target, file, name, value)?;
            } else {
                self.set_xattr_if_allowed(target, file, name, value)?;
            }
        }
        Ok(())
    }

    /// Sets an extended attribute for `Ownership::Exact`, which keeps all of them. A default ACL is always
    /// deferred.
    fn set_exact_xattr(
        &mut self,
        target: &TargetFile<'_>,
        file: &OwnedFd,
        name: &[u8],
        value: &[u8],
    ) -> CopyResult<()> {
        if name == DEFAULT_ACL {
            self.default_acls.push((join_name(&target.directory, &target.file_name), value.to_vec()));
            return Ok(());
        }
        fsetxattr(file, name, value, XattrFlags::empty()).map_err(|e| target.system_error(e))
    }

    /// Sets an extended attribute for the other kinds of ownership, if it is one that images can contain: a
    /// user attribute, capabilities or an ACL.
    fn set_xattr_if_allowed(
        &mut self,
        target: &TargetFile<'_>,
        file: &OwnedFd,
        name: &[u8],
        value: &[u8],
    ) -> CopyResult<()> {
        let is_user_attribute = name.starts_with(b"user.");
        // Capabilities and ACLs depend on the owner, so they are only set if the owner also comes from the
        // archive.
        let is_allowed =
            is_image_attribute(name) && (is_user_attribute || self.ownership == Ownership::Archive);
        if !is_allowed {
            return Ok(());
        }
        if name == DEFAULT_ACL {
            let path = join_name(&target.directory, &target.file_name);
            let length = path.len() + value.len();
            // Above the memory limit, the list is set immediately, although later files then inherit it.
            if self.deferred_bytes + length <= MAX_DEFERRED_BYTES {
                self.deferred_bytes += length;
                self.default_acls.push((path, value.to_vec()));
                return Ok(());
            }
        }
        match fsetxattr(file, name, value, XattrFlags::empty()) {
            // Some file systems do not support user attributes. Programs cannot rely on them, so that is not
            // an error.
            Err(Errno::NOTSUP) if is_user_attribute => Ok(()),
            result => result.map_err(|e| target.system_error(e)),
        }
    }

    fn set_default_acls(&self) -> CopyResult<()> {
        for (path, list) in &self.default_acls {
            let directory = self.root.open(path, OFlags::RDONLY | OFlags::DIRECTORY);
            directory
                .and_then(|directory| fsetxattr(&directory, DEFAULT_ACL, list, XattrFlags::empty()))
                .map_err(|error| CopyError::file(path, io::Error::from(error)))?;
        }
        Ok(())
    }

    /// Sets the times of directories. Directories that were replaced or removed in the meantime are skipped.
    fn set_times(&self) {
        for (path, time) in &self.times {
            let times = Timestamps { last_access: *time, last_modification: *time };
            let _ =
                self.root.open(path, OFlags::RDONLY | OFlags::DIRECTORY).and_then(|f| futimens(&f, &times));
        }
    }
}

enum Removal {
    Removed,
    /// The file is a mount point.
    Mounted,
}

/// Removes an existing file that is not a directory.
fn remove_existing_or_keep_mount(target: &TargetFile<'_>) -> CopyResult<Removal> {
    let Some(stat) = stat_existing(target)? else { return Ok(Removal::Removed) };
    if file_type(&stat) == FileType::Directory {
        return Err(target.error("a directory with this name exists and cannot be replaced by a file"));
    }
    match unlinkat(&target.parent, &*target.file_name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(Removal::Removed),
        Err(Errno::BUSY) => Ok(Removal::Mounted),
        Err(error) => Err(target.system_error(error)),
    }
}

fn remove_existing(target: &TargetFile<'_>) -> CopyResult<()> {
    match remove_existing_or_keep_mount(target)? {
        Removal::Removed => Ok(()),
        Removal::Mounted => Err(target.error("the file is a mount point")),
    }
}

fn stat_existing(target: &TargetFile<'_>) -> CopyResult<Option<Stat>> {
    stat_entry(&target.parent, &target.file_name).map_err(|error| target.system_error(error))
}

fn build_timestamps(entry: &Entry) -> Timestamps {
    let time = Timespec { tv_sec: entry.mtime, tv_nsec: entry.mtime_nanos.into() };
    Timestamps { last_access: time, last_modification: time }
}

#[cfg(test)]
mod tests;
