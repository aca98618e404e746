//! Layout of the cluster's backup repository, and the times at which the controllers' replicated state is
//! backed up.
//!
//! Whoever has the password of a restic repository can read all of it. So the replicated state and each
//! volume have a restic repository of their own below the cluster's location, each with another password.

use super::find_scheduled_time;
use crate::state::State;
use wharf_model::{BackupPolicy, ids::Timestamp};

/// Command that gives the cluster a repository, for messages.
pub const SET_REPOSITORY_COMMAND: &str = "wharf backup --repository LOCATION --password-file FILE";
/// Tag of the backups of the state. Agents treat it like the name of a volume.
pub const STATE_TAG: &str = "wharf-state";
/// Tag of the backups of the registry's store.
pub const REGISTRY_TAG: &str = "wharf-registry";
/// Path of the only file in such a backup.
pub const STATE_FILE: &str = "_data/state";

/// One of the restic repositories within the cluster's repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section<'a> {
    /// The backups of the state.
    State,
    /// The backups of the images and accounts of the cluster's registry.
    Registry,
    /// The backups of the volume with this name.
    Volume(&'a str),
}

impl Section<'_> {
    /// Returns the path below the cluster's location. The section's password is derived from this path, so it
    /// must never change.
    #[must_use]
    pub fn to_path(self) -> String {
        match self {
            Section::State => "state".to_owned(),
            Section::Registry => "registry".to_owned(),
            // A volume's name can contain `@`, which in a location would end a user name. It is replaced with
            // `=`, which no volume's name contains, so the paths stay unique.
            Section::Volume(name) => format!("volumes/{}", name.replace('@', "=")),
        }
    }

    /// Returns the name of the volume whose section is this entry of the directory `volumes`.
    #[must_use]
    pub fn read_volume_name(entry: &str) -> String {
        entry.replace('=', "@")
    }

    /// Returns the location of the section. `base` is the location of the cluster's repository.
    #[must_use]
    pub fn locate(self, base: &str) -> String {
        format!("{}/{}", base.trim_end_matches('/'), self.to_path())
    }
}

/// Returns the location of the restic repository that has the backups of the volume `name` under these
/// settings. Returns `None` if they need the cluster's repository, and the cluster has none.
#[must_use]
pub fn locate_repository(state: &State, policy: &BackupPolicy, name: &str) -> Option<String> {
    if policy.uses_cluster_repository() {
        Some(Section::Volume(name).locate(&state.cluster_repository()?.policy.repository))
    } else {
        Some(policy.repository.clone())
    }
}

/// Returns the time for which a backup of the state has to start: one of the schedule, or that of a backup of
/// a volume which the last backup of the state does not know. A restore would not bring that volume back.
#[must_use]
pub fn find_due_state_backup(state: &State, now: Timestamp) -> Option<Timestamp> {
    let repository = state.cluster_repository()?;
    let history = &repository.history;
    find_scheduled_time(history, repository.policy.schedule.as_ref()?, now).or_else(|| {
        let saved = history.last_good.as_ref()?.at;
        let unknown = state.volumes().filter(|volume| volume.created > saved);
        let latest = unknown.filter_map(|volume| Some(volume.backups.last_good.as_ref()?.at)).max()?;
        (latest > history.handled_until && latest <= now && !history.has_to_wait(now)).then_some(latest)
    })
}
