//! Autoscaling: settings and records of services whose number of tasks follows their load.
//!
//! A service with a minimum of 0 *sleeps* while it is idle: it has no task until it is needed, for example by
//! a request to one of its HTTP routes.

use super::{Mode, ServiceSpec, is_default};
use crate::{
    error::InvalidValue,
    ids::{Millis, Timestamp},
};
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};
use wharf_units::{format_cpus, format_duration, format_exact_bytes};

/// Default, shortest and longest cooldown.
const DEFAULT_COOLDOWN: Millis = Millis::from_mins(5);
const MIN_COOLDOWN: Millis = Millis::from_secs(1);
const MAX_COOLDOWN: Millis = Millis::from_days(7);

/// Limits and targets for the number of tasks. A target is the load that one task should have; 0 means that
/// this kind of load is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScalePolicy {
    /// Smallest number of tasks. With 0, the service sleeps while it is idle.
    pub min: u32,
    /// Largest number of tasks.
    pub max: u32,
    /// Target in billionths of a CPU.
    pub nano_cpus: u64,
    /// Target in bytes.
    pub memory: u64,
    /// Target in thousandths of a request per second.
    pub milli_requests: u64,
    /// Time for which the load must be lower before tasks are removed.
    pub cooldown: Millis,
    /// True if a user has stopped the service. No load starts it then.
    #[serde(skip_serializing_if = "is_default")]
    pub suspended: bool,
}

impl Default for ScalePolicy {
    fn default() -> Self {
        ScalePolicy {
            min: 1,
            max: 1,
            nano_cpus: 0,
            memory: 0,
            milli_requests: 0,
            cooldown: DEFAULT_COOLDOWN,
            suspended: false,
        }
    }
}

impl ScalePolicy {
    /// Returns whether a target needs measurements of containers.
    #[must_use]
    pub fn measures_tasks(&self) -> bool {
        self.nano_cpus > 0 || self.memory > 0
    }

    /// Returns the nearest number of tasks that the limits allow.
    #[must_use]
    pub fn limit(&self, replicas: u32) -> u32 {
        replicas.max(self.min).min(self.max)
    }

    /// Checks the limits and targets.
    ///
    /// # Errors
    /// When they contradict each other, or a target is missing.
    pub fn check(&self) -> Result<(), InvalidValue> {
        let reason = if self.max < self.min.max(1) {
            format!("max must be at least {}", self.min.max(1))
        } else if self.max > self.min.max(1) && !self.measures_tasks() && self.milli_requests == 0 {
            "needs a target for one task: set cpus, memory or requests".to_owned()
        } else if !(MIN_COOLDOWN..=MAX_COOLDOWN).contains(&self.cooldown) {
            "cooldown must be between a second and a week".to_owned()
        } else {
            return Ok(());
        };
        Err(InvalidValue(reason))
    }

    /// Returns the keys and values that a Compose file has for these settings.
    #[must_use]
    pub fn list_settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![("min", self.min.to_string()), ("max", self.max.to_string())];
        if self.nano_cpus > 0 {
            settings.push(("cpus", format_cpus(self.nano_cpus)));
        }
        if self.memory > 0 {
            settings.push(("memory", format_exact_bytes(self.memory)));
        }
        if self.milli_requests > 0 {
            let requests = self.milli_requests as f64 / 1000.0;
            settings.push(("requests", requests.to_string()));
        }
        settings.push(("cooldown", format_duration(self.cooldown.to_duration())));
        settings
    }
}

impl ServiceSpec {
    /// Returns the settings by which the cluster changes the number of tasks now.
    #[must_use]
    pub fn active_scale(&self) -> Option<&ScalePolicy> {
        self.scale.as_deref().filter(|policy| !policy.suspended)
    }

    /// Returns whether the service stops while it is idle.
    #[must_use]
    pub fn can_sleep(&self) -> bool {
        self.active_scale().is_some_and(|policy| policy.min == 0)
    }

    /// Returns whether the service has no tasks until it is needed.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.can_sleep() && self.mode == Mode::Replicated { replicas: 0 }
    }

    /// Checks that the settings for scaling fit the rest of the service.
    ///
    /// # Errors
    /// When they are invalid, or the service cannot follow them.
    pub fn check_scale(&self) -> Result<(), InvalidValue> {
        let Some(policy) = &self.scale else { return Ok(()) };
        let container = &self.template.container;
        let reason = if !matches!(self.mode, Mode::Replicated { .. }) {
            "is only possible in the mode replicated"
        } else if !is_default(&container.shared_namespaces) {
            "is not possible for a service that uses the namespaces of another one"
        } else if policy.min == 0 && !container.ports.is_empty() {
            "a service with published ports cannot sleep, because only routes wake it: remove the ports, or set min to 1"
        } else {
            return policy.check();
        };
        Err(InvalidValue(reason.to_owned()))
    }
}

/// State of a service as a whole. `State::activity` returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The service is stopped or being removed, or a user has chosen no tasks. No request starts it.
    Stopped,
    /// The service is wanted, but has no task until something needs it.
    Asleep,
    /// The service can sleep and is needed, but none of its tasks runs yet.
    Waking,
    /// The service is to have its tasks. They may still be starting, fail, or have completed.
    Running,
}

impl Activity {
    /// Returns whether users expect the service to work.
    #[must_use]
    pub fn is_wanted(self) -> bool {
        self != Activity::Stopped
    }
}

/// Latest automatic changes of the number of a service's tasks, and the present obstacle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScalingHistory {
    /// Latest changes, oldest first.
    pub changes: Vec<ScalingChange>,
    /// Reason why the number does not follow the load now.
    pub obstacle: Option<ScalingObstacle>,
    /// Reason why a service that can sleep is awake, for users; otherwise empty.
    #[serde(skip_serializing_if = "is_default")]
    pub awake_reason: String,
    /// True if the service has fallen asleep after a task has run, and was not stopped since. It stands for
    /// the tasks that sleep has removed. No release can tell that, because sleep changes no spec.
    #[serde(skip_serializing_if = "is_default")]
    pub has_slept: bool,
}

/// Change of the number of tasks by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingChange {
    /// Time of the change.
    pub at: Timestamp,
    /// Number before it.
    pub from: u32,
    /// Number after it.
    pub to: u32,
    /// Reason, for users.
    pub reason: Arc<str>,
}

/// Reason why the number of tasks does not follow the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScalingObstacle {
    /// The load needs more tasks than the maximum.
    Maximum,
    /// A quota allows no further task.
    Quota,
    /// A node has not reported what its tasks use.
    UnmeasuredTasks,
    /// A node has not reported the requests of its proxy.
    UncountedRequests,
    /// The service's update waits for a user.
    PausedUpdate,
    /// Sleeping or the target for requests needs a route.
    NoRoute,
    /// A canary waits for its verdict.
    Canary,
}

impl fmt::Display for ScalingObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Maximum => "the load needs more tasks than the maximum",
            Self::Quota => "the load needs more tasks than a quota allows",
            Self::UnmeasuredTasks => "no task is removed, because measurements of tasks are missing",
            Self::UncountedRequests => "no task is removed, because a node does not report its requests",
            Self::PausedUpdate => "the number stays while the update is paused",
            Self::Canary => "no task is removed until the canary is promoted or rejected",
            Self::NoRoute => "no route leads to the service, so there are no requests to count or to wake it",
        })
    }
}

/// Returns the number of tasks of a replicated service, and 0 for other modes.
pub fn count_replicas(spec: &ServiceSpec) -> u32 {
    if let Mode::Replicated { replicas } = spec.mode { replicas } else { 0 }
}
