//! Standalone containers: settings and state of containers that are created through Docker's API. They exist
//! until they are removed, and can be started several times.

use super::{Blob, ContainerSpec, is_default, keywords::Keyword};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};

/// Settings of a standalone container that other containers do not have. Its node starts and stops its
/// program, and applies the restart policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifecycle {
    /// Restart policy.
    #[serde(skip_serializing_if = "is_default")]
    pub restart: ContainerRestart,
    /// Largest number of restarts in a row for [`ContainerRestart::OnFailure`]; 0 means unlimited.
    #[serde(skip_serializing_if = "is_default")]
    pub max_retries: u32,
    /// Settings for `docker inspect` (JSON). The cluster only stores them.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Blob,
    /// Part of these settings that lists of containers show (JSON).
    #[serde(skip_serializing_if = "is_default")]
    pub summary: Blob,
    /// Name by which the client has chosen the image. The spec may have only the image's id.
    #[serde(skip_serializing_if = "is_default")]
    pub image_name: String,
}

impl ContainerSpec {
    /// Returns the image with the repository and the tag by which its user knows it.
    pub fn get_image_name(&self) -> &str {
        let name = self.lifecycle.as_ref().map(|lifecycle| lifecycle.image_name.as_str());
        name.filter(|name| !name.is_empty()).unwrap_or(&self.image)
    }
}

/// Restart policy of a container, as in Docker. After a user has stopped the container, no policy restarts it
/// before the next start of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerRestart {
    /// Never restart.
    #[default]
    No,
    /// Restart after every exit, and when the node starts.
    Always,
    /// Restart after every exit, and when the node starts unless a user stopped the container.
    UnlessStopped,
    /// Restart after an exit with an error, also when the node starts.
    OnFailure,
}

/// State of a standalone container, as its node reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerState {
    /// Phase of the container's lifecycle.
    pub phase: ContainerPhase,
    /// Time of the last exit, by the agent's clock.
    #[serde(skip_serializing_if = "is_default")]
    pub finished: Option<Timestamp>,
    /// Number of restarts by the restart policy since the last start by a user.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// Result of the health check; `None` without one.
    #[serde(skip_serializing_if = "is_default")]
    pub health: Option<ContainerHealth>,
    /// Reason why the last start failed; empty if it succeeded.
    #[serde(skip_serializing_if = "is_default")]
    pub error: String,
}

/// Phase of a standalone container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerPhase {
    /// Never started.
    #[default]
    Created,
    /// The program runs.
    Running,
    /// The program has exited and will be restarted by the restart policy.
    Restarting,
    /// The program has exited. Only a user or the next start of the node can start it again.
    Exited,
}

impl ContainerPhase {
    /// Returns whether the program runs, or will run again without a request of a user.
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, ContainerPhase::Running | ContainerPhase::Restarting)
    }

    /// Returns the name in lowercase.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.keyword()
    }
}

/// Result of a container's health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerHealth {
    /// Not known yet.
    Starting,
    /// The last check succeeded.
    Healthy,
    /// Too many checks in a row failed.
    Unhealthy,
}
