//! Canaries: the first tasks of an update, which get a share of the requests while the old version still
//! runs. If they work, the update is *promoted*, and replaces the remaining tasks.

use super::{Mode, NetworkMode, PortMode, RolloutState, Service, ServiceSpec, Task};
use crate::error::InvalidValue;
use crate::ids::Millis;
use serde::{Deserialize, Serialize};

/// Settings of a service's canaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    /// Percentage of the requests that the new version gets.
    pub share: u32,
    /// True if all tasks of the new version start at once, and not only their share.
    pub blue_green: bool,
    /// Shortest time for which the canary runs.
    pub duration: Millis,
    /// Smallest number of requests that it has to answer.
    pub min_requests: u32,
    /// False if only a user promotes it.
    pub auto_promote: bool,
}

impl Default for Canary {
    fn default() -> Self {
        Canary {
            share: 10,
            blue_green: false,
            duration: Millis::from_mins(1),
            min_requests: 50,
            auto_promote: true,
        }
    }
}

impl Canary {
    /// Largest share. The old version needs enough requests for the comparison.
    pub const MAX_SHARE: u32 = 50;

    /// Checks that a service can have these settings.
    ///
    /// # Errors
    /// If the share cannot be kept, or both versions cannot run at the same time.
    pub fn check(&self, spec: &ServiceSpec) -> Result<(), InvalidValue> {
        let container = &spec.template.container;
        // Clients reach such a container directly, so no load balancer can divide the requests between the
        // versions.
        let is_reached_directly = container.network_mode == NetworkMode::Host
            || container.ports.iter().any(|port| port.mode == PortMode::Host)
            || container.shared_namespaces.network.is_some()
            || container.networks.values().any(|network| network.address.is_some());
        let reason = if self.share > Canary::MAX_SHARE {
            "the share must be at most 50%"
        } else if !matches!(spec.mode, Mode::Replicated { .. }) {
            "is only possible with mode: replicated"
        } else if is_reached_directly {
            "the cluster cannot divide the requests of a service with a fixed address, a port of its node, or the network of \
             its node or of another service; use a route, or a port on every node"
        } else if self.blue_green && container.writes_data() {
            "blue_green would give each slot two writers of its volumes; mount them with read_only, or use only a share"
        } else {
            return Ok(());
        };
        Err(InvalidValue(reason.to_owned()))
    }

    /// Returns the number of canaries for a service with this number of replicas: their share, rounded up,
    /// and at least one. A canary that writes data cannot run beside the old task of its slot, and replaces
    /// it. One old task has to remain, so the result is then at most `replicas - 1`.
    #[must_use]
    pub fn count_tasks(&self, replicas: u32, writes_data: bool) -> u32 {
        let percent = if self.blue_green { 100 } else { self.share };
        let tasks =
            u32::try_from((u64::from(replicas) * u64::from(percent)).div_ceil(100)).unwrap_or(replicas);
        let max_tasks = if writes_data { replicas.saturating_sub(1) } else { replicas };
        tasks.max(1).min(max_tasks)
    }
}

/// Result of judging a canary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CanaryVerdict {
    /// There is no result yet.
    Open,
    /// The update continues.
    Passed,
    /// The service returns to its previous version.
    Failed,
    /// The canary has failed, but the user who deployed the service lacks the right to return to the previous
    /// version. The update pauses.
    Stuck,
    /// The canary has failed, and no earlier version has worked. The update pauses.
    NoEarlierVersion,
}

impl Service {
    /// Returns whether the service's update has yet to be promoted.
    #[must_use]
    pub fn runs_canary(&self) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| {
            matches!(rollout.state, RolloutState::Updating | RolloutState::Paused)
                && rollout.canary_versions.contains(&rollout.to)
        })
    }

    /// Returns whether a task has a version that was not promoted. It does not get the requests of an
    /// ordinary task.
    #[must_use]
    pub fn is_canary(&self, task: &Task) -> bool {
        self.is_canary_version(task.template_version)
    }

    /// Returns whether the tasks of a template version are canaries.
    pub fn is_canary_version(&self, version: u64) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| rollout.canary_versions.contains(&version))
    }

    /// Returns the percentage of the requests for the canaries with the version of `task`. Canaries of a
    /// failed or replaced update get no requests.
    #[must_use]
    pub fn find_canary_share(&self, task: &Task) -> u32 {
        let is_current = self.runs_canary()
            && !self.is_paused()
            && self.has_equivalent_templates(task.template_version, self.template_version);
        match self.spec.canary {
            Some(canary) if is_current => canary.share,
            _ => 0,
        }
    }

    /// Returns the template version for the first task of a slot: the previous version while a canary runs,
    /// and otherwise the current one.
    pub fn find_proven_version(&self) -> u64 {
        match &self.rollout {
            Some(rollout) if self.runs_canary() => rollout.from,
            _ => self.template_version,
        }
    }
}
