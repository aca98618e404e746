//! Checks and helpers that all transfers of volumes between nodes share.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};
use wharf_proto::v1::StreamData;
use wharf_proto::v1::stream_data::Data;

use super::named_volumes::IncomingVolume;
use crate::worker::Worker;

/// Time for containers to end that the cluster has stopped already.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Worker {
    /// Stores the complete copy of the move with this number under the name of its volume. Blocks.
    pub(super) fn keep_moved_volume(&self, incoming: IncomingVolume, number: u64) -> std::io::Result<()> {
        let failed = |error| std::io::Error::other(format!("cannot store the copy: {error}"));
        incoming.set_move_number(number).and_then(|()| incoming.sync()).map_err(failed)?;
        // The controllers may have cancelled the move meanwhile, and `remove_volumes` has then told them that
        // this node has no data from it. So the copy must not become the volume. The lock is held until the
        // rename is done.
        let cancelled = self.cancelled_moves.lock();
        if cancelled.contains(&number) {
            return Err(std::io::Error::other("the move was cancelled"));
        }
        incoming.finish().map_err(failed)
    }

    /// Waits until no container on this node uses a volume. The cluster may have released the volume while
    /// its task is still stopping.
    pub(super) async fn wait_until_unused(&self, name: &str) -> Result<()> {
        wait_for_no_task(name, || self.find_task_using(name)).await
    }

    /// Waits until no container on this node uses a volume, and the ended ones are cleaned up.
    pub(super) async fn wait_until_released(&self, name: &str) -> Result<()> {
        let find_user = || self.volume_users.find_user(name).map(|task| task.to_string());
        wait_for_no_task(name, || self.find_task_using(name).or_else(find_user)).await
    }

    /// Finds a task that has not ended and may use a volume. The volumes of a task that is no longer assigned
    /// are unknown, so such a task may use any volume.
    fn find_task_using(&self, name: &str) -> Option<String> {
        let tasks = self.tasks.lock();
        for (id, entry) in tasks.iter() {
            let may_use_volume = match &entry.assignment.borrow().0 {
                Some(task) => {
                    task.container.as_ref().is_ok_and(|spec| spec.volume_names().any(|used| used == name))
                }
                None => true,
            };
            if !may_use_volume {
                continue;
            }
            // `writer` is set while a process of the task may still write to volumes, even after its final
            // state.
            let is_alive =
                entry.writer.is_some() || self.status(*id).is_none_or(|status| !status.state.is_final());
            if is_alive {
                return Some(id.to_string());
            }
        }
        None
    }
}

/// Polls `find_task` until it finds no task. Fails after `UNUSED_TIMEOUT`.
async fn wait_for_no_task(volume: &str, find_task: impl Fn() -> Option<String>) -> Result<()> {
    let deadline = Instant::now() + UNUSED_TIMEOUT;
    loop {
        let Some(task) = find_task() else { return Ok(()) };
        ensure!(Instant::now() <= deadline, "task {task} still uses volume {volume}");
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn stream_data(data: Data) -> StreamData {
    StreamData { data: Some(data) }
}
