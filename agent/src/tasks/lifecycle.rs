//! Standalone containers: they exist until they are removed, and their program can be started several times.
//! This module holds what the agent stores about them, and decides when a program starts again. The functions
//! are pure.
//!
//! ```text
//! Created --start--> Running --exit, and the policy or a user restarts it--> Restarting
//!                    |  ^  ^                                                    |
//!         other exit |  |  +------------------- after the backoff --------------+
//!                    v  | start
//!                   Exited
//! ```
//!
//! After a reboot, [`ContainerRecord::record_node_start`] chooses between `Restarting` and `Exited`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use wharf_model::{
    ContainerPhase, ContainerRestart, ContainerSpec, ContainerState, KernelSettings, Lifecycle, Resources,
    ids::Timestamp,
};
use wharf_proto::{
    Invalid,
    convert::{convert_extra_hosts, parse_mac_address},
    v1,
};

use crate::tasks::task::TaskAssignment;

/// Delay before the first restart. As in Docker, each further restart doubles it.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Longest delay before a restart.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Run time after which the backoff begins again with `FIRST_DELAY`.
const STABLE_TIME: Duration = Duration::from_secs(10);

/// Record of a standalone container. It is stored with the status of the task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRecord {
    /// State that is reported to the controllers.
    pub state: ContainerState,
    /// Time of the last start. Before the first start, the time of the creation.
    pub started: Timestamp,
    /// Set if a user has stopped the program since its last start.
    pub is_stopped_by_user: bool,
    /// Delay before the last restart by the restart policy; 0 if there was none since the last start by a
    /// user.
    pub restart_delay: Duration,
    /// Settings that a user changed after the creation.
    pub changes: SettingsChange,
}

/// Changed settings of a container. Where a setting is absent, the task's spec applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsChange {
    /// Limits and reservations of resources.
    pub resources: Option<Resources>,
    /// Other kernel limits.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "bounds")]
    pub kernel_settings: Option<KernelSettings>,
    /// Restart policy, and the settings that `docker inspect` shows.
    pub lifecycle: Option<Lifecycle>,
    /// Additional host names, including the names of linked containers.
    pub extra_hosts: Option<Vec<(String, String)>>,
    /// Hardware address from the next start on; empty for the default.
    pub mac_address: Option<String>,
}

/// Restart policy of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContainerRestartPolicy {
    /// Condition for a restart.
    pub mode: ContainerRestart,
    /// Largest number of restarts in a row for [`ContainerRestart::OnFailure`]; 0 means unlimited.
    pub max_retries: u32,
}

impl From<&Lifecycle> for ContainerRestartPolicy {
    fn from(lifecycle: &Lifecycle) -> Self {
        ContainerRestartPolicy { mode: lifecycle.restart, max_retries: lifecycle.max_retries }
    }
}

impl ContainerRestartPolicy {
    /// Returns whether the program starts again by itself after an exit with this code.
    fn restarts_after_exit(&self, record: &ContainerRecord, code: i32) -> bool {
        !record.is_stopped_by_user
            && match self.mode {
                ContainerRestart::No => false,
                ContainerRestart::Always | ContainerRestart::UnlessStopped => true,
                ContainerRestart::OnFailure => code != 0 && self.is_retry_left(record),
            }
    }

    fn is_retry_left(&self, record: &ContainerRecord) -> bool {
        self.max_retries == 0 || record.state.restarts < self.max_retries
    }

    /// Returns whether the program starts by itself after a restart of the machine. A container that was only
    /// created and never started does not. `code` is the code of the program's last exit.
    #[must_use]
    pub fn starts_with_node(&self, record: &ContainerRecord, code: i32) -> bool {
        record.state.phase != ContainerPhase::Created
            && match self.mode {
                ContainerRestart::No => false,
                ContainerRestart::Always => true,
                ContainerRestart::UnlessStopped => !record.is_stopped_by_user,
                ContainerRestart::OnFailure => {
                    !record.is_stopped_by_user && code != 0 && self.is_retry_left(record)
                }
            }
    }
}

impl ContainerRecord {
    /// Creates the record of a new container. `at` is the time of its creation.
    #[must_use]
    pub fn new(at: Timestamp) -> Self {
        ContainerRecord { started: at, ..ContainerRecord::default() }
    }

