//! Directories of deleted volumes, which the node keeps for a while. All methods block.
//!
//! `VOLUMES/.deleted/ID-NAME` is the former `VOLUMES/NAME`, with its data and its snapshots. Its modification
//! time is that of the deletion. If it has given way to other data, an empty file has its name, so that the
//! cluster learns the cause also after a restart.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use wharf_files::{if_exists, sync_parent};
use wharf_model::DELETED_VOLUME_TIME;
use wharf_proto::v1::HeldDeletedVolume;

use super::removed::move_to_removed;
use super::snapshots::Snapshots;

/// Subdirectory of the volumes directory. This name is stored on the disks of nodes.
const TRASH_DIR: &str = ".deleted";
/// Points of a deleted volume that has snapshots, in its directory. This name is stored, too.
const POINTS_DIR: &str = "points";

/// Keeps a list from seeing an eviction before its cause is recorded.
static EVICTING: Mutex<()> = Mutex::new(());

/// Deleted volumes of a node.
pub(crate) struct Trash {
    volumes: PathBuf,
}

impl Trash {
    pub(crate) fn of(volumes: &Path) -> Self {
        Trash { volumes: volumes.to_owned() }
    }

    fn locate(&self, id: u64, name: &str) -> PathBuf {
        self.volumes.join(TRASH_DIR).join(format!("{id:x}-{name}"))
    }

