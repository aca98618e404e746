//! Commands that set the cluster's repository for backups, and record the backups of the controllers'
//! replicated state.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::Command,
    event::Event,
    state::{Rejection, State, cluster_repository::redact_repository},
};
use std::sync::Arc;
use wharf_model::{
    AuditEntry, BackupPolicy, BackupResult, ClusterRepository, DefaultBackups,
    ids::{NodeId, Timestamp},
    level::Level,
};

/// Sets the repository, or removes it if `repository` is `None`.
pub(crate) fn set(repository: Option<&Arc<ClusterRepository>>) -> Handler<'_> {
    let audit = move |_: &State| match repository {
        Some(repository) => AuditEntry::new("cluster.set-repository", repository.policy.repository.as_str()),
        None => AuditEntry::new("cluster.remove-repository", ""),
    };
    let redact = |command: &mut Command| {
        if let Command::SetClusterRepository { repository: Some(repository) } = command {
            redact_repository(repository);
        }
    };
    let is_decided =
        repository.is_some_and(|repository| repository.default_backups != DefaultBackups::Undecided);
    let level = if is_decided { Level::DEFAULT_BACKUPS } else { Level::SEVENTH };
    let last_good = repository.and_then(|repository| repository.history.last_good.as_ref());
    let level = last_good.map_or(level, |result| result.find_level(level));
    Rules::for_admins(level, audit).with_secrets(redact).with_effects(move |state| {
        if repository.is_none() {
            check_removal(state)?;
        }
        Ok(vec![Event::ClusterRepositorySet { repository: repository.cloned() }])
    })
}

/// Checks that the cluster has a repository, and that no volume's backups use it.
fn check_removal(state: &State) -> Result<(), Rejection> {
    if state.cluster_repository().is_none() {
        return Err(Rejection::not_found("the cluster has no repository for backups"));
    }
    let mut volumes = state.volumes();
    match volumes
        .find(|volume| state.active_backup_policy(volume).is_some_and(BackupPolicy::uses_cluster_repository))
    {
        None => Ok(()),
        Some(volume) => Err(Rejection::Precondition(format!(
            "the backups of volume {} use the cluster's repository: first change its x-wharf-backup",
            volume.name
        ))),
    }
}

/// Records the result of a backup of the state. `due` is its time in the schedule, if any, and `node` has
/// stored it. The command is ignored if the repository has been removed since.
pub(crate) fn record_backup(
    due: Option<Timestamp>,
    result: &BackupResult,
    node: Option<NodeId>,
) -> Handler<'_> {
    Rules::for_controllers(result.find_level(Level::SEVENTH)).with_events(move |state| {
        if state.cluster_repository().is_none() {
            return Vec::new();
        }
        vec![Event::StateBackupRecorded { due, result: result.clone(), node }]
    })
}
