//! Tasks that orchestrators request.

use serde::{Deserialize, Serialize};
use wharf_model::{
    DesiredState, Slot,
    ids::{ServiceId, Timestamp},
};

/// New task that an orchestrator requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewTask {
    /// Service to which the task belongs.
    pub service: ServiceId,
    /// Slot to fill.
    pub slot: Slot,
    /// Template version. The task is not created if the service no longer has this version.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "template")]
    pub template_version: u64,
    /// Desired state: `Running`, or `Ready` if an orchestrator is to start the task later.
    pub desired: DesiredState,
    /// Earliest time at which an orchestrator may start a `Ready` task.
    pub hold_until: Option<Timestamp>,
}

/// Largest number of tasks that the leader puts into one command. A replica answers no peer while it applies
/// a command, and a leader whose followers are silent for an election timeout steps down. So a command must
/// be applied quickly.
pub const MAX_TASKS_PER_COMMAND: usize = 1000;
