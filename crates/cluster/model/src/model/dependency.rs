//! Start order of services: what a service waits for before it starts (`depends_on`).

use serde::{Deserialize, Serialize};

/// Another service of the stack that a service waits for before its first tasks start, and before an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// Condition that must hold.
    pub condition: Condition,
    /// True if the service also waits when the other service is missing or has failed permanently.
    pub required: bool,
    /// True if an update of the other service restarts this one.
    pub restart: bool,
}

/// Condition of a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// A task of the service has started.
    Started,
    /// A task of the service runs, and is healthy if it has a health check.
    Healthy,
    /// The tasks of the service have ended with exit code 0.
    Completed,
}
