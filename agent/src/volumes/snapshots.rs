//! Snapshots of a volume on its node. Those that users and restores make are points (`points/snapshots.rs`).
//!
//! Others are directories, with their files in `VOLUME/snapshots/NAME/_data`: the former copies of standbys,
//! the snapshots of feature level 9 and earlier, and all snapshots after a reset of the node. For a former
//! copy in the store of a standby, `_data` is a symbolic link.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use wharf_files::if_exists;
use wharf_model::{DataId, ids::Timestamp};
use wharf_proto::convert::check_snapshot_name;
use wharf_proto::v1::SavedCopy;

use super::points::Store;
use super::removed::move_to_removed;
use crate::tasks::task::to_timestamp;

/// Directory of the snapshots in the directory of their volume. This name is stored on the disks of nodes.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
/// File beside it with the phase of a restore of feature level 9 or earlier. This name is stored, too.
pub(crate) const RESTORE_FILE: &str = "restore";
/// File beside the `_data` of a snapshot that expires. This name is stored, too.
const EXPIRING_FILE: &str = "expires";
/// File beside the `_data` of a snapshot that was a point, with its `Live::owner`. This name is stored, too.
const OWNER_FILE: &str = "owner";

/// Snapshots of one volume. All methods block.
pub(crate) struct Snapshots {
    volumes: PathBuf,
    volume: String,
    directory: PathBuf,
}

impl Snapshots {
    pub(crate) fn of(volumes: &Path, volume: &str) -> Self {
        let directory = volumes.join(volume).join(SNAPSHOTS_DIR);
        Snapshots { volumes: volumes.to_owned(), volume: volume.to_owned(), directory }
    }

