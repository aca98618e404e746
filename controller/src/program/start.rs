//! Starts and stops a controller.
//!
//! A start opens the data directory and initializes it if necessary. It then starts the *replica*, which is
//! this controller's copy of the Raft log and of the state, then the servers, and then the background loops.
//! A stop ends the replica last.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use crate::{
    access::{audit, renew},
    api::{engine, metrics, server},
    base::{
        data_dir::DataDir,
        settings::{Settings, StartMode},
    },
    core::{
        Core, CoreFields, Extensions,
        credentials::{OwnCertificate, get_controller_id},
        propose::Proposer,
        read_batches::ReadBatches,
        vault::Vault,
    },
    features::{
        self,
        disaster::{replacement::ClusterReplacement, restore},
    },
    leader,
    peers::{
        PeerMonitor, search,
        status::{self, PeerStatuses},
        transport::{GrpcTransport, Peers},
    },
    program::{bootstrap, join},
    raft::{self, LogStore, RaftConfig, RaftFailure, RaftThread, StoreError as LogError, leadership},
    replica::Replica,
};
use wharf_identity::{Credentials, CredentialsCell, TlsPorts};
use wharf_model::ids::ControllerId;
use wharf_replicated::command::Command;

/// Longest time that a stopping leader waits for its successor to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time that open connections may take to close when the controller stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

const CANNOT_CREATE: &str = "cannot create the cluster";
const CANNOT_JOIN: &str = "cannot join the cluster";

/// The errors of a controller that callers need to recognize. All other errors are plain `anyhow` errors.
#[derive(Debug, Error)]
pub enum ControllerError {
    /// The port at this address cannot be opened.
    #[error("cannot listen on {0}: {1}; is another controller running there?")]
    Listen(SocketAddr, #[source] std::io::Error),
    /// The controller is no longer a member of the cluster.
    #[error(
        "this controller was removed from the cluster; to use its machine again, move its data directory away and join \
         again (wharf token show --role controller)"
    )]
    Removed,
}

/// Returns the exit code of a controller that has failed, as in sysexits.h. Supervisors can distinguish a
/// full or failing disk (74), which may recover, and a corrupt log (65), which an operator has to repair,
/// from other errors (1).
#[must_use]
pub fn find_exit_code(error: &anyhow::Error) -> u8 {
    // The log's error is returned directly during the start, and inside a `RaftFailure` once Raft runs.
    let log_error =
        error.downcast_ref::<LogError>().or_else(|| error.downcast_ref::<RaftFailure>()?.store_error());
    match log_error {
        Some(error) if error.is_disk_error() => 74,
        Some(LogError::Corrupted(_)) => 65,
        _ => 1,
    }
}

/// Reasons why a running controller stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The caller asked it to stop.
    Stopped,
    /// The data directory now holds another cluster's backup: start the controller again to serve that
    /// cluster.
    ClusterReplaced,
}

/// A running controller.
pub struct Controller {
    core: Arc<Core>,
    address: SocketAddr,
    /// Current certificate and key. A renewal replaces them.
    credentials: CredentialsCell,
    server: JoinHandle<Result<()>>,
    ports: TlsPorts,
    background_tasks: Vec<JoinHandle<()>>,
    raft: RaftThread,
}

