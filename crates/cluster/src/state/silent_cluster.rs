//! The gate between a cluster and the outside world.
//!
//! A restored cluster has the channels, schedules, DNS zones, repositories and storage systems of its
//! original, which still runs if the restore is a drill. So it is *silent* until an admin *activates* it: it
//! runs its services, but uses none of these.

use super::{Rejection, RejectionKind, State};
use crate::model::Service;

/// Command with which an admin activates a restored cluster.
pub const ACTIVATE_COMMAND: &str = "wharf restore --original-is-gone";

/// Returns why a silent cluster starts no task that can write to `storage`, which other machines share.
#[must_use]
pub fn describe_shared_writer(storage: &str) -> String {
    format!(
        "the original of this restored cluster may still write to {storage}, which is shared storage; if the \
         original is gone, run: {ACTIVATE_COMMAND}"
    )
}

impl State {
    /// Returns whether the cluster must not act on the outside world.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.cluster.as_ref().is_some_and(|info| info.is_silent)
    }

    /// Checks that the cluster may do what a request asks for. `action` completes "it does not".
    ///
    /// # Errors
    /// If the cluster is silent.
    pub fn check_active(&self, action: &str) -> Result<(), Rejection> {
        if !self.is_silent() {
            return Ok(());
        }
        let words = Vec::from_iter(ACTIVATE_COMMAND.split(' ').skip(1));
        Err(RejectionKind::SilentCluster.advise(self.level(), [words.as_slice()], |[command]| {
            format!(
                "this cluster was restored from a backup, so it does not {action} while its original may \
                 still run; if the original is gone, run: {command} (upgrade the client if it lacks that \
                 option)"
            )
        }))
    }

    /// Returns whether a silent cluster has open runs of a job from its backup. The original completes them.
    pub(crate) fn has_runs_of_original(&self, job: &Service) -> bool {
        let restored =
            self.cluster.as_ref().filter(|info| info.is_silent).and_then(|info| info.restores.last());
        restored.is_some_and(|at| job.executions.iter().any(|run| !run.has_ended() && run.started < *at))
    }
}
