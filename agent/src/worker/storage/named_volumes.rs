//! Directories of named volumes on the node: their mounts, their removal, and unfinished copies, such as a
//! volume that is being moved to the node.
//!
//! `volumes` is the directory with a subdirectory for each volume, whose files are in `NAME/_data`. The
//! leader gives each move of a volume a number.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::mount::{MntFlags, umount2};
use wharf_files::if_exists;
use wharf_model::local_name::SEPARATOR;

use crate::volumes::removed::create_unique_name;
pub(super) use crate::volumes::removed::{delete_removed_data, list_mounts_below, move_to_removed};
use crate::volumes::snapshots::SNAPSHOTS_DIR;

// The following names are stored on the disks of nodes, so they stay the same in all versions.
/// Prefix of the directories of unfinished copies, such as volumes that are being moved to this node.
pub(super) const INCOMING_PREFIX: &str = ".arriving-";
/// Prefix of the directories of copies that are being backed up.
const BACKUP_PREFIX: &str = ".backup-";
/// File beside the data of a volume that was moved to this node. Contains the number of the move.
const MOVE_NUMBER_FILE: &str = "brought-by";

/// Returns whether something is mounted at or below a directory.
pub(in crate::worker) fn is_mounted(directory: &Path) -> io::Result<bool> {
    Ok(!list_mounts_below(directory)?.is_empty())
}

/// Unmounts all volumes, so that the content of other file systems is not deleted with them. Blocks.
pub(crate) fn unmount_all(volumes: &Path) -> io::Result<()> {
    let root = volumes.canonicalize().ok();
    // The directory itself may be on a disk of its own, which stays mounted.
    for mount_point in list_mounts_below(volumes)?.into_iter().filter(|path| Some(path) != root.as_ref()) {
        umount2(&mount_point, MntFlags::MNT_DETACH)?;
    }
    Ok(())
}

/// Returns whether a volume can have this name.
pub(crate) fn is_volume_name(name: &str) -> bool {
    // Volumes of users of the node's Docker socket may have names such as `data@NODE`.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | SEPARATOR);
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed)
}

/// Renames a volume's directory, so that the volume disappears at once; [`delete_removed_data`] deletes its
/// data later. If `moved_by` contains the number of a move, the volume is removed only if that move has
/// created it. Its snapshots stay, unless [`mark_snapshots_removed`] was called before. Blocks.
pub(super) fn mark_removed(volumes: &Path, name: &str, moved_by: Option<u64>) -> io::Result<()> {
    if !is_volume_name(name) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the volume's name is not valid"));
    }
    let directory = volumes.join(name);
    if let Some(number) = moved_by
        && if_exists(fs::read_to_string(directory.join(MOVE_NUMBER_FILE)))? != Some(number.to_string())
    {
        return Ok(());
    }
    for mount_point in list_mounts_below(&directory)? {
        umount2(&mount_point, MntFlags::MNT_DETACH)?;
    }
    if !has_snapshots(&directory)? {
        return move_to_removed(volumes, &directory);
    }
    // The data goes first, so that a crash leaves no data without the files that describe it.
    move_to_removed(volumes, &directory.join("_data"))?;
    for entry in fs::read_dir(&directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        } else if entry.file_name() != SNAPSHOTS_DIR {
            move_to_removed(volumes, &entry.path())?;
        }
    }
    Ok(())
}

fn has_snapshots(volume: &Path) -> io::Result<bool> {
    Ok(if_exists(fs::read_dir(volume.join(SNAPSHOTS_DIR)))?
        .is_some_and(|mut entries| entries.next().is_some()))
}

/// Renames the snapshots of a volume that a user has removed, so that [`delete_removed_data`] deletes them.
/// Blocks.
pub(super) fn mark_snapshots_removed(volumes: &Path, name: &str) -> io::Result<()> {
    if !is_volume_name(name) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the volume's name is not valid"));
    }
    move_to_removed(volumes, &volumes.join(name).join(SNAPSHOTS_DIR))
}

