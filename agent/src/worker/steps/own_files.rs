//! Passes the root filesystem of an ended task to the task that restarts it, so that a container keeps the
//! files that it has written outside of its volumes.
//!
//! The controllers say which tasks keep their files, and from which *predecessors* a task takes them. A kept
//! root filesystem stays mounted under the id of its ended task. It is deleted when that task is no longer
//! assigned, or when a later task of the slot has started without it. The handover is one rename, so nothing
//! else has to be stored. Files that were adopted from Docker are set aside before any deletion.
//!
//! An unhealthy task passes its files on, too. If they are the cause, its successor never becomes healthy.
//! The node then sets them aside, so that the next task starts with those of the image.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use wharf_image::ImageRecord;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{DesiredState, TaskState, ids::TaskId};

use crate::error::format_error;
use crate::host::disk::fills_disk;
use crate::images::ImageError;
use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::Worker;
use crate::worker::entry::FileSuspicion;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;

/// Time after which a task reports that it waits. The usual wait for a clean-up is much shorter.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// Shortest time for which a task tries the files of an unhealthy predecessor. A brief outage of a database
/// must not count against them.
pub(super) const FILE_TRIAL: Duration = Duration::from_secs(30);

/// Time at which a task gets the files of its predecessors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    Now,
    /// At its start, because a predecessor still runs.
    Later,
    /// It has no predecessors, or starts while one of them continues.
    Never,
}

/// Progress of a predecessor towards its end, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// It should run. Even if it has ended, the node may start it again without controllers.
    Wanted,
    Stopping,
    CleaningUp,
    /// None of its processes is left, and it never starts again.
    Released,
}

/// Decides by the predecessor with the least progress. Returns `None` if the task has to wait.
fn choose_handover(progress: Progress, starts_now: bool) -> Option<Handover> {
    match progress {
        Progress::Released => Some(Handover::Now),
        Progress::Wanted | Progress::Stopping if !starts_now => Some(Handover::Later),
        Progress::Wanted => Some(Handover::Never),
        Progress::Stopping | Progress::CleaningUp => None,
    }
}

impl Runner {
    /// Takes over the root filesystem of the task's predecessors, if that is possible now. Returns `None` if
    /// the task has failed or is to stop.
    pub(super) async fn take_over_files(&mut self, task: &TaskAssignment) -> Option<Handover> {
        // A task that the node starts again by itself has its own files.
        if task.predecessors.is_empty() || self.is_restarting {
            return Some(Handover::Never);
        }
        let handover = self.wait_for_predecessors(task).await?;
        if handover == Handover::Now {
            self.observed.has_leftovers = true;
            self.worker.set_uses_root(self.id, true);
            let images = self.worker.components.images.clone();
            // The oldest has the files that were written, and later ones at most an unused root filesystem.
            // Each replaces the one before, so this order also gives the right result if it is interrupted
            // and repeated.
            for predecessor in task.predecessors.iter().rev() {
                // The files of a task that is no longer assigned are being deleted, and it may still run.
                if self.worker.assignment(*predecessor).is_some()
                    && let Err(error) = self.worker.hand_over_root(*predecessor, self.id).await
                {
                    self.report_failure(error).await;
                    return None;
                }
            }
            let has_raised = |id: &TaskId| self.worker.find_file_suspicion(*id) == FileSuspicion::Raised;
            // Adopted files are known to be data.
            if task.predecessors.iter().any(has_raised) && !self.worker.holds_adopted_files(self.id) {
                self.worker.set_file_suspicion(self.id, FileSuspicion::Inherited);
            }
            if task.begins_by_restart
                && self.worker.has_filled_disk(self.id).await
                && let Err(error) = images.remove(self.id).await
            {
                self.report_failure(error.into()).await;
                return None;
            }
        }
        Some(handover)
    }

