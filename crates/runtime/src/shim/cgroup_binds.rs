//! Shows a container its own cgroups of version 1, read-only. libcontainer needs about 75 system calls for
//! each of these mounts, and most machines have a dozen hierarchies.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, mkdirat, openat2};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::layout::CGROUP_TARGET;

/// Mounts that are not attached yet, with their names in [`CGROUP_TARGET`].
pub(super) struct CgroupBinds<'a>(Vec<(&'a OsStr, OwnedFd)>);

impl<'a> CgroupBinds<'a> {
    /// Creates the mounts from pairs of a destination and a source. The caller must see the node's cgroups.
    pub(super) fn open(binds: &'a [(PathBuf, PathBuf)]) -> io::Result<Self> {
        let mut mounts = Vec::new();
        for (destination, source) in binds {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let mount = open_tree(CWD, source, flags)?;
            wharf_files::make_mounts_read_only(mount.as_fd())?;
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
        for (name, mount) in &self.0 {
            mkdirat(&directory, *name, Mode::from_raw_mode(0o755))?;
            move_mount(mount, "", &directory, *name, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        Ok(())
    }
}
