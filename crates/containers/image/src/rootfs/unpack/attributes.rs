//! Sets the owners, modes, times and extended attributes of the files in a layer that is being unpacked.
//!
//! Directories need two special cases. A parent directory without an entry in the archive inherits its
//! attributes from the layers below, because overlayfs shows the attributes of the topmost layer. And times
//! and default ACLs are only remembered, until `LayerDirectory::finish` sets them: each new file would change
//! the time and inherit the ACL.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags, chmodat, chownat,
    fchmod, fchown, fsetxattr, fstat, utimensat,
};
use rustix::io::Errno;

use crate::filesystem::entries::file_type;
use crate::filesystem::root_path::open_in_root;
use crate::formats::archive::writer::{DEFAULT_ACL, is_image_attribute, read_image_attributes};
use crate::formats::archive::{Entry, EntryKind};
use crate::rootfs::unpack::UnpackError;
use crate::rootfs::unpack::directory::{LayerDirectory, UnpackResult, entry_error};
use crate::rootfs::unpack::name::EntryName;

/// Memory limit in bytes for the paths and attributes of directories that are remembered until the end.
const MAX_REMEMBERED_BYTES: u64 = 128 << 20;

/// Name and value of an extended attribute.
pub(super) type Attribute = (Vec<u8>, Vec<u8>);

impl LayerDirectory<'_> {
    /// Gives the directory `path`, which has no entry in the archive, the attributes that it has in the
    /// layers below, or mode 0755 if it is new. `entry` only serves error messages: it is the name of the
    /// entry for which the directory was created, or `None` for the root directory.
    pub(super) fn inherit_attributes(&mut self, path: &[u8], entry: Option<&[u8]>) -> UnpackResult<()> {
        let failed = |e| entry_error(self.path, entry.unwrap_or(b"./"), e);
        let directory = self.open_directory(path, OFlags::RDONLY).map_err(failed)?;
        let Some((lower, stat)) = find_lower_directory(self.lower_roots()?, path) else {
            return fchmod(&directory, Mode::from_raw_mode(0o755)).map_err(failed);
        };
        fchown(&directory, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))
            .map_err(failed)?;
        fchmod(&directory, Mode::from_raw_mode(stat.st_mode & 0o7777)).map_err(failed)?;
        let attributes = read_extended_attributes(&lower).map_err(failed)?;
        self.remember_attributes(path, attributes)?;
        self.remember_time(path, Timespec { tv_sec: stat.st_mtime as _, tv_nsec: stat.st_mtime_nsec as _ })
    }

    /// Stores the time of a directory. The directory gets it after the last entry, because creating files
    /// changes the time.
    fn remember_time(&mut self, path: &[u8], time: Timespec) -> UnpackResult<()> {
        self.count_remembered(path.len())?;
        self.times.insert(path.to_vec(), time);
        Ok(())
    }

    /// Remembers the extended attributes that `finish` sets on a directory. They replace the attributes
    /// remembered before, so that the directory's own entry overrides what it has inherited from the layers
    /// below.
    fn remember_attributes(&mut self, path: &[u8], attributes: Vec<Attribute>) -> UnpackResult<()> {
        if attributes.is_empty() {
            self.late_attributes.remove(path);
            return Ok(());
        }
        let length: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.count_remembered(path.len() + length)?;
        self.late_attributes.insert(path.to_vec(), attributes);
        Ok(())
    }

    fn count_remembered(&mut self, bytes: usize) -> UnpackResult<()> {
        self.remembered_bytes += bytes as u64;
        if self.remembered_bytes > MAX_REMEMBERED_BYTES {
            return Err(UnpackError::Limit { what: "bytes of directory names", limit: MAX_REMEMBERED_BYTES });
        }
        Ok(())
    }

    /// Applies a directory's own entry. The time and the default ACL are remembered, and everything else is
    /// set now.
    pub(super) fn set_directory_attributes(&mut self, path: &[u8], entry: &Entry) -> UnpackResult<()> {
        let directory = self.open_directory(path, OFlags::RDONLY).map_err(|e| self.error(entry, e))?;
        self.set_attributes(entry, &directory)?;
        let default_acl = entry.xattrs.iter().filter(|(name, _)| &**name == DEFAULT_ACL);
        self.remember_attributes(path, default_acl.cloned().collect())?;
        self.remember_time(path, build_timestamps(entry).last_modification)
    }

    /// Sets the owner, the mode and the extended attributes of an open file, except a default access control
    /// list.
    pub(super) fn set_attributes(&self, entry: &Entry, file: impl AsFd) -> UnpackResult<()> {
        // The owner is set first, because changing the owner clears set-user-ID bits and capabilities.
        let (uid, gid) = to_owner_ids(entry);
        fchown(file.as_fd(), uid, gid).map_err(|e| self.error(entry, e))?;
        fchmod(file.as_fd(), Mode::from_raw_mode(entry.mode)).map_err(|e| self.error(entry, e))?;
        let is_set_now = |name: &[u8]| is_image_attribute(name) && name != DEFAULT_ACL;
        let attributes = entry.xattrs.iter().filter(|(name, _)| is_set_now(name));
        set_extended_attributes(file, attributes).map_err(|e| self.error(entry, e))
    }

    /// Sets the owner, the mode and the times of a file that must not be opened: a link, a device or a pipe.
    pub(super) fn set_node_attributes(
        &self,
        entry: &Entry,
        parent: &OwnedFd,
        name: &EntryName,
    ) -> UnpackResult<()> {
        let failed = |e| self.error(entry, e);
        let (uid, gid) = to_owner_ids(entry);
        chownat(parent, &*name.file_name, uid, gid, AtFlags::SYMLINK_NOFOLLOW).map_err(failed)?;
        if entry.kind != EntryKind::Symlink {
            // The file was just created, and no other process writes to this directory, so it cannot be a
            // link.
            chmodat(parent, &*name.file_name, Mode::from_raw_mode(entry.mode), AtFlags::empty())
                .map_err(failed)?;
        }
        utimensat(parent, &*name.file_name, &build_timestamps(entry), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(failed)
    }
}

