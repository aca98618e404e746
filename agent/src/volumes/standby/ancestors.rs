//! Records from which *rounds* (snapshots for the standby) the data of a volume descends. The rules are
//! in `wharf_standby`.
//!
//! ```text
//! STORE/live/.ancestors-NAME   while the volume is in a unit, so that rounds and promotions take it along
//! VOLUMES/NAME/ancestors       while it is a plain volume
//! ```
//!
//! A lost list is harmless: a former standby then keeps its copy until a user removes it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use wharf_files::{Durability, if_exists, run_blocking, write_atomically};
use wharf_model::fencing::MAX_ANCESTORS;
use wharf_standby::{Lineage, add_ancestors, name_round};

use super::placement::Placement;
use super::store::{Store, is_snapshot_name};
use super::unit::Unit;
use crate::tasks::task::now;

/// Name of the list of a plain volume. It is stored on the disks of nodes.
const PLAIN_FILE: &str = "ancestors";
/// Largest number of bytes that are read of a list.
const MAX_BYTES: u64 = 4096;

/// Reads a list. It may come from another node, which could have made it any kind of file. Blocks.
fn read_list(path: &Path) -> Vec<String> {
    let mut text = String::new();
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_file())
        && let Ok(file) = File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(path)
    {
        // After an error, the list is empty or shorter.
        let _ = file.take(MAX_BYTES).read_to_string(&mut text);
    }
    text.lines().filter(|line| is_snapshot_name(line)).take(MAX_ANCESTORS).map(str::to_owned).collect()
}

/// Stores a list, or deletes an empty one. Blocks.
fn write_list(path: &Path, rounds: &[String]) {
    let result = if rounds.is_empty() {
        if_exists(fs::remove_file(path)).map(drop)
    } else {
        write_atomically(path, rounds.join("\n").as_bytes(), 0o600, Durability::Full)
    };
    // A full volume must still be copied.
    if let Err(error) = result {
        tracing::debug!(path = %path.display(), %error, "cannot record the earlier copies of a volume");
    }
}

/// Returns the ancestors of a plain volume. Blocks.
pub(super) fn read_plain_ancestors(volumes: &Path, name: &str) -> Vec<String> {
    read_list(&volumes.join(name).join(PLAIN_FILE))
}

impl Store {
    /// Returns the names of the rounds in the store. Blocks.
    pub(super) fn list_rounds(&self) -> io::Result<Vec<String>> {
        let names =
            fs::read_dir(self.root())?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut rounds = names.collect::<io::Result<Vec<String>>>()?;
        rounds.retain(|name| is_snapshot_name(name));
        Ok(rounds)
    }

    /// Returns the rounds in the store, and the ancestors of these volumes. Blocks.
    pub(super) fn read_lineage(&self, names: &[String]) -> io::Result<Lineage> {
        let ancestors = names.iter().flat_map(|name| read_list(&self.locate_ancestors(name)));
        Ok(Lineage { rounds: self.list_rounds()?, ancestors: ancestors.collect() })
    }

    /// Returns a name for the next round. Blocks.
    pub(super) fn name_next_round(&self) -> io::Result<String> {
        Ok(name_round(now(), &self.list_rounds()?, fastrand::u64(..)))
    }

    fn locate_ancestors(&self, name: &str) -> PathBuf {
        self.live().join(format!(".ancestors-{name}"))
    }

    /// Records that the data of a volume in `live` descends from these rounds. Returns all its ancestors.
    fn note_ancestors(&self, name: &str, rounds: &[String]) -> Vec<String> {
        let stored = read_list(&self.locate_ancestors(name));
        let mut ancestors = stored.clone();
        add_ancestors(&mut ancestors, rounds);
        if ancestors != stored {
            write_list(&self.locate_ancestors(name), &ancestors);
        }
        ancestors
    }
}

impl Placement<'_> {
    /// Takes the list along with a volume that moves into the store.
    pub(super) fn attach_ancestors(self, name: &str) {
        write_list(&self.store.locate_ancestors(name), &read_plain_ancestors(self.volumes, name));
        write_list(&self.volumes.join(name).join(PLAIN_FILE), &[]);
    }

    /// Takes the list along with a volume that moves out of the store.
    pub(super) fn detach_ancestors(self, name: &str) {
        let mut ancestors = read_list(&self.store.locate_ancestors(name));
        add_ancestors(&mut ancestors, &self.store.list_rounds().unwrap_or_default());
        write_list(&self.volumes.join(name).join(PLAIN_FILE), &ancestors);
        write_list(&self.store.locate_ancestors(name), &[]);
    }
}

impl Unit {
    /// Records that the data of these volumes descends from all rounds in the writer's store. Only the store
    /// is evidence, because it may be older than the record. The caller holds `disk`.
    pub(super) async fn note_ancestors(self: &Arc<Self>, names: Vec<String>) -> Result<()> {
        let unit = self.clone();
        let ancestors = run_blocking(move || -> io::Result<_> {
            let rounds = unit.store.list_rounds()?;
            Ok(names.iter().map(|name| (name.clone(), unit.store.note_ancestors(name, &rounds))).collect())
        })
        .await?;
        self.status.lock().ancestors = ancestors;
        Ok(())
    }
}
