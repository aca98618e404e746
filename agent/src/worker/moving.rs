//! Live migration: moves running containers between nodes with their memory, by means of CRIU. Also keeps
//! checkpoints of standalone containers.
//!
//! * `job`: takes the steps that the leader requests; `parts`: the files that it copies
//! * `pages`, `page_stream`: omit unchanged memory; `warm_memory`: shortens the pauses
//! * `departure`: holds and saves a container on its old node; `arrival`: restores and releases it on its new
//!   node
//! * `checkpoints`: `docker checkpoint`
//!
//! ```text
//!                                                                move committed   move abandoned
//! old node   running --> held (paused) --> saved ..............  killed           running
//!                                            | checkpoint
//!                                            v
//! new node   prepared -------------------> restored (stopped) .  running          killed
//! ```
//!
//! Both nodes learn the outcome only from their assignment, never from a timeout. So at most one copy runs.
//! `TaskMove` in `agent.proto` has the exact rule.

mod arrival;
mod checkpoints;
mod departure;
mod job;
mod page_stream;
mod pages;
mod parts;
mod warm_memory;

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use wharf_files::{Durability, write_atomically};
use wharf_model::ids::TaskId;
use wharf_runtime::checkpoint::Checkpoints;

use super::Worker;
use crate::network::moving::{MovingNetwork, ServiceConnection};
use crate::tasks::lifecycle::ContainerRecord;

/// Directory in the agent's data with the checkpoints of moves, by task.
const MOVES_DIR: &str = "moves";
/// File of a move's checkpoint with its [`SavedTask`].
const SAVED_TASK: &str = "task.json";
/// File with the digest of the image's configuration. It is among the *requirements*: the files with which
/// the new node checks in advance that it can restore the container.
const IMAGE_ID: &str = "image.json";
/// Exit code that is announced to those who wait for a container (`TaskEntry::exits`) when it is killed
/// because it runs on another node. No program has this exit code.
pub(crate) const MOVED_AWAY: i32 = -1;
/// Longest wait for the clean-up after an earlier move of the same task.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Facts about a moved container that only its old node has.
#[derive(Serialize, Deserialize)]
struct SavedTask {
    started_at: SystemTime,
    /// State of a standalone container; `None` for other tasks.
    record: Option<ContainerRecord>,
    /// All addresses of the container, including addresses that it does not keep.
    addresses: BTreeSet<IpAddr>,
    /// Connections to virtual IPs, whose conntrack entries move with the container.
    connections: Vec<ServiceConnection>,
}

/// Exclusive right to save or restore a task, until it is dropped.
struct MoveClaim {
    worker: Arc<Worker>,
    task: TaskId,
}

impl Drop for MoveClaim {
    fn drop(&mut self) {
        self.worker.moving_tasks.lock().remove(&self.task);
        self.worker.task_changed.notify_waiters();
    }
}

impl Worker {
    fn try_claim_for_move(self: &Arc<Self>, task: TaskId) -> Option<MoveClaim> {
        let is_free = self.moving_tasks.lock().insert(task);
        is_free.then(|| MoveClaim { worker: self.clone(), task })
    }

    /// Waits up to `CLEANUP_TIMEOUT` for the claim on a task.
    async fn claim_for_move(self: &Arc<Self>, task: TaskId) -> Result<MoveClaim> {
        let claimed =
            tokio::time::timeout(CLEANUP_TIMEOUT, self.wait_until(|| self.try_claim_for_move(task))).await;
        claimed.map_err(|_| anyhow!("another move or checkpoint of the task has not ended; try again later"))
    }

    /// Returns the runtime's interface to CRIU, or the reason why this node has none.
    pub(super) fn checkpoints(&self) -> Result<&dyn Checkpoints> {
        if self.components.node_config.user_namespace.is_some() {
            bail!("an agent with --userns-remap cannot save or restore the memory of containers");
        }
        self.components.runtime.checkpoints().context("its runtime has no checkpoints")
    }

    fn moving_network(&self) -> Result<&dyn MovingNetwork> {
        self.components.network.moving().context("its network does not support moves")
    }

    fn moves_dir(&self) -> PathBuf {
        self.components.node_config.data_dir.join(MOVES_DIR)
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let read = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    read.with_context(|| format!("cannot read {}", path.display()))
}

/// Writes a file without a sync, because no container survives a power failure.
fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(value)?;
    write_atomically(path, &bytes, 0o600, Durability::None)
        .with_context(|| format!("cannot write {}", path.display()))
}
