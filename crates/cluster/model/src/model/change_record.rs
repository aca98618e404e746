//! Stored forms of older feature levels. Snapshots contain them, and old logs are replayed with them, so they
//! must not change.
//!
//! At levels 7 and 8, each service records its last change. A *change* is one command, such as an `apply` or
//! a new image, and can update several services of a stack. These services record the same change number. If
//! a second change comes before the first has completed, the [`Baseline`] stays, and both numbers are kept.

#![expect(clippy::disallowed_fields, reason = "defines the fields")]

use super::{Baseline, Release};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};

/// Last change of a service's template. From feature level 9 on, only `skipped_since` is used.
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
    pub fn overlaps(&self, other: &ChangeRecord) -> bool {
        self.numbers.iter().any(|number| other.numbers.contains(number))
    }
}

/// Returns whether a user has accepted a rollback of feature level 8, which only got a reason for that.
pub(super) fn is_accepted(rollback: &Release) -> bool {
    !rollback.reason.is_empty()
}
