//! Stops: a person has stopped a service, which keeps its spec, its slots and its files until it is started.

use super::is_default;
use crate::ids::{Millis, Timestamp};
use serde::{Deserialize, Serialize};

/// Mark of a service that a person has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Time of the request.
    pub since: Timestamp,
    /// Time that its tasks get to end, instead of their grace period.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Millis>,
}

/// Request to stop or to start services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Switch {
    /// Ends their tasks.
    Stop {
        /// Time that the tasks get to end, instead of their grace period.
        timeout: Option<Millis>,
    },
    /// Gives them tasks again, and also the stopped services that they depend on.
    Start,
}
