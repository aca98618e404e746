//! Access to the files of a container whose program does not run: its root filesystem with its volumes, as
//! the program would see them. They are mounted in a mount namespace of their own, which disappears when
//! nobody uses it any more.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, pivot_root};
use rustix::fs::OFlags;
use wharf_image::open_in_root;
use wharf_image::rootfs::file_copy::{IdMaps, Root};
use wharf_image::rootfs::mounts::make_mounts_read_only;
use wharf_runtime::spec::{Mount, MountKind, Submounts, create_mount_point};

use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::requests::ContainerRoot;
use crate::worker::steps::prepare::MountedRoot;
use crate::worker::storage::mounts::Fill;

/// Mount points that every container has, without leading slashes.
const STANDARD_MOUNT_POINTS: [&str; 6] =
    ["proc", "sys", "dev", "etc/hosts", "etc/hostname", "etc/resolv.conf"];

/// Omitted argument of `mount`.
const NONE: Option<&Path> = None;

impl Worker {
    /// Mounts the root filesystem of a container and its volumes, also after a restart of the machine. Only
    /// the container's runner (the Tokio task that starts its program) may call this, so that it never
    /// overlaps with a start, which uses the same files.
    pub(super) async fn open_root_directory(&self, task: &TaskAssignment) -> Result<ContainerRoot> {
        let spec = task.container.as_ref().map_err(Clone::clone)?;
        let image = self.load_container_image(task.id, spec).await?;
        // With `Fill::New`, existing volumes do not get the image's content again.
        let mounted =
            self.mount_root(task, spec, &image, Fill::New).await.map_err(|failure| failure.error)?;
        let MountedRoot { rootfs, user_namespace, mounts } = mounted;
        let (root_id, ids) = match &user_namespace {
            Some(user_namespace) => (
                user_namespace.first_host_id(),
                IdMaps::of_range(user_namespace.first_host_id(), user_namespace.count()),
            ),
            None => (0, IdMaps::default()),
        };
        let read_only = spec.read_only;
        // The mount points are listed without their leading `/`.
        let targets = mounts.iter().map(|mount| mount.target.components().skip(1).collect::<PathBuf>());
        let targets = STANDARD_MOUNT_POINTS.iter().map(PathBuf::from).chain(targets).collect();
        let open = move || {
            // This runs in a thread of its own, because the thread stays in the other namespace.
            let thread = std::thread::Builder::new()
                .name("root".to_owned())
                .spawn(move || enter_root(&rootfs, &mounts, root_id, read_only))?;
            thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
        };
        let opened = tokio::task::spawn_blocking(open).await?;
        let (directory, namespace) = opened?;
        let directory = Root::from_directory(directory, ids);
        Ok(ContainerRoot { directory, mounts: targets, _namespace: Some(namespace) })
    }
}

/// Moves the calling thread to a new mount namespace that contains only the root filesystem and the volumes.
/// Returns the root directory and the namespace. Missing mount points are created with the owner `root_id`.
fn enter_root(rootfs: &Path, mounts: &[Mount], root_id: u32, read_only: bool) -> io::Result<(OwnedFd, File)> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    let namespace = File::open("/proc/thread-self/ns/mnt")?;
    // Mounts and unmounts in this namespace must not affect the node.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    // The new root has to be a mount point. An overlay is a mount point already, but a plain copy of the
    // image is not.
    mount(Some(rootfs), rootfs, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
    for volume in mounts {
        bind_into_root(rootfs, volume, root_id)?;
    }
    if read_only {
        mount(NONE, rootfs, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, NONE)?;
    }
    // With the same directory for both arguments, the old root is mounted over the new one, from where it is
    // removed.
    chdir(rootfs)?;
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let directory = File::options().read(true).custom_flags(flags).open("/")?;
    Ok((directory.into(), namespace))
}

/// Mounts a volume or a bind mount at its target in `rootfs`.
fn bind_into_root(rootfs: &Path, volume: &Mount, root_id: u32) -> io::Result<()> {
    let Mount { kind, target, read_only } = volume;
    // The other kind of mount is a tmpfs, which is empty while the program does not run.
    let MountKind::Bind { source, submounts, .. } = kind else { return Ok(()) };
    let is_directory = fs::metadata(source)?.is_dir();
    create_mount_point(rootfs, target, is_directory, root_id).map_err(io::Error::other)?;
    let recursive = if *submounts == Submounts::Excluded { MsFlags::empty() } else { MsFlags::MS_REC };
    // The target is passed as a descriptor, so that symbolic links cannot lead out of `rootfs`. It is opened
    // again after the mount, to refer to the new mount and not to the directory below it.
    let open_target =
        || open_in_root(File::open(rootfs)?, target.as_path(), OFlags::PATH).map_err(io::Error::from);
    mount(Some(source), &build_fd_path(&open_target()?), NONE, MsFlags::MS_BIND | recursive, NONE)?;
    if !*read_only {
        return Ok(());
    }
    // A bind mount takes other flags only when it is remounted.
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(NONE, &build_fd_path(&open_target()?), NONE, flags, NONE)?;
    if matches!(submounts, Submounts::Included | Submounts::ReadOnly) {
        match make_mounts_read_only(open_target()?.as_fd()) {
            // Before Linux 5.12, the mounts below cannot be made read-only. They are writable for running
            // containers, too.
            Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {}
            result => result?,
        }
    }
    Ok(())
}

fn build_fd_path(fd: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd()))
}