    /// Records an exit, and whether the restart policy starts the program again. `ran_for` is the time
    /// between start and exit.
    pub fn record_exit(
        &mut self,
        policy: ContainerRestartPolicy,
        code: i32,
        finished: Timestamp,
        ran_for: Duration,
    ) {
        self.state.finished = Some(finished);
        self.state.health = None;
        if policy.restarts_after_exit(self, code) {
            let resets_backoff = self.restart_delay.is_zero() || ran_for >= STABLE_TIME;
            self.restart_delay =
                if resets_backoff { FIRST_DELAY } else { (self.restart_delay * 2).min(MAX_DELAY) };
            self.state.phase = ContainerPhase::Restarting;
            self.state.restarts += 1;
        } else {
            self.state.phase = ContainerPhase::Exited;
        }
    }

    /// Records that a user restarts the program, after its exit.
    pub fn request_restart(&mut self) {
        self.reset_restarts();
        self.state.phase = ContainerPhase::Restarting;
    }

    /// Decides whether the program starts with the node, after the machine was restarted. `code` is the code
    /// of its last exit.
    pub fn record_node_start(&mut self, policy: ContainerRestartPolicy, code: i32) {
        let starts = policy.starts_with_node(self, code);
        self.state.health = None;
        self.state.restarts = 0;
        self.restart_delay = Duration::ZERO;
        self.state.phase = if starts { ContainerPhase::Restarting } else { ContainerPhase::Exited };
    }

    /// Records that a user has requested a start. The restart policy begins anew.
    pub fn reset_restarts(&mut self) {
        self.state.restarts = 0;
        self.restart_delay = Duration::ZERO;
        self.is_stopped_by_user = false;
    }

    /// Returns the restart policy of a task with this record.
    #[must_use]
    pub fn restart_policy(&self, task: &TaskAssignment) -> ContainerRestartPolicy {
        let lifecycle = self.changes.lifecycle.as_ref().or(task.lifecycle());
        lifecycle.map(ContainerRestartPolicy::from).unwrap_or_default()
    }
}

impl SettingsChange {
    /// Adds later changes.
    pub fn merge(&mut self, later: SettingsChange) {
        self.resources = later.resources.or(self.resources);
        self.kernel_settings = later.kernel_settings.or(self.kernel_settings.take());
        self.lifecycle = later.lifecycle.or(self.lifecycle.take());
        self.extra_hosts = later.extra_hosts.or(self.extra_hosts.take());
        self.mac_address = later.mac_address.or(self.mac_address.take());
    }

    /// Returns the task with the changed settings. `lifecycle` is not applied:
    /// [`ContainerRecord::restart_policy`] reads it from the change.
    #[must_use]
    pub fn apply(&self, task: &TaskAssignment) -> TaskAssignment {
        let mut changed = task.clone();
        if let Some(resources) = self.resources {
            changed.resources = resources;
        }
        if let Ok(ContainerSpec { kernel_settings, extra_hosts, mac_address, .. }) = &mut changed.container {
            if let Some(settings) = &self.kernel_settings {
                kernel_settings.clone_from(settings);
            }
            if let Some(hosts) = &self.extra_hosts {
                extra_hosts.clone_from(hosts);
            }
            if let Some(address) = &self.mac_address {
                *mac_address = Some(address.clone()).filter(|address| !address.is_empty());
            }
        }
        changed
    }
}

impl TryFrom<v1::UpdateContainer> for SettingsChange {
    type Error = Invalid;

    fn try_from(message: v1::UpdateContainer) -> Result<Self, Invalid> {
        Ok(SettingsChange {
            resources: message.resources.map(Resources::from),
            kernel_settings: message.kernel_settings.map(KernelSettings::try_from).transpose()?,
            lifecycle: message.lifecycle.map(Lifecycle::try_from).transpose()?,
            extra_hosts: message.extra_hosts.map(|hosts| convert_extra_hosts(hosts.entries)).transpose()?,
            mac_address: match message.mac_address {
                Some(address) if !address.is_empty() => Some(parse_mac_address(&address)?),
                // The address is unchanged (`None`), or reset to the default (empty).
                address => address,
            },
        })
    }
}

