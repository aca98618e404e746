//! Guarantees that a task without restarts, such as the run of a job, starts at most once.
//!
//! A task's status normally reaches the disk a moment after its start. After a power failure in this moment,
//! the next agent would start the task again. So for these tasks, the status is made durable before the
//! start.

use anyhow::Context;
use wharf_model::TaskState;

use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;

impl Runner {
    /// Stores that the program is about to start, if it may start only once. If that fails, ends the task and
    /// returns false.
    pub(in crate::worker) async fn record_single_start(&mut self, task: &TaskAssignment) -> bool {
        if !task.starts_once() {
            return true;
        }
        // This status is only stored, not reported. An agent that finds it without a container ends the task
        // instead of starting it. The message makes it differ from the status of the running container.
        let status = Status::new(TaskState::Starting, "starting its program");
        let store = &self.worker.components.store;
        let stored = async {
            store.set_status(self.id, &status)?;
            store.flush().await
        };
        let Err(error) = stored.await.context("cannot store the start of the task") else { return true };
        self.report_failure(PreparationFailure::temporary(error)).await;
        false
    }
}
