//! Tracks which tasks use each named volume, and which volumes are *new*: created for tasks that have not
//! started yet.
//!
//! A volume with data ties its service to this node. A new volume contains at most files of the image. So if
//! its task ends before it starts, the volume is removed, and the next task may run on another node. A volume
//! to which a user has copied files meanwhile is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use wharf_files::if_exists;
use wharf_model::ids::TaskId;

use super::named_volumes::{is_mounted, mark_removed};
use super::volume_inventory::has_entries;
use crate::spec::volume_data_dir;
use crate::worker::Worker;

/// Named volumes that this agent has mounted for tasks. Volumes of tasks that started before the agent are
/// missing, and never count as new.
pub(in crate::worker) struct VolumeUsers {
    directory: PathBuf,
    volumes: Mutex<BTreeMap<String, VolumeUse>>,
    /// Flags from `watch`, each with the name of its volume.
    watchers: Mutex<Vec<(String, Weak<AtomicBool>)>>,
}

struct VolumeUse {
    tasks: BTreeSet<TaskId>,
    /// True if the volume was created for these tasks, and none of them has started.
    is_new: bool,
    /// Time at which the agent finished copying the image's files into the volume; `None` before that.
    filled: Option<SystemTime>,
}

impl VolumeUse {
    /// Returns whether the volume in `directory` can be removed without losing data: it is new, and nobody
    /// has changed it since the agent copied the image's files. After an error, it is kept.
    fn is_disposable(&self, directory: &Path) -> bool {
        if !self.is_new {
            return false;
        }
        let Some(filled) = self.filled else { return true };
        // Removing a volume only unmounts a mounted file system, and keeps its content. So it is not searched
        // for changes: it may be large, or on a server that does not respond.
        matches!(is_mounted(directory), Ok(true)) || matches!(has_changes_since(directory, filled), Ok(false))
    }
}

