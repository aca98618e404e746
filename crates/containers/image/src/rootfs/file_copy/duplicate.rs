//! Copies a directory tree with owners, modes, times, extended attributes and hard links. It is used to fill
//! an empty volume with an image's files (`fill.rs`).
//!
//! Other processes may change the target at the same time, so no link in it is followed, and no existing file
//! is opened for writing. The target can be on a file system that refuses some attributes, such as NFS. These
//! are then left out, see `is_accepted`.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags, chownat, fchmod, fchown,
    fsetxattr, futimens, linkat, mkdirat, openat, symlinkat, utimensat,
};
use rustix::io::Errno;

use super::pack::{FileSink, walk};
use super::{FileHandle, IdMaps, MountedContent};
use crate::filesystem::root_path::open_resolved;
use crate::formats::archive::writer::read_image_attributes;

/// Copies the content of `source` to the empty directory `target`. Devices, pipes and sockets are left out.
/// `ids` maps the owners of the source to the owners of the copies.
pub(super) fn copy_content(source: &FileHandle, target: &File, ids: &IdMaps) -> io::Result<()> {
    let mut copier = Copier {
        target,
        ids,
        links: HashMap::new(),
        directories: Vec::new(),
        error_kind: io::ErrorKind::Other,
    };
    walk(source.try_clone()?, Path::new("./"), MountedContent::Included, &mut copier)
        .map_err(|error| io::Error::new(copier.error_kind, error))?;
    // The attributes of directories are set last, children before their parents. Otherwise, creating a file
    // would change its directory's time again, and the file would inherit the directory's access control
    // list.
    for (path, attributes) in copier.directories.iter().rev() {
        attributes.set_on_copy(&File::from(open_directory(target, path, OFlags::RDONLY)?))?;
    }
    Ok(())
}

/// Opens a directory below `root`. Fails if the path contains a link.
pub(super) fn open_directory(root: &File, path: &Path, access: OFlags) -> Result<OwnedFd, Errno> {
    open_resolved(root, path, access | OFlags::DIRECTORY, ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)
}

struct Copier<'a> {
    target: &'a File,
    ids: &'a IdMaps,
    /// First path of each file with several hard links, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    /// Created directories, whose attributes are not set yet.
    directories: Vec<(PathBuf, Attributes)>,
    /// Kind for the error that `copy_content` returns. `walk` keeps only the text of an error, so a full disk
    /// is recorded here, where callers can still recognize it.
    error_kind: io::ErrorKind,
}

impl Copier<'_> {
    /// Opens the directory of a path in the target, and returns it with the file's name.
    fn open_parent<'p>(&self, path: &'p Path) -> io::Result<(OwnedFd, &'p OsStr)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok((open_directory(self.target, parent, OFlags::PATH)?, name))
    }

    fn copy_file(&mut self, file: &FileHandle, path: &Path) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?;
        let metadata = file.metadata();
        let inode = (metadata.dev(), metadata.ino());
        if let Some(first) = self.links.get(&inode) {
            // Another name of this file was copied already, so this one becomes a hard link to that copy. If
            // the file system refuses hard links, the file is copied again below.
            let (first_parent, first_name) = self.open_parent(first)?;
            if is_accepted(linkat(first_parent, first_name, &parent, name, AtFlags::empty()))? {
                return Ok(());
            }
        } else if metadata.nlink() > 1 {
            self.links.insert(inode, path.to_owned());
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut copy = File::from(openat(&parent, name, flags, Mode::from_raw_mode(0o600))?);
        io::copy(&mut File::open(file.path())?, &mut copy)?;
        Attributes::read(file, self.ids)?.set_on_copy(&copy)
    }

    fn copy_symlink(&self, link: &FileHandle, path: &Path) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?;
        if is_accepted(symlinkat(link.read_link()?, &parent, name))? {
            let (user, group) = find_owner(link.metadata(), self.ids);
            is_accepted(chownat(&parent, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW))?;
            is_accepted(utimensat(&parent, name, &find_times(link.metadata()), AtFlags::SYMLINK_NOFOLLOW))?;
        }
        Ok(())
    }

    fn copy(&mut self, file: &FileHandle, path: &Path) -> io::Result<()> {
        let kind = file.metadata().file_type();
        // The top directory has the path `./`. It is the target itself, which exists already.
        let is_top_directory = path.file_name().is_none();
        if kind.is_file() {
            self.copy_file(file, path)?;
        } else if kind.is_symlink() {
            self.copy_symlink(file, path)?;
        } else if kind.is_dir() && !is_top_directory {
            let (parent, name) = self.open_parent(path)?;
            mkdirat(parent, name, Mode::from_raw_mode(0o700))?;
            self.directories.push((path.to_owned(), Attributes::read(file, self.ids)?));
        }
        Ok(())
    }
}

impl FileSink for Copier<'_> {
    fn add(&mut self, file: &FileHandle, path: &Path) -> io::Result<()> {
        self.copy(file, path).inspect_err(|error| {
            if crate::filesystem::fs_error::is_disk_full(error) {
                self.error_kind = error.kind();
            }
        })
    }

    fn add_mount_point(&mut self, _: &Path) -> io::Result<()> {
        // The walk includes the content of mounts, so it reports no mount points.
        Ok(())
    }
}

