//! Removes what tasks leave on the node: after they have ended, and when they are no longer assigned.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::timeout;
use wharf_model::ids::TaskId;

use crate::spec::anonymous_volumes_dir;
use crate::worker::Worker;
use crate::worker::ordering::permit::run_with_permit;
use crate::worker::storage::{mounts, remove_dir};

/// Time for readers to finish reading the log of a task that is being removed.
const LOG_READERS_TIMEOUT: Duration = Duration::from_secs(30);

impl Worker {
    /// Removes what an ended task does not need: container, network, root filesystem and files. The root
    /// filesystem stays if a restart may need it.
    pub(in crate::worker) async fn clean_up(&self, id: TaskId) -> Result<()> {
        // `acquire` fails only if the semaphore is closed, which never happens.
        let mut permit = self.cleanup_permits.acquire().await.ok();
        // This drops the permit early if the work takes long, so that other tasks need not wait.
        run_with_permit(&mut permit, self.remove_components(id)).await
    }

    async fn remove_components(&self, id: TaskId) -> Result<()> {
        let components = &self.components;
        self.remove_step(id).await?;
        components.runtime.delete(&id.to_string()).await?;
        Box::pin(self.end_tools(id)).await;
        // No process of the task is left, so its successor may write to the same volumes.
        self.release_slot(id);
        components.network.detach(id).await?;
        Box::pin(self.save_leaving_files(id)).await?;
        self.release_root(id).await?;
        components.secrets.remove_task_files(id).context("cannot remove its secrets and configs")?;
        let directory = components.node_config.task_dir(id);
        mounts::unmount(&directory).context("cannot unmount its volumes")?;
        self.unmount_plugin_volumes(id).await;
        self.release_volumes(id).await;
        remove_dir(&directory)
    }

    /// Removes the rest of a task that is no longer assigned: anonymous volumes, checkpoints and records. Its
    /// log may stay.
    pub(in crate::worker) async fn remove_task(&self, id: TaskId) -> Result<()> {
        let components = &self.components;
        self.rescue_image_directories(id).await?;
        // Readers of the log take a missing status to mean that the log is complete. They then finish, and
        // drop their receivers of `log_readers`.
        components.reports.remove(id);
        let readers = self.tasks.lock().get(&id).map(|entry| entry.log_readers.clone());
        if let Some(readers) = readers {
            // After the timeout, the removal continues, and the remaining readers get an error.
            let _ = timeout(LOG_READERS_TIMEOUT, readers.closed()).await;
        }
        self.keep_or_delete_log(id).await?;
        // No successor has taken over the task's files.
        Box::pin(self.keep_adopted_files(id)).await?;
        components.images.remove(id).await?;
        let directories =
            [anonymous_volumes_dir(&components.node_config.volumes_dir, id), self.checkpoints_dir(id)];
        for directory in directories.into_iter().filter(|directory| directory.exists()) {
            let removed = tokio::task::spawn_blocking(move || remove_dir(&directory)).await;
            removed??;
        }
        self.directories.send_if_modified(|directories| directories.remove(&id).is_some());
        self.ended_logs.remove(id);
        self.released.lock().remove(&id);
        // This comes last: as long as the status is stored, an agent that starts again continues the removal.
        components.store.remove_status(id);
        Ok(())
    }
}
