//! Pauses the containers that may write to a volume, while its last changes are copied. They are resumed in
//! every case: when the job ends or is cancelled, and by the next agent if this agent is killed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail};
use wharf_model::ids::TaskId;
use wharf_runtime::api::RuntimeError;

use crate::worker::Worker;

/// File in the directory of a task that exists while the task is paused for a copy.
const MARK_FILE: &str = "paused-for-copy";

/// Number of jobs for which each task is paused. A task can have several volumes.
pub(in crate::worker) type PauseCounts = tokio::sync::Mutex<BTreeMap<TaskId, usize>>;

/// Task with a container that may write to a volume.
#[derive(PartialEq, Eq)]
struct Writer {
    task: TaskId,
    is_paused: bool,
}

/// Paused containers of one volume. Dropping this resumes them.
pub(super) struct PausedWriters {
    worker: Arc<Worker>,
    volume: String,
    /// All writers at the time of the pause.
    writers: Vec<TaskId>,
    /// The writers that this job has counted in `PauseCounts`: all except those that a user had paused.
    to_resume: Vec<TaskId>,
    /// Set if a task has mounted the volume or started with it since the pause. That task may have ended
    /// already, so `list_writers` would miss it.
    has_new_user: Arc<AtomicBool>,
    /// Holds other tasks back.
    _gate: Arc<String>,
}

impl PausedWriters {
    /// Pauses the writers of a volume. After an error, those that were already paused are resumed.
    pub(super) async fn pause(worker: Arc<Worker>, volume: String) -> Result<Self> {
        // This runs in a Tokio task of its own, so that a cancelled caller cannot leave a container paused
        // without a record.
        let pausing = tokio::spawn(async move {
            let gate = worker.close_start_gate(&volume).await;
            let has_new_user = worker.volume_users.watch(&volume);
            let mut paused = PausedWriters {
                worker: worker.clone(),
                volume,
                has_new_user,
                _gate: gate,
                writers: Vec::new(),
                to_resume: Vec::new(),
            };
            let mut counts = worker.copy_pauses.lock().await;
            for Writer { task, is_paused } in worker.list_writers(&paused.volume).await? {
                paused.writers.push(task);
                // A container that is paused, but not by a job, was paused by a user. It must not be resumed
                // later.
                if is_paused && !counts.contains_key(&task) {
                    continue;
                }
                *counts.entry(task).or_default() += 1;
                paused.to_resume.push(task);
                let failed = || format!("cannot pause task {task}");
                fs::write(worker.find_pause_mark(task), "").with_context(failed)?;
                if !is_paused {
                    match worker.set_paused(task, true).await {
                        // Its program has just ended, and writes no more.
                        Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) => {
                            paused.writers.retain(|other| *other != task);
                        }
                        result => result.with_context(failed)?,
                    }
                }
            }
            Ok(paused)
        });
        pausing.await?
    }

    /// Fails if a container may have written to the volume since the pause.
    pub(super) async fn check(&self) -> Result<()> {
        let current = self.worker.list_writers(&self.volume).await?;
        let expected = self.writers.iter().map(|task| Writer { task: *task, is_paused: true });
        if current.into_iter().eq(expected) && !self.has_new_user.load(Ordering::SeqCst) {
            Ok(())
        } else {
            bail!("a task was started, stopped or resumed during the copy; try again")
        }
    }

    /// Resumes the containers, and waits for that.
    pub(super) async fn resume(mut self) {
        // This fails only when the agent exits.
        let _ = self.start_resuming().await;
    }

    /// Ends this job's pause in the background. A container is resumed when the last job that has paused it
    /// ends its pause.
    fn start_resuming(&mut self) -> tokio::task::JoinHandle<()> {
        let worker = self.worker.clone();
        let tasks = std::mem::take(&mut self.to_resume);
        tokio::spawn(async move {
            let mut counts = worker.copy_pauses.lock().await;
            for task in tasks {
                match counts.get_mut(&task) {
                    Some(count) if *count > 1 => *count -= 1,
                    _ => {
                        counts.remove(&task);
                        worker.resume_after_copy(task).await;
                    }
                }
            }
        })
    }
}

impl Drop for PausedWriters {
    fn drop(&mut self) {
        if !self.to_resume.is_empty() {
            drop(self.start_resuming());
        }
    }
}

impl Worker {
    /// Returns the tasks with a running or paused container that mounts a volume writably. For an absolute
    /// path instead of a name, they mount it, a part of it, or a directory around it.
    async fn list_writers(&self, volume: &str) -> Result<Vec<Writer>> {
        let mut writers = Vec::new();
        for task in self.assignments() {
            let mut mounts = task.container.iter().flat_map(|spec| &spec.mounts);
            let overlaps = |path: &Path| path.starts_with(volume) || Path::new(volume).starts_with(path);
            let is_writer = if volume.starts_with('/') {
                task.writes_path(overlaps)
            } else {
                mounts.any(|mount| mount.volume_name() == Some(volume) && !mount.read_only)
            };
            if !is_writer {
                continue;
            }
            match self.components.runtime.inspect(&task.id.to_string()).await {
                Ok(container) => writers.push(Writer { task: task.id, is_paused: container.paused }),
                Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) => {}
                Err(error) => bail!("task {}: {error}", task.name),
            }
        }
        Ok(writers)
    }

    fn find_pause_mark(&self, task: TaskId) -> PathBuf {
        self.task_dir(task).join(MARK_FILE)
    }

    async fn resume_after_copy(&self, task: TaskId) {
        match self.set_paused(task, false).await {
            // The mark may be missing, together with the task's directory.
            Ok(()) | Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) => {
                drop(fs::remove_file(self.find_pause_mark(task)));
            }
            Err(error) => {
                tracing::error!(%task, %error, "cannot resume a task after the copy of its volume; run wharf unpause");
            }
        }
    }

    /// Resumes the containers that an earlier agent has paused for a copy.
    pub(in crate::worker) async fn resume_after_interrupted_copies(&self) {
        let tasks: Vec<TaskId> = self.tasks.lock().keys().copied().collect();
        for task in tasks.into_iter().filter(|task| self.find_pause_mark(*task).exists()) {
            self.resume_after_copy(task).await;
        }
    }
}
