//! Stores what the node remembers of each path and volume, as one small file each in the agent's directory.
//! All work on a user's path goes through here, so that a file server that hangs occupies only one thread.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use wharf_files::{Durability, if_exists, write_atomically};
use wharf_model::DataId;
use wharf_proto::v1::FoundDirectory;

use super::presence::{Look, Memory, Sighting};
use super::sightings::{look_at, resolve_links};
use crate::worker::Worker;

/// Name of the directory in the agent's data. It is stored on the disks of nodes, so it stays the same in
/// all versions.
const DIRECTORY: &str = "seen-data";
/// Longest wait for the work on one path.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of files that an agent keeps at its start. Containers can use a new temporary path each time.
const MAX_FILES: usize = 10_000;
/// Largest number of directories that a node names to its controllers.
const MAX_REPORTED: usize = 1000;

type Turn = tokio::sync::Mutex<()>;

/// Memories of the node.
pub(in crate::worker) struct DataMemory {
    directory: PathBuf,
    /// Locks of the data that somebody works on.
    turns: parking_lot::Mutex<BTreeMap<DataId, Weak<Turn>>>,
}

impl DataMemory {
    /// Opens the memories in the agent's data, and deletes the oldest if there are too many. Blocks.
    pub(in crate::worker) fn open(data_dir: &Path) -> Self {
        let directory = data_dir.join(DIRECTORY);
        let mut files = Vec::from_iter(fs::read_dir(&directory).into_iter().flatten().flatten());
        if files.len() > MAX_FILES {
            files.sort_by_cached_key(|file| file.metadata().and_then(|found| found.modified()).ok());
            for file in &files[..files.len() - MAX_FILES] {
                // The next agent tries again.
                let _ = fs::remove_file(file.path());
            }
        }
        DataMemory { directory, turns: parking_lot::Mutex::default() }
    }

    /// Runs `work` in a thread, and stores its changes. Returns `None` if it does not end in time.
    pub(super) async fn change<T: Send + 'static>(
        &self,
        id: &DataId,
        work: impl FnOnce(&mut Memory) -> T + Send + 'static,
    ) -> Option<T> {
        let (turn, file) = (self.find_turn(id), self.locate(id));
        let working = async move {
            let guard = turn.lock_owned().await;
            let run = move || {
                let _guard = guard;
                change_file(&file, work)
            };
            tokio::task::spawn_blocking(run).await.ok()
        };
        tokio::time::timeout(TIMEOUT, working).await.ok().flatten()
    }

    /// Runs `work`, and stores its changes. Blocks.
    pub(super) fn change_here<T>(&self, id: &DataId, work: impl FnOnce(&mut Memory) -> T) -> T {
        let turn = self.find_turn(id);
        let _guard = turn.blocking_lock();
        change_file(&self.locate(id), work)
    }

    /// Forgets a volume that was removed, and that a path has had its backups.
    pub(super) async fn forget_volume(&self, name: &str) {
        let file = self.locate(&DataId::Volume(name.into()));
        let saved_path = read_file(&file).path;
        if saved_path.is_absolute() {
            self.change(&identify_path(&saved_path), |memory| memory.is_saved = false).await;
        }
        if let Err(error) = if_exists(fs::remove_file(file)) {
            tracing::warn!(volume = name, %error, "cannot forget the data of a removed volume");
        }
    }

    /// Returns what the memories of other paths say about a new one, if its disk is missing. Blocks.
    pub(super) fn infer_sighting(&self, path: &Path) -> Option<Sighting> {
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let path = resolve_links(path);
        let disks = files.filter_map(|file| read_file(&file.path()).find_disk_for(&path).map(Path::to_owned));
        let is_missing = |disk: &PathBuf| {
            !look_at(disk, &Sighting::default()).is_ok_and(|look| look.sighting.mount_point == *disk)
        };
        Some(Sighting::with_disk(&path, &BTreeSet::from_iter(disks).into_iter().find(is_missing)?))
    }

    fn find_turn(&self, id: &DataId) -> Arc<Turn> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(id).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(id.clone(), Arc::downgrade(&turn));
        turn
    }

    fn locate(&self, id: &DataId) -> PathBuf {
        // Only a path starts with a slash, so no volume has the same file.
        self.directory.join(format!("{}.json", blake3::hash(id.as_str().as_bytes()).to_hex()))
    }
}

