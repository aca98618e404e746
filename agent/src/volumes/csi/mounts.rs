//! Directories in which CSI plugins mount volumes. A mounted file system may hang or be broken, so the code
//! here reads the table of mounts instead of entering the directories. It never deletes files.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use wharf_files::mount_table::read_mounts;

/// Subdirectory of the volumes' directory with one for each driver. Plugins remember these paths, so they
/// stay the same in all versions.
const DRIVERS_DIR: &str = ".csi";

/// Makes a driver's directory a shared mount, so that the mounts of its container appear on the node. Blocks.
pub(super) fn share_directory(volumes: &Path, driver: &str) -> io::Result<PathBuf> {
    // Two plugins of a driver may start at the same time.
    static LOCK: Mutex<()> = Mutex::new(());
    let _guard = LOCK.lock();
    let directory = volumes.join(DRIVERS_DIR).join(driver);
    let none = None::<&str>;
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    if !is_mount_point(&directory) {
        mount(Some(&directory), &directory, none, MsFlags::MS_BIND, none)?;
        // Detach the bind mount from its parent's propagation first. If the parent is shared, each mount of
        // the plugin would otherwise appear a second time, hidden below the bind mount.
        mount(none, &directory, none, MsFlags::MS_PRIVATE, none)?;
    }
    mount(none, &directory, none, MsFlags::MS_SHARED, none)?;
    Ok(directory)
}

pub(super) fn is_mount_point(path: &Path) -> bool {
    list_mounts(path).is_ok_and(|mounts| mounts.iter().any(|mount_point| mount_point == path))
}

/// Returns the mount points at and below a canonical path, the latest first.
fn list_mounts(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mount_points = read_mounts("self")?.into_iter().rev().map(|mount| mount.mount_point);
    Ok(mount_points.filter(|mount_point| mount_point.starts_with(directory)).collect())
}

/// Directories of one volume. Plugins see them under the same paths.
pub(super) struct VolumeDirs {
    root: PathBuf,
    pub(super) staging: PathBuf,
    pub(super) target: PathBuf,
}

impl VolumeDirs {
    /// Returns the directories of the volume whose name at the driver is `key`.
    pub(super) fn new(volumes: &Path, driver: &str, key: &str) -> Self {
        let root = volumes.join(DRIVERS_DIR).join(driver).join(key);
        VolumeDirs { staging: root.join("staging"), target: root.join("target"), root }
    }

    /// Creates the directories that the plugin expects. It creates `target` itself.
    pub(super) fn create(&self, with_staging: bool) -> io::Result<()> {
        fs::create_dir_all(&self.root)?;
        if with_staging
            && let Err(error) = fs::create_dir(&self.staging)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        Ok(())
    }

    pub(super) fn has_mounts(&self) -> io::Result<bool> {
        Ok(!list_mounts(&self.root)?.is_empty())
    }

    /// Removes the empty directories. What a plugin has left in them stays, and disturbs no later mount.
    pub(super) fn remove_if_empty(&self) {
        for directory in [&self.target, &self.staging, &self.root] {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Unmounts what a plugin has left at and below a directory. Fails if a program still uses it.
pub(super) async fn unmount_rest(directory: &Path) -> io::Result<()> {
    for mount_point in list_mounts(directory)? {
        // This writes the cached data, which may take long.
        tokio::task::spawn_blocking(move || umount2(&mount_point, MntFlags::UMOUNT_NOFOLLOW)).await??;
    }
    Ok(())
}
