//! Sends signals to tasks (`docker kill`), and pauses and resumes them.

use wharf_proto::v1::{Ended, Kill};

use super::containers::{report_exit, stop_options};
use super::{InteractionResult, TaskHandle};

/// Sends a signal to the task's main process, or stops the container if the request has options for that.
pub(super) async fn kill(task_handle: &TaskHandle<'_>, request: Kill) -> InteractionResult {
    let worker = task_handle.worker;
    let task = task_handle.task;
    let Some(stop) = request.stop else {
        worker.signal(task, request.signal).await.map_err(|error| task_handle.to_refusal(error))?;
        return Ok(Ended::default());
    };
    worker.stop_task(task, stop_options(&stop)).await.map_err(|error| task_handle.to_refusal(error))?;
    Ok(report_exit())
}

/// Pauses or resumes the task's processes. The worker then reports the new state.
pub(super) async fn set_paused(task_handle: &TaskHandle<'_>, paused: bool) -> InteractionResult {
    let changed = task_handle.worker.set_paused(task_handle.task, paused).await;
    changed.map_err(|error| task_handle.to_refusal(error))?;
    Ok(Ended::default())
}
