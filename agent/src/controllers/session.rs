//! Maintains the session with the leading controller, and reconnects whenever the session ends. Running tasks
//! do not depend on the session.
//!
//! ```text
//! +--> dial --> send Hello --> receive Welcome --> connected: assignments, reports, heartbeats
//! |     |           |                |                 |
//! |     +-----------+----------------+-----------------+
//! |                 v
//! +-- backoff <-- SessionError
//! ```
//!
//! | the session ends with | next controller | tasks of services |
//! |---|---|---|
//! | `Redirected` | the named leader, at first without a delay | continue |
//! | `Gap`, or a duplicate identity | the same | continue |
//! | `Removed` | the same, after a long delay | stop |
//! | any other error | the next in the list | continue |
//!
//! Messages can be lost when a session ends, so each session sends all task states again. `exchange` has the
//! protocol, `order` fences off former leaders, `next_leader` finds the successor of a silent one, and
//! `connected` applies the messages.

pub mod backoff;
mod coalesce;
mod commands;
mod connected;
pub mod exchange;
mod heartbeat;
mod load;
mod next_leader;
pub mod order;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tonic::Code;
use wharf_identity::{DialError, Dialer, explain};
use wharf_proto::NODE_REMOVED_HEADER;
use wharf_proto::v1::{NetworkNews, NodeDescription, ProxyNews};

use crate::controllers::streams::Streams;
use crate::error::format_error;
use crate::network::floating::FloatingAddress;
use crate::store::Store;
use crate::tasks::reports::Reports;
use crate::worker::{AssignError, Worker};
use backoff::Backoff;

/// Components that a session uses.
pub struct Session {
    /// Supervisor of the proxy; `None` if the node has no networks.
    pub proxy: Option<Arc<crate::proxy::Proxy>>,
    /// This node's role in holding the floating address, an IP address that fails over between nodes.
    pub floating_address: Arc<FloatingAddress>,
    /// Runs the assigned tasks.
    pub worker: Arc<Worker>,
    /// Task states that are still to be sent.
    pub reports: Arc<Reports>,
    /// Connects to controllers.
    pub dialer: Dialer,
    /// Stores the controllers' addresses.
    pub store: Store,
    /// Controllers given with `--join`. They are tried again when none of the addresses from the cluster can
    /// be reached.
    pub join_addresses: Vec<String>,
    /// Description of this node. Changes are sent to the controller.
    pub description: watch::Receiver<NodeDescription>,
    /// Address from which the leader has seen the last session come.
    pub seen_address: watch::Sender<Option<std::net::IpAddr>>,
    /// Opens streams on request of the controller.
    pub streams: Streams,
}

