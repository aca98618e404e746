//! Shows a container its own cgroups of version 1, read-only. libcontainer needs about 75 system calls for
//! each of these mounts, and most machines have a dozen hierarchies.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat2};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::layout::CGROUP_TARGET;

const ATTRIBUTES: libc::mount_attr = libc::mount_attr {
    attr_set: libc::MOUNT_ATTR_RDONLY
        | libc::MOUNT_ATTR_NOSUID
        | libc::MOUNT_ATTR_NODEV
        | libc::MOUNT_ATTR_NOEXEC,
    attr_clr: 0,
    propagation: libc::MS_PRIVATE,
    userns_fd: 0,
};

/// Mounts that are not attached yet, with their names in [`CGROUP_TARGET`].
pub(super) struct CgroupBinds<'a>(Vec<(&'a OsStr, OwnedFd)>);

impl<'a> CgroupBinds<'a> {
    /// Creates the mounts from pairs of a destination and a source. The caller must see the node's cgroups.
    pub(super) fn open(binds: &'a [(PathBuf, PathBuf)]) -> io::Result<Self> {
        let mut mounts = Vec::new();
        for (destination, source) in binds {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let mount = open_tree(CWD, source, flags)
                .map_err(|error| io::Error::other(format!("{}: {error}", source.display())))?;
            wharf_files::set_mount_attributes(mount.as_fd(), 0, &ATTRIBUTES)?;
            mounts.push((destination.file_name().unwrap_or_default(), mount));
        }
        Ok(CgroupBinds(mounts))
    }

    /// Attaches the mounts. The caller must be in the container's mount namespace.
    pub(super) fn attach(&self) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        // Only a link in `/proc` could lead out of the container's root.
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = openat2(CWD, CGROUP_TARGET, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
        // Through a link in the image, a volume can hide the directory. It must get no mount points.
        if fstatfs(&directory)?.filesystem_type() != TMPFS_MAGIC {
            return Ok(());
        }
        for (name, mount) in &self.0 {
            mkdirat(&directory, *name, Mode::from_raw_mode(0o755))?;
            move_mount(mount, "", &directory, *name, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        Ok(())
    }
}
