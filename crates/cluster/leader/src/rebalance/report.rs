//! Facts about a node that a rebalancing needs and that are not in the replicated state:
//!
//! * the memory that is really in use
//! * which tasks have a volume that only their image declares (`VOLUME`). Unless it is a named volume yet,
//!   its data stays on the node, so a move by restart would lose it.

use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{MAX_MEASURED_TASKS, Task, ids::TaskId};

/// A node is short of memory if it uses more than this percentage of its memory.
const SHORT_PERCENT: u64 = 90;
/// Tasks leave a node that is short of memory until its use has fallen to this percentage.
const RELIEVED_PERCENT: u64 = 85;
/// No move fills a node beyond this percentage. It is below the other two limits, so that tasks do not move
/// back and forth.
const FULL_PERCENT: u64 = 80;

/// Latest report of a node. Memory is in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Total memory of the node.
    pub size: u64,
    /// Memory that all processes use, without caches.
    pub used: u64,
    /// Memory of the tasks that use the most, at most `MAX_MEASURED_TASKS` of them.
    pub tasks: BTreeMap<TaskId, u64>,
    /// Running tasks, each with true if it has a volume that is deleted with it.
    pub own_volumes: Arc<BTreeMap<TaskId, bool>>,
}

impl NodeReport {
    /// Returns whether the node is short of memory.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.used > self.share(SHORT_PERCENT)
    }

    /// Returns the bytes that have to leave a node that is short of memory.
    pub(super) fn excess(&self) -> u64 {
        self.used.saturating_sub(self.share(RELIEVED_PERCENT))
    }

    /// Returns whether a task that uses `bytes` may move to this node.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.used.saturating_add(bytes) <= self.share(FULL_PERCENT)
    }

    /// Returns whether it is worth a restart to free these bytes: they are at least 1 % of the node's memory.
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

    /// Returns `percent` % of the node's memory, in bytes.
    fn share(&self, percent: u64) -> u64 {
        self.size.saturating_mul(percent) / 100
    }
}

/// Reason why tasks of a service cannot move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A task is missing in `own_volumes`. Its node's next report ends that.
    Unreported,
    /// Any other reason, in words for users.
    Other(&'static str),
}

impl Obstacle {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Obstacle::Unreported => "its node has not reported yet whether it has data there",
            Obstacle::Other(reason) => reason,
        }
    }
}

/// Returns why a task must not be moved by a restart, or `None` if its node has reported that the task's end
/// deletes no volume.
pub(super) fn find_volume_obstacle(report: Option<&NodeReport>, task: &Task) -> Option<Obstacle> {
    match report.and_then(|report| report.own_volumes.get(&task.id)) {
        Some(false) => None,
        Some(true) => Some(Obstacle::Other("its image declares a volume, which only moves with --live")),
        None => Some(Obstacle::Unreported),
    }
}