impl Controller {
    /// Starts a controller from its data directory, or initializes an empty one as `settings` say. The
    /// controller serves requests when this returns; a new cluster is complete by then.
    ///
    /// # Errors
    /// When the controller cannot start.
    pub fn start(settings: Settings) -> BoxFuture<'static, Result<Self>> {
        // Without the box, each test program would compile most of the controller again.
        Box::pin(Self::start_parts(settings))
    }

    async fn start_parts(settings: Settings) -> Result<Self> {
        let data_dir = DataDir::open(&settings.data_dir)?;
        // Bind before contacting other controllers, so that a port in use is found first.
        let listen_error = |error| ControllerError::Listen(settings.listen, error);
        let listener = TcpListener::bind(settings.listen).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;
        let log = data_dir.log();
        let store = tokio::task::spawn_blocking(move || LogStore::open(log)).await??;
        let PreparedData { credentials, init_command } = prepare_data(&settings, &data_dir, &store).await?;
        let id = get_controller_id(&credentials).context(CANNOT_JOIN)?;
        let credentials = CredentialsCell::new(credentials);
        let vault = Vault::open(&data_dir).context("cannot read the key that encrypts secrets")?;
        let (core, raft) =
            start_replica(&settings, id, store, credentials.clone(), data_dir.clone(), vault).await?;
        for feature in features::ALL {
            feature.prepare(&core);
        }

        let stopping = core.stopping.clone();
        let docker = engine::Listeners::open(settings.docker_listen, &data_dir).await;
        let collector =
            metrics::Collector::new(core.clone(), credentials.clone(), data_dir.path().to_owned());
        let metrics = (collector, metrics::open_port(settings.metrics_listen).await);
        let ports = TlsPorts::default();
        let serving =
            server::serve(core.clone(), listener, docker, metrics, credentials.clone(), ports.clone());
        let server = tokio::spawn(serving);
        let monitor = PeerMonitor {
            own_id: id,
            raft: core.raft.clone(),
            published: core.published.clone(),
            leadership: core.leadership.clone(),
            peers: core.peers.clone(),
            statuses: core.peer_statuses.clone(),
            search: core.peer_search.clone(),
        };
        let background_tasks = vec![
            tokio::spawn(leader::run(core.clone(), features::ALL, stopping)),
            tokio::spawn(renew::run(
                core.clone(),
                credentials.clone(),
                data_dir.clone(),
                settings.name.clone(),
            )),
            tokio::spawn(audit::commit_queued(core.clone())),
            tokio::spawn(status::request_reports(monitor.clone())),
            tokio::spawn(search::find_moved_controllers(monitor, settings.start.list_addresses())),
        ];
        let controller = Controller { core, address, credentials, server, ports, background_tasks, raft };
        if let Some(command) = init_command
            && let Err(error) =
                bootstrap::commit_init_command(&controller.core, &settings, &data_dir, command).await
        {
            // The new cluster has no other controller that could take over leadership.
            controller.stop_without_transfer().await?;
            return Err(error.context(CANNOT_CREATE));
        }
        tracing::info!(controller = %id, %address, advertise = controller.core.advertise, "this controller is running");
        Ok(controller)
    }

    /// State that is shared between the parts of the controller.
    #[must_use]
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Address on which the controller listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Certificate and key of the controller.
    #[must_use]
    pub fn credentials(&self) -> &CredentialsCell {
        &self.credentials
    }

    /// Runs until `stop` completes or the controller fails.
    ///
    /// # Errors
    /// When the controller fails.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<StopReason> {
        let ended = tokio::select! {
            () = stop => Ok(StopReason::Stopped),
            () = self.core.extension::<ClusterReplacement>().wait_until_complete() => Ok(StopReason::ClusterReplaced),
            failure = wait_for_failure(&self.core) => Err(failure),
            served = &mut self.server => match served {
                Ok(served) => served.map(|()| StopReason::Stopped),
                Err(error) => Err(error).context("an internal task failed"),
            },
        };
        // If the replica has failed, `stop` returns its error. That takes precedence, because it is more
        // specific than the error in `ended`.
        self.stop().await?;
        ended
    }

    /// Stops gracefully: transfers leadership, lets open calls finish and writes pending data.
    ///
    /// # Errors
    /// When the replica failed.
    pub async fn stop(self) -> Result<()> {
        // The queued audit entries are committed first, because Raft drops proposals during a transfer of
        // leadership.
        audit::commit_before_stop(&self.core).await;
        self.transfer_leadership().await;
        self.stop_without_transfer().await
    }

    /// If this controller leads, transfers leadership to the responding voter that has the most of the log.
    async fn transfer_leadership(&self) {
        let status = self.core.raft.status().borrow().clone();
        let voters = status.peers.iter().filter(|(id, peer)| peer.active && status.voters.contains(id));
        let successor = voters.max_by_key(|(_, peer)| peer.matched).map(|(id, _)| *id);
        let Some(successor) = successor else { return };
        if !self.core.is_leading() {
            return;
        }
        match tokio::time::timeout(TRANSFER_TIMEOUT, self.core.raft.transfer_leader(successor)).await {
            Ok(Ok(())) => tracing::info!(to = %ControllerId(successor), "transferred leadership"),
            Ok(Err(error)) => tracing::warn!(%error, "cannot transfer leadership"),
            Err(_) => tracing::warn!("cannot transfer leadership: timed out"),
        }
    }

    /// Stops without handing leadership over.
    ///
    /// # Errors
    /// When the replica failed.
    pub async fn stop_without_transfer(self) -> Result<()> {
        let Controller { core, mut server, ports, background_tasks, raft, .. } = self;
        core.stopping.cancel();
        if !server.is_finished() && tokio::time::timeout(CLOSE_TIMEOUT, &mut server).await.is_err() {
            server.abort();
            // The result only says that it was aborted.
            let _ = server.await;
        }
        // The next start needs the ports.
        ports.wait_until_closed().await;
        for task in background_tasks {
            task.abort();
            // An aborted tokio task runs on until its next `await`. Wait for that, or it could still
            // overwrite files that the next start has replaced.
            let _ = task.await;
        }
        // Last, because open calls need the replica to finish their writes.
        core.raft.shutdown().await;
        Ok(tokio::task::spawn_blocking(move || raft.join()).await??)
    }
}

