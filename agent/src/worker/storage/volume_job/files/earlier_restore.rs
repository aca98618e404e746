//! Ends a restore that an agent of feature level 9 or earlier has begun. All methods block.
//!
//! Its data waits in `VOLUME/restored`. The file `VOLUME/restore` has its phase, and the name of the
//! directory snapshot with the previous data.

use std::fs;
use std::io;
use std::path::PathBuf;

use wharf_files::{Durability, if_exists, sync_parent, write_atomically};

use super::JobFiles;
use crate::volumes::points::{Loaded, Restore};
use crate::volumes::snapshots::RESTORE_FILE;
use crate::worker::storage::named_volumes::{IncomingVolume, move_to_removed};

// The following names are stored on the disks of nodes.
const RESTORED_DIR: &str = "restored";
/// Phase in which the volume's data is unchanged.
const KEPT: &str = "kept";
/// Phase in which the volume may have only a part of its files. The snapshot is complete.
const REWRITING: &str = "rewriting";
/// Phase in which the volume has the restored data.
const DONE: &str = "done";

impl JobFiles {
    /// Returns true if the restore `snapshot` is such a restore, and is finished. One that has changed
    /// nothing yet becomes an ordinary one.
    pub(super) fn continue_earlier_restore(&self, snapshot: &str) -> io::Result<bool> {
        let Some(phase) = self.read_phase(snapshot)? else { return Ok(false) };
        if phase == DONE {
            return Ok(true);
        }
        // The directory leaves its place first, so that a crash cannot leave a part of its files there.
        let copy = IncomingVolume::create(self.worker.volumes_dir(), &self.name)?;
        if_exists(fs::rename(self.locate(RESTORED_DIR), copy.directory().join("_data")))?
            .ok_or_else(|| io::Error::other("the node no longer has the restored data; try again"))?;
        sync_parent(&self.locate(RESTORED_DIR))?;
        let loaded = self.load_copy(copy)?;
        if phase == KEPT {
            // A directory of the node may have been saved already.
            self.remove_directory(snapshot)?;
            Restore::of(&self.points(), snapshot).keep(&loaded)?;
            self.forget_earlier_restore()?;
            return Ok(false);
        }
        self.overwrite(&loaded)?;
        self.write_phase(DONE, snapshot)?;
        self.snapshots().mark_expiring(snapshot)?;
        Ok(true)
    }

    /// Undoes the restore `snapshot`, if it is such a restore.
    pub(super) fn undo_earlier_restore(&self, snapshot: &str) -> io::Result<()> {
        let Some(phase) = self.read_phase(snapshot)? else { return Ok(()) };
        // Without a snapshot, the volume had no data to lose.
        if phase == KEPT || self.snapshots().find(snapshot).is_err() {
            return self.forget_earlier_restore();
        }
        move_to_removed(self.worker.volumes_dir(), &self.locate(RESTORED_DIR))?;
        let loaded = self.load_directory(snapshot)?;
        self.write_phase(REWRITING, snapshot)?;
        self.overwrite(&loaded)?;
        self.forget_earlier_restore()?;
        self.remove_directory(snapshot)
    }

    pub(super) fn forget_earlier_restore(&self) -> io::Result<()> {
        move_to_removed(self.worker.volumes_dir(), &self.locate(RESTORED_DIR))?;
        match if_exists(fs::remove_file(self.locate(RESTORE_FILE)))? {
            Some(()) => sync_parent(&self.locate(RESTORE_FILE)),
            None => Ok(()),
        }
    }

    /// Restores a point, and keeps nothing of the present files.
    fn overwrite(&self, loaded: &Loaded) -> io::Result<()> {
        let store = self.points();
        let restore = Restore::of(&store, &format!("{:x}", fastrand::u128(..)));
        restore.keep(loaded)?;
        self.run_restore(&restore)?;
        restore.discard()
    }

    fn remove_directory(&self, snapshot: &str) -> io::Result<()> {
        let Ok(directory) = self.snapshots().find(snapshot) else { return Ok(()) };
        move_to_removed(self.worker.volumes_dir(), &directory)
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.worker.volumes_dir().join(&self.name).join(name)
    }

    /// Returns the phase of the restore `snapshot`, or `None` if the file names another one.
    fn read_phase(&self, snapshot: &str) -> io::Result<Option<String>> {
        let text = if_exists(fs::read_to_string(self.locate(RESTORE_FILE)))?.unwrap_or_default();
        Ok(text.split_once(' ').filter(|(_, name)| *name == snapshot).map(|(phase, _)| phase.to_owned()))
    }

    fn write_phase(&self, phase: &str, snapshot: &str) -> io::Result<()> {
        let text = format!("{phase} {snapshot}");
        write_atomically(&self.locate(RESTORE_FILE), text.as_bytes(), 0o600, Durability::Full)
    }
}