/// Returns whether a directory, or anything in it, was changed after `time`.
fn has_changes_since(path: &Path, time: SystemTime) -> io::Result<bool> {
    let Some(metadata) = if_exists(fs::symlink_metadata(path))? else { return Ok(false) };
    let seconds = Duration::from_secs(u64::try_from(metadata.ctime()).unwrap_or_default());
    let changed = UNIX_EPOCH + seconds + Duration::from_nanos(metadata.ctime_nsec().unsigned_abs());
    if changed > time {
        return Ok(true);
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            if has_changes_since(&entry?.path(), time)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

impl VolumeUsers {
    pub(in crate::worker) fn new(directory: &Path) -> Self {
        VolumeUsers { directory: directory.to_owned(), volumes: Mutex::default(), watchers: Mutex::default() }
    }

    /// Returns a flag that is set when a task mounts a volume or starts with it.
    pub(super) fn watch(&self, name: &str) -> Arc<AtomicBool> {
        let flag = Arc::default();
        let mut watchers = self.watchers.lock();
        watchers.retain(|(_, flag)| flag.strong_count() > 0);
        watchers.push((name.to_owned(), Arc::downgrade(&flag)));
        flag
    }

    /// Sets the flags of the volumes for which `is_used` is true.
    fn notify_watchers(&self, is_used: impl Fn(&String) -> bool) {
        for (name, flag) in self.watchers.lock().iter() {
            if is_used(name)
                && let Some(flag) = flag.upgrade()
            {
                flag.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Records that a task is about to mount these volumes. Blocks.
    pub(in crate::worker) fn add(&self, task: TaskId, names: &[String]) {
        self.notify_watchers(|name| names.contains(name));
        let mut volumes = self.volumes.lock();
        for name in names {
            let is_new = || !self.directory.join(name).exists();
            let volume = volumes.entry(name.clone()).or_insert_with(|| VolumeUse {
                tasks: BTreeSet::new(),
                is_new: is_new(),
                filled: None,
            });
            volume.tasks.insert(task);
        }
    }

    /// Records that a task's new volumes have got the files of the image.
    pub(in crate::worker) fn mark_filled(&self, task: TaskId) {
        let now = SystemTime::now();
        for volume in self.volumes.lock().values_mut().filter(|volume| volume.tasks.contains(&task)) {
            volume.filled.get_or_insert(now);
        }
    }

    /// Records that a task may write to its volumes from now on. Returns the volumes that were new.
    pub(in crate::worker) fn mark_used(&self, task: TaskId) -> Vec<String> {
        let mut volumes = self.volumes.lock();
        self.notify_watchers(|name| volumes.get(name).is_some_and(|volume| volume.tasks.contains(&task)));
        let mut were_new = Vec::new();
        for (name, volume) in volumes.iter_mut() {
            if volume.is_new && volume.tasks.contains(&task) {
                volume.is_new = false;
                were_new.push(name.clone());
            }
        }
        were_new
    }

    /// Reverts [`VolumeUsers::mark_used`], because the program did not start. A volume does not become new
    /// again if it has files, or if another task uses it, too. Blocks.
    pub(in crate::worker) fn mark_unused(&self, names: &[String]) {
        let mut volumes = self.volumes.lock();
        for name in names {
            if let Some(volume) = volumes.get_mut(name) {
                volume.is_new =
                    volume.tasks.len() == 1 && !has_entries(&volume_data_dir(&self.directory, name));
            }
        }
    }

    /// Returns a task that has mounted a volume.
    pub(super) fn find_user(&self, name: &str) -> Option<TaskId> {
        self.volumes.lock().get(name)?.tasks.first().copied()
    }

    /// Runs `work` while no task can mount a volume. Fails if one has mounted it. Blocks.
    pub(super) fn run_if_unused(&self, name: &str, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let volumes = self.volumes.lock();
        if volumes.contains_key(name) {
            return Err(io::Error::other("a task has started to use the volume"));
        }
        work()
    }

    /// Returns whether a volume exists and may have data. A volume that was created for tasks has none until
    /// one starts. Blocks.
    pub(super) fn may_have_data(&self, name: &str) -> bool {
        // The lock is held for both checks, so that a new volume cannot be removed between them.
        let volumes = self.volumes.lock();
        volumes.get(name).is_none_or(|volume| !volume.is_new) && self.directory.join(name).exists()
    }

    /// Records that a task no longer uses its volumes, and removes the volumes that are still new. Returns
    /// their names. Blocks.
    fn remove(&self, task: TaskId) -> Vec<String> {
        let mut removed = Vec::new();
        // While the lock is held, no other task can start to use the volumes.
        self.volumes.lock().retain(|name, volume| {
            volume.tasks.remove(&task);
            if volume.tasks.is_empty() && volume.is_disposable(&self.directory.join(name)) {
                match mark_removed(&self.directory, name, /* moved_by */ None) {
                    Ok(()) => {
                        tracing::info!(volume = name, %task, "removed the new volume of a task that did not start");
                        removed.push(name.clone());
                    }
                    Err(error) => tracing::warn!(volume = name, %error, "cannot remove a volume that was never used"),
                }
            }
            !volume.tasks.is_empty()
        });
        removed
    }
}

impl Worker {
    /// Records that a task no longer uses its volumes. Volumes that were created for it are removed if it has
    /// not started.
    pub(in crate::worker) async fn release_volumes(&self, task: TaskId) {
        let users = self.volume_users.clone();
        // Fails only when the agent exits.
        let removed = tokio::task::spawn_blocking(move || users.remove(task)).await.unwrap_or_default();
        if !removed.is_empty() {
            // After a failed start, the volumes may be in the inventory, because they counted as used for a
            // moment.
            self.volumes.remove(&removed);
            self.delete_removed_volumes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_of_tasks_that_did_not_start_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = VolumeUsers::new(dir.path());
        let create = |name: &str| std::fs::create_dir_all(volume_data_dir(dir.path(), name)).unwrap();
        let exists = |name: &str| dir.path().join(name).exists();
        let mount = |task, name: &str| {
            volumes.add(TaskId(task), &[name.to_owned()]);
            create(name);
        };
        create("old");
        mount(1, "old");
        mount(1, "new");
        assert!(!volumes.may_have_data("new") && volumes.may_have_data("old"));
        // Another task waits for the volume, too.
        mount(2, "new");
        volumes.remove(TaskId(1));
        assert!(exists("new") && exists("old"));
        volumes.remove(TaskId(2));
        assert!(!exists("new") && !volumes.may_have_data("new"));

        mount(3, "used");
        assert_eq!(volumes.mark_used(TaskId(3)), ["used"]);
        volumes.remove(TaskId(3));
        assert!(exists("used"));

        // The program of the first task did not start. The program of the second may have written the file
        // before the error.
        for (task, name) in [(4, "empty"), (5, "full")] {
            mount(task, name);
            let new = volumes.mark_used(TaskId(task));
            if name == "full" {
                std::fs::write(volume_data_dir(dir.path(), name).join("file"), "").unwrap();
            }
            volumes.mark_unused(&new);
            volumes.remove(TaskId(task));
        }
        assert!(!exists("empty") && exists("full"));

        // A user has copied a file to the volume of a task that does not start.
        for name in ["image", "user"] {
            mount(6, name);
            std::fs::write(volume_data_dir(dir.path(), name).join("of-image"), "").unwrap();
        }
        volumes.mark_filled(TaskId(6));
        std::thread::sleep(Duration::from_millis(20));
        std::fs::write(volume_data_dir(dir.path(), "user").join("of-user"), "").unwrap();
        volumes.remove(TaskId(6));
        assert!(!exists("image") && exists("user"));
    }

    #[test]
    fn the_content_of_a_mounted_file_system_does_not_keep_a_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = VolumeUsers::new(dir.path());
        volumes.add(TaskId(1), &["media".to_owned()]);
        let data = volume_data_dir(dir.path(), "media");
        std::fs::create_dir_all(&data).unwrap();
        let none: Option<&str> = None;
        nix::mount::mount(Some("none"), &data, Some("tmpfs"), nix::mount::MsFlags::empty(), none).unwrap();
        volumes.mark_filled(TaskId(1));
        std::thread::sleep(Duration::from_millis(20));
        // Another client of the file server writes this.
        std::fs::write(data.join("file"), "").unwrap();
        volumes.remove(TaskId(1));
        assert!(!dir.path().join("media").exists());
    }

    #[test]
    fn a_watcher_notices_a_task_that_has_come_and_gone() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = VolumeUsers::new(dir.path());
        volumes.add(TaskId(1), &["prepared".to_owned()]);
        let flags = ["prepared", "new", "other"].map(|name| volumes.watch(name));
        volumes.mark_used(TaskId(1));
        volumes.add(TaskId(2), &["new".to_owned()]);
        volumes.remove(TaskId(2));
        assert_eq!(flags.map(|flag| flag.load(Ordering::SeqCst)), [true, true, false]);
    }
}
