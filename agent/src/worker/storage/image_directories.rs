//! Directories that tasks have for the paths which only their image declares (`VOLUME`). All functions block.
//!
//! Such a directory is `.anonymous/TASK/NUMBER` in the directory of volumes, and contains `_data` like a
//! named volume. So one rename gives it to the next task of the slot, or makes it a named volume. A running
//! container keeps its mount then. The [`Mark`] beside `_data` moves with it, and no container can reach it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_model::ids::TaskId;

use super::remove_dir;
use crate::spec::anonymous_volumes_dir;

/// Name of the file with the mark. It is stored on the disks of nodes, so it stays the same in all versions.
const MARK_FILE: &str = "image-volume.json";

/// Facts about a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Mark {
    /// Path in the container. Empty if the directory is older than marks, and the image is gone.
    pub(super) path: String,
    /// Usual name of the volume that the directory can become.
    pub(super) name: String,
    /// Id of the image whose files were copied into the directory.
    pub(super) image: String,
    /// Result of [`hash_files`] for these files; `None` once a write was found.
    pub(super) unwritten_hash: Option<String>,
    /// Relative paths of other mounts, at which the runtime may create empty files.
    pub(super) mount_points: BTreeSet<String>,
    /// Set before a container starts with the directory.
    pub(super) is_used: bool,
    /// Set if written data must not be deleted with its task.
    pub(super) is_kept: bool,
    /// Set if written data becomes a volume when its task is removed, although the controllers do not ask for
    /// one. It is that of a replica whose slot has not gone on elsewhere.
    pub(super) is_spared: bool,
}

/// Directory of a task for one path.
#[derive(Clone, Debug)]
pub(super) struct ImageDirectory {
    pub(super) task: TaskId,
    pub(super) location: PathBuf,
    pub(super) mark: Mark,
}

/// Lock that is held while marks are changed and directories are renamed.
pub(in crate::worker) type DirectoryLock = parking_lot::Mutex<()>;

/// Returns the locations of all anonymous volumes of a task.
pub(super) fn list_locations(volumes: &Path, task: TaskId) -> io::Result<Vec<PathBuf>> {
    let Some(entries) = if_exists(fs::read_dir(anonymous_volumes_dir(volumes, task)))? else {
        return Ok(Vec::new());
    };
    let mut locations = Vec::new();
    for entry in entries {
        locations.push(entry?.path());
    }
    locations.retain(|location| !location.is_file());
    Ok(locations)
}

/// Returns the hash of the names, sizes and times of the files in a tree; `None` stands for an empty tree.
///
/// Directories, owners and modes are left out, as for the paths of projects: runtimes create mount points,
/// and many images call `chown` at their start. Sockets and pipes contain no data.
pub(super) fn hash_files(tree: Option<FileHandle>, mount_points: &BTreeSet<String>) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    if let Some(tree) = tree {
        let visited = visit_tree(tree, &mut |file, path| {
            let found = file.metadata();
            let is_mount_point = found.len() == 0 && mount_points.contains(&*String::from_utf8_lossy(path));
            if (found.is_file() || found.is_symlink()) && !is_mount_point {
                hasher.update(path);
                hasher.update(
                    format!("\0{} {} {}\0", found.len(), found.mtime(), found.mtime_nsec()).as_bytes(),
                );
            }
            Ok(())
        });
        visited.map_err(io::Error::other)?;
    }
    Ok(hasher.finalize().to_hex().to_string())
}

impl ImageDirectory {
    /// Returns the directory at a location, or `None` if it is missing or has no mark.
    pub(super) fn load(task: TaskId, location: PathBuf) -> Result<Option<Self>> {
        let file = location.join(MARK_FILE);
        let failed = || format!("cannot read {}", file.display());
        let Some(text) = if_exists(fs::read(&file)).with_context(failed)? else { return Ok(None) };
        let mark = serde_json::from_slice(&text).with_context(failed)?;
        Ok(Some(ImageDirectory { task, location, mark }))
    }

    /// Returns the directories that a task has now.
    pub(super) fn list(volumes: &Path, task: TaskId) -> Result<Vec<Self>> {
        let locations = list_locations(volumes, task)
            .with_context(|| format!("cannot list the volumes of task {task}"))?;
        locations.into_iter().filter_map(|location| Self::load(task, location).transpose()).collect()
    }

