//! Lists the volumes on this node for the controllers, and removes volumes at their request.
//!
//! The controllers keep a volume's tasks on the node that lists it. So the inventory includes empty volumes,
//! but omits two kinds that any node could create again: a volume whose first task has not started, and an
//! *unwritten* copy of a Compose project's directory, which no container has changed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_files::if_exists;
use wharf_model::{ContainerSpec, DataId, DesiredState};
use wharf_proto::v1::HeldDeletedVolume;

use super::named_volumes::{self, is_volume_name, list_mounts_below};
use super::new_volumes::VolumeUsers;
use crate::error::format_error;
use crate::spec::volume_data_dir;
use crate::volumes::directory::DirectoryCopy;
use crate::volumes::points::Store;
use crate::volumes::snapshots::Snapshots;
use crate::volumes::trash::Trash;
use crate::worker::Worker;

/// Names of the volumes on this node, as of the last refresh.
#[derive(Default)]
pub(in crate::worker) struct VolumeInventory {
    directory: PathBuf,
    names: watch::Sender<BTreeSet<String>>,
    /// Number of removals. A refresh that ran during a removal is repeated, because its list may contain the
    /// removed volume.
    removals: Mutex<u64>,
    /// Deleted volumes, as of the last refresh of the worker; `None` until they could be listed.
    deleted: watch::Sender<Option<Vec<HeldDeletedVolume>>>,
    /// Keeps an older list of them from replacing a newer one.
    listing_deleted: Mutex<()>,
}

impl VolumeInventory {
    pub(in crate::worker) fn new(directory: &Path) -> Self {
        VolumeInventory { directory: directory.to_owned(), ..VolumeInventory::default() }
    }

    pub(in crate::worker) fn subscribe(&self) -> watch::Receiver<BTreeSet<String>> {
        self.names.subscribe()
    }

    /// Lists the volumes again, without the volumes in `users` that no task has started with. Blocks, but
    /// never on a mounted file system.
    pub(super) fn refresh(&self, users: &VolumeUsers) {
        // The order of the checks matters. The mark of an unwritten copy disappears when the copy is removed,
        // so `may_have_data`, which also checks that the volume still exists, comes second.
        let has_data = |name: &String| {
            !DirectoryCopy::new(&self.directory, name).is_unwritten() && users.may_have_data(name)
        };
        loop {
            let removals_before = *self.removals.lock();
            let current: BTreeSet<String> = match list_volumes(&self.directory) {
                Ok(current) => current.into_iter().filter(has_data).collect(),
                // The previous list stays in use.
                Err(error) => {
                    tracing::warn!(path = %self.directory.display(), %error, "cannot list the volumes of this node");
                    return;
                }
            };
            let removals = self.removals.lock();
            if *removals == removals_before {
                self.names.send_if_modified(|names| {
                    let is_new = *names != current;
                    *names = current;
                    is_new
                });
                return;
            }
        }
    }

    /// Lists the volumes and the deleted volumes again. One that comes back meanwhile is in at least one of
    /// the lists. Blocks.
    fn refresh_with_deleted(&self, users: &VolumeUsers) {
        let _listing = self.listing_deleted.lock();
        let deleted = Trash::of(&self.directory).list();
        self.refresh(users);
        match deleted {
            Ok(deleted) => {
                self.deleted.send_if_modified(|known| {
                    let is_new = known.as_ref() != Some(&deleted);
                    *known = Some(deleted);
                    is_new
                });
            }
            // The previous list stays in use.
            Err(error) => tracing::warn!(%error, "cannot list the deleted volumes of this node"),
        }
    }

    /// Removes volumes from the list.
    pub(in crate::worker) fn remove(&self, names: &[String]) {
        *self.removals.lock() += 1;
        self.names.send_if_modified(|current| {
            let before = current.len();
            current.retain(|name| !names.contains(name));
            current.len() < before
        });
    }
}

/// Result of the removal of several volumes.
#[derive(Default)]
struct Removals {
    /// Volumes for which nothing remains to be done.
    finished: Vec<String>,
    /// The `finished` volumes that no longer exist. A volume stays if it was created by a move other than the
    /// given move.
    missing: Vec<String>,
}