/// Returns the name of the memory of a path. Bind mounts and volumes with that path share it.
pub(super) fn identify_path(path: &Path) -> DataId {
    DataId::parse(&path.to_string_lossy())
}

/// Returns the directories that slots have written, the latest first. Blocks, but looks at none of them.
fn list_written(directory: &Path) -> Vec<FoundDirectory> {
    let mut found = Vec::new();
    for file in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Memory { path, sighting, slots, is_written, .. } = read_file(&file.path());
        // A single file has no names.
        if is_written && sighting.is_some_and(|seen| seen.has_files && !seen.names.is_empty()) {
            found.extend(slots.into_iter().map(|used| FoundDirectory {
                service: used.service,
                slot: used.slot,
                path: path.to_string_lossy().into_owned(),
                used: used.at.0,
            }));
        }
    }
    found.sort_by_key(|found| Reverse(found.used));
    found.truncate(MAX_REPORTED);
    found
}

/// Returns the entry of the agent's data that has to outlive a reset, so that slots find their paths again.
/// Blocks.
pub(crate) fn find_lasting_memory(data_dir: &Path) -> Option<&'static str> {
    (!list_written(&data_dir.join(DIRECTORY)).is_empty()).then_some(DIRECTORY)
}

impl Worker {
    /// Returns the directories of the node that slots have written.
    pub(crate) async fn list_written_directories(&self) -> Vec<FoundDirectory> {
        let directory = self.data_memory.directory.clone();
        // Fails only when the agent exits.
        tokio::task::spawn_blocking(move || list_written(&directory)).await.unwrap_or_default()
    }
}

fn read_file(file: &Path) -> Memory {
    fs::read(file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

fn change_file<T>(file: &Path, work: impl FnOnce(&mut Memory) -> T) -> T {
    let before = read_file(file);
    let mut memory = before.clone();
    let result = work(&mut memory);
    let save = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(file))?;
        write_atomically(file, &serde_json::to_vec(&memory)?, 0o600, Durability::Full)
    };
    // A full disk of the agent must not stop a service whose data is on another one. The next look tries
    // again.
    if memory != before
        && let Err(error) = save()
    {
        tracing::warn!(path = %memory.path.display(), %error, "cannot remember the data of a path");
    }
    result
}

impl Memory {
    /// Looks at the path of the data. Blocks.
    pub(super) fn look_at(&mut self, path: &Path) -> io::Result<Look> {
        path.clone_into(&mut self.path);
        look_at(path, self.sighting.as_ref().unwrap_or(&Sighting::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn a_new_path_waits_only_for_a_disk_that_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let memories = DataMemory::open(directory.path());
        for (disk, is_missing) in [(directory.path().join("disk"), true), (PathBuf::from("/proc"), false)] {
            let path = disk.join("db");
            memories.change_here(&identify_path(&path), |memory| {
                memory.path.clone_from(&path);
                memory.sighting =
                    Some(Sighting { mount_point: disk, has_files: true, ..Sighting::default() });
            });
            assert_eq!(memories.infer_sighting(&path.join("17")).is_some(), is_missing);
        }
        let (disk, link) = (directory.path().join("disk"), directory.path().join("link"));
        fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &link).unwrap();
        assert_eq!(memories.infer_sighting(&link.join("db")).unwrap().mount_point, disk);

        assert_eq!(memories.infer_sighting(directory.path()), None, "no service misses the disk");
        memories.change_here(&identify_path(&disk.join("db")), |memory| memory.is_missed = true);
        let around = memories.infer_sighting(directory.path()).unwrap();
        assert_eq!(look_at(directory.path(), &around).unwrap().bare_mount_point, Some(disk));
    }

    #[test]
    fn the_memories_of_level_9_are_found_and_name_the_written_path() {
        let node = StoredNode::unpack(9);
        node.read_json::<Memory>("data/seen-data/*");
        let [found] = &list_written(&node.find("data").join(DIRECTORY))[..] else { panic!("not one path") };
        assert_eq!((found.service.as_str(), found.slot), ("shop/db", 1));
        let file = DataMemory::open(&node.find("data")).locate(&identify_path(Path::new(&found.path)));
        assert_eq!(read_file(&file).sighting.unwrap().names, ["logo"]);
    }
}