    /// Notes what the end of an unhealthy container says about its files.
    pub(super) fn suspect_files(&self) {
        if self.observed.state >= Some(TaskState::Running) {
            self.worker.set_file_suspicion(self.id, FileSuspicion::Raised);
        } else if self.worker.find_file_suspicion(self.id) == FileSuspicion::Inherited {
            self.worker.set_file_suspicion(self.id, FileSuspicion::Confirmed);
        }
    }

    /// Waits until the handover can be decided. Returns `None` if the task is to stop.
    async fn wait_for_predecessors(&mut self, task: &TaskAssignment) -> Option<Handover> {
        let worker = self.worker.clone();
        let starts_now = self.should_start_now();
        let decide = || choose_handover(worker.find_least_progress(&task.predecessors), starts_now);
        if let Ok(handover) = timeout(SILENT_WAIT, worker.wait_until(decide)).await {
            return Some(handover);
        }
        let text = "waiting for the previous task to end, to take over its files";
        self.set_status(Status::new(self.observed.state.unwrap_or(TaskState::Preparing), text));
        let mut assignment = self.assignment.clone();
        tokio::select! {
            handover = worker.wait_until(decide) => Some(handover),
            () = Self::wait_until_stopping(&mut assignment) => None,
        }
    }
}

impl Worker {
    /// Returns the least progress among those of `predecessors` that are assigned.
    fn find_least_progress(&self, predecessors: &[TaskId]) -> Progress {
        let tasks = self.tasks.lock();
        let all = predecessors.iter().filter_map(|id| {
            let entry = tasks.get(id)?;
            let desired = entry.assignment.borrow().desired()?;
            Some(if desired <= DesiredState::Running {
                Progress::Wanted
            } else if !self.status(*id).is_some_and(|status| status.state.is_final()) {
                Progress::Stopping
            } else if entry.uses_root {
                Progress::CleaningUp
            } else {
                Progress::Released
            })
        });
        all.min().unwrap_or(Progress::Released)
    }

    async fn hand_over_root(&self, from: TaskId, to: TaskId) -> Result<(), PreparationFailure> {
        if self.holds_adopted_files(from) {
            return Box::pin(self.hand_over_adopted_files(from, to))
                .await
                .map_err(PreparationFailure::temporary);
        }
        Ok(self.components.images.hand_over(from, to).await?)
    }

    pub(super) fn find_file_suspicion(&self, id: TaskId) -> FileSuspicion {
        self.tasks.lock().get(&id).map_or(FileSuspicion::None, |entry| entry.file_suspicion)
    }

    fn set_file_suspicion(&self, id: TaskId, suspicion: FileSuspicion) {
        if let Some(entry) = self.tasks.lock().get_mut(&id) {
            entry.file_suspicion = suspicion;
        }
    }

    fn set_uses_root(&self, id: TaskId, uses_root: bool) {
        if let Some(entry) = self.tasks.lock().get_mut(&id) {
            entry.uses_root = uses_root;
        }
    }

