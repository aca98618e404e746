//! Moves the process that creates a container to a mount namespace with only the paths that it needs (the
//! *view*).
//!
//! This is an optimization. The node's mount table grows with the number of containers, and creating a
//! container copies it and reads it several times. The agent chooses the paths (`client/mount_view.rs`), and
//! keeps an empty namespace open, from which the view is created.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{CWD, FileType, fstat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsmount,
    fsopen, move_mount, open_tree,
};
use rustix::process::{chroot, fchdir};

use crate::layout::MountView;

/// Enters the view if that is possible, and otherwise keeps the mounts of the machine. The runtime then only
/// takes longer, and reports a missing path itself. The working directory stays the same.
///
/// # Errors
/// If the process cannot return to the mounts of the machine.
pub(super) fn enter(view: &MountView) -> io::Result<()> {
    let machine = File::open("/proc/self/ns/mnt")?;
    let directory = std::env::current_dir()?;
    // `open_tree` needs Linux 5.2, so this fails on older kernels.
    let Ok(copies) = copy_mounts(view) else { return Ok(()) };
    let Ok(empty) = File::open(&view.namespace) else { return Ok(()) };
    if setns(empty, CloneFlags::CLONE_NEWNS).is_err() {
        return Ok(());
    }
    if fill_new_namespace(view, &copies).is_err() {
        setns(machine, CloneFlags::CLONE_NEWNS)?;
    }
    std::env::set_current_dir(directory)
}

/// Copies the mounts at and below each path. Like bind mounts, the copies also receive mounts that the
/// machine makes there later.
fn copy_mounts(view: &MountView) -> rustix::io::Result<Vec<OwnedFd>> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    view.paths.iter().map(|path| open_tree(CWD, path, flags)).collect()
}

/// Creates a namespace from the current one, with a new root directory that has the copies at their paths.
fn fill_new_namespace(view: &MountView, copies: &[OwnedFd]) -> io::Result<()> {
    let attach = |mount: &OwnedFd, path: &Path| {
        move_mount(mount, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
    };
    unshare(CloneFlags::CLONE_NEWNS)?;
    let file_system = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&file_system)?;
    let root = fsmount(&file_system, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    attach(&root, Path::new("/"))?;
    fchdir(&root)?;
    chroot(".")?;
    for (path, copy) in view.paths.iter().zip(copies) {
        // A mount point must exist, and be a directory for a directory and a file for anything else.
        if FileType::from_raw_mode(fstat(copy)?.st_mode) == FileType::Directory {
            fs::create_dir_all(path)?;
        } else {
            fs::create_dir_all(path.parent().unwrap_or(path))?;
            File::create(path)?;
        }
        attach(copy, path)?;
    }
    Ok(())
}
