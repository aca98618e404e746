//! The record of a service's last change, so that its empty slots and its dependents know which
//! version to use. At feature level 7, rollbacks are computed from it too. (Since feature level 7.)
//!
//! A *change* is one command, such as an `apply` or a new image, and can update several services of a stack.
//! These services record the same change number. If a second change comes before the first has completed, the
//! [`Baseline`] stays, and both numbers are kept.

use super::{Node, RolloutState, Service};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};

/// Last change of a service's template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeRecord {
    /// Numbers of the changes since the baseline, oldest first. The number of a change is the version that it
    /// gave the stack. Empty after a rollback.
    pub numbers: Vec<u64>,
    /// State of the service before these changes.
    pub baseline: Baseline,
    /// Set if a rollback has restored the earlier template of a job: the time of that rollback. The job does
    /// not run again for it.
    pub skipped_since: Option<Timestamp>,
    /// Consecutive changes that this service has completed, and that have led to the baseline, oldest first.
    /// Other services of these changes may still be updating, so a rollback of the stack can still undo them.
    /// Empty after a rollback.
    pub finished: Vec<FinishedChange>,
}

/// Change whose update a service has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedChange {
    /// Number of the change.
    pub number: u64,
    /// Template version that ran before the change.
    pub previous_version: u64,
}

impl ChangeRecord {
    /// Returns whether one command has changed both services.
    pub(crate) fn overlaps(&self, other: &ChangeRecord) -> bool {
        self.numbers.iter().any(|number| other.numbers.contains(number))
    }
}

/// Last settled state of a service, before its unfinished changes: absent, running a template version, or
/// having completed one, as a job does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Baseline {
    /// The last change was made below feature level 7.
    #[default]
    Unknown,
    /// The service did not exist.
    Absent,
    /// The service ran this template version.
    Running(u64),
    /// The tasks of this template version had completed.
    Completed(u64),
}

impl Baseline {
    /// Returns the template version to which a rollback leads.
    #[must_use]
    pub fn version(self) -> Option<u64> {
        match self {
            Baseline::Unknown | Baseline::Absent => None,
            Baseline::Running(version) | Baseline::Completed(version) => Some(version),
        }
    }
}

impl Service {
    /// Returns whether this is a job that a rollback has restored. It counts as completed, and does not run.
    #[must_use]
    pub fn skips_run(&self) -> bool {
        self.change.skipped_since.is_some()
    }

    /// Returns whether a global job skips its run on a node. It still runs on nodes that join after the
    /// rollback.
    pub(crate) fn skips_run_on(&self, node: &Node) -> bool {
        self.change.skipped_since.is_some_and(|since| node.joined <= since)
    }

    /// Returns whether the service has an update that has neither completed nor been rolled back.
    #[must_use]
    pub fn has_open_update(&self) -> bool {
        let state = self.rollout.as_ref().map(|rollout| rollout.state);
        matches!(state, Some(RolloutState::Updating | RolloutState::Paused))
    }

    /// Returns whether the tasks are being replaced by tasks of an earlier template.
    #[must_use]
    pub fn is_rolling_back(&self) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::RollingBack)
    }
}