    /// Mounts the root filesystem of a task. Files that it has kept or taken over are dropped if its tag
    /// names another image by now, or if the node maps users differently.
    pub(super) async fn prepare_root(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<PathBuf, PreparationFailure> {
        let images = &self.components.images;
        self.set_uses_root(task.id, true);
        // A task that arrives from another node has just got its files from there.
        if task.keeps_files && task.moving.is_none() {
            let kept = Box::pin(self.keep_outdated_files(task, image, user_namespace.as_ref())).await;
            kept.map_err(PreparationFailure::temporary)?;
            images.remove_outdated(task.id, image, user_namespace.clone()).await?;
        }
        if self.has_arriving_files(task) {
            let prepared = Box::pin(self.prepare_adopted_root(task, image, user_namespace)).await;
            return prepared.map_err(PreparationFailure::temporary);
        }
        Ok(images.prepare(task.id, image, user_namespace).await?)
    }

    /// Like `prepare_root`, and gives the task the adopted files of its slot. A mere check of a task must not
    /// do that: its empty root filesystem would count as the one with the latest files.
    pub(super) async fn prepare_root_for_start(
        &self,
        task: &TaskAssignment,
        image: &ImageRecord,
        users: Option<UserNamespace>,
    ) -> Result<PathBuf, PreparationFailure> {
        if task.has_adopted_files {
            self.set_uses_root(task.id, true);
            let taken = Box::pin(self.take_over_adopted_files(task, image, users.as_ref())).await;
            taken.map_err(PreparationFailure::temporary)?;
        }
        let rootfs = self.prepare_root(task, image, users.clone()).await?;
        if task.has_adopted_files {
            let held = Box::pin(self.hold_adopted_files(task, image, users.as_ref(), &rootfs)).await;
            held.map_err(PreparationFailure::temporary)?;
        }
        Ok(rootfs)
    }

    /// Deletes the root filesystem of a task that has no processes any more, or keeps it for a restart.
    pub(super) async fn release_root(&self, id: TaskId) -> Result<(), ImageError> {
        self.remove_unwanted_root(id).await?;
        self.set_uses_root(id, false);
        self.task_changed.notify_waiters();
        Ok(())
    }

    /// Deletes the root filesystem of an ended task, unless a restart may need it. The files are data, so a
    /// full disk alone is no reason: a user has to restart the container that fills it.
    pub(in crate::worker) async fn remove_unwanted_root(&self, id: TaskId) -> Result<(), ImageError> {
        let Some(task) = self.assignment(id) else { return self.remove_root(id).await };
        if self.find_file_suspicion(id) == FileSuspicion::Confirmed {
            let saved = Box::pin(self.set_own_files_aside(&task)).await;
            self.set_file_suspicion(id, FileSuspicion::None);
            match saved {
                Ok(()) => return self.remove_root(id).await,
                // Without a copy, they go to the next task.
                Err(error) => {
                    let error = format_error(&error);
                    tracing::warn!(task = %id, error, "keeping the files of an ended task");
                }
            }
        }
        if !task.keeps_files || (task.ends_by_restart && self.has_filled_disk(id).await) {
            self.remove_root(id).await?;
        }
        Ok(())
    }

    /// Deletes the root filesystem of a task. If its adopted files cannot be set aside, it stays without
    /// holding up the slot, and the removal of the task tries again.
    async fn remove_root(&self, id: TaskId) -> Result<(), ImageError> {
        if let Err(error) = Box::pin(self.keep_adopted_files(id)).await {
            tracing::warn!(task = %id, error = format_error(&error), "keeping the files of an ended task");
            return Ok(());
        }
        self.components.images.remove(id).await
    }

    /// Returns whether the files of a task are a notable cause of a full disk. In doubt, they are not. Nor
    /// are adopted files, whose loss a restart does not accept.
    async fn has_filled_disk(&self, id: TaskId) -> bool {
        if self.holds_adopted_files(id) {
            return false;
        }
        let all = self.components.images.list_own_files().await.unwrap_or_default();
        let Some((_, directory)) = all.into_iter().find(|(task, _)| *task == id) else { return false };
        fills_disk(&directory).await
    }

    /// Deletes, in the background, the files that earlier tasks of a slot have kept. `task` has started, so
    /// no restart returns to them.
    pub(super) fn discard_earlier_files(self: &Arc<Self>, task: &TaskAssignment) {
        let has_kept_files = |other: &TaskAssignment| {
            other.keeps_files
                && other.desired > DesiredState::Running
                && other.slot == task.slot
                && other.service_id == task.service_id
        };
        for (id, entry) in self.tasks.lock().range(..task.id) {
            if !entry.uses_root && entry.assignment.borrow().task.as_deref().is_some_and(has_kept_files) {
                let (worker, id) = (self.clone(), *id);
                tokio::spawn(async move {
                    // The removal of the task tries again.
                    if let Err(error) = worker.remove_root(id).await {
                        tracing::warn!(task = %id, %error, "cannot delete the files of an ended task");
                    }
                });
            }
        }
    }
}
