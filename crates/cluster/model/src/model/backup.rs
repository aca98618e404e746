//! Backups of volumes and of the controllers' replicated state: where and when they are made, and the results
//! of the last ones.

use super::{
    Author, Blob, ContainerSpec, RUN_STACK, Schedule, ServiceName, Volume, VolumeSpec,
    expand::{has_placeholder, may_expand_to},
    find_volume_owner, is_default, is_directory_volume,
};
use crate::{
    ids::{NodeId, ServiceId, Timestamp},
    level::Level,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// Purposes of the secrets of a repository. The first one is required.
pub const REPOSITORY_SECRETS: [&str; 5] = ["password", "access_key", "secret_key", "ssh_key", "known_hosts"];
/// Rules for the backups that are kept. They have the meaning of restic's options `--keep-…`.
pub const RETENTION_RULES: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

/// Returns the directory of its node that a volume with this plugin and these options mounts as it is.
fn find_node_path<'a>(driver: &str, options: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let is_plain_bind = matches!(options.get("o")?.as_str(), "bind" | "bind,rw" | "rw,bind");
    let path = options.get("device")?;
    (driver.is_empty() && is_plain_bind && path.starts_with('/')).then_some(path.as_str())
}

/// Returns whether nodes can make snapshots and backups of a volume with this plugin and these options.
#[must_use]
pub fn can_copy_volume(driver: &str, options: &BTreeMap<String, String>) -> bool {
    is_directory_volume(driver, options) || find_node_path(driver, options).is_some()
}

impl VolumeSpec {
    /// Returns the directory of its node that the volume mounts: a directory of a project that is used in
    /// place, or the `device` of `o: bind`.
    #[must_use]
    pub fn find_node_path(&self) -> Option<&str> {
        find_node_path(&self.driver, &self.options)
    }

    /// Returns the declared settings for backups, unless they only decline the default ones.
    #[must_use]
    pub fn find_wanted_backup(&self) -> Option<&Arc<BackupPolicy>> {
        self.backup.as_ref().filter(|policy| !policy.is_off)
    }

    /// Returns whether the volume has `x-wharf-backup: false`.
    #[must_use]
    pub fn declines_backups(&self) -> bool {
        self.backup.as_ref().is_some_and(|policy| policy.is_off)
    }

    /// Returns whether nodes can make snapshots and backups of the volume.
    #[must_use]
    pub fn can_be_copied(&self) -> bool {
        can_copy_volume(&self.driver, &self.options)
    }
}

/// Returns the backups that the `declared` volumes of a stack give to the volume `name` through a *pattern*:
/// a name with placeholders, such as `shop_data-{{.Task.Slot}}`. The longest pattern that matches decides.
#[must_use]
pub fn find_pattern_policy<'a>(
    declared: &'a BTreeMap<String, VolumeSpec>,
    name: &str,
) -> Option<&'a Arc<BackupPolicy>> {
    let matching = declared.iter().filter(|(pattern, _)| {
        has_placeholder(pattern) && may_expand_to(pattern, name, /* allow_empty */ true)
    });
    matching.max_by_key(|(pattern, _)| pattern.len())?.1.backup.as_ref()
}

impl Volume {
    /// Returns whether the patterns of a stack apply to the volume. It has to be a plain volume of the stack,
    /// or be named like one and belong to no stack, as after a restore in another cluster.
    #[must_use]
    pub fn follows_patterns_of(&self, stack: &str) -> bool {
        let is_own = match &self.stack {
            Some(own) => **own == *stack,
            None => {
                self.name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
                    && [RUN_STACK, stack].contains(&find_volume_owner(self))
            }
        };
        is_own && !self.removing && self.spec.is_directory() && self.spec.directory.is_none()
    }

    /// Returns the host path for which the volume stands in.
    #[must_use]
    pub fn find_represented_path(&self) -> Option<&str> {
        if self.backups.is_stand_in { self.spec.find_node_path() } else { None }
    }

    /// Returns whether the volume stands in for a bind mount that a service has with `container`.
    pub fn stands_in_for(&self, service: &ServiceName, container: &ContainerSpec) -> bool {
        let Some(path) = self.find_represented_path() else { return false };
        let mut sources = container.list_mounted_directories();
        self.stack.as_ref() == Some(&service.stack) && sources.any(|own| Path::new(own).starts_with(path))
    }
}

/// Settings for the backups of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPolicy {
    /// Location of the repository. `Repository` parses it. Empty for the
    /// [`ClusterRepository`], which needs no `secrets`.
    pub repository: String,
    /// Names of secrets, by their purpose in [`REPOSITORY_SECRETS`].
    pub secrets: BTreeMap<String, String>,
    /// Times of the backups; `None` if only users start them.
    pub schedule: Option<Schedule>,
    /// Numbers of backups to keep, by the rule in [`RETENTION_RULES`]. Without a rule, all are kept.
    pub keep: BTreeMap<String, u32>,
    /// What happens to the containers that use the volume during a backup; `None` leaves the choice to the
    /// labels of their services.
    pub programs: Option<CopyMode>,
    /// Writer of these settings. Only controllers set it.
    #[serde(skip_serializing_if = "is_default")]
    pub author: Author,
    /// True for `x-wharf-backup: false`, with which a volume declines the [`DefaultBackups`]. The other
    /// settings are then empty.
    #[serde(skip_serializing_if = "is_default")]
    pub is_off: bool,
}

impl BackupPolicy {
    /// Returns whether the backups go to the cluster's repository.
    #[must_use]
    pub fn uses_cluster_repository(&self) -> bool {
        self.repository.is_empty()
    }
}

