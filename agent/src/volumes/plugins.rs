//! Volumes whose data belongs to a Docker volume plugin. `discovery` finds the plugins, and `client` speaks
//! their protocol.
//!
//! Each task mounts a volume with its own id, and every `Mount` call needs a matching `Unmount`. So a mount
//! is recorded in `.plugin-mounts/TASK/VOLUME` before the plugin is called, which lets the agent undo it
//! after a crash, too. A mount that no task needs any more, but whose unmount is still outstanding, is
//! *abandoned*. `retry_unmounts` tries again to undo these mounts.
//!
//! The volume's own directory on the node stays empty, except for a file with the name of the plugin.

mod client;
mod discovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use wharf_image::KeyedLocks;
use wharf_model::{ids::TaskId, local_name::SEPARATOR};

use crate::spec::volume_data_dir;
use crate::tasks::task::PluginVolume;
use client::PluginError;
pub(crate) use discovery::PluginList;

// The following names are stored on the disks of nodes, so they stay the same in all versions.
/// File in the directory of a volume that contains the name of its plugin.
const PLUGIN_FILE: &str = "plugin";
/// Directory with a subdirectory for each task, and in that a file for each mounted volume. Each file
/// contains the name of the volume's plugin.
const MOUNTS_DIR: &str = ".plugin-mounts";

/// Number of refusals after which an unmount is given up. After its restart, a plugin may not know the mount.
const MAX_REFUSALS: u32 = 12;

/// Identifies a mount: the name of the volume, and the task that uses it.
type MountKey = (String, TaskId);

/// Directory at which a plugin has mounted a volume.
#[derive(Clone)]
struct MountPoint {
    path: PathBuf,
    /// Device of `path` right after the mount. If it differs later, the mount has been lost.
    device: u64,
}

/// Volumes of plugins on this node.
#[derive(Default)]
pub(crate) struct PluginVolumes {
    plugin_dirs: Vec<PathBuf>,
    volumes_dir: PathBuf,
    /// A plugin gets one call for a volume at a time.
    locks: KeyedLocks<String>,
    /// Abandoned mounts, each with the number of times that its plugin has refused to unmount it.
    abandoned: Mutex<BTreeMap<MountKey, u32>>,
    /// Mounts that this process has made.
    mounted: Mutex<BTreeMap<MountKey, MountPoint>>,
}

impl PluginVolumes {
    /// Takes over the mounts that were recorded before the agent restarted. `is_active` tells whether a task
    /// may still need its mounts; the mounts of the other tasks become abandoned.
    pub(crate) fn new(
        plugin_dirs: Vec<PathBuf>,
        volumes_dir: PathBuf,
        is_active: impl Fn(TaskId) -> bool,
    ) -> Self {
        let volumes = PluginVolumes { plugin_dirs, volumes_dir, ..PluginVolumes::default() };
        let tasks = list_names(&volumes.volumes_dir.join(MOUNTS_DIR))
            .into_iter()
            .filter_map(|name| name.parse().ok());
        for task in tasks.filter(|task| !is_active(*task)) {
            let names = list_names(&volumes.find_mounts_dir(task));
            volumes.abandoned.lock().extend(names.into_iter().map(|name| ((name, task), 0)));
        }
        volumes
    }

