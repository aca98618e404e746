//! Helpers for the jobs that copy a volume between nodes, or replace its data.
//!
//! A *move* transfers a volume to another node. The cluster identifies each move by a number. The receiving
//! node writes the data to a temporary directory (`IncomingVolume`), which `commit_moved_volume` turns into
//! the volume.
//!
//! The cluster may regard a volume as unused while its last task is still stopping on this node. So a job
//! first waits, in one of two ways:
//!
//! | the job is about to | it calls | which waits until the volume's tasks |
//! |---|---|---|
//! | read the volume | `wait_until_users_ended` | have ended, so that nothing writes any more |
//! | replace its data | `wait_until_users_cleaned_up` | have ended, and have also unmounted the volume |

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};
use wharf_proto::v1::StreamData;
use wharf_proto::v1::stream_data::Data;

use super::named_volumes::IncomingVolume;
use crate::worker::Worker;

/// Longest wait for the tasks that still use a volume, although the cluster has stopped them.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Worker {
    /// Turns the complete copy that a move has brought to this node into the volume, by renaming its
    /// directory. Fails if the move was cancelled, or if the volume already has data here. Blocks.
    pub(super) fn commit_moved_volume(
        &self,
        incoming: IncomingVolume,
        move_number: u64,
    ) -> std::io::Result<()> {
        let failed = |error| std::io::Error::other(format!("cannot store the copy: {error}"));
        // The number is saved with the data. If the move is cancelled later, `remove_volumes` recognizes by
        // it that the volume came from this move, and may be deleted.
        incoming.set_move_number(move_number).map_err(failed)?;
        incoming.sync().map_err(failed)?;
        // The controllers may have cancelled the move meanwhile, and `remove_volumes` has then told them that
        // this node has no data from it. So the copy must not become the volume. The lock is held until the
        // rename is done, so that no cancellation comes between the check and the rename.
        let cancelled = self.cancelled_moves.lock();
        if cancelled.contains(&move_number) {
            return Err(std::io::Error::other("the move was cancelled"));
        }
        incoming.rename_to_volume().map_err(failed)
    }

    /// Waits until the tasks on this node that use a volume have ended. They may still have it mounted.
    pub(super) async fn wait_until_users_ended(&self, name: &str) -> Result<()> {
        wait_for_no_task(name, || self.find_live_user(name)).await
    }

    /// Waits until the tasks on this node that use a volume have ended, and are cleaned up.
    pub(super) async fn wait_until_users_cleaned_up(&self, name: &str) -> Result<()> {
        // `volume_users` lists a task from just before it mounts the volume until its clean-up has unmounted
        // it. It lacks the tasks that an earlier agent has started, so `find_live_user` is needed as well.
        let find_user_with_mount = || self.volume_users.find_user(name).map(|task| task.to_string());
        wait_for_no_task(name, || self.find_live_user(name).or_else(find_user_with_mount)).await
    }

    /// Returns the id of a task that has not ended and may use a volume, or write within an absolute path.
    fn find_live_user(&self, name: &str) -> Option<String> {
        let tasks = self.tasks.lock();
        for (id, entry) in tasks.iter() {
            let may_use_volume = match &entry.assignment.borrow().task {
                Some(task) => match &task.container {
                    Ok(_) if name.starts_with('/') => task.writes_path(|path| path.starts_with(name)),
                    Ok(spec) => spec.volume_names().any(|used| used == name),
                    // A task whose spec is not valid is rejected, so it never mounts a volume.
                    Err(_) => false,
                },
                // The task is no longer assigned, so its spec is gone. It may use any volume.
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

/// Wraps a payload in the gRPC message that the agent's streams to a controller carry.
pub(crate) fn stream_data(data: Data) -> StreamData {
    StreamData { data: Some(data) }
}
