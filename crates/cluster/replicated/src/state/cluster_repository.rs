//! The cluster's repository for backups, and the results of the backups of the state.

use super::{State, domain::Domain, history::Content, redaction::redact_blob};
use crate::event::Event;
use std::sync::Arc;
use wharf_model::{ClusterRepository, DefaultBackups, Schedule, ids::Timestamp};

impl State {
    /// Returns the repository for the backups of the state, and of volumes that name no other.
    #[must_use]
    pub fn cluster_repository(&self) -> Option<&Arc<ClusterRepository>> {
        self.cluster_repository.as_ref()
    }

    /// Returns the schedule of the default backups of volumes and the time of its start, if they are on.
    #[must_use]
    pub fn find_default_backups(&self) -> Option<(&Schedule, Timestamp)> {
        match &self.cluster_repository()?.default_backups {
            DefaultBackups::On { schedule, since } => Some((schedule, *since)),
            DefaultBackups::Undecided | DefaultBackups::Off => None,
        }
    }
}

pub(crate) fn redact_repository(repository: &mut Arc<ClusterRepository>) {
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
