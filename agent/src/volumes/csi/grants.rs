//! Records which tasks the leader has allowed to use a mounted CSI volume.
//!
//! An existing mount does not prove permission: the leader may have given the volume to another node while
//! this node was partitioned. The files are on a tmpfs, so they survive a restart of the agent, but a reboot
//! removes them together with the mounts.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharf_model::ids::TaskId;

/// Mount point of a volume, and the tasks that may use it. Later versions of the agent must be able to read
/// this format.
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
