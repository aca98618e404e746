//! Sets a task's adopted files aside before its root filesystem is deleted. The node cannot tell whether a
//! user has accepted that, or whether the update for which it was accepted will be rolled back. The same is
//! done with the files of a slot that stays unhealthy.
//!
//! * `holders/TASK`: the root filesystem of this task has adopted files. The note follows it to a restart.
//! * `kept/STACK_SERVICE.SLOT-TASK`: the files, until a user deletes them, or their slot takes them back.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_image::{ImageRecord, load_changed_files};
use wharf_model::{DesiredState, ids::TaskId};

use super::{ChangedPaths, Mark, create_mark, map_ids};
use crate::tasks::task::TaskAssignment;
use crate::volumes::room::make_room_in;
use crate::worker::Worker;
use crate::worker::storage::remove_dir;

/// File among the kept ones with their [`Origin`]. It exists only if they are the latest files of their slot.
const ORIGIN: &str = "origin";
/// Number of directories that the notice names.
const NAMED_DIRECTORIES: usize = 5;
/// Time for which a task waits for the end of another one that has the files of its slot.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(120);

/// Slot and image to which files belong.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Origin {
    service_id: String,
    slot: u32,
    /// Digest of the manifest.
    image: String,
    first_host_id: Option<u32>,
}

impl Origin {
    fn of(task: &TaskAssignment, image: &ImageRecord, users: Option<&UserNamespace>) -> Self {
        Origin {
            service_id: task.service_id.clone(),
            slot: task.slot,
            image: image.manifest.digest.to_string(),
            first_host_id: users.map(UserNamespace::first_host_id),
        }
    }
}

/// Note that a root filesystem has adopted files. It outlives the assignment of its task.
#[derive(Serialize, Deserialize)]
struct Holder {
    /// Full name of the service.
    service: String,
    origin: Origin,
    mark: Mark,
}

impl Holder {
    fn of(task: &TaskAssignment, origin: Origin) -> Self {
        let mark = create_mark(task, /* container */ "", ChangedPaths::default());
        Holder { service: task.service.clone(), origin, mark }
    }

    /// Returns a substitute for a damaged note, so that the files can still be set aside.
    fn create_unknown() -> Self {
        let mark = Mark { container: String::new(), changed: ChangedPaths::default(), has_host_users: false };
        Holder { service: "unknown".to_owned(), origin: Origin::default(), mark }
    }
}

/// Returns `None` if the file is missing or damaged.
fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>> {
    let content = if_exists(fs::read(path)).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

async fn write_json(path: PathBuf, value: &impl Serialize) -> Result<()> {
    let content = serde_json::to_vec(value)?;
    let writing = spawn_blocking(move || {
        DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&path))?;
        write_atomically(&path, &content, 0o600, Durability::Full)
    });
    Ok(writing.await??)
}

fn list_entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Returns `directory`, or a name beside it if a task has had files set aside before.
fn find_free_name(directory: &Path) -> PathBuf {
    let (mut free, mut number) = (directory.to_owned(), 1);
    while free.exists() {
        number += 1;
        let mut name = directory.as_os_str().to_owned();
        name.push(format!("-{number}"));
        free = name.into();
    }
    free
}

/// Makes kept files stay where they are, because their slot has newer ones.
fn remove_origin(kept: &Path) -> Result<()> {
    if_exists(fs::remove_file(kept.join(ORIGIN)))?;
    Ok(sync_parent(&kept.join(ORIGIN))?)
}

fn join_paths(paths: &[PathBuf]) -> String {
    let mut names = Vec::from_iter(paths.iter().take(NAMED_DIRECTORIES).map(|it| it.display().to_string()));
    if paths.len() > NAMED_DIRECTORIES {
        names.push("more beside them".to_owned());
    }
    names.join(", ")
}

impl Worker {
    fn locate_holder(&self, task: TaskId) -> PathBuf {
        self.locate_adopted("holders", &task.to_string())
    }

    /// Returns whether the root filesystem of a task has adopted files.
    pub(in crate::worker) fn holds_adopted_files(&self, task: TaskId) -> bool {
        self.locate_holder(task).exists()
    }