/// Reason why a session ended or could not start.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum SessionError {
    /// No controller could be reached.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The controller does not lead. It or another controller has named the leader's address.
    #[error("the leader is {0}")]
    Redirected(String),
    /// The controller does not lead, and knows no leader.
    #[error("the cluster has no leader at present")]
    NoLeader,
    /// The controller's term is older than the term of the current assignment.
    #[error(
        "the controller leads in term {controller_term}, but the agent has an assignment of term {assignment_term}"
    )]
    Deposed { controller_term: u64, assignment_term: u64 },
    /// A change of the assignment was lost or sent twice.
    #[error("the controller skipped or repeated a change of the assignment after change {0}")]
    Gap(u64),
    /// The controller ended the session with an error, or the connection failed.
    #[error("the controller ended the session: {message}")]
    Failed {
        /// Status code.
        code: Code,
        /// Description for users.
        message: String,
    },
    /// The leader knows that this node was removed from the cluster.
    #[error(
        "this node was removed from the cluster; to use its machine again, run `wharf-agent reset`, and join it with a token"
    )]
    Removed,
    /// The controller closed the stream without an error.
    #[error("the controller closed the session")]
    Closed,
    /// The controller sent nothing for this time.
    #[error("the controller sent nothing for {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The machine has lost its address. The agent ends the session, because the leader checks the address
    /// only when a session starts: it then refuses the node, unless the cluster has no other node.
    #[error("this machine has lost its address")]
    AddressLost,
    /// The assignment is not valid.
    #[error(transparent)]
    Assign(#[from] AssignError),
    /// The controller violated the protocol.
    #[error("the controller violated the protocol: {0}")]
    Protocol(&'static str),
}

impl SessionError {
    /// Converts a controller's redirect. On the wire, an empty address means that there is no leader.
    fn from_redirect(leader: String) -> Self {
        if leader.is_empty() { SessionError::NoLeader } else { SessionError::Redirected(leader) }
    }

    /// Sets the controller that is tried next, after the session with the controller at `address` has ended
    /// with this error.
    pub fn choose_next_controller(&self, dialer: &Dialer, address: &str) {
        match self {
            SessionError::Redirected(leader) => dialer.prefer(leader),
            // This controller is not moved to the end of the list: it may still lead, and only a new session
            // is needed.
            SessionError::Gap(_)
            | SessionError::Removed
            | SessionError::Failed { code: Code::AlreadyExists, .. } => {}
            _ => dialer.demote(address),
        }
    }
}

impl From<tonic::Status> for SessionError {
    fn from(status: tonic::Status) -> Self {
        // The header can be trusted, because sessions are only opened with controllers that have a
        // certificate of this node's cluster.
        if status.code() == Code::PermissionDenied && status.metadata().contains_key(NODE_REMOVED_HEADER) {
            return SessionError::Removed;
        }
        let message = explain(&status).unwrap_or_else(|| status.message().to_owned());
        SessionError::Failed { code: status.code(), message }
    }
}

impl Session {
    /// Keeps a session for as long as the process runs.
    pub async fn run(self) -> Infallible {
        let mut backoff = Backoff::default();
        // The id tells this process from another agent with the same identity. A refused copy of a node keeps
        // its id, so that the leader knows it after a restart, at any address.
        let refused_process = self.store.refused_process().ok().flatten();
        let process_id = refused_process.unwrap_or_else(|| format!("{:032x}", fastrand::u128(..)));
        loop {
            let mut was_connected = false;
            let (address, end) = self.run_once(&process_id, &mut was_connected).await;
            if was_connected {
                backoff.reset();
            }
            let delay = backoff.next_delay(&end);
            match &end {
                SessionError::NoLeader => {
                    tracing::debug!(%end, "no leader yet");
                }
                SessionError::Redirected(_) => tracing::debug!(%end, "connecting to the leader"),
                SessionError::Removed => {
                    tracing::error!(%end, "stopping routes, published ports and the tasks of services");
                    self.stop_serving().await;
                }
                // The cluster does not know the node. The cluster may have been restored from an older
                // backup, so the running tasks continue. But they may also run elsewhere, so `mark_refused`
                // keeps the worker from restarting tasks on its own.
                SessionError::Failed { code: Code::PermissionDenied, .. } => {
                    self.worker.mark_refused();
                    self.floating_address.resign().await;
                    tracing::error!(%end, "no session");
                }
                SessionError::Failed { code: Code::AlreadyExists, .. } => {
                    self.store.set_refused_process(Some(process_id.as_str()));
                    self.worker.mark_refused();
                    tracing::error!(
                        %end,
                        retry_seconds = delay.as_secs(),
                        "another agent uses this node's identity, as happens when a disk is copied. Containers are left \
                         unchanged. On the copy, run `wharf-agent reset` and join it as a new node"
                    );
                }
                _ => tracing::warn!(%end, "no session; retrying"),
            }
            match address {
                Some(address) => end.choose_next_controller(&self.dialer, &address),
                None => self.add_join_addresses(),
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Stops the tasks of services, the proxy's routes and the published ports of a removed node, because the
    /// cluster may run them elsewhere by now. Each step is idempotent, and stores its result for the next
    /// agent process. `run` repeats the call after each refused session, which retries a failed step. A
    /// cluster that accepts the node again, after a restore, sends everything anew.
    async fn stop_serving(&self) {
        self.worker.mark_refused();
        self.floating_address.resign().await;
        if let Err(error) = self.worker.stop_service_tasks().await {
            tracing::error!(error = format_error(&error), "cannot stop the tasks of services; retrying");
        }
        if let Some(proxy) = &self.proxy {
            // An update without ports makes the proxy drop all routes.
            proxy.change_config(ProxyNews::default()).await;
        }
        let no_networks = NetworkNews { full: true, ..NetworkNews::default() };
        if let Err(error) = self.worker.apply_network_update(no_networks).await {
            tracing::error!(%error, "cannot close the published ports; retrying");
        }
    }

    /// Adds the controllers given with `--join` again, after the known ones.
    fn add_join_addresses(&self) {
        let known = self.dialer.addresses();
        let missing: Vec<String> =
            self.join_addresses.iter().filter(|address| !known.contains(address)).cloned().collect();
        if !missing.is_empty() {
            tracing::info!(addresses = missing.join(", "), "trying the controllers given with --join again");
            self.dialer.set_addresses([known, missing].concat());
        }
    }

    /// Runs one session. Returns the controller's address, if one was reached, and why the session ended.
    /// Sets `was_connected` if the controller accepted the session.
    async fn run_once(&self, process_id: &str, was_connected: &mut bool) -> (Option<String>, SessionError) {
        let connected = match self.dialer.connect().await {
            Ok(connected) => connected,
            Err(error) => return (None, error.into()),
        };
        // These components send their own requests to the leader, over the session's connection.
        self.worker.secrets().project_files().set_controller(connected.channel.clone());
        self.worker.standbys().set_controller(connected.channel.clone());
        let client = exchange::create_client(connected.channel.clone());
        let end = match self
            .run_session(client, &connected.address, connected.channel, process_id, was_connected)
            .await
        {
            Ok(never) => match never {},
            Err(end) => end,
        };
        self.worker.set_connected(false);
        self.floating_address.set_connected(false);
        (Some(connected.address), end)
    }
}