/// Directory with an unfinished copy of a volume. It is deleted on drop, unless it was renamed, as by
/// [`rename_to_volume`](IncomingVolume::rename_to_volume).
pub(super) struct IncomingVolume {
    volumes: PathBuf,
    name: String,
    directory: PathBuf,
}

impl IncomingVolume {
    /// Creates the directory in `volumes`. Blocks.
    pub(in crate::worker) fn create(volumes: &Path, name: &str) -> io::Result<Self> {
        if !is_volume_name(name) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the volume's name is not valid"));
        }
        let directory = volumes.join(create_unique_name(INCOMING_PREFIX));
        DirBuilder::new().recursive(true).mode(0o700).create(volumes)?;
        DirBuilder::new().mode(0o700).create(&directory)?;
        Ok(IncomingVolume { volumes: volumes.to_owned(), name: name.to_owned(), directory })
    }

    /// Records the number of the move that brings the volume. Blocks.
    pub(in crate::worker) fn set_move_number(&self, number: u64) -> io::Result<()> {
        fs::write(self.directory.join(MOVE_NUMBER_FILE), number.to_string())
    }

    /// Gives the directory the same path for each backup of the volume, because restic groups backups by
    /// their paths. Blocks.
    pub(in crate::worker) fn rename_for_backup(&mut self) -> io::Result<()> {
        let target = self.volumes.join(format!("{BACKUP_PREFIX}{}", self.name));
        match renameat2(AT_FDCWD, &self.directory, AT_FDCWD, &target, RenameFlags::RENAME_NOREPLACE) {
            Ok(()) => self.directory = target,
            // A backup that a previous leader has started may still use that path. This backup then keeps its
            // unique path, which is harmless, because Wharf finds backups by their tags.
            Err(nix::errno::Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Returns the directory. The data belongs into its subdirectory `_data`.
    pub(in crate::worker) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Writes all data to the disk. Blocks.
    pub(in crate::worker) fn sync(&self) -> io::Result<()> {
        Ok(nix::unistd::syncfs(File::open(&self.directory)?)?)
    }

    /// Renames the directory to the volume's name. Fails if a volume with this name already has data. Callers
    /// first call [`sync`](Self::sync), so that the volume is complete even after a power failure. Blocks.
    pub(in crate::worker) fn rename_to_volume(self) -> io::Result<()> {
        let target = self.volumes.join(&self.name);
        // An empty volume of this name is replaced, so its directory and its two possible entries are
        // removed. `remove_dir` fails if the volume has data.
        if_exists(fs::remove_dir(target.join("_data")))?;
        if_exists(fs::remove_file(target.join(MOVE_NUMBER_FILE)))?;
        // The node has had the volume before, and its snapshots of that time stay. The data arrives last, so
        // that it is never there without the number of its move.
        if has_snapshots(&target)? {
            let entries = fs::read_dir(&self.directory)?.map(|entry| Ok(entry?.file_name()));
            let mut names = entries.collect::<io::Result<Vec<_>>>()?;
            names.sort_by_key(|name| *name == "_data");
            for name in names {
                fs::rename(self.directory.join(&name), target.join(&name))?;
            }
            return File::open(&target)?.sync_all();
        }
        if_exists(fs::remove_dir(target.join(SNAPSHOTS_DIR)))?;
        if_exists(fs::remove_dir(&target))?;
        renameat2(AT_FDCWD, &self.directory, AT_FDCWD, &target, RenameFlags::RENAME_NOREPLACE)?;
        File::open(&self.volumes)?.sync_all()
    }
}

impl Drop for IncomingVolume {
    fn drop(&mut self) {
        if self.directory.exists()
            && let Err(error) = wharf_image::remove_tree(&self.directory)
        {
            tracing::warn!(path = %self.directory.display(), %error, "cannot delete an incomplete volume; the next agent retries");
        }
    }
}

/// Marks the copies for deletion that an earlier agent did not finish. Blocks.
pub(in crate::worker) fn mark_incomplete_removed(volumes: &Path) {
    let Ok(entries) = fs::read_dir(volumes) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        // A backup mounts its files in its directory.
        if (name.starts_with(INCOMING_PREFIX) || name.starts_with(BACKUP_PREFIX))
            && let Err(error) =
                unmount_all(&entry.path()).and_then(|()| move_to_removed(volumes, &entry.path()))
        {
            tracing::warn!(path = %entry.path().display(), %error, "cannot remove an incomplete volume");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::volume_data_dir;

    #[test]
    fn only_the_removed_volume_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path().join("volumes");
        for name in ["a", "b"] {
            fs::create_dir_all(volume_data_dir(&volumes, name)).unwrap();
            fs::write(volume_data_dir(&volumes, name).join("file"), name).unwrap();
        }
        mark_removed(&volumes, "a", None).unwrap();
        mark_removed(&volumes, "a", None).unwrap();
        assert!(!volumes.join("a").exists());
        delete_removed_data(&volumes);
        let left: Vec<_> = fs::read_dir(&volumes).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["b"]);
        for name in ["..", "../x", ".anonymous", "a/b", ""] {
            assert!(mark_removed(&volumes, name, None).is_err(), "{name}");
        }
    }

    #[test]
    fn snapshots_outlive_a_move_away_and_back() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path();
        let snapshot = volumes.join("v/snapshots/one/_data");
        fs::create_dir_all(&snapshot).unwrap();
        fs::create_dir_all(volume_data_dir(volumes, "v").join("old")).unwrap();
        mark_removed(volumes, "v", None).unwrap();
        assert!(snapshot.exists() && !volume_data_dir(volumes, "v").exists());

        let incoming = IncomingVolume::create(volumes, "v").unwrap();
        incoming.set_move_number(7).unwrap();
        fs::create_dir_all(incoming.directory().join("_data/new")).unwrap();
        incoming.rename_to_volume().unwrap();
        assert!(snapshot.exists() && volume_data_dir(volumes, "v").join("new").exists());
        mark_removed(volumes, "v", Some(7)).unwrap();
        assert!(snapshot.exists() && !volume_data_dir(volumes, "v").exists());

        mark_snapshots_removed(volumes, "v").unwrap();
        mark_removed(volumes, "v", None).unwrap();
        delete_removed_data(volumes);
        assert_eq!(fs::read_dir(volumes).unwrap().count(), 0);
    }

    #[test]
    fn an_incoming_volume_appears_complete_and_only_its_own_move_can_remove_it() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path().join("volumes");
        let receive = |number| {
            let incoming = IncomingVolume::create(&volumes, "v").unwrap();
            incoming.set_move_number(number).unwrap();
            fs::create_dir(incoming.directory().join("_data")).unwrap();
            fs::write(incoming.directory().join("_data/file"), number.to_string()).unwrap();
            incoming
        };
        let stored = || fs::read_to_string(volumes.join("v/_data/file"));
        drop(receive(1));
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0, "an incomplete volume is deleted");
        // An empty directory does not count as data.
        fs::create_dir_all(volume_data_dir(&volumes, "v")).unwrap();
        receive(2).rename_to_volume().unwrap();
        assert_eq!(stored().unwrap(), "2");
        assert!(receive(3).rename_to_volume().is_err(), "existing data is never replaced");
        mark_removed(&volumes, "v", Some(3)).unwrap();
        assert_eq!(stored().unwrap(), "2");
        mark_removed(&volumes, "v", Some(2)).unwrap();
        assert!(stored().is_err());
        // The next agent deletes what a killed agent has left.
        std::mem::forget(receive(4));
        mark_incomplete_removed(&volumes);
        delete_removed_data(&volumes);
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 0);
    }
}
