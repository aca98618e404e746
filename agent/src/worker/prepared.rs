//! Record of what was prepared for a task. With it, a restarted agent can start and monitor the container.
//! The record lies beside the files that are mounted into the container, and like them is lost when the
//! machine restarts.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use wharf_files::{Durability, write_atomically};
use wharf_model::{
    HealthCheck, Hooks, PublishedPort,
    ids::{Millis, Timestamp},
};
use wharf_runtime::api::{CreateRequest, LogOptions};
use wharf_runtime::spec::ContainerSpec;

use crate::worker::FailureCause;
use crate::worker::slot_writer::SlotWriter;

/// Everything that is needed to start and monitor a task's container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PreparedContainer {
    /// Spec of the container.
    pub container: ContainerSpec,
    /// Name of the runtime; the node's default if absent.
    pub runtime: Option<String>,
    /// Settings for the container's log.
    pub log: LogOptions,
    /// Signal that asks the container to stop.
    pub stop_signal: i32,
    /// Grace period for the stop.
    pub stop_grace: Millis,
    /// Health check, if any.
    pub health: Option<HealthCheck>,
    /// Commands that run inside the container after its start and before its stop.
    #[serde(default)]
    pub hooks: Hooks,
    /// Published ports.
    pub ports: Vec<PublishedPort>,
    /// Addresses in the cluster's networks, by the networks' numbers (VNI).
    #[serde(default)]
    pub addresses: BTreeMap<u32, Ipv4Addr>,
    /// Slot of the task, if it writes to volumes that outlive it. Only one task of a slot may write at a
    /// time.
    #[serde(default)]
    pub writer: Option<SlotWriter>,
    /// Digest of the image's manifest; empty if an earlier version of the agent prepared the task.
    #[serde(default)]
    pub image_digest: String,
    /// Digest of the image's configuration; empty if an earlier version of the agent prepared the task.
    #[serde(default)]
    pub image_id: String,
    /// Reason why the agent stops the container by itself, for example because it is unhealthy.
    #[serde(default)]
    pub failure: Option<String>,
    /// Cause of `failure`.
    #[serde(default, skip_serializing_if = "FailureCause::is_unknown")]
    pub failure_cause: FailureCause,
    /// Lowest TCP port that the image exposes.
    #[serde(default)]
    pub exposed_port: Option<u16>,
}

/// Progress of a container's `pre_stop` hooks. They run within its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StopHooks {
    /// Start of the first hook.
    pub(super) started: Timestamp,
    /// Number of hooks that have run.
    pub(super) finished: usize,
}

impl StopHooks {
    const FILE_NAME: &str = "pre_stop.json";

    /// Reads the progress that an earlier agent process has recorded in a task's directory.
    pub(super) fn load(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join(Self::FILE_NAME)).ok()?).ok()
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        write_atomically(
            &directory.join(Self::FILE_NAME),
            &serde_json::to_vec(self)?,
            0o600,
            Durability::None,
        )
    }
}

const FILE_NAME: &str = "prepared.json";
/// Former mark that all `post_start` hooks have run. It is only read, for containers that have outlived
/// upgrades.
const POST_START_DONE: &str = "post_start.done";
/// File with the number of `post_start` hooks that have run.
const POST_START_COUNT: &str = "post_start.count";

impl PreparedContainer {
    /// Reads the record in a task's directory. Returns `None` if there is none that this version can read.
    pub(super) fn load(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join(FILE_NAME)).ok()?).ok()
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        write_atomically(&directory.join(FILE_NAME), &serde_json::to_vec(self)?, 0o600, Durability::None)
    }

    /// Removes the record in a task's directory, so that the task counts as not prepared.
    pub(super) fn discard(directory: &Path) -> io::Result<()> {
        wharf_files::if_exists(fs::remove_file(directory.join(FILE_NAME))).map(drop)
    }

    /// Returns how many `post_start` hooks have run. They run in order.
    pub(super) fn finished_post_start_hooks(&self, directory: &Path) -> usize {
        let count = self.hooks.post_start.len();
        if count == 0 || directory.join(POST_START_DONE).exists() {
            return count;
        }
        let text = fs::read_to_string(directory.join(POST_START_COUNT));
        text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// Records how many `post_start` hooks have run.
    pub(super) fn record_post_start_hooks(directory: &Path, count: usize) -> io::Result<()> {
        write_atomically(
            &directory.join(POST_START_COUNT),
            count.to_string().as_bytes(),
            0o600,
            Durability::None,
        )
    }

    pub(super) fn create_request(&self) -> CreateRequest {
        CreateRequest { spec: self.container.clone(), runtime: self.runtime.clone(), log: self.log.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn the_containers_of_levels_8_and_9_keep_their_writers() {
        for node in [8, 9].map(StoredNode::unpack) {
            let containers = node.read_json::<PreparedContainer>(&format!("run/tasks/*/{FILE_NAME}"));
            let mut writers = containers.iter().filter_map(|container| container.writer.as_ref());
            assert!(writers.any(|writer| writer.name == "shop/db.1"));
        }
    }
}
