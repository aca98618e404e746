//! Deletes directories in two steps: a rename takes them away at once, and their files go later.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use wharf_files::if_exists;
use wharf_files::mount_table::read_mounts;

/// Prefix of directories whose data is being deleted. It is stored on the disks of nodes.
const REMOVED_PREFIX: &str = ".going-";

/// Held while files are deleted, so that a caller who needs their space waits until it is free.
static DELETING: Mutex<()> = Mutex::new(());

/// Returns the mount points at and below a directory, the latest first.
pub(crate) fn list_mounts_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(directory) = if_exists(directory.canonicalize())? else { return Ok(Vec::new()) };
    let mount_points = read_mounts("self")?.into_iter().map(|mount| mount.mount_point);
    let mut below: Vec<PathBuf> =
        mount_points.filter(|mount_point| mount_point.starts_with(&directory)).collect();
    below.reverse();
    Ok(below)
}

/// Renames a directory, so that [`delete_removed_data`] deletes it. Blocks.
pub(crate) fn move_to_removed(volumes: &Path, directory: &Path) -> io::Result<()> {
    if_exists(fs::rename(directory, volumes.join(create_unique_name(REMOVED_PREFIX)))).map(drop)
}

/// Returns a name for a directory that no other has.
pub(crate) fn create_unique_name(prefix: &str) -> String {
    format!("{prefix}{:032x}", fastrand::u128(..))
}

/// Deletes the data of removed volumes. Blocks until it is done.
pub(crate) fn delete_removed_data(volumes: &Path) {
    let _deleting = DELETING.lock();
    let Ok(entries) = fs::read_dir(volumes) else { return };
    for entry in entries.flatten() {
        if !entry.file_name().to_string_lossy().starts_with(REMOVED_PREFIX) {
            continue;
        }
        let path = entry.path();
        // The content of a mounted file system does not belong to the agent, and is never deleted.
        let deleted = match list_mounts_below(&path) {
            Ok(mounts) if mounts.is_empty() => wharf_image::remove_tree(&path),
            Ok(_) => Err(io::Error::new(io::ErrorKind::ResourceBusy, "a file system is mounted in it")),
            Err(error) => Err(error),
        };
        if let Err(error) = if_exists(deleted) {
            tracing::warn!(path = %path.display(), %error, "cannot delete all data of a removed volume; it is retried later");
        }
    }
}
