//! What a rebalancing needs to know from a node, and the state does not contain: the memory that is really in
//! use, and which tasks have a volume that only their image declares (`VOLUME`), whose data a restart would
//! lose.

use crate::{ids::TaskId, model::Task};
use std::{collections::BTreeMap, sync::Arc};

/// Number of tasks whose memory a node reports.
pub const MAX_MEASURED_TASKS: usize = 16;

/// A node is short of memory above this share, in percent.
const SHORT_PERCENT: u64 = 90;
/// Tasks leave such a node until it is down to this share.
const RELIEVED_PERCENT: u64 = 85;
/// No move fills a node beyond this share. The distance to the others keeps tasks from moving back and forth.
const FULL_PERCENT: u64 = 80;

/// Latest report of a node. Memory is in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// All memory.
    pub size: u64,
    /// Memory of all programs, without caches.
    pub used: u64,
    /// The tasks that use the most.
    pub tasks: BTreeMap<TaskId, u64>,
    /// Running tasks, each with true if it has a volume that is deleted with it.
    pub own_volumes: Arc<BTreeMap<TaskId, bool>>,
}

impl NodeReport {
    /// Returns whether the node needs help.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.used > self.share(SHORT_PERCENT)
    }

    /// Returns the bytes that have to leave a node that is short of memory.
    pub(super) fn excess(&self) -> u64 {
        self.used.saturating_sub(self.share(RELIEVED_PERCENT))
    }

    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.used.saturating_add(bytes) <= self.share(FULL_PERCENT)
    }

    /// Returns whether it is worth a restart to free these bytes.
    pub(super) fn is_noticeable(&self, bytes: u64) -> bool {
        bytes >= self.share(1).max(1)
    }

    /// Returns the most that a task can use according to the report; `None` if it has not been measured yet.
    pub(super) fn estimate(&self, task: TaskId) -> Option<u64> {
        match self.tasks.get(&task) {
            Some(bytes) => Some(*bytes),
            // A full report has the largest tasks, so any other task uses no more than the smallest of them.
            None if self.tasks.len() >= MAX_MEASURED_TASKS => self.tasks.values().copied().min(),
            None => None,
        }
    }

    fn share(&self, percent: u64) -> u64 {
        self.size.saturating_mul(percent) / 100
    }
}

pub(super) const UNREPORTED: &str = "its node has not reported yet whether it has data there";

/// Returns a reason unless the report of a task's node shows that the task's end deletes no volume.
pub(super) fn find_volume_obstacle(report: Option<&NodeReport>, task: &Task) -> Option<&'static str> {
    match report.and_then(|report| report.own_volumes.get(&task.id)) {
        Some(false) => None,
        Some(true) => Some("its image declares a volume, which only moves with --live"),
        None => Some(UNREPORTED),
    }
}
