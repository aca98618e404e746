//! Rollouts: replacement of a service's tasks after a change of its template, with the settings and the
//! state.

use super::{Node, Service, is_default};
use crate::{
    ids::{Millis, NodeId, TaskId, Timestamp},
    planted_bugs::{self, Bug},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// End of the reason of a failure that is not rolled back, because nothing before it has worked.
pub const NO_EARLIER_VERSION: &str = "there is no earlier version to return to";

/// Default of [`UpdateConfig::monitor`].
const DEFAULT_MONITOR: Millis = Millis::from_secs(5);

/// Settings for replacing tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateConfig {
    /// Number of slots that are updated at a time; 0 means all.
    pub parallelism: u32,
    /// Time between batches.
    pub delay: Millis,
    /// Reaction if too many new tasks fail.
    pub failure_action: FailureAction,
    /// Time after the start of a new task in which its failure counts against the update.
    pub monitor: Millis,
    /// Tolerated share of failed tasks, in millionths.
    pub max_failure_ppm: u32,
    /// Order of stopping the old task and starting the new one.
    pub order: Order,
    /// True if a user has explicitly set `monitor` to its default value. Any other value is known to be a
    /// user's choice. The difference matters for `batch_time`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub chose_default_monitor: bool,
    /// Time that a new task has to become healthy, if a user has chosen it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub start_deadline: Option<Millis>,
}

impl UpdateConfig {
    /// Sets the time that a user has chosen for `monitor`.
    pub fn choose_monitor(&mut self, monitor: Millis) {
        self.monitor = monitor;
        self.chose_default_monitor = monitor == DEFAULT_MONITOR;
    }

    /// Returns whether a user has chosen the time for `monitor`.
    #[must_use]
    pub fn has_chosen_monitor(&self) -> bool {
        self.chose_default_monitor || self.monitor != DEFAULT_MONITOR
    }

    /// Returns how long the new tasks of a batch have to run before the next batch starts. The default
    /// monitoring time does not delay it, so that updates are fast unless a user wants them to be careful.
    #[must_use]
    pub fn batch_time(&self) -> Millis {
        let waits_for_monitor = self.has_chosen_monitor() && !planted_bugs::is_active(Bug::MonitorIgnored);
        if waits_for_monitor { self.delay.max(self.monitor) } else { self.delay }
    }
}

impl Default for UpdateConfig {
    fn default() -> Self {
        UpdateConfig {
            parallelism: 1,
            delay: Millis::ZERO,
            failure_action: FailureAction::Pause,
            monitor: DEFAULT_MONITOR,
            max_failure_ppm: 0,
            order: Order::StopFirst,
            chose_default_monitor: false,
            start_deadline: None,
        }
    }
}

/// Reaction if too many new tasks of an update fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureAction {
    /// Pause the update until a user continues or undoes it.
    Pause,
    /// Continue the update.
    Continue,
    /// Roll back to the previous version.
    Rollback,
}

/// Order of stopping the old task and starting the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Stop the old task, then start the new one.
    StopFirst,
    /// Start the new task, then stop the old one.
    StartFirst,
}

/// Replacement of a service's tasks after a change of the template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// State of the rollout.
    pub state: RolloutState,
    /// Template version that is being replaced. In a rollback, this is the version that is undone.
    pub from: u64,
    /// Template version that the tasks get.
    pub to: u64,
    /// Start time.
    pub started: Timestamp,
    /// Time of the last change of `state`.
    pub since: Timestamp,
    /// Reason, for users.
    pub message: Arc<str>,
    /// True if the cluster has started this rollback, because an update failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_automatic: bool,
    /// Template versions that have run as canaries, and were not promoted. They include `to` until its
    /// promotion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canary_versions: Vec<u64>,
    /// Cause of a rollback, if it is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: Option<RollbackCause>,
    /// True if a user has accepted an automatic rollback, by applying the stack with the version to which the
    /// service has returned. (Only for rollbacks of feature levels 7 and 8; see `State::awaits_acceptance`.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_accepted: bool,
    /// Whether the last pause has come in place of a rollback, because no earlier version has worked. `None`
    /// before the first pause. It counts as false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lacks_earlier_version: Option<bool>,
}

/// Cause of a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RollbackCause {
    /// This task has failed on this node. The node is recorded because it keeps the task's log after the
    /// rollback has removed the task.
    Task(TaskId, NodeId),
    /// The service with this full name has failed in the same change.
    Service(Arc<str>),
}

impl Rollout {
    /// Returns the full name of the other service whose failure has caused this rollback.
    #[must_use]
    pub fn find_failed_service(&self) -> Option<&str> {
        match &self.cause {
            Some(RollbackCause::Service(name)) => Some(name),
            Some(RollbackCause::Task(..)) | None => None,
        }
    }

    /// Returns whether the cluster rolls back a failed update, or has done so. A rollback that a user
    /// requested is not automatic.
    #[must_use]
    pub fn is_automatic_rollback(&self) -> bool {
        // Below feature level 5, `is_automatic` is never set. A completed rollback was then automatic if it
        // has a message.
        self.is_automatic || (self.state == RolloutState::RolledBack && !self.message.is_empty())
    }
}

/// State of a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutState {
    /// Tasks are being replaced.
    Updating,
    /// Too many new tasks failed. The rollout waits for a user.
    Paused,
    /// Every task runs the new template.
    Completed,
    /// Too many new tasks failed. Tasks return to the previous template.
    RollingBack,
    /// Too many tasks failed during the rollback. The rollback waits for a user.
    RollbackPaused,
    /// Every task runs the previous template again.
    RolledBack,
}

impl RolloutState {
    /// Returns whether tasks are being replaced.
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, RolloutState::Updating | RolloutState::RollingBack)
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
    pub fn skips_run_on(&self, node: &Node) -> bool {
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
