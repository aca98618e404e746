//! Replaces a new, empty cluster with one from a backup: the controller stops its Raft replica, puts the
//! backup into its data directory, and starts again to serve the restored cluster. The backup arrives
//! *staged*, as a verified temporary file. *Committing* it renames it to the file that the next start
//! restores.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    base::data_dir::DataDir,
    core::{Core, Extension},
    features::disaster::restore::{BackupStager, RestoreError},
    replica::{PublishedState, Raft},
};
use wharf_replicated::state::State;

/// Replacement of this controller's cluster with one from a backup.
#[derive(Debug)]
pub struct ClusterReplacement {
    /// Directory that receives the backup.
    pub data_dir: DataDir,
    /// Locked while a backup is being restored.
    lock: Mutex<()>,
    /// True once the replica is being stopped for the replacement.
    started: AtomicBool,
    /// Cancelled when the controller has to start again.
    complete: CancellationToken,
}

impl Extension<Core> for ClusterReplacement {
    fn create(core: &Core) -> Self {
        Self::new(core.data_dir.clone())
    }
}

impl ClusterReplacement {
    /// Creates the state of a controller whose cluster is not being replaced.
    #[must_use]
    pub fn new(data_dir: DataDir) -> Self {
        ClusterReplacement {
            data_dir,
            lock: Mutex::default(),
            started: AtomicBool::new(false),
            complete: CancellationToken::new(),
        }
    }

    /// Waits until the controller has to start again.
    pub async fn wait_until_complete(&self) {
        self.complete.cancelled().await;
    }

    /// Returns whether the replica was stopped for the replacement.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.started.load(Ordering::Acquire)
    }

    /// Locks out other restores.
    ///
    /// # Errors
    /// When another restore is in progress.
    pub fn lock(&self) -> Result<MutexGuard<'_, ()>, Status> {
        self.lock
            .try_lock()
            .map_err(|_| Status::aborted("another backup is being restored into this cluster"))
    }

    /// Stops the replica, and commits the staged backup if the cluster is still empty. The controller has to
    /// start again in either case. The future must not be dropped before it completes, because the controller
    /// would stay without a replica.
    ///
    /// # Errors
    /// When the cluster is no longer empty, or the backup cannot be committed.
    pub async fn replace_with(
        &self,
        raft: &Raft,
        published: &PublishedState,
        stager: BackupStager,
    ) -> Result<(), Status> {
        self.started.store(true, Ordering::Release);
        // No write is acknowledged after this, and the state has all earlier writes.
        raft.shutdown().await;
        let result =
            check_cluster_is_empty(&published.state()).and_then(|()| Ok(stager.commit(&self.data_dir)?));
        self.complete.cancel();
        result
    }
}

/// Checks that the cluster has no data that a restore would delete.
///
/// # Errors
/// When the cluster has data.
pub fn check_cluster_is_empty(state: &State) -> Result<(), Status> {
    // One controller is skipped, because even an empty cluster has this one.
    let other_controllers = state.controllers().skip(1).map(|_| "more controllers");
    // One plural noun, such as "services", for each item that users would miss.
    let kinds = other_controllers.chain(state.snapshot_items().filter_map(|item| item.describe_user_data()));
    // A snapshot lists the items of a kind one after the other, so counting consecutive equal nouns suffices.
    let mut counts: Vec<(&str, usize)> = Vec::new();
    for kind in kinds {
        match counts.last_mut() {
            Some((last, count)) if *last == kind => *count += 1,
            _ => counts.push((kind, 1)),
        }
    }
    let contents: Vec<String> = counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    if contents.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "this cluster is not empty and would be lost: it has {}; restore into a new cluster instead: start a controller \
         with an empty data directory and --bootstrap, or with --restore FILE",
        contents.join(", ")
    )))
}

impl From<RestoreError> for Status {
    fn from(error: RestoreError) -> Self {
        let message = error.to_string();
        match error {
            RestoreError::Backup { .. } | RestoreError::NoCluster(_) | RestoreError::Authority(_) => {
                Status::failed_precondition(message)
            }
            RestoreError::TooLong(_) => Status::invalid_argument(message),
            RestoreError::Disk { .. } | RestoreError::NoSpace { .. } => Status::resource_exhausted(message),
            _ => Status::internal(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{
        Controller, INGRESS_NETWORK, NetworkSpec, Registry, RegistryLogin,
        ids::{ControllerId, Timestamp},
    };
    use wharf_replicated::{
        command::{Command, Envelope},
        state::SnapshotItem,
    };

    fn create_state(controllers: u64) -> State {
        let mut state = State::default();
        for id in 1..=controllers {
            state.restore_item(SnapshotItem::Controller(Controller {
                id: ControllerId(id),
                name: format!("c{id}"),
                address: format!("192.0.2.{id}:7400"),
                joined: Timestamp(1),
                votes: true,
            }));
        }
        state
    }

    fn create_network(state: &mut State, name: &str, spec: NetworkSpec) {
        let command = Command::CreateNetwork { name: name.to_owned(), spec };
        state.execute(&Envelope { at: Timestamp(2), request: None, command, audit: None }).0.unwrap();
    }

    #[test]
    fn networks_and_logins_are_not_lost_to_a_restore() {
        let mut state = create_state(1);
        check_cluster_is_empty(&state).unwrap();
        // The cluster manages this network itself, so it only counts with settings of a user.
        create_network(&mut state, INGRESS_NETWORK, NetworkSpec::default());
        check_cluster_is_empty(&state).unwrap();
        create_network(
            &mut state,
            INGRESS_NETWORK,
            NetworkSpec { encrypted: true, ..NetworkSpec::default() },
        );
        let error = check_cluster_is_empty(&state).unwrap_err();
        assert!(error.message().contains("it has 1 networks;"), "{error}");

        let mut state = create_state(1);
        create_network(&mut state, "lab", NetworkSpec::default());
        let login = RegistryLogin { user: "ci".to_owned(), password: b"x".to_vec().into() };
        let registry = Registry { login: Some(login), ..Registry::new("registry.example:5000") };
        state.restore_item(SnapshotItem::Registry(registry.into()));
        let error = check_cluster_is_empty(&state).unwrap_err();
        assert!(
            error.message().contains("it has 1 networks, 1 registries with settings or a login;"),
            "{error}"
        );

        let error = check_cluster_is_empty(&create_state(3)).unwrap_err();
        assert!(error.message().contains("it has 2 more controllers;"), "{error}");
    }
}