    /// Lists the tasks that hold adopted files, the oldest first.
    fn list_holders(&self) -> Vec<TaskId> {
        let notes = list_entries(&self.locate_adopted("holders", ""));
        let mut tasks: Vec<TaskId> =
            notes.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()).collect();
        tasks.sort();
        tasks
    }

    /// Lists the tasks besides `task` that hold files of `origin`, the oldest first.
    fn list_other_holders(&self, task: TaskId, origin: &Origin) -> Vec<TaskId> {
        let mut tasks = self.list_holders();
        tasks.retain(|other| {
            let holder = read_json::<Holder>(&self.locate_holder(*other)).ok().flatten();
            *other != task && holder.is_some_and(|holder| holder.origin == *origin)
        });
        tasks
    }

    /// Returns the directory with the latest files of `origin`, if they were set aside.
    fn find_returning_files(&self, origin: &Origin) -> Result<Option<PathBuf>> {
        for kept in list_entries(&self.locate_adopted("kept", "")) {
            if kept.is_dir() && read_json::<Origin>(&kept.join(ORIGIN))?.as_ref() == Some(origin) {
                return Ok(Some(kept));
            }
        }
        Ok(None)
    }

    pub(super) fn forget_holder(&self, task: TaskId) -> Result<()> {
        let path = self.locate_holder(task);
        if if_exists(fs::remove_file(&path))?.is_some() {
            sync_parent(&path)?;
        }
        Ok(())
    }

    /// Gives a task the root filesystem in which the files of its slot still are. A rollback can be faster
    /// than the end of their task, and a full disk can prevent that they are set aside.
    pub(in crate::worker) async fn take_over_adopted_files(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        users: Option<&UserNamespace>,
    ) -> Result<()> {
        if self.holds_adopted_files(task.id) {
            return Ok(());
        }
        let others = self.list_other_holders(task.id, &Origin::of(task, image, users));
        // With the order `start-first`, the task starts beside the one that has the files.
        let is_wanted =
            |id: &TaskId| self.assignment(*id).is_some_and(|it| it.desired <= DesiredState::Running);
        let Some(from) = others.last().copied().filter(|_| !others.iter().any(is_wanted)) else {
            return Ok(());
        };
        let is_released = || !self.tasks.lock().get(&from).is_some_and(|entry| entry.uses_root);
        timeout(RELEASE_TIMEOUT, self.wait_until(|| is_released().then_some(())))
            .await
            .with_context(|| format!("task {from}, which has its adopted files, has not ended yet"))?;
        self.hand_over_adopted_files(from, task.id).await
    }

    /// Notes that the mounted `rootfs` of a task has adopted files. If they were set aside, as before a
    /// rollback, it first gets them back.
    pub(in crate::worker) async fn hold_adopted_files(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        users: Option<&UserNamespace>,
        rootfs: &Path,
    ) -> Result<()> {
        let _saving = self.saving_files.lock().await;
        if self.holds_adopted_files(task.id) {
            return Ok(());
        }
        let origin = Origin::of(task, image, users);
        let returning = self.find_returning_files(&origin)?;
        if let Some(kept) = returning.clone() {
            let (rootfs, ids) = (rootfs.to_owned(), map_ids(users));
            let loading = spawn_blocking(move || -> std::io::Result<()> {
                load_changed_files(&kept, &rootfs, &ids)?;
                Ok(nix::unistd::syncfs(File::open(&rootfs)?)?)
            });
            loading.await?.context("cannot give it back the adopted files that were set aside")?;
        }
        write_json(self.locate_holder(task.id), &Holder::of(task, origin)).await?;
        if let Some(kept) = returning {
            // They must not return again after the task has written newer ones.
            remove_origin(&kept)?;
            spawn_blocking(move || remove_dir(&kept)).await??;
        }
        Ok(())
    }

    /// Gives the root filesystem of the task `from` to the task `to`, with the note about its adopted files.
    pub(in crate::worker) async fn hand_over_adopted_files(&self, from: TaskId, to: TaskId) -> Result<()> {
        let _saving = self.saving_files.lock().await;
        // They were set aside meanwhile, and the root filesystem is being deleted.
        if !self.holds_adopted_files(from) {
            return Ok(());
        }
        // Unlike a copy, a link needs no room on the disk.
        let note = self.locate_holder(to);
        if_exists(fs::remove_file(&note))?;
        fs::hard_link(self.locate_holder(from), &note)?;
        sync_parent(&note)?;
        self.components.images.hand_over(from, to).await?;
        self.forget_holder(from)
    }

    /// Sets the adopted files of a task aside if its root filesystem does not fit its image or its users.
    pub(in crate::worker) async fn keep_outdated_files(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        users: Option<&UserNamespace>,
    ) -> Result<()> {
        if !self.holds_adopted_files(task.id) {
            return Ok(());
        }
        let (note, origin) = (self.locate_holder(task.id), Origin::of(task, image, users));
        match read_json::<Holder>(&note)? {
            Some(holder) if holder.origin == origin => return Ok(()),
            Some(_) => {}
            // A damaged note does not say whether they fit. They are set aside, and the task takes them back.
            None => write_json(note, &Holder::of(task, origin)).await?,
        }
        self.keep_adopted_files(task.id).await
    }

    /// Sets the adopted files of a task aside, if it has any. Its root filesystem may be deleted afterwards.
    pub(in crate::worker) async fn keep_adopted_files(&self, task: TaskId) -> Result<()> {
        if !self.holds_adopted_files(task) {
            return Ok(());
        }
        let _saving = self.saving_files.lock().await;
        // A successor may have taken them meanwhile.
        if !self.holds_adopted_files(task) {
            return Ok(());
        }
        let Holder { service, origin, mark } =
            read_json(&self.locate_holder(task))?.unwrap_or_else(Holder::create_unknown);
        let kept = self.save_changed_files(task, &service, origin.slot, mark).await?;
        // A successor that has started beside this task writes newer files.
        if let Some(kept) = kept
            && self.list_other_holders(task, &origin).is_empty()
        {
            while let Some(older) = self.find_returning_files(&origin)? {
                remove_origin(&older)?;
            }
            write_json(kept.join(ORIGIN), &origin).await?;
        }
        self.forget_holder(task)
    }

    /// Sets the files of an ended task aside for a user. No later task takes them back.
    pub(in crate::worker) async fn set_own_files_aside(&self, task: &TaskAssignment) -> Result<()> {
        let _saving = self.saving_files.lock().await;
        let mark = create_mark(task, /* container */ "", ChangedPaths::default());
        self.save_changed_files(task.id, &task.service, task.slot, mark).await?;
        Ok(())
    }

    /// Copies the files that differ from the image of a task. Returns their directory, if there are any.
    async fn save_changed_files(
        &self,
        task: TaskId,
        service: &str,
        slot: u32,
        mark: Mark,
    ) -> Result<Option<PathBuf>> {
        let ids = map_ids(self.choose_user_namespace(&mark).as_ref());
        let Some((rootfs, files)) = self.examine_root(task, mark).await? else { return Ok(None) };
        if files.summarise().is_empty() {
            return Ok(None);
        }
        let name = format!("{}.{slot}-{task}", service.replace('/', "_"));
        let kept = find_free_name(&self.locate_adopted("kept", &name));
        let (volumes, directory) = (self.volumes_dir().to_owned(), kept.clone());
        let saving = spawn_blocking(move || -> Result<()> {
            make_room_in(&volumes, &directory, files.count_bytes())?;
            files.save(&rootfs, &ids, &directory)
        });
        saving.await?.with_context(|| format!("cannot set the files of {service} aside"))?;
        tracing::warn!(%task, service, directory = %kept.display(), "the files of a task were set aside");
        Ok(Some(kept))
    }

    /// Names the files that were set aside, and those that wait for it, if there are any.
    pub(crate) fn describe_kept_files(&self) -> Option<String> {
        let mut kept = list_entries(&self.locate_adopted("kept", ""));
        kept.retain(|path| path.extension().is_none_or(|ending| ending != "unfinished"));
        kept.sort();
        let removed = self.list_holders().into_iter().filter(|task| self.assignment(*task).is_none());
        let waiting = Vec::from_iter(removed.map(|task| self.locate_holder(task)));
        let mut sentences = Vec::new();
        if !kept.is_empty() {
            sentences.push(format!(
                "These directories have the files, in files.tar: {}. Delete them when you no longer need \
                 them",
                join_paths(&kept)
            ));
        }
        if !waiting.is_empty() {
            sentences.push(format!(
                "Some files are not yet set aside, which needs room for a copy. If this lasts, free disk \
                 space, or give the files up by deleting {}",
                join_paths(&waiting)
            ));
        }
        (!sentences.is_empty()).then(|| {
            format!(
                "adopted or unhealthy containers with files outside of their volumes were replaced or \
                 removed. {}",
                sentences.join(". ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn files_that_were_set_aside_keep_their_directory() {
        let directory = tempfile::tempdir().unwrap();
        let first = directory.path().join("shop_web.1-5");
        assert_eq!(find_free_name(&first), first);
        fs::create_dir(&first).unwrap();
        assert_eq!(find_free_name(&first), directory.path().join("shop_web.1-5-2"));
    }

    #[test]
    fn the_adopted_files_of_level_9_keep_their_holder_and_can_return() {
        let node = StoredNode::unpack(9);
        let holders = node.read_json::<Holder>("data/adopted-files/holders/*");
        assert!(holders.iter().any(|holder| holder.service == "notes/notes"));
        assert_eq!(node.read_json::<Origin>(&format!("data/adopted-files/kept/*/{ORIGIN}"))[0].slot, 1);

        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("etc/group"), "").unwrap();
        load_changed_files(
            &node.find("data/adopted-files/kept/diary_diary.1-*"),
            root.path(),
            &map_ids(None),
        )
        .unwrap();
        assert_eq!(fs::read_to_string(root.path().join("own/rows")).unwrap(), "diary\n");
        assert!(!root.path().join("etc/group").exists(), "the container has deleted it");
    }
}
