//! Records which tasks may use a mounted volume. A mount alone permits nothing: the volume may have gone to
//! another node while this node was cut off. The files are in memory, so they outlive an agent, but not the
//! mounts.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharf_cluster::ids::TaskId;

/// Mounted volume and its tasks. Later agents read this.
#[derive(Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) directory: PathBuf,
    pub(super) tasks: BTreeSet<TaskId>,
}

/// Directory with a file for each mounted volume.
pub(super) struct Grants(PathBuf);

impl Grants {
    pub(super) fn new(directory: PathBuf) -> Self {
        Grants(directory)
    }

    pub(super) fn read(&self, volume: &str) -> Option<Grant> {
        serde_json::from_slice(&fs::read(self.0.join(volume)).ok()?).ok()
    }

    pub(super) fn write(&self, volume: &str, grant: &Grant) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let content = serde_json::to_vec(grant)?;
        wharf_files::write_atomically(&self.0.join(volume), &content, 0o600, wharf_files::Durability::Full)
    }

    pub(super) fn remove(&self, volume: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(volume))
    }
}