impl Worker {
    /// Returns the volumes on this node, as of the last call of [`Worker::refresh_volumes`].
    pub fn stored_volumes(&self) -> watch::Receiver<BTreeSet<String>> {
        self.volumes.subscribe()
    }

    /// Returns the deleted volumes that this node keeps, as of the last call of [`Worker::refresh_volumes`].
    pub(crate) fn watch_deleted_volumes(&self) -> watch::Receiver<Option<Vec<HeldDeletedVolume>>> {
        self.volumes.deleted.subscribe()
    }

    /// Does the part of [`Worker::refresh_volumes`] that examines no files of volumes.
    pub(crate) async fn refresh_deleted_volumes(self: &Arc<Self>) {
        let worker = self.clone();
        // Fails only when the agent exits.
        let _ =
            tokio::task::spawn_blocking(move || worker.volumes.refresh_with_deleted(&worker.volume_users))
                .await;
    }

    /// Lists the volumes on this node again.
    pub async fn refresh_volumes(self: &Arc<Self>) {
        let worker = self.clone();
        let refresh = move || {
            worker.examine_directories();
            worker.volumes.refresh_with_deleted(&worker.volume_users);
        };
        // Fails only when the agent exits.
        let _ = tokio::task::spawn_blocking(refresh).await;
    }

    /// Removes volumes that the cluster no longer has on this node. A volume can come with the number of a
    /// cancelled move to this node, and is then removed only if that move has created it.
    ///
    /// Returns the volumes for which nothing remains to be done: they were removed, did not exist, or were
    /// not created by the given move. Volumes that tasks still need are left out. The controllers request
    /// their removal again, at the latest in the next session.
    pub async fn remove_volumes(&self, volumes: Vec<(String, Option<u64>)>) -> Vec<String> {
        self.remove_volume_data(volumes, /* living_on */ &[]).await
    }

    /// Does the same as [`Worker::remove_volumes`], but keeps the snapshots and former copies of the volumes
    /// in `living_on`, which no user has removed.
    pub(crate) async fn remove_volume_data(
        &self,
        requested: Vec<(String, Option<u64>)>,
        living_on: &[String],
    ) -> Vec<String> {
        let used = self.list_wanted_volumes();
        let mut volumes = Vec::new();
        let mut with_copies = BTreeSet::new();
        for (name, moved_by) in requested {
            if used.contains(name.as_str()) {
                continue;
            }
            if moved_by.is_none() && !living_on.contains(&name) {
                if let Err(error) = self.standbys().note_removal(&name).await {
                    tracing::warn!(volume = name, error = format_error(&error), "cannot remove a volume");
                    continue;
                }
                with_copies.insert(name.clone());
            }
            volumes.push((name, moved_by));
        }
        // Data that still arrives for these moves is deleted.
        self.cancelled_moves.lock().extend(volumes.iter().filter_map(|(_, moved_by)| *moved_by));
        let directory = self.components.node_config.volumes_dir.clone();
        let standbys = self.standbys().clone();
        let removing = tokio::task::spawn_blocking(move || {
            let mut removals = Removals::default();
            for (name, moved_by) in volumes {
                let removed = standbys.run_removal(|| {
                    if with_copies.contains(&name) {
                        named_volumes::mark_snapshots_removed(&directory, &name)?;
                        Store::of(&directory, &DataId::Volume(name.as_str().into())).remove_all()?;
                    }
                    named_volumes::mark_removed(&directory, &name, moved_by)
                });
                if let Err(error) = removed {
                    tracing::warn!(volume = name, %error, "cannot remove a volume");
                    continue;
                }
                if !volume_data_dir(&directory, &name).exists() {
                    removals.missing.push(name.clone());
                }
                removals.finished.push(name);
            }
            removals
        });
        // Fails only when the agent exits.
        let Removals { finished, missing } = removing.await.unwrap_or_default();
        for name in &missing {
            self.data_memory.forget_volume(name).await;
            tracing::info!(volume = name, "removed a volume");
        }
        self.volumes.remove(&missing);
        self.standbys().note_changed_copies();
        self.delete_removed_volumes();
        finished
    }

    /// Returns the volumes of the tasks that are to run: those with the desired state `Ready` or `Running`.
    pub(super) fn list_wanted_volumes(&self) -> BTreeSet<String> {
        let assigned = self.assignments();
        let wanted = assigned.iter().filter(|task| task.desired <= DesiredState::Running);
        let specs = wanted.filter_map(|task| task.container.as_ref().ok());
        specs.flat_map(ContainerSpec::volume_names).map(str::to_owned).collect()
    }