    /// Writes the mark.
    pub(super) fn save(&self) -> Result<()> {
        let file = self.location.join(MARK_FILE);
        write_atomically(&file, &serde_json::to_vec(&self.mark)?, 0o600, Durability::Full)
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Returns whether a write has been found.
    pub(super) fn is_written(&self) -> bool {
        self.mark.unwritten_hash.is_none()
    }

    /// Compares the files with those of the image, and changes the mark in memory if they differ. An error
    /// counts as a write, because a false alarm only binds the slot to this node.
    pub(super) fn look_for_write(&mut self) {
        if !self.mark.is_used || self.is_written() {
            return;
        }
        let tree = FileHandle::open_local(&self.location.join("_data"), /* follow */ false);
        let hash = tree.and_then(|tree| hash_files(Some(tree), &self.mark.mount_points));
        if hash.ok() != self.mark.unwritten_hash {
            self.mark.unwritten_hash = None;
        }
    }

    /// Chooses the directory whose data a task with `image` continues at `path`: the newest written one, or
    /// else the newest one of the same image. The unwritten files of another image are only outdated.
    pub(super) fn choose<'a>(candidates: &'a [Self], path: &str, image: &str) -> Option<&'a Self> {
        let is_suitable = |found: &&Self| {
            found.mark.path == path && found.mark.is_used && (found.is_written() || found.mark.image == image)
        };
        candidates.iter().filter(is_suitable).max_by_key(|found| (found.is_written(), found.task))
    }

    /// Replaces the unused directory of a later task with this one.
    pub(super) fn replace(&self, unused: &Self) -> Result<()> {
        remove_dir(&unused.location)?;
        self.rename(&unused.location)?;
        let mark =
            Mark { is_kept: unused.mark.is_kept, is_spared: unused.mark.is_spared, ..self.mark.clone() };
        ImageDirectory { mark, ..unused.clone() }.save()
    }

    /// Makes the directory a named volume. Fails if the node has a volume of this name.
    pub(super) fn become_volume(&self, volumes: &Path, name: &str) -> Result<()> {
        let target = volumes.join(name);
        self.rename(&target)?;
        tracing::info!(volume = name, task = %self.task, path = self.mark.path, "the data of an image's volume became a named volume");
        // Nothing reads the mark of a named volume.
        let _ = fs::remove_file(target.join(MARK_FILE));
        Ok(())
    }

    fn rename(&self, target: &Path) -> Result<()> {
        renameat2(AT_FDCWD, &self.location, AT_FDCWD, target, RenameFlags::RENAME_NOREPLACE)
            .map_err(io::Error::from)
            .and_then(|()| sync_parent(target))
            .with_context(|| format!("cannot rename {} to {}", self.location.display(), target.display()))
    }
}

