//! Refuses requests that the cluster's feature level does not allow, before their work begins. A request that
//! only proposes a command needs no entry here, because the proposer checks the level of each command.
//! Some records are only left out.

use crate::core::propose::WriteError;
use thiserror::Error;
use tonic::Status;
use wharf_cluster::{level::Level, state::State};

/// Request that older levels refuse. Its text is the refusal.
#[derive(Debug, Error)]
pub(crate) enum LevelNeed {
    #[error("backups need feature level {}: upgrade all controllers", Level::BACKUPS)]
    Backups,
    #[error("this cluster cannot rebalance yet: upgrade all controllers first")]
    Rebalancing,
    #[error("--node needs feature level {}: upgrade all controllers", Level::RESTORED_DATA_ACCEPTANCE)]
    RestoreOnNode,
    #[error(
        "a repository for the cluster needs feature level {}: upgrade all controllers",
        Level::CLUSTER_REPOSITORY
    )]
    ClusterRepository,
    #[error(
        "default backups of volumes need feature level {}: upgrade all controllers",
        Level::DEFAULT_BACKUPS
    )]
    DefaultBackups,
    #[error("restore points need feature level {}: upgrade all controllers", Level::RESTORE_POINTS)]
    RestorePoints,
    #[error(
        "copies of volume {0} need feature level {level}: upgrade all controllers",
        level = Level::NODE_PATH_BACKUPS
    )]
    NodePathCopies(String),
}

impl LevelNeed {
    /// Checks that the cluster has the level.
    pub(crate) fn check(self, state: &State) -> Result<(), LevelNeed> {
        let needed = match self {
            LevelNeed::Backups => Level::BACKUPS,
            LevelNeed::Rebalancing => Level::REBALANCING,
            LevelNeed::RestoreOnNode => Level::RESTORED_DATA_ACCEPTANCE,
            LevelNeed::ClusterRepository => Level::CLUSTER_REPOSITORY,
            LevelNeed::DefaultBackups => Level::DEFAULT_BACKUPS,
            LevelNeed::RestorePoints => Level::RESTORE_POINTS,
            LevelNeed::NodePathCopies(_) => Level::NODE_PATH_BACKUPS,
        };
        if state.level() < needed { Err(self) } else { Ok(()) }
    }
}

impl From<LevelNeed> for Status {
    fn from(need: LevelNeed) -> Self {
        Status::failed_precondition(need.to_string())
    }
}

/// Refuses a request as the proposer refuses a command that has the level `needed`.
pub(crate) fn check_level(state: &State, needed: Level) -> Result<(), WriteError> {
    if state.level() < needed { Err(WriteError::Level { needed, cluster: state.level() }) } else { Ok(()) }
}

/// Returns the result of a proposal that the work does not depend on, so that older levels go without it.
pub(crate) fn ignore_unsupported<T>(result: Result<T, WriteError>) -> Result<(), WriteError> {
    match result {
        Ok(_) | Err(WriteError::Level { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