/// Result of `prepare_data`.
struct PreparedData {
    /// Certificate and key of this controller.
    credentials: Credentials,
    /// First Raft command of a cluster that this controller is creating. The caller has to commit it.
    init_command: Option<Command>,
}

/// Initializes the data directory if necessary, and loads this controller's credentials. The cases are:
///
/// 1. The restore of a backup is requested, or was interrupted: restores the backup.
/// 2. The directory is empty: joins a cluster, or saves the first command of a new cluster and continues with
///    3.
/// 3. The directory has a first command, from step 2 or from an interrupted start: creates the other files
///    from it.
/// 4. Otherwise, the controller is already a member of a cluster: uses the existing data.
async fn prepare_data(settings: &Settings, data_dir: &DataDir, store: &LogStore) -> Result<PreparedData> {
    if let Some(credentials) = restore::restore(settings, data_dir, store)? {
        return Ok(PreparedData { credentials, init_command: None });
    }
    let saved_credentials = data_dir.identity().load()?;
    let has_log = store.id()?.is_some();
    let load_init_command = || bootstrap::load_init_command(data_dir).context(CANNOT_CREATE);
    let is_empty = saved_credentials.is_none() && !has_log && load_init_command()?.is_none();
    if is_empty {
        match &settings.start {
            // In the mode `Restore`, an empty directory was already initialized above.
            StartMode::Existing { .. } | StartMode::Restore { .. } => bail!(
                "no controller data in {}; use --bootstrap to create a cluster, --join HOST:PORT --token T to join one, \
                 or --restore FILE to restore one from a backup",
                data_dir.path().display()
            ),
            StartMode::Bootstrap { .. } => bootstrap::create_init_command(data_dir).context(CANNOT_CREATE)?,
            StartMode::Join { addresses, token } => {
                let credentials =
                    join::join_cluster(settings, data_dir, addresses, token).await.context(CANNOT_JOIN)?;
                join::create_log(data_dir, store, &credentials).context(CANNOT_JOIN)?;
                return Ok(PreparedData { credentials, init_command: None });
            }
        }
    }
    if let Some(command) = load_init_command()? {
        let credentials = prepare_new_cluster(settings, data_dir, store, &command)?;
        return Ok(PreparedData { credentials, init_command: Some(command) });
    }
    let Some(credentials) = saved_credentials else {
        return Err(incomplete_error(data_dir, "a log", "identity"));
    };
    if !has_log {
        // The marker file shows that an earlier start was interrupted after it had joined the cluster, before
        // it created the log. Without the marker file, the log was lost. It must not be replaced then,
        // because an empty log under the same id would break Raft's guarantees.
        let was_join_interrupted = data_dir.join_marker().read()?.is_some();
        if !was_join_interrupted {
            return Err(incomplete_error(data_dir, "an identity", "log"));
        }
        join::create_log(data_dir, store, &credentials).context(CANNOT_JOIN)?;
    }
    Ok(PreparedData { credentials, init_command: None })
}

