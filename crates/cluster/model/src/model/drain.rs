//! Paced drains, and the settings of a service that limit its planned changes.

use super::{Node, RolloutState, Service, UpdateConfig, is_default, task::UNHEALTHY_START_TIMEOUT};
use crate::ids::{Millis, ServiceId, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time that the stop of a task takes besides its grace period: other nodes withdraw it, its connections end,
/// and its agent reports the end.
pub const STOP_OVERHEAD: Duration = Duration::from_secs(3);

/// Drain that has begun to move the replicas of a node within the budgets of their services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// Start time.
    pub since: Timestamp,
    /// Services that had tasks on the node then. Their successors are awaited even when the node is empty.
    pub services: Vec<ServiceId>,
    /// True if a user has since asked that the rest goes at once.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_hurried: bool,
}

impl Node {
    /// Returns whether the node is drained, and gives up its replicas within the budgets of their services. A
    /// machine that shuts down has no time for that.
    #[must_use]
    pub fn is_paced(&self) -> bool {
        self.drain.as_ref().is_some_and(|drain| !drain.is_hurried) && !self.description.shutting_down
    }
}

impl Service {
    /// Returns the settings for planned changes. Those for rollbacks apply only until a rollback has ended.
    pub fn planned_config(&self) -> &UpdateConfig {
        let has_rolled_back =
            self.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::RolledBack);
        if has_rolled_back { &self.spec.update } else { self.active_update_config() }
    }

    /// Returns how many serving replicas planned changes may take at a time.
    #[must_use]
    pub fn parallelism(&self) -> usize {
        match self.planned_config().parallelism {
            0 => usize::MAX,
            slots => slots as usize,
        }
    }

    /// Returns how long a drain waits for a successor, from its creation.
    #[must_use]
    pub fn start_deadline(&self) -> Millis {
        let chosen = self.planned_config().start_deadline.or(self.spec.update.start_deadline);
        chosen.unwrap_or_else(|| UNHEALTHY_START_TIMEOUT.into())
    }
}
