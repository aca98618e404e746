//! Checkpoints that users make of standalone containers (`docker checkpoint`). They are deleted with the
//! container.
//!
//! While CRIU saves a container, the container is *held*: paused, as for a live migration (`departure.rs`).
//! The claim of a live migration also keeps two operations on the checkpoints of a container from
//! overlapping.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use wharf_files::run_blocking;
use wharf_model::ids::TaskId;
use wharf_runtime::checkpoint::Connections;

use super::parts::{create_checkpoint_dir, sync_file_system};
use crate::worker::requests::ContainerRequest;
use crate::worker::storage::remove_dir;
use crate::worker::{RequestError, StartOutcome, Worker};

/// Directory in the agent's data with the checkpoints, by task and name.
const CHECKPOINTS_DIR: &str = "checkpoints";
/// Directory of a checkpoint that is being made or deleted. Names of checkpoints do not begin with a dot.
const INCOMPLETE: &str = ".incomplete";

impl Worker {
    pub(in crate::worker) fn checkpoints_dir(&self, task: TaskId) -> PathBuf {
        self.components.node_config.data_dir.join(CHECKPOINTS_DIR).join(task.to_string())
    }

    /// Returns the names of a container's checkpoints, sorted.
    pub(crate) fn list_checkpoints(&self, task: TaskId) -> Vec<String> {
        let entries = fs::read_dir(self.checkpoints_dir(task)).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.retain(|name| name != INCOMPLETE);
        names.sort();
        names
    }

    /// Saves a running container. With `exits`, its program is then killed without having run again.
    /// Otherwise it continues.
    pub(crate) async fn create_checkpoint(
        self: &Arc<Self>,
        task: TaskId,
        name: String,
        exits: bool,
    ) -> Result<()> {
        let worker = self.clone();
        let claim = self.claim_for_move(task).await?;
        // A separate Tokio task does the work, so that `claim.end` resumes the container even if the user
        // disconnects.
        let creating = tokio::spawn(async move {
            let saved = worker.save_checkpoint(task, &name, exits).await;
            claim.end().await;
            saved
        });
        creating.await?
    }

    /// Writes the checkpoint. The container may still be held afterwards, so the caller has to end the hold.
    async fn save_checkpoint(&self, task: TaskId, name: &str, exits: bool) -> Result<()> {
        let assigned = self.assignment(task).context("the container has been removed")?;
        let id = task.to_string();
        let spec = assigned.container.as_ref().map_err(Clone::clone)?;
        if let Some(reason) = spec.find_checkpoint_obstacle() {
            bail!("the container cannot be saved: {reason}");
        }
        let checkpoints = self.checkpoints()?;
        checkpoints.check_support(spec.runtime.as_deref(), /* other_node */ None).await?;
        let incomplete = self.checkpoints_dir(task).join(INCOMPLETE);
        let complete = self.checkpoints_dir(task).join(name);
        let memory = self.components.runtime.stats(&id).await?.memory;
        remove_dir(&incomplete)?;
        create_checkpoint_dir(&incomplete, memory)?;
        // `None`: the hold belongs to no move.
        self.hold(task, /* number */ None).await?;
        if let Err(error) = checkpoints.save(&id, &incomplete, Connections::Close).await {
            remove_dir(&incomplete)?;
            return Err(error.into());
        }
        if !exits {
            self.end_hold(task).await;
        }
        // The checkpoint is made durable before the program is killed, because it is all that remains of the
        // program.
        run_blocking(move || -> std::io::Result<_> {
            sync_file_system(&incomplete)?;
            fs::rename(&incomplete, &complete)?;
            sync_file_system(&complete)
        })
        .await?;
        if exits && let Some(mut exit) = self.subscribe_exits(task) {
            self.send_signal(task, libc::SIGKILL).await?;
            // This fails if the container is removed.
            let _ = exit.changed().await;
        }
        Ok(())
    }

    /// Deletes a checkpoint. It is renamed first, so that a crash cannot leave a part of it under its name.
    pub(crate) async fn remove_checkpoint(self: &Arc<Self>, task: TaskId, name: &str) -> Result<()> {
        let _claim = self.claim_for_move(task).await?;
        let incomplete = self.checkpoints_dir(task).join(INCOMPLETE);
        let complete = self.checkpoints_dir(task).join(name);
        let remove = move || {
            remove_dir(&incomplete)?;
            fs::rename(complete, &incomplete)?;
            remove_dir(&incomplete)
        };
        tokio::task::spawn_blocking(remove).await?
    }

    /// Starts the stopped program of a container from a checkpoint, and returns when it runs.
    pub(crate) async fn start_from_checkpoint(
        self: &Arc<Self>,
        task: TaskId,
        name: &str,
    ) -> Result<StartOutcome, RequestError> {
        let directory = self.checkpoints_dir(task).join(name);
        Ok(self.send_request(task, |result| ContainerRequest::StartFrom(directory, result)).await??)
    }
}