/// Creates the files of a new cluster from its first command. Returns the credentials of its first
/// controller.
fn prepare_new_cluster(
    settings: &Settings,
    data_dir: &DataDir,
    store: &LogStore,
    init_command: &Command,
) -> Result<Credentials> {
    // Paths for the first admin's context, which is a file with the address and credentials for a client. A
    // start without `--bootstrap` also completes an interrupted creation, and uses the default path.
    let contexts = match &settings.start {
        StartMode::Bootstrap { contexts } => contexts.clone(),
        StartMode::Join { .. } | StartMode::Restore { .. } | StartMode::Existing { .. } => {
            vec![data_dir.admin_context()]
        }
    };
    bootstrap::prepare_data_dir(settings, data_dir, store, init_command, &contexts).context(CANNOT_CREATE)?;
    data_dir.identity().load()?.ok_or_else(|| incomplete_error(data_dir, "a log", "identity"))
}

/// Returns the error for a data directory that has only one of the log and the identity.
fn incomplete_error(data_dir: &DataDir, present: &str, missing: &str) -> anyhow::Error {
    anyhow!(
        "the data directory {} has {present} but no {missing}, so it is damaged; remove this controller from the \
         cluster (wharf controller rm), move the directory away and join again (or restore a backup if it is the \
         only one)",
        data_dir.path().display()
    )
}

/// Starts the replica, and creates the state that the parts of the controller share.
async fn start_replica(
    settings: &Settings,
    id: ControllerId,
    store: LogStore,
    credentials: CredentialsCell,
    data_dir: DataDir,
    vault: Vault,
) -> Result<(Arc<Core>, RaftThread)> {
    let (replica, published) = Replica::new(settings.max_feature_level);
    let own_certificate = OwnCertificate::new(credentials.clone(), data_dir.identity());
    let peers = Peers::new(&settings.advertise, settings.max_feature_level, credentials, published.clone());
    let transport = Arc::new(GrpcTransport::new(peers.clone()));
    let start = move || raft::start(RaftConfig::new(id.0), Arc::new(store), replica, transport);
    let (raft, thread) = tokio::task::spawn_blocking(start).await??;
    peers.set_replica(raft.clone());
    let peer_statuses = Arc::new(PeerStatuses::default());
    let (leadership, leader_timeout) = leadership::watch_leadership(raft.status());
    let replica = raft.clone();
    let reads = ReadBatches::start(leadership::LEADER_TIMEOUT, move || {
        let replica = replica.clone();
        async move { replica.read_index().await }
    });
    let core = CoreFields {
        id,
        advertise: settings.advertise.clone(),
        max_feature_level: settings.max_feature_level,
        proposer: Proposer::new(raft.clone(), published.clone(), peer_statuses.clone()),
        reads,
        leadership,
        leader_timeout,
        raft,
        published,
        peers,
        peer_statuses,
        peer_search: Arc::default(),
        timings: settings.timings,
        stopping: CancellationToken::new(),
        vault,
        own_certificate,
        data_dir,
        own_services: server::list_own_services,
        extensions: Extensions::default(),
        traces: settings.traces.clone(),
        checked_writes: Arc::default(),
        database_starts: Arc::default(),
    };
    Ok((Arc::new(core.into()), thread))
}

/// Waits until the replica fails or this controller is removed from the cluster.
async fn wait_for_failure(core: &Core) -> anyhow::Error {
    let mut status = core.raft.status();
    let mut was_member = false;
    loop {
        {
            let current = status.borrow_and_update();
            if let Some(reason) = &current.failed {
                return anyhow!("the replica stopped: {reason}");
            }
            // A new controller also looks removed while it replays the log up to the entry that adds it. So a
            // removal counts only after this controller was seen as a member.
            if was_member && current.is_removed() {
                return ControllerError::Removed.into();
            }
            was_member |= !current.voters.is_empty() && !current.is_removed();
        }
        tokio::select! {
            // A removed controller may not receive the log entry with its removal, but its peers report it.
            () = core.peers.wait_until_removed() => return ControllerError::Removed.into(),
            changed = status.changed() => match changed {
                Ok(()) => {}
                // The replica was stopped to replace its data with a backup. `run_until`, which called this
                // function, also waits for the end of the replacement.
                Err(_) if core.extension::<ClusterReplacement>().has_started() => std::future::pending().await,
                Err(_) => return anyhow!("the replica stopped: its thread exited"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_log_has_the_same_exit_code_in_every_start_mode() {
        let corrupt = || LogError::Corrupted("a record has a wrong checksum".to_owned());
        let errors = [anyhow!(corrupt()), anyhow!(corrupt()).context(CANNOT_JOIN)];
        assert_eq!(errors.map(|error| find_exit_code(&error)), [65, 65]);
    }
}