/// Makes named volumes of the kept data that an ended task still has at `paths`, or at any path. The
/// controllers may know the volume already, and otherwise list it as found.
pub(super) fn rescue_kept_data(volumes: &Path, task: TaskId, paths: Option<&[String]>) -> Result<()> {
    for mut directory in ImageDirectory::list(volumes, task)? {
        let outlives_task = directory.mark.is_kept || directory.mark.is_spared;
        if !outlives_task || paths.is_some_and(|paths| !paths.contains(&directory.mark.path)) {
            continue;
        }
        directory.look_for_write();
        if directory.is_written() {
            let usual = &directory.mark.name;
            // Superseded data is no copy of the volume that has the usual name.
            let is_taken = paths.is_some() || volumes.join(usual).exists();
            let name = if is_taken { format!("{usual}.{task}") } else { usual.clone() };
            directory.become_volume(volumes, &name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    /// Creates the used directory of a task, with one file of the image.
    fn create(volumes: &Path, task: u64, image: &str) -> ImageDirectory {
        let location = anonymous_volumes_dir(volumes, TaskId(task)).join("0");
        fs::create_dir_all(location.join("_data")).unwrap();
        fs::write(location.join("_data/of-image"), "image").unwrap();
        let mount_points = BTreeSet::from(["config".to_owned()]);
        let tree = FileHandle::open_local(&location.join("_data"), /* follow */ false).unwrap();
        let mark = Mark {
            path: "/data".to_owned(),
            name: "shop_db_data-1".to_owned(),
            image: image.to_owned(),
            unwritten_hash: Some(hash_files(Some(tree), &mount_points).unwrap()),
            mount_points,
            is_used: true,
            is_kept: true,
            is_spared: false,
        };
        let directory = ImageDirectory { task: TaskId(task), location, mark };
        directory.save().unwrap();
        directory
    }

    fn write(directory: &mut ImageDirectory, file: &str, text: &str) {
        fs::write(directory.location.join("_data").join(file), text).unwrap();
        directory.look_for_write();
    }

    #[test]
    fn only_changed_files_are_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut directory = create(dir.path(), 1, "a");
        fs::create_dir(directory.location.join("_data/empty")).unwrap();
        write(&mut directory, "config", "");
        assert!(!directory.is_written());
        write(&mut directory, "marker", "");
        assert!(directory.is_written());

        let mut emptied = create(dir.path(), 2, "a");
        fs::remove_file(emptied.location.join("_data/of-image")).unwrap();
        emptied.look_for_write();
        assert!(emptied.is_written());
    }

    #[test]
    fn written_data_is_continued_before_the_files_of_the_same_image() {
        let dir = tempfile::tempdir().unwrap();
        let mut all = [create(dir.path(), 1, "a"), create(dir.path(), 2, "b")];
        let choose = |all: &[ImageDirectory], image: &str| {
            ImageDirectory::choose(all, "/data", image).map(|found| found.task.0)
        };
        assert_eq!((choose(&all, "b"), choose(&all, "c")), (Some(2), None));
        write(&mut all[0], "rows", "1");
        assert_eq!((choose(&all, "b"), choose(&all, "c")), (Some(1), Some(1)));

        let next = create(dir.path(), 3, "c");
        all[0].replace(&next).unwrap();
        assert_eq!(fs::read_to_string(next.location.join("_data/rows")).unwrap(), "1");
        assert!(ImageDirectory::list(dir.path(), TaskId(1)).unwrap().is_empty());
        assert!(ImageDirectory::list(dir.path(), TaskId(3)).unwrap()[0].is_written());
    }

    #[test]
    fn the_spared_data_of_a_replica_outlives_its_task() {
        let dir = tempfile::tempdir().unwrap();
        let mut directory = create(dir.path(), 1, "a");
        (directory.mark.is_kept, directory.mark.is_spared) = (false, true);
        directory.save().unwrap();
        write(&mut directory, "rows", "1");
        rescue_kept_data(dir.path(), TaskId(1), /* paths */ None).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("shop_db_data-1/_data/rows")).unwrap(), "1");
    }

    #[test]
    fn kept_data_outlives_its_task_and_replaces_no_volume() {
        let dir = tempfile::tempdir().unwrap();
        for (task, is_written, is_kept) in
            [(1, false, true), (2, true, false), (3, true, true), (4, true, true)]
        {
            let mut directory = create(dir.path(), task, "a");
            directory.mark.is_kept = is_kept;
            directory.save().unwrap();
            if is_written {
                write(&mut directory, "rows", &task.to_string());
            }
            rescue_kept_data(dir.path(), TaskId(task), /* paths */ None).unwrap();
        }
        let read = |name: &str| fs::read_to_string(dir.path().join(name).join("_data/rows")).unwrap();
        assert_eq!([read("shop_db_data-1"), read("shop_db_data-1.4")], ["3", "4"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "the two volumes, and .anonymous");
    }

    #[test]
    fn the_marks_of_levels_8_and_9_keep_their_hashes() {
        for node in [8, 9].map(StoredNode::unpack) {
            let [mark] = &node.read_json::<Mark>(&format!("data/volumes/.anonymous/*/*/{MARK_FILE}"))[..]
            else {
                panic!("not one directory");
            };
            assert_eq!((mark.path.as_str(), mark.is_used), ("/scratch", true));
            // With another hash, the image's own files would count as written data.
            let data = FileHandle::open_local(
                &node.find("data/volumes/.anonymous/*/*/_data"),
                /* follow */ false,
            );
            assert_eq!(
                mark.unwritten_hash,
                Some(hash_files(Some(data.unwrap()), &mark.mount_points).unwrap())
            );
        }
    }
}
