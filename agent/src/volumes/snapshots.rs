//! Snapshots of a volume on its node. The volume's files are in `VOLUME/_data`, and a snapshot's files are in
//! `VOLUME/snapshots/NAME/_data`. For a former copy in the store of a standby, that is a symbolic link.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use wharf_cluster::ids::Timestamp;
use wharf_files::if_exists;
use wharf_proto::convert::check_snapshot_name;
use wharf_proto::v1::SavedCopy;

use crate::tasks::task::to_timestamp;

/// Directory of the snapshots in the directory of their volume. This name is stored on the disks of nodes.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
/// File beside it that names the latest restore, its phase and its snapshot. This name is stored, too.
pub(crate) const RESTORE_FILE: &str = "restore";
/// File beside the `_data` of a snapshot that expires. This name is stored, too.
const EXPIRING_FILE: &str = "expires";

/// Snapshots of one volume. All methods block.
pub(crate) struct Snapshots {
    volume: String,
    directory: PathBuf,
}

impl Snapshots {
    pub(crate) fn of(volumes: &Path, volume: &str) -> Self {
        Snapshots { volume: volume.to_owned(), directory: volumes.join(volume).join(SNAPSHOTS_DIR) }
    }

    /// Returns the snapshots, the oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<SavedCopy>> {
        let Some(entries) = if_exists(fs::read_dir(&self.directory))? else { return Ok(Vec::new()) };
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let id = entry.file_name().to_string_lossy().into_owned();
            let created = entry.metadata()?.modified()?;
            Ok(SavedCopy {
                volume: self.volume.clone(),
                id,
                created: to_timestamp(created).0,
                ..SavedCopy::default()
            })
        };
        let mut snapshots = entries.map(describe).collect::<io::Result<Vec<_>>>()?;
        snapshots.sort_by_key(|snapshot| snapshot.created);
        Ok(snapshots)
    }

    /// Returns the directory of an existing snapshot.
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