    /// Returns the volumes that have a directory or points on the node.
    pub(crate) fn list_volumes(volumes: &Path) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::from_iter(Store::list_keys(volumes)?);
        for entry in if_exists(fs::read_dir(volumes))?.into_iter().flatten() {
            let entry = entry?;
            if !entry.file_type().is_ok_and(|kind| kind.is_file()) {
                names.extend(entry.file_name().into_string().ok());
            }
        }
        // The names of the agent's own directories begin with other signs.
        names.retain(|name| name.starts_with(|c: char| c.is_ascii_alphanumeric()));
        Ok(names)
    }

    pub(crate) fn points(&self) -> Store {
        Store::of(&self.volumes, &DataId::Volume(self.volume.as_str().into()))
    }

    /// Returns the snapshots, the oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<SavedCopy>> {
        self.list_selected(/* only_expiring */ false)
    }

    /// Returns the snapshots that restores have left, the oldest first.
    pub(crate) fn list_expiring(&self) -> io::Result<Vec<SavedCopy>> {
        self.list_selected(/* only_expiring */ true)
    }

    fn list_selected(&self, only_expiring: bool) -> io::Result<Vec<SavedCopy>> {
        let mut all = self.list_directories()?;
        all.retain(|snapshot| !only_expiring || self.find_expiring(&snapshot.id).is_some());
        let points = self.points().list_snapshots()?.into_iter();
        all.extend(points.filter(|point| point.expires || !only_expiring).map(|point| SavedCopy {
            volume: self.volume.clone(),
            id: point.name,
            created: point.created,
            stack: point.owner,
            ..SavedCopy::default()
        }));
        all.sort_by_key(|snapshot| snapshot.created);
        Ok(all)
    }

    fn list_directories(&self) -> io::Result<Vec<SavedCopy>> {
        let Some(entries) = if_exists(fs::read_dir(&self.directory))? else { return Ok(Vec::new()) };
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let id = entry.file_name().to_string_lossy().into_owned();
            let metadata = entry.metadata()?;
            let owner_file = entry.path().join(OWNER_FILE);
            let owner = if metadata.is_dir() { if_exists(fs::read_to_string(owner_file))? } else { None };
            Ok(SavedCopy {
                volume: self.volume.clone(),
                id,
                created: to_timestamp(metadata.modified()?).0,
                stack: owner.unwrap_or_default(),
                ..SavedCopy::default()
            })
        };
        entries.map(describe).collect()
    }

    /// Fails if a snapshot has this name.
    pub(crate) fn check_is_free(&self, name: &str) -> io::Result<()> {
        if self.points().find_snapshot(name)?.is_some() || self.find(name).is_ok() {
            return Err(io::Error::other(format!("there is already a snapshot {name}")));
        }
        Ok(())
    }

    /// Removes an existing snapshot. `delete_removed_data` deletes the files of a directory.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        if self.points().remove_snapshot(name)? {
            return Ok(());
        }
        move_to_removed(&self.volumes, &self.find(name)?)
    }

    /// Turns the points among the snapshots into directories, which can be read without Wharf. No agent may
    /// run.
    pub(crate) fn unpack(&self) -> io::Result<()> {
        let store = self.points();
        if let Some(mark) = store.find_unfinished_return() {
            return Err(io::Error::other(format!(
                "it has only a part of its restored files; let the agent finish that, or accept them by deleting {}",
                mark.display()
            )));
        }
        for snapshot in store.list_snapshots()? {
            let Some(point) = store.find_snapshot(&snapshot.name)? else { continue };
            // An interrupted attempt may have left the directory.
            if self.find(&snapshot.name).is_err() {
                let copy = tempfile::Builder::new().prefix(".unpacking-").tempdir_in(&self.volumes)?;
                store.export(&point, Path::new(""), &copy.path().join("_data"))?;
                fs::write(copy.path().join(OWNER_FILE), &snapshot.owner)?;
                DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                rustix::fs::syncfs(File::open(copy.path())?)?;
                self.add(&snapshot.name, copy.path())?;
            }
            if snapshot.expires {
                self.mark_expiring(&snapshot.name)?;
            }
            self.set_time(&snapshot.name, Some(Timestamp(snapshot.created)))?;
            store.remove_snapshot(&snapshot.name)?;
        }
        Ok(())
    }

    /// Returns the directory of a snapshot. Fails if it does not exist, or is a point.
    pub(crate) fn find(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.build_path(name)?;
        if path.is_dir() {
            return Ok(path);
        }
        let volume = &self.volume;
        Err(io::Error::other(format!(
            "there is no snapshot {name}; to list them: wharf volume snapshots {volume}"
        )))
    }

    /// Turns the directory `copy`, which has a complete copy of the volume, into a snapshot by renaming it.
    /// Returns its new path. Fails if the name is taken.
    pub(crate) fn add(&self, name: &str, copy: &Path) -> io::Result<PathBuf> {
        let path = self.build_path(name)?;
        // The directory's modification time records when the snapshot was taken.
        File::open(copy)?.set_modified(std::time::SystemTime::now())?;
        fs::create_dir_all(&self.directory)?;
        match rustix::fs::renameat_with(
            rustix::fs::CWD,
            copy,
            rustix::fs::CWD,
            &path,
            rustix::fs::RenameFlags::NOREPLACE,
        ) {
            Err(rustix::io::Errno::EXIST) => {
                return Err(io::Error::other(format!("there is already a snapshot {name}")));
            }
            renamed => renamed?,
        }
        File::open(&self.directory)?.sync_all()?;
        Ok(path)
    }

    /// Lets the snapshot of a restore expire, if it exists. Its name cannot tell that: users can choose any,
    /// and earlier versions have promised to keep the snapshots of their restores.
    pub(crate) fn mark_expiring(&self, name: &str) -> io::Result<()> {
        if_exists(File::create(self.build_path(name)?.join(EXPIRING_FILE))).map(drop)
    }

    /// Returns the directory of a snapshot, if it is one that expires.
    pub(crate) fn find_expiring(&self, name: &str) -> Option<PathBuf> {
        self.build_path(name).ok().filter(|directory| directory.join(EXPIRING_FILE).exists())
    }

    /// Returns the directory with the files of an existing snapshot.
    pub(crate) fn find_data(&self, name: &str) -> io::Result<PathBuf> {
        let directory = self.find(name)?;
        Ok(directory.join(self.read_link(name)?.unwrap_or_else(|| "_data".into())))
    }

    /// Returns the content of a snapshot's link, if it exists and is a link.
    pub(crate) fn read_link(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let data = self.build_path(name)?.join("_data");
        let is_link = if_exists(fs::symlink_metadata(&data))?.is_some_and(|found| found.is_symlink());
        if is_link { if_exists(fs::read_link(data)) } else { Ok(None) }
    }

    /// Removes a snapshot that is a link, and the directories that become empty.
    pub(crate) fn remove_link(&self, name: &str) -> io::Result<()> {
        if_exists(fs::remove_dir_all(self.build_path(name)?))?;
        // These fail if the volume has other snapshots, or data.
        let _ = fs::remove_dir(&self.directory);
        let _ = fs::remove_dir(wharf_files::parent(&self.directory));
        Ok(())
    }

    /// Records the time of a snapshot's data, if that is known and the snapshot exists.
    pub(crate) fn set_time(&self, name: &str, time: Option<Timestamp>) -> io::Result<()> {
        match if_exists(File::open(self.build_path(name)?))?.zip(time) {
            Some((directory, time)) => directory.set_modified(UNIX_EPOCH + Duration::from_millis(time.0)),
            None => Ok(()),
        }
    }

    /// Fails if the volume has snapshots. Below feature level 8, a move deletes its whole directory on
    /// this node.
    pub(crate) fn check_movable(&self) -> io::Result<()> {
        let Some(first) = self.list()?.into_iter().next() else { return Ok(()) };
        Err(io::Error::other(format!(
            "the volume has snapshots, which cannot move with it; delete them first, if their data is not needed: wharf volume rm {} --snapshot {}",
            self.volume, first.id
        )))
    }

    fn build_path(&self, name: &str) -> io::Result<PathBuf> {
        check_snapshot_name(name).map_err(io::Error::other)?;
        Ok(self.directory.join(name))
    }
}