/// Repository for the backups of the state, and of volumes that name no other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRepository {
    /// Location, and the schedule and retention of the state's backups. It names no secrets.
    pub policy: BackupPolicy,
    /// Key that the client has derived from the password, encrypted. No node gets it.
    pub key: Blob,
    /// Secrets for S3 or SFTP by their purpose, encrypted.
    pub credentials: BTreeMap<String, Blob>,
    /// Last backups of the state.
    pub history: BackupHistory,
    /// Node that has stored the last good backup of the state.
    pub node: Option<NodeId>,
    /// Backups of the volumes whose files have no schedule.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default_backups: DefaultBackups,
}

/// Whether the cluster backs up written volumes without being asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefaultBackups {
    /// The repository is from below feature level 9. The backups cost space, so they wait for an admin.
    #[default]
    Undecided,
    /// An admin has declined them.
    Off,
    /// They are made.
    On {
        /// Times of the backups.
        schedule: Schedule,
        /// Time at which they were turned on.
        since: Timestamp,
    },
}

/// What happens to the containers that use a volume while it is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyMode {
    /// They are paused while the last changes are copied. The copy is what a power failure would leave.
    Pause,
    /// They are stopped while the last changes are copied, and then started again.
    Stop,
    /// They keep running. Files that they write meanwhile may be incomplete.
    Run,
}

/// Result of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupResult {
    /// Time of the data, or of the failure.
    pub at: Timestamp,
    /// Id in the repository; `None` if the backup has failed.
    pub id: Option<Arc<str>>,
    /// Reason for the failure, or a warning.
    pub message: Arc<str>,
    /// For a good backup: the warnings in `message` that need a person.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warnings: Option<Arc<BackupWarnings>>,
}

/// What a good backup lacks. Each text is for users, and is empty if the warning does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupWarnings {
    /// Other nodes do not find the backup.
    #[serde(skip_serializing_if = "is_default")]
    pub unshared: String,
    /// The backup of the state lacks the images, because that of the registry has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub registry_failure: String,
    /// The repository is on the disk that has the data.
    #[serde(skip_serializing_if = "is_default")]
    pub same_disk: String,
}

impl BackupResult {
    /// Returns the level of a command with this result. `base` is the level of the command itself.
    pub fn find_level(&self, base: Level) -> Level {
        if self.warnings.is_some() { Level::BACKUP_WARNINGS } else { base }
    }
}

/// Last backups of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupHistory {
    /// Last successful backup.
    pub last_good: Option<BackupResult>,
    /// Last failure, unless a backup was successful since.
    pub failure: Option<BackupResult>,
    /// Scheduled times up to this one are done, and need no further attempt.
    pub handled_until: Timestamp,
    /// Number of failed attempts for the times after `handled_until`.
    pub attempts: u32,
    /// True if the data was replaced by something other than a backup. New backups would then push out the
    /// good ones, so none is made until a user decides.
    #[serde(skip_serializing_if = "is_default")]
    pub paused: bool,
    /// Locations that have got a backup, the latest first.
    #[serde(skip_serializing_if = "is_default")]
    pub repositories: Vec<String>,
    /// Last check of the volume's repository.
    #[serde(skip_serializing_if = "is_default")]
    pub check: Option<RepositoryCheck>,
    /// Work that has to be finished even if its job ends.
    #[serde(skip_serializing_if = "is_default")]
    pub unfinished: Option<Arc<UnfinishedWork>>,
    /// Time at which the volume has lost its own schedule to the [`DefaultBackups`], which delete no earlier
    /// backup.
    #[serde(skip_serializing_if = "is_default")]
    pub own_schedule_ended: Option<Timestamp>,
    /// True if an admin's service has had the volume while the [`DefaultBackups`] were on. They then need no
    /// permit, whoever has changed that service since.
    #[serde(skip_serializing_if = "is_default")]
    pub is_chosen_by_admin: bool,
    /// True for a *stand-in*: a volume that the cluster has created for the backups of a host path, which the
    /// services of its stack mount directly.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stand_in: bool,
}

impl BackupHistory {
    /// Returns the restore that may have replaced only a part of the data.
    #[must_use]
    pub fn find_unfinished_restore(&self) -> Option<&UnfinishedRestore> {
        match self.unfinished.as_deref()? {
            UnfinishedWork::Restore(restore) => Some(restore),
            UnfinishedWork::Commands(_) => None,
        }
    }
}

/// Work with a volume that outlives a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnfinishedWork {
    /// The commands of these services for the time after a copy have not run yet.
    Commands(Vec<ServiceId>),
    /// The volumes of a hold are getting their restored data. This ends with the hold.
    Restore(UnfinishedRestore),
}

/// Part of one volume in a restore whose data is completely loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRestore {
    /// Name of the snapshot that gets the previous data. It identifies the restore.
    pub snapshot: String,
    /// True if the data is from a backup, and not from a snapshot.
    pub is_backup: bool,
    /// Node that has the restored data; `None` for a CSI volume.
    pub node: Option<NodeId>,
    /// True if the volume was not on this node before.
    pub is_new_node: bool,
    /// True if the volume goes on with this node, wherever it is now (`wharf volume use`).
    pub is_switched: bool,
    /// For a CSI volume, the name of the copy with the restored data.
    pub csi_copy: Option<String>,
    /// Number of times that the cluster's state had been restored. A state from a backup must not continue
    /// the restore, because tasks have used the volumes since.
    pub cluster_restores: usize,
    /// True if the node was the volume's writer, and had lost its store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_store: bool,
}

/// Result of a search for damage in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryCheck {
    /// Time of its end.
    pub at: Timestamp,
    /// Damage, or the reason why the check was not possible.
    pub failure: Option<Arc<str>>,
}
