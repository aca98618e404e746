//! The worker's part in moving a container's own files from Docker, and back. They wait in a directory of the
//! node, because the two containers never exist at the same time:
//!
//! * `arriving/STACK/SERVICE.SLOT`: each new root filesystem of the slot gets these files, until the adoption
//!   is confirmed. So a first task that fails does not lose them.
//! * `marks/TASK`: the files of this task are saved before its root filesystem is deleted.
//! * `leaving/CONTAINER`: the saved files, for this container of Docker.
//!
//! `kept_files` guards them while tasks have them.

mod changed_paths;
mod kept_files;

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};
use wharf_image::rootfs::file_copy::IdMaps;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_image::{ImageRecord, load_changed_files};
use wharf_model::{TaskState, ids::TaskId};

use super::remove_dir;
use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
pub(crate) use changed_paths::{ChangedFiles, ChangedPaths};

const DIRECTORY: &str = "adopted-files";
/// File among the arriving ones which says that the slot's root filesystem has them.
const APPLIED: &str = "applied";

/// Place of one of Docker's containers in a stack.
#[derive(Clone)]
pub(crate) struct AdoptedSlot {
    /// Full name of the service.
    pub(crate) service: String,
    pub(crate) number: u32,
}

impl AdoptedSlot {
    fn of(task: &TaskAssignment) -> Self {
        AdoptedSlot { service: task.service.clone(), number: task.slot }
    }
}

/// Order to save the files of a task, whose assignment may be gone by then.
#[derive(Serialize, Deserialize)]
struct Mark {
    /// Id of Docker's container.
    container: String,
    /// Paths at which that differs from the image, and the mounts of both.
    changed: ChangedPaths,
    has_host_users: bool,
}

fn map_ids(user_namespace: Option<&UserNamespace>) -> IdMaps {
    user_namespace.map(|users| IdMaps::of_range(users.first_host_id(), users.count())).unwrap_or_default()
}

impl Worker {
    fn locate_adopted(&self, kind: &str, name: &str) -> PathBuf {
        self.components.node_config.data_dir.join(DIRECTORY).join(kind).join(name)
    }

    /// Returns the directory from which the tasks of a slot get their files.
    pub(crate) fn locate_arriving_files(&self, slot: &AdoptedSlot) -> PathBuf {
        self.locate_adopted("arriving", &format!("{}.{}", slot.service, slot.number))
    }

    /// Returns the directory in which the files for one of Docker's containers are saved.
    pub(crate) fn locate_leaving_files(&self, container: &str) -> PathBuf {
        self.locate_adopted("leaving", container)
    }

    /// Returns whether files wait for a slot, but no task has got them.
    pub(crate) fn awaits_files(&self, slot: &AdoptedSlot) -> bool {
        let directory = self.locate_arriving_files(slot);
        directory.exists() && !directory.join(APPLIED).exists()
    }

    /// Deletes the files that wait for the slots of a stack. Blocks.
    pub(crate) fn discard_arriving_files(&self, stack: &str) -> Result<()> {
        if stack.is_empty() { Ok(()) } else { remove_dir(&self.locate_adopted("arriving", stack)) }
    }