    /// Deletes the data of removed volumes in the background.
    pub(in crate::worker) fn delete_removed_volumes(&self) {
        let directory = self.components.node_config.volumes_dir.clone();
        tokio::task::spawn_blocking(move || named_volumes::delete_removed_data(&directory));
    }
}

/// Lists the volumes that have a directory on this node, also empty ones.
pub(crate) fn list_volumes(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mounted: BTreeSet<PathBuf> = list_mounts_below(directory)?.into_iter().collect();
    let found = list_volume_names(directory)?.into_iter().filter(|name| {
        let data = volume_data_dir(directory, name);
        // A mounted file system may hang, and must not be accessed. So only the parent of `_data` is
        // resolved, and `is_dir` is called only if the result is not a mount point.
        let mount_point =
            data.parent().and_then(|parent| Some(parent.canonicalize().ok()?.join(data.file_name()?)));
        mount_point.is_some_and(|data| mounted.contains(&data))
            || (data.is_dir() && !crate::volumes::standby::has_lost_store(directory, name))
    });
    Ok(found.collect())
}

/// Lists the volumes that have data or snapshots in their own directory, which would be lost with the
/// directory. Mounted volumes are left out, because their data is on a file server, another disk or in
/// another directory.
pub(crate) fn list_volumes_with_data(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mounted = list_mounts_below(directory)?;
    let is_mount = |name: &str| {
        let inside = directory.canonicalize().map(|directory| directory.join(name));
        inside.is_ok_and(|inside| mounted.iter().any(|mount_point| mount_point.starts_with(&inside)))
    };
    let names = Snapshots::list_volumes(directory)?.into_iter().filter(|name| is_volume_name(name));
    // After an error, a volume counts as having snapshots.
    let has_snapshots = |name: &str| !Snapshots::of(directory, name).list().is_ok_and(|all| all.is_empty());
    let has_data = |name: &str| has_entries(&volume_data_dir(directory, name)) || has_snapshots(name);
    let is_unwritten = |name: &str| DirectoryCopy::new(directory, name).check_unwritten().unwrap_or(false);
    // A volume with a standby is a mount, too, but of a file system that is stored in the same directory.
    let has_standby = |name: &str| crate::volumes::standby::find_unit(directory, name).is_some();
    let has_own_data = |name: &str| !is_mount(name) && !is_unwritten(name) && has_data(name);
    Ok(names.filter(|name| has_standby(name) || has_own_data(name)).collect())
}

pub(super) fn list_volume_names(directory: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = if_exists(fs::read_dir(directory))? else { return Ok(Vec::new()) };
    let names =
        entries.map(|entry| Ok(entry?.file_name().into_string().ok().filter(|name| is_volume_name(name))));
    names.filter_map(Result::transpose).collect()
}

/// Returns whether a directory has entries. A directory that cannot be read counts as having entries.
pub(super) fn has_entries(data: &Path) -> bool {
    match fs::read_dir(data) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_listed_until_they_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let inventory = VolumeInventory::new(&dir.path().join("volumes"));
        let users = VolumeUsers::new(&inventory.directory);
        let mut listed = inventory.subscribe();
        inventory.refresh(&users);
        assert!(!listed.has_changed().unwrap());
        // `.arriving-7-x` is the directory of a volume that is still being moved to this node.
        for name in ["shop_data", "empty", ".arriving-7-x"] {
            fs::create_dir_all(volume_data_dir(&inventory.directory, name)).unwrap();
        }
        for name in ["shop_data", ".arriving-7-x"] {
            fs::write(volume_data_dir(&inventory.directory, name).join("file"), "").unwrap();
        }
        fs::create_dir(inventory.directory.join("no_volume")).unwrap();
        inventory.refresh(&users);
        assert!(listed.borrow_and_update().iter().eq(["empty", "shop_data"]));
        assert!(list_volumes_with_data(&inventory.directory).unwrap().iter().eq(["shop_data"]));
        inventory.remove(&["shop_data".to_owned()]);
        assert!(listed.borrow_and_update().iter().eq(["empty"]));
    }
}