    /// Returns the deleted volumes, the oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<HeldDeletedVolume>> {
        let _evicting = EVICTING.lock();
        let mut volumes = Vec::new();
        for entry in if_exists(fs::read_dir(self.volumes.join(TRASH_DIR)))?.into_iter().flatten() {
            let entry = entry?;
            let file_name = entry.file_name();
            if let Some((id, name)) = file_name.to_str().and_then(|text| text.split_once('-'))
                && let Ok(id) = u64::from_str_radix(id, 16)
            {
                let is_evicted = !entry.file_type()?.is_dir();
                volumes.push(HeldDeletedVolume { id, name: name.to_owned(), is_evicted });
            }
        }
        volumes.sort_by_key(|volume| volume.id);
        Ok(volumes)
    }

    /// Returns the directories of the deleted volumes, the oldest first.
    pub(crate) fn list_directories(&self) -> io::Result<Vec<PathBuf>> {
        let kept = self.list()?.into_iter().filter(|volume| !volume.is_evicted);
        Ok(kept.map(|volume| self.locate(volume.id, &volume.name)).collect())
    }

    /// Puts the directory of a volume aside as the deleted volume `id`. Does nothing if it has none, or if
    /// that has been done.
    pub(crate) fn keep(&self, name: &str, id: u64) -> io::Result<()> {
        let (source, target) = (self.volumes.join(name), self.locate(id, name));
        if if_exists(fs::symlink_metadata(&target))?.is_some() {
            return Ok(());
        }
        // The data behind a link is in the store of a standby, where it does not stay.
        let snapshots = Snapshots::of(&self.volumes, name);
        for snapshot in snapshots.list()? {
            if matches!(snapshots.read_link(&snapshot.id), Ok(Some(_))) {
                snapshots.remove_link(&snapshot.id)?;
            }
        }
        let points = snapshots.points();
        if !points.list_snapshots()?.is_empty() {
            DirBuilder::new().recursive(true).mode(0o700).create(&source)?;
            points.move_out(&source.join(POINTS_DIR))?;
        }
        let Some(directory) = if_exists(File::open(&source))? else { return Ok(()) };
        directory.set_modified(SystemTime::now())?;
        self.create_directory()?;
        fs::rename(&source, &target)?;
        sync_parent(&target)?;
        sync_parent(&source)
    }

    fn create_directory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.volumes.join(TRASH_DIR))
    }

    /// Returns the directory of the deleted volume `id`, if the node has its data.
    pub(crate) fn find(&self, id: u64) -> io::Result<Option<PathBuf>> {
        let found = self.list()?.into_iter().find(|volume| volume.id == id && !volume.is_evicted);
        Ok(found.map(|volume| self.locate(id, &volume.name)))
    }

    /// Makes the directory of a deleted volume that of the volume `name`, which must have none.
    pub(crate) fn undelete(&self, directory: &Path, name: &str) -> io::Result<()> {
        let target = self.volumes.join(name);
        if if_exists(fs::symlink_metadata(&target))?.is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        // The points come first, because the request is repeated only while the deleted volume exists.
        Snapshots::of(&self.volumes, name).points().move_in(&directory.join(POINTS_DIR))?;
        renameat_with(CWD, directory, CWD, &target, RenameFlags::NOREPLACE)?;
        sync_parent(&target)?;
        sync_parent(directory)
    }

    /// Erases a deleted volume for the sake of its space.
    pub(crate) fn evict(&self, directory: &Path) -> io::Result<()> {
        let _evicting = EVICTING.lock();
        // It may have come back meanwhile.
        if directory.is_dir() {
            move_to_removed(&self.volumes, directory)?;
            tracing::info!(path = %directory.display(), "erasing a deleted volume, because its space is needed");
            // Without an inode for this file, the cluster learns only that the data is gone.
            let _ = File::create(directory);
        }
        Ok(())
    }

    /// Records that the disk has no room to keep a volume.
    pub(crate) fn note_eviction(&self, name: &str, id: u64) {
        // As in `evict`, a failure loses only the cause.
        let _ = self.create_directory().and_then(|()| File::create_new(self.locate(id, name)));
    }

    /// Erases the deleted volumes whose time has passed. Returns whether there were any.
    pub(crate) fn expire(&self, now: SystemTime) -> io::Result<bool> {
        let mut has_erased = false;
        for volume in self.list()? {
            let path = self.locate(volume.id, &volume.name);
            let Some(found) = if_exists(fs::symlink_metadata(&path))? else { continue };
            // The id is the cluster's time of the deletion. It counts if the node's clock was behind.
            let deleted = found.modified()?.max(UNIX_EPOCH + Duration::from_millis(volume.id));
            if !now.duration_since(deleted).is_ok_and(|age| age >= DELETED_VOLUME_TIME) {
                continue;
            }
            if volume.is_evicted {
                fs::remove_file(path)?;
            } else {
                move_to_removed(&self.volumes, &path)?;
                has_erased = true;
            }
        }
        Ok(has_erased)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn a_deleted_volume_stays_for_two_days_and_never_replaces_another() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let trash = Trash::of(volumes);
        let write = |text: &str| {
            fs::create_dir_all(volumes.join("a-b/_data")).unwrap();
            fs::write(volumes.join("a-b/_data/file"), text).unwrap();
        };
        let list = || Vec::from_iter(trash.list().unwrap().iter().map(|kept| (kept.id, kept.is_evicted)));
        for id in [0x10, 0xf, 0x11] {
            write(&id.to_string());
            trash.keep("a-b", id).unwrap();
        }
        write("new");
        // A repeated request leaves the next volume of the name alone.
        trash.keep("a-b", 0x11).unwrap();
        let last = trash.find(0x11).unwrap().unwrap();
        assert!(trash.undelete(&last, "a-b").is_err());
        trash.undelete(&last, "other").unwrap();
        assert_eq!(fs::read_to_string(volumes.join("other/_data/file")).unwrap(), "17");
        assert_eq!(fs::read_to_string(volumes.join("a-b/_data/file")).unwrap(), "new");

        trash.evict(&trash.list_directories().unwrap()[0]).unwrap();
        assert_eq!(list(), [(0xf, true), (0x10, false)]);
        let (end, minute) = (SystemTime::now() + DELETED_VOLUME_TIME, Duration::from_secs(60));
        assert!(!trash.expire(end - minute).unwrap());
        assert!(trash.expire(end + minute).unwrap());
        assert_eq!(list(), []);
    }

    #[test]
    fn a_deleted_volume_of_level_9_comes_back() {
        let node = StoredNode::unpack(9);
        let trash = Trash::of(&node.find("data/volumes"));
        let deleted = trash.list().unwrap().remove(0);
        assert_eq!(deleted.name, "old");
        trash.undelete(&trash.find(deleted.id).unwrap().unwrap(), "old").unwrap();
        assert_eq!(fs::read_to_string(node.find("data/volumes/old/_data/file")).unwrap(), "deleted\n");
    }
}
