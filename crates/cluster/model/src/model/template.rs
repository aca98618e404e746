//! Template of a service's tasks: their container, resources, restart policy and placement rules.

use super::{container::ContainerSpec, is_default, placement::Placement};
use crate::ids::Millis;
use serde::{Deserialize, Serialize};

/// Settings of a service's tasks. A change creates new tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskTemplate {
    /// Settings of each task's container.
    pub container: ContainerSpec,
    /// Limits and reservations.
    pub resources: Resources,
    /// Restart policy.
    pub restart: RestartPolicy,
    /// Placement rules.
    pub placement: Placement,
    /// Counter that each restart of the service (`wharf rollout restart`) increments, so that the tasks are
    /// replaced without another change.
    pub restarted: u64,
    /// Counter that a client raises for new containers with only the files of their image. That counts as a
    /// restart too.
    #[serde(skip_serializing_if = "is_default")]
    pub recreated: u64,
}

impl TaskTemplate {
    /// Returns whether tasks of both templates run the same: the templates differ at most in their placement
    /// rules.
    #[must_use]
    pub fn runs_like(&self, other: &TaskTemplate) -> bool {
        self.restarted == other.restarted && self.has_same_settings(other)
    }

    /// Returns whether the templates differ at most in their placement rules and in the number of restarts.
    #[must_use]
    pub fn has_same_settings(&self, other: &TaskTemplate) -> bool {
        let TaskTemplate { container, resources, restart, placement: _, restarted: _, recreated: _ } = self;
        *resources == other.resources && *restart == other.restart && *container == other.container
    }

    /// Returns whether a task of `next` may continue with the own files of a task of this template.
    #[must_use]
    pub fn passes_files_to(&self, next: &TaskTemplate) -> bool {
        next.recreated <= self.recreated && self.has_same_settings(next)
    }

    /// Takes the counters of `other`, which no Compose file has.
    pub fn copy_counters(&mut self, other: &TaskTemplate) {
        self.restarted = other.restarted;
        self.recreated = other.recreated;
    }
}

/// Resource limits and reservations of one task; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Limits that the kernel enforces.
    pub limits: Reservation,
    /// Largest number of processes.
    pub pids_limit: u64,
    /// Amounts that the scheduler reserves for the task.
    pub reservations: Reservation,
}

/// Amounts of CPU and memory, reserved or as limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// CPUs, in billionths of a CPU.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
}

/// Restart policy of each [`super::Slot`] of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// Condition for a restart.
    pub condition: RestartCondition,
    /// Time between the end of a task and the start of the next one.
    pub delay: Millis,
    /// Largest number of restarts of a slot within `window`; `None` means unlimited.
    pub max_attempts: Option<u32>,
    /// Time over which restarts are counted; 0 counts all of them.
    pub window: Millis,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        RestartPolicy {
            condition: RestartCondition::Any,
            delay: Millis::from_secs(5),
            max_attempts: None,
            window: Millis::ZERO,
        }
    }
}

/// Condition for replacing a task that has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    /// Never replace the task.
    None,
    /// Replace the task if it failed.
    OnFailure,
    /// Always replace the task.
    #[default]
    Any,
}