/// Opens `path` in the topmost of the layers that has it, and returns it with its status. Returns `None` if
/// no layer has it, or if it is not a directory there, for example because a whiteout has deleted it.
fn find_lower_directory(lower_roots: &[OwnedFd], path: &[u8]) -> Option<(OwnedFd, Stat)> {
    let found = lower_roots.iter().find_map(|root| open_in_root(root, path, OFlags::PATH).ok())?;
    let stat = fstat(&found).ok()?;
    (file_type(&stat) == FileType::Directory).then_some((found, stat))
}

/// Returns the extended attributes of an open file that belong to an image.
pub(super) fn read_extended_attributes(file: impl AsFd) -> Result<Vec<Attribute>, Errno> {
    // This path refers to the open file. It also works for descriptors that were opened without access to the
    // content.
    let path = Path::new("/proc/self/fd").join(file.as_fd().as_raw_fd().to_string());
    let found = read_image_attributes(&path).map_err(|e| Errno::from_io_error(&e).unwrap_or(Errno::IO))?;
    Ok(found.into_iter().map(|(name, value)| (name.into_bytes(), value)).collect())
}

/// Sets extended attributes of an open file.
pub(super) fn set_extended_attributes<'a>(
    file: impl AsFd,
    attributes: impl IntoIterator<Item = &'a Attribute>,
) -> Result<(), Errno> {
    for (name, value) in attributes {
        match fsetxattr(file.as_fd(), &**name, value, XattrFlags::empty()) {
            Ok(()) => {}
            // Some file systems do not support user attributes. Programs cannot rely on them, so that is not
            // an error.
            Err(Errno::OPNOTSUPP) if name.starts_with(b"user.") => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn to_owner_ids(entry: &Entry) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))
}

pub(super) fn build_timestamps(entry: &Entry) -> Timestamps {
    let time = Timespec { tv_sec: entry.mtime, tv_nsec: entry.mtime_nanos.into() };
    Timestamps { last_access: time, last_modification: time }
}