impl From<&SettingsChange> for v1::UpdateContainer {
    fn from(changes: &SettingsChange) -> Self {
        v1::UpdateContainer {
            resources: changes.resources.as_ref().map(v1::Resources::from),
            kernel_settings: changes.kernel_settings.as_ref().map(v1::KernelSettings::from),
            lifecycle: changes.lifecycle.as_ref().map(v1::Lifecycle::from),
            extra_hosts: changes.extra_hosts.as_ref().map(|hosts| v1::HostEntries {
                entries: hosts
                    .iter()
                    .map(|(name, address)| v1::HostEntry { name: name.clone(), address: address.clone() })
                    .collect(),
            }),
            mac_address: changes.mac_address.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(5);

    fn policy(mode: ContainerRestart) -> ContainerRestartPolicy {
        ContainerRestartPolicy { mode, max_retries: 0 }
    }

    fn running() -> ContainerRecord {
        let mut record = ContainerRecord::new(Timestamp(1));
        record.state.phase = ContainerPhase::Running;
        record
    }

    #[test]
    fn the_restart_policy_decides_after_an_exit_and_when_the_node_starts() {
        use ContainerRestart::{Always, No, OnFailure, UnlessStopped};
        // Policy, exit code, stopped by a user, restarts after the exit, starts with the node.
        let cases = [
            (No, 1, false, false, false),
            (Always, 0, false, true, true),
            (Always, 137, true, false, true),
            (UnlessStopped, 0, false, true, true),
            (UnlessStopped, 137, true, false, false),
            (OnFailure, 0, false, false, false),
            (OnFailure, 1, false, true, true),
            (OnFailure, 137, true, false, false),
        ];
        for (mode, code, is_stopped_by_user, restarts, starts) in cases {
            let mut record = ContainerRecord { is_stopped_by_user, ..running() };
            record.record_exit(policy(mode), code, Timestamp(2), SHORT);
            let expected = if restarts { ContainerPhase::Restarting } else { ContainerPhase::Exited };
            assert_eq!(record.state.phase, expected, "{mode:?}, {code}, {is_stopped_by_user}");
            record.record_node_start(policy(mode), code);
            let expected = if starts { ContainerPhase::Restarting } else { ContainerPhase::Exited };
            assert_eq!(record.state.phase, expected, "{mode:?}, {code}, {is_stopped_by_user}");
        }
        assert!(
            !policy(Always).starts_with_node(&ContainerRecord::new(Timestamp(1)), 0),
            "it was never started"
        );
    }

    #[test]
    fn the_delay_doubles_until_the_program_runs_for_a_while() {
        let mut record = running();
        let always = policy(ContainerRestart::Always);
        let mut delay_after = |ran_for| {
            record.record_exit(always, 1, Timestamp(2), ran_for);
            record.restart_delay.as_millis()
        };
        assert_eq!([SHORT; 4].map(&mut delay_after), [100, 200, 400, 800]);
        assert_eq!(delay_after(STABLE_TIME), 100);
        assert_eq!([SHORT; 12].map(delay_after).last(), Some(&60_000));
        record.reset_restarts();
        assert_eq!((record.state.restarts, record.restart_delay), (0, Duration::ZERO));
    }

    #[test]
    fn the_number_of_retries_is_limited() {
        let mut record = running();
        let twice = ContainerRestartPolicy { mode: ContainerRestart::OnFailure, max_retries: 2 };
        let phases = [(); 3].map(|()| {
            record.record_exit(twice, 1, Timestamp(2), SHORT);
            record.state.phase
        });
        assert_eq!(phases, [ContainerPhase::Restarting, ContainerPhase::Restarting, ContainerPhase::Exited]);
        assert_eq!(record.state.restarts, 2);
        record.record_node_start(twice, 1);
        assert_eq!(record.state.phase, ContainerPhase::Exited, "a restart of the node gives no more retries");
    }

    #[test]
    fn absent_fields_of_a_change_keep_earlier_changes() {
        let kernel_settings = KernelSettings { cpu_shares: 7, ..KernelSettings::default() };
        let lifecycle = Some(Lifecycle { restart: ContainerRestart::Always, ..Lifecycle::default() });
        let mut changes =
            SettingsChange { kernel_settings: Some(kernel_settings.clone()), ..SettingsChange::default() };
        changes.merge(SettingsChange { lifecycle: lifecycle.clone(), ..SettingsChange::default() });
        assert_eq!((&changes.kernel_settings, &changes.lifecycle), (&Some(kernel_settings), &lifecycle));
        let hosts = vec![("db".to_owned(), "name:db-1".to_owned())];
        let links = SettingsChange { extra_hosts: Some(hosts), ..SettingsChange::default() };
        changes.merge(SettingsChange { mac_address: Some("02:42:ac:11:00:02".to_owned()), ..links.clone() });
        assert_eq!(changes.extra_hosts, links.extra_hosts);
        let message = v1::UpdateContainer::from(&changes);
        assert_eq!(SettingsChange::try_from(message).unwrap(), changes);
    }
}