/// Attributes of a file or directory, with the IDs that its copy gets.
pub(super) struct Attributes {
    owner: (Uid, Gid),
    mode: u32,
    is_directory: bool,
    extended: Vec<(String, Vec<u8>)>,
    times: Timestamps,
}

impl Attributes {
    pub(super) fn read(file: &FileHandle, ids: &IdMaps) -> io::Result<Self> {
        let metadata = file.metadata();
        let mut extended = read_image_attributes(&file.path())?;
        for (name, value) in &mut extended {
            map_embedded_ids(name, value, ids);
        }
        let owner = find_owner(metadata, ids);
        let times = find_times(metadata);
        Ok(Attributes {
            owner,
            mode: metadata.mode() & 0o7777,
            is_directory: metadata.is_dir(),
            extended,
            times,
        })
    }

    /// Sets the owner, the mode and the extended attributes. If the file system refuses the owner, returns
    /// false and changes nothing, because the mode could give another owner the wrong permissions.
    pub(super) fn set_access(&self, file: &File) -> io::Result<bool> {
        // The owner is set first, because changing the owner clears set-user-ID bits and capabilities.
        if !is_accepted(fchown(file, Some(self.owner.0), Some(self.owner.1)))? {
            return Ok(false);
        }
        is_accepted(fchmod(file, Mode::from_raw_mode(self.mode)))?;
        for (name, value) in &self.extended {
            is_accepted(fsetxattr(file, name, value, XattrFlags::empty()))?;
        }
        Ok(true)
    }

    /// Returns whether a file has the owner, the mode and the time of modification already.
    pub(super) fn are_set_on(&self, file: &File) -> io::Result<bool> {
        let metadata = file.metadata()?;
        let time = self.times.last_modification;
        Ok((metadata.uid(), metadata.gid()) == (self.owner.0.as_raw(), self.owner.1.as_raw())
            && metadata.mode() & 0o7777 == self.mode
            && (metadata.mtime(), metadata.mtime_nsec()) == (time.tv_sec, time.tv_nsec))
    }

    pub(super) fn set_times(&self, file: &File) -> io::Result<()> {
        is_accepted(futimens(file, &self.times)).map(drop)
    }

    /// Sets all attributes on a new copy. If the owner is refused, the copy gets a safe variant of the mode.
    fn set_on_copy(&self, copy: &File) -> io::Result<()> {
        if !self.set_access(copy)? {
            // The copy keeps the owner that it was created with. A file loses its set-ID and sticky bits, so
            // that it cannot run as that owner. A directory gets full access for that owner, so that this
            // process can still move it.
            let mode = if self.is_directory { self.mode | 0o700 } else { self.mode & 0o777 };
            is_accepted(fchmod(copy, Mode::from_raw_mode(mode)))?;
        }
        self.set_times(copy)
    }
}

/// Returns true if an operation has succeeded, and false if the file system does not support or permit it.
/// For example, NFS with `root_squash` refuses owners, and many file systems have no extended attributes.
/// Other errors are returned, so `is_accepted(..)?;` ignores only such refusals.
pub(super) fn is_accepted(result: Result<(), Errno>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(Errno::PERM | Errno::ACCESS | Errno::OPNOTSUPP | Errno::INVAL | Errno::ROFS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn find_owner(metadata: &Metadata, ids: &IdMaps) -> (Uid, Gid) {
    let (user, group) = ids.to_container((metadata.uid(), metadata.gid()));
    (Uid::from_raw(user), Gid::from_raw(group))
}

fn find_times(metadata: &Metadata) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: metadata.atime(), tv_nsec: metadata.atime_nsec() },
        last_modification: Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() },
    }
}

/// Translates the user and group IDs inside the value of an extended attribute, like the owner of a file. IDs
/// that `ids` does not map stay as they are.
fn map_embedded_ids(name: &str, value: &mut [u8], ids: &IdMaps) {
    /// Type of the entry of an access control list that names a group.
    const ACL_GROUP: [u8; 2] = [8, 0];
    // Each entry ends with an ID of 4 bytes, in little-endian order.
    let (header_size, entry_size) = match name {
        // File capabilities for a user namespace have 20 bytes, and then the ID of its root user.
        "security.capability" => (20, 4),
        // An access control list has a header of 4 bytes, and then entries of 8 bytes: type and permissions
        // in 4 bytes, and an ID.
        "system.posix_acl_access" | "system.posix_acl_default" => (4, 8),
        _ => return,
    };
    for entry in value.get_mut(header_size..).unwrap_or_default().chunks_exact_mut(entry_size) {
        let Some((kind, bytes)) = entry.split_last_chunk_mut::<4>() else { continue };
        let id = u32::from_le_bytes(*bytes);
        let mapped = if kind.starts_with(&ACL_GROUP) { ids.find_group(id) } else { ids.find_user(id) };
        if let Some(mapped) = mapped {
            *bytes = mapped.to_le_bytes();
        }
    }
}
