//! The cluster's repository for backups, and the results of the backups of the state.

use super::{
    Rejection, State,
    domain::Domain,
    handler::{Handler, Rules, redact_blob},
    history::Content,
};
use crate::{
    command::Command,
    event::Event,
    ids::{NodeId, Timestamp},
    level::Level,
    model::{AuditEntry, BackupPolicy, BackupResult, ClusterRepository},
};
use std::sync::Arc;

impl State {
    /// Returns the repository for the backups of the state, and of volumes that name no other.
    #[must_use]
    pub fn cluster_repository(&self) -> Option<&Arc<ClusterRepository>> {
        self.cluster_repository.as_ref()
    }
}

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
    Rules::for_admins(Level::SEVENTH, audit).with_secrets(redact).with_effects(move |state| {
        if repository.is_none() {
            check_removal(state)?;
        }
        Ok(vec![Event::ClusterRepositorySet { repository: repository.cloned() }])
    })
}

fn check_removal(state: &State) -> Result<(), Rejection> {
    if state.cluster_repository.is_none() {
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

pub(crate) fn record_backup(
    due: Option<Timestamp>,
    result: &BackupResult,
    node: Option<NodeId>,
) -> Handler<'_> {
    Rules::for_controllers(Level::SEVENTH).with_events(move |state| {
        let recorded = Event::StateBackupRecorded { due, result: result.clone(), node };
        Vec::from_iter(state.cluster_repository.is_some().then_some(recorded))
    })
}

pub(super) fn redact_repository(repository: &mut Arc<ClusterRepository>) {
    let repository = Arc::make_mut(repository);
    redact_blob(&mut repository.key);
    repository.credentials.values_mut().for_each(redact_blob);
}

/// Events about the cluster's repository.
pub(crate) struct StateBackups;

impl Domain for StateBackups {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::ClusterRepositorySet { repository } => state.cluster_repository.clone_from(repository),
            Event::StateBackupRecorded { due, result, node } => {
                if let Some(repository) = state.cluster_repository.as_mut().map(Arc::make_mut) {
                    repository.history.record(*due, result.clone());
                    repository.node = node.or(repository.node);
                }
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        let (action, message) = match event {
            Event::ClusterRepositorySet { repository: Some(repository) } => {
                ("repository set", repository.policy.repository.clone())
            }
            Event::ClusterRepositorySet { repository: None } => ("repository removed", String::new()),
            Event::StateBackupRecorded { result, .. } => match &result.id {
                Some(id) => ("backed up", format!("{id} {}", result.message)),
                None => ("backup failed", result.message.to_string()),
            },
            _ => return None,
        };
        let cluster = state.cluster().map_or("", |info| info.id.as_str());
        Some(Content::new("cluster", cluster, action, message.trim_end()))
    }
}