    /// Returns the plugin that has created a volume on this node, if any.
    pub(crate) fn find_driver(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.volumes_dir.join(name).join(PLUGIN_FILE)).ok()
    }

    /// Returns whether a task may have mounted volumes.
    pub(crate) fn has_mounts(&self, task: TaskId) -> bool {
        self.find_mounts_dir(task).exists()
    }

    /// Waits until no other call to a plugin concerns this volume, and keeps such calls out.
    async fn lock(&self, name: &str) -> OwnedMutexGuard<()> {
        self.locks.lock(name.to_owned()).await
    }

    /// Creates a volume unless its plugin has it, mounts it for a task, and returns its directory.
    pub(crate) async fn mount(&self, task: TaskId, name: &str, volume: &PluginVolume) -> Result<PathBuf> {
        let _guard = self.lock(name).await;
        let failed = |error: PluginError| error.classify().context(format!("plugin {}", volume.driver));
        let mount = (name.to_owned(), task);
        // Reuse an intact mount of this task: its container may be running, or a user may be copying its
        // files.
        let previous_mount = self.mounted.lock().get(&mount).cloned();
        if let Some(MountPoint { path, device }) = previous_mount
            && find_device(&path).await == Some(device)
        {
            return Ok(path);
        }
        // The task needs the volume again, so `retry_unmounts` must leave it alone.
        self.abandoned.lock().remove(&mount);
        // A mount of this task that is still recorded may have been lost in a reboot or a restart of the
        // plugin, and would then be an empty directory. So it is undone first. A refusal is ignored, because
        // the plugin may no longer know the mount.
        if let Err(error @ PluginError::NoAnswer(_)) = self.undo_mount(task, name).await {
            return Err(failed(error));
        }
        let plugin = discovery::connect(&self.plugin_dirs, &volume.driver).map_err(failed)?;
        plugin.activate().await.map_err(failed)?;
        plugin.create_if_missing(&to_plugin_name(name), &volume.options).await.map_err(failed)?;
        let record = self
            .record_mount(task, name, &volume.driver)
            .with_context(|| format!("cannot record the mount in {}", self.volumes_dir.display()))?;
        let id = wharf_engine::container_id(task);
        let path = match plugin.mount(&to_plugin_name(name), &id).await {
            // Some plugins keep only a reference count, so a refused mount must not be followed by an
            // unmount. Without the record, none is sent.
            Err(error @ PluginError::Refused(_)) => {
                remove_record(&record);
                return Err(failed(error));
            }
            mounted => mounted.map_err(failed)?,
        };
        let path = plugin.check_mount_point(&to_plugin_name(name), path).await.map_err(failed)?;
        if let Some(device) = find_device(&path).await {
            self.mounted.lock().insert(mount, MountPoint { path: path.clone(), device });
        }
        Ok(path)
    }

    /// Stores on disk which plugin has the volume, and that the task mounts it. Returns the path of the
    /// mount's record.
    fn record_mount(&self, task: TaskId, name: &str, driver: &str) -> io::Result<PathBuf> {
        let record = self.find_mounts_dir(task).join(name);
        fs::create_dir_all(volume_data_dir(&self.volumes_dir, name))?;
        write_record(&self.volumes_dir.join(name).join(PLUGIN_FILE), driver)?;
        write_record(&record, driver)?;
        Ok(record)
    }

    /// Unmounts the volumes of a task. If that fails, [`PluginVolumes::retry_unmounts`] asks the plugin
    /// again.
    pub(crate) async fn unmount(&self, task: TaskId) {
        for name in list_names(&self.find_mounts_dir(task)) {
            // `retry_unmounts` is already responsible for this mount.
            if self.abandoned.lock().contains_key(&(name.clone(), task)) {
                continue;
            }
            let _guard = self.lock(&name).await;
            if let Err(error) = self.undo_mount(task, &name).await {
                tracing::warn!(volume = name, %task, %error, "cannot unmount the volume of a plugin; retrying");
                self.abandoned.lock().insert((name, task), 0);
            }
        }
    }

    /// Tries again to undo the abandoned mounts.
    pub(crate) async fn retry_unmounts(&self) {
        let names: BTreeSet<String> = self.abandoned.lock().keys().map(|(name, _)| name.clone()).collect();
        for name in names {
            let _guard = self.lock(&name).await;
            self.undo_abandoned_mounts(&name).await;
        }
    }

    /// Waits until nobody else is removing a volume.
    pub(crate) async fn lock_removal(&self, name: &str) -> OwnedMutexGuard<()> {
        // No volume can have a name with spaces, so this lock is separate from the one for calls to the
        // plugin.
        self.lock(&format!("removal of {name}")).await
    }

    /// Removes a volume from its plugin, and fails if a task has it mounted. On this node, an ordinary empty
    /// volume remains, which the caller deletes.
    pub(crate) async fn remove(&self, name: &str) -> Result<()> {
        let _guard = self.lock(name).await;
        let Some(driver) = self.find_driver(name) else { return Ok(()) };
        // A node that was down may still be stopping a task that uses the volume. Not every plugin refuses to
        // remove a mounted volume, so the records are checked here.
        let mounts = self.volumes_dir.join(MOUNTS_DIR);
        if let Some(task) = list_names(&mounts).into_iter().find(|task| mounts.join(task).join(name).exists())
        {
            bail!("it is still mounted for task {task}");
        }
        let failed = |error: PluginError| error.classify().context(format!("plugin {driver}"));
        let plugin = discovery::connect(&self.plugin_dirs, &driver).map_err(failed)?;
        plugin.remove_if_present(&to_plugin_name(name)).await.map_err(failed)?;
        Ok(fs::remove_file(self.volumes_dir.join(name).join(PLUGIN_FILE))?)
    }

    /// Tries to undo the abandoned mounts of one volume. A mount stays abandoned while its plugin does not
    /// answer, or until the plugin has refused more than `MAX_REFUSALS` times.
    async fn undo_abandoned_mounts(&self, name: &str) {
        let abandoned = self.abandoned.lock().clone();
        for (mount, refusals) in abandoned.into_iter().filter(|((volume, _), _)| volume == name) {
            let (_, task) = mount;
            match self.undo_mount(task, name).await {
                Err(PluginError::NoAnswer(_)) => continue,
                Err(PluginError::Refused(_)) if refusals < MAX_REFUSALS => {
                    self.abandoned.lock().insert(mount, refusals + 1);
                    continue;
                }
                Err(PluginError::Refused(reason)) => {
                    tracing::warn!(volume = name, %task, reason, "a plugin keeps refusing to unmount a volume; giving up");
                    remove_record(&self.find_mounts_dir(task).join(name));
                }
                Ok(()) => {}
            }
            self.abandoned.lock().remove(&mount);
        }
    }

    /// Unmounts a volume if the task has mounted it.
    async fn undo_mount(&self, task: TaskId, name: &str) -> Result<(), PluginError> {
        self.mounted.lock().remove(&(name.to_owned(), task));
        let record = self.find_mounts_dir(task).join(name);
        let Ok(driver) = fs::read_to_string(&record) else { return Ok(()) };
        let plugin = discovery::connect(&self.plugin_dirs, &driver)?;
        plugin.unmount(&to_plugin_name(name), &wharf_engine::container_id(task)).await?;
        remove_record(&record);
        Ok(())
    }

    fn find_mounts_dir(&self, task: TaskId) -> PathBuf {
        self.volumes_dir.join(MOUNTS_DIR).join(task.to_string())
    }
}

/// Returns the name of a volume for its plugin, which expects only the characters that Docker allows. A
/// volume that was created at the Docker socket of a node has the node in its name: `data@a1` gives
/// `data.at.a1`.
fn to_plugin_name(name: &str) -> String {
    name.replace(SEPARATOR, ".at.")
}

async fn find_device(path: &Path) -> Option<u64> {
    Some(tokio::fs::metadata(path).await.ok()?.dev())
}

fn list_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    // Names that start with a dot are temporary files of `write_atomically`.
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| !name.starts_with('.'))
        .collect()
}

fn write_record(path: &Path, driver: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    wharf_files::write_atomically(path, driver.as_bytes(), 0o600, wharf_files::Durability::Full)
}

fn remove_record(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove the record of a mount");
    }
    // This fails while the task has other mounts.
    let _ = fs::remove_dir(path.parent().unwrap_or(path));
}

#[cfg(test)]
mod tests;