    /// Mounts the root filesystem of a task, with the files that wait for its slot.
    pub(in crate::worker) async fn prepare_adopted_root(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<PathBuf> {
        let images = &self.components.images;
        let directory = self.locate_arriving_files(&AdoptedSlot::of(task));
        let applied = directory.join(APPLIED);
        // A root filesystem that a restart has taken over has newer files.
        let has_files = applied.exists() && images.prepared().await?.iter().any(|(id, _)| *id == task.id);
        if has_files {
            return Ok(images.prepare(task.id, image, user_namespace).await?);
        }
        if_exists(fs::remove_file(&applied))?;
        let ids = map_ids(user_namespace.as_ref());
        let rootfs = images.prepare(task.id, image, user_namespace).await?;
        let loading = spawn_blocking(move || -> std::io::Result<PathBuf> {
            load_changed_files(&directory, &rootfs, &ids)?;
            nix::unistd::syncfs(File::open(&rootfs)?)?;
            write_atomically(&applied, b"", 0o600, Durability::Full)?;
            Ok(rootfs)
        });
        loading.await?.context("cannot give it the files of Docker's container")
    }

    /// Returns whether files of Docker wait for the slot of a task.
    pub(in crate::worker) fn has_arriving_files(&self, task: &TaskAssignment) -> bool {
        self.locate_arriving_files(&AdoptedSlot::of(task)).exists()
    }

    fn list_slot_tasks(&self, slot: &AdoptedSlot) -> Vec<Arc<TaskAssignment>> {
        let mut tasks = self.assignments();
        tasks.retain(|task| task.service == slot.service && task.slot == slot.number);
        tasks
    }

    /// Returns the task of a slot whose container runs on this node.
    pub(crate) fn find_running_task(&self, slot: &AdoptedSlot) -> Option<Arc<TaskAssignment>> {
        self.list_slot_tasks(slot).into_iter().rfind(|task| {
            let state = self.status(task.id).map(|status| status.state);
            matches!(state, Some(TaskState::Starting | TaskState::Running))
        })
    }

    /// Returns the task that has the present files of a slot, if it is on this node.
    async fn find_task_with_files(&self, slot: &AdoptedSlot) -> Result<Option<Arc<TaskAssignment>>> {
        // A root filesystem that has got only a part of the files must not replace Docker's.
        if self.awaits_files(slot) {
            return Ok(None);
        }
        let roots = self.components.images.prepared().await?;
        let has_root = |task: &Arc<TaskAssignment>| roots.iter().any(|(id, _)| *id == task.id);
        Ok(self.find_running_task(slot).or_else(|| self.list_slot_tasks(slot).into_iter().rfind(has_root)))
    }

    /// Returns the own files of a slot, or `None` if this node does not have them.
    pub(crate) async fn examine_own_files(&self, slot: &AdoptedSlot) -> Result<Option<ChangedFiles>> {
        let Some(task) = self.find_task_with_files(slot).await? else { return Ok(None) };
        let mark = create_mark(&task, /* container */ "", ChangedPaths::default());
        Ok(self.examine_root(task.id, mark).await?.map(|(_, files)| files))
    }

    /// Has the files of a slot saved for a `container` of Docker, when its task has ended. `changed` are the
    /// container's own changes. Returns false if this node does not have the files.
    pub(crate) async fn mark_leaving_files(
        &self,
        slot: &AdoptedSlot,
        container: &str,
        changed: ChangedPaths,
    ) -> Result<bool> {
        if self.locate_leaving_files(container).exists() {
            return Ok(true);
        }
        let Some(task) = self.find_task_with_files(slot).await? else { return Ok(false) };
        let content = serde_json::to_vec(&create_mark(&task, container, changed))?;
        let path = self.locate_adopted("marks", &task.id.to_string());
        let marking = spawn_blocking(move || {
            DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&path))?;
            write_atomically(&path, &content, 0o600, Durability::Full)
        });
        marking.await??;
        // Its clean-up may be over.
        if self.has_ended(task.id) {
            self.save_leaving_files(task.id).await?;
        }
        Ok(true)
    }

    /// Saves the files of all marked tasks that have ended, without waiting for their clean-up.
    pub(crate) async fn save_all_leaving_files(&self) -> Result<()> {
        let marks =
            if_exists(fs::read_dir(self.locate_adopted("marks", "")))?.into_iter().flatten().flatten();
        let tasks =
            Vec::from_iter(marks.filter_map(|mark| mark.file_name().to_str()?.parse::<TaskId>().ok()));
        for task in tasks {
            if self.has_ended(task) {
                self.save_leaving_files(task).await?;
            }
        }
        Ok(())
    }

    /// Saves the files of an ended task, if they return to Docker.
    pub(in crate::worker) async fn save_leaving_files(&self, task: TaskId) -> Result<()> {
        let path = self.locate_adopted("marks", &task.to_string());
        if !path.exists() {
            return Ok(());
        }
        let _saving = self.saving_files.lock().await;
        let Some(content) = if_exists(fs::read(&path))? else { return Ok(()) };
        let mark: Mark = serde_json::from_slice(&content)?;
        let directory = self.locate_leaving_files(&mark.container);
        let ids = map_ids(self.choose_user_namespace(&mark).as_ref());
        if !directory.exists()
            && let Some((rootfs, files)) = self.examine_root(task, mark).await?
        {
            let saved = spawn_blocking(move || files.save(&rootfs, &ids, &directory)).await?;
            saved.context("cannot save its own files for Docker")?;
        }
        // They are Docker's again, so they need not be set aside.
        self.forget_holder(task)?;
        fs::remove_file(&path)?;
        Ok(sync_parent(&path)?)
    }

    fn choose_user_namespace(&self, mark: &Mark) -> Option<UserNamespace> {
        if mark.has_host_users { None } else { self.components.node_config.user_namespace.clone() }
    }

    /// Returns the root filesystem of a task, if it has one, with its changes and those in the mark.
    async fn examine_root(&self, task: TaskId, mark: Mark) -> Result<Option<(PathBuf, ChangedFiles)>> {
        let images = &self.components.images;
        let Some(rootfs) = images.mount_again(task, self.choose_user_namespace(&mark)).await? else {
            return Ok(None);
        };
        let mut changed = mark.changed;
        let own = images.list_changes(task).await?;
        changed.paths.extend(own.into_iter().map(|change| Path::new("/").join(change.path)));
        spawn_blocking(move || changed.examine(&rootfs).map(|files| Some((rootfs, files)))).await?
    }
}

fn create_mark(task: &TaskAssignment, container: &str, mut changed: ChangedPaths) -> Mark {
    let spec = task.container.as_ref().ok();
    if let Some(spec) = spec {
        changed.mounts.extend(spec.mounts.iter().map(|mount| PathBuf::from(&mount.target)));
        changed.mounts.extend(spec.files.iter().map(|file| PathBuf::from(&file.target)));
        changed.mounts.retain(|target| target.is_absolute());
    }
    let has_host_users = spec.is_some_and(|spec| spec.isolation.host_users);
    Mark { container: container.to_owned(), changed, has_host_users }
}
