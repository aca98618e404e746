//! Directories of deleted volumes, which the node keeps for a while. All methods block.
//!
//! ```text
//! VOLUMES/.deleted/ID-NAME/          an entry; its modification time is that of the deletion
//! VOLUMES/.deleted/ID-NAME/volume    the former VOLUMES/NAME, with its data and its snapshots
//! ```
//!
//! An entry without `volume` has given way to other data. It stays, so that the cluster learns the cause.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use wharf_files::if_exists;

use super::removed::move_to_removed;

// These names are stored on the disks of nodes.
const TRASH_DIR: &str = ".deleted";
const VOLUME_DIR: &str = "volume";

/// Deleted volumes of a node.
pub(crate) struct Trash {
    volumes: PathBuf,
}

impl Trash {
    pub(crate) fn of(volumes: &Path) -> Self {
        Trash { volumes: volumes.to_owned() }
    }

    /// Returns the directories of the deleted volumes, the oldest first.
    pub(crate) fn list_directories(&self) -> io::Result<Vec<PathBuf>> {
        let Some(entries) = if_exists(fs::read_dir(self.volumes.join(TRASH_DIR)))? else {
            return Ok(Vec::new());
        };
        let mut directories =
            entries.map(|entry| Ok(entry?.path().join(VOLUME_DIR))).collect::<io::Result<Vec<_>>>()?;
        directories.retain(|directory| directory.exists());
        directories.sort();
        Ok(directories)
    }

    /// Erases a deleted volume for the sake of its space.
    pub(crate) fn evict(&self, directory: &Path) -> io::Result<()> {
        move_to_removed(&self.volumes, directory)
    }
}
