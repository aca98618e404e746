//! Proposes commands to Raft and waits for their results. Each command carries the time at which it is
//! proposed, because the state machine reads no clock.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use thiserror::Error;
use tonic::Status;

use crate::{
    base::clock,
    core::leader_clock::LeaderClock,
    peers::status::PeerStatuses,
    raft::ProposeError,
    replica::{PublishedState, Raft},
};
use wharf_codec::encode_command;
use wharf_model::{
    AuditEntry,
    ids::{RequestId, Timestamp},
    level::Level,
};
use wharf_proto::{attach_advice, v1::Cause};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{Rejection, Reply},
};

/// Delay before a leader loop (such as the scheduler) proposes again while the replica is overloaded or the
/// disk is nearly full.
const OVERLOAD_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Longest time for which a proposal waits until the cluster's level is high enough to run.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// A committed command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    /// Log index of the command.
    pub index: u64,
    /// Result of the command.
    pub reply: Reply,
}

/// Reasons why a command had no effect, or why its effect is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WriteError {
    /// Raft did not commit the command, or its outcome is unknown.
    #[error(transparent)]
    Raft(#[from] ProposeError),
    /// The state machine rejected the command.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Some controllers do not support the command yet.
    #[error(
        "this needs level {needed}, and the cluster is at level {cluster}; upgrade every controller first \
         (see wharf get controllers)"
    )]
    Level {
        /// Level that the command needs.
        needed: Level,
        /// Current level of the cluster.
        cluster: Level,
    },
}

impl From<WriteError> for Status {
    fn from(error: WriteError) -> Self {
        let message = error.to_string();
        match error {
            WriteError::Rejected(Rejection::Advised(advice)) => {
                attach_advice(WriteError::Rejected(advice.plain).into(), &advice.remedies)
            }
            WriteError::Rejected(Rejection::NotFound(absence)) => {
                let cause = absence.object.map(|object| Cause::missing(&object.0, &object.1));
                cause.unwrap_or_default().attach(Status::not_found(message))
            }
            WriteError::Rejected(Rejection::Conflict(_)) => Status::aborted(message),
            WriteError::Rejected(Rejection::Invalid(_)) => Status::invalid_argument(message),
            WriteError::Rejected(Rejection::Precondition(_)) | WriteError::Level { .. } => {
                Status::failed_precondition(message)
            }
            WriteError::Raft(ProposeError::Overloaded | ProposeError::NoSpace { .. }) => {
                Status::resource_exhausted(message)
            }
            WriteError::Raft(ProposeError::TooLarge { .. } | ProposeError::Empty) => {
                Status::invalid_argument(message)
            }
            WriteError::Raft(
                ProposeError::NotLeader { .. }
                | ProposeError::Superseded
                | ProposeError::Unknown
                | ProposeError::Stopped,
            ) => Status::unavailable(message),
        }
    }
}

/// Proposes commands to the local replica and sets their timestamps.
#[derive(Clone)]
pub struct Proposer {
    raft: Raft,
    published: Arc<PublishedState>,
    peer_statuses: Arc<PeerStatuses>,
    /// Fixed moment from which `clock` measures the elapsed time.
    started_at: Instant,
    /// The leader's clock. It is dropped (`None`) while this controller does not lead, because another leader
    /// may set the cluster's time back meanwhile.
    clock: Arc<Mutex<Option<LeaderClock>>>,
}

impl Proposer {
    /// Creates a proposer for a replica.
    #[must_use]
    pub fn new(raft: Raft, published: Arc<PublishedState>, peer_statuses: Arc<PeerStatuses>) -> Self {
        Proposer { raft, published, peer_statuses, started_at: Instant::now(), clock: Arc::default() }
    }

    /// Starts the leader's clock at this time. A new leader continues from the state's time.
    pub(crate) fn start_clock(&self, time: Timestamp) {
        *self.clock.lock() = Some(LeaderClock::new(time, self.started_at.elapsed()));
    }

    /// Forgets the leader's clock.
    pub(crate) fn stop_clock(&self) {
        *self.clock.lock() = None;
    }

    /// Returns the time for the next command: the median of the controllers' clocks, never earlier than
    /// before.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let median_clock = self.read_clocks();
        let mut clock = self.clock.lock();
        let elapsed = self.started_at.elapsed();
        // Without the leader's clock, the time must at least not fall behind the time in the state.
        let Some(clock) = clock.as_mut() else {
            return self.published.state().now().max(median_clock.unwrap_or_default());
        };
        // The median is unknown until most controllers have reported their time.
        match median_clock {
            Some(median_clock) => clock.now(median_clock, elapsed),
            None => clock.now_without_clocks(elapsed),
        }
    }

    /// Returns the median of the controllers' clocks, or `None` until most of them have reported their time.
    #[must_use]
    pub fn read_clocks(&self) -> Option<Timestamp> {
        self.peer_statuses.median_time(clock::now(), &self.raft.status.borrow(), Instant::now())
    }

    /// Returns an estimate of the real time, for TLS certificates of host names. Browsers compare their
    /// validity with the real time, and the cluster's time (`now`) can be ahead of that.
    #[must_use]
    pub fn real_time(&self) -> Timestamp {
        self.now().min(self.read_clocks().unwrap_or_else(clock::now))
    }

    /// Proposes a command and waits until it is applied here. A repeated request id returns the first result.
    ///
    /// # Errors
    /// When the command is rejected or cannot be committed.
    pub async fn propose(
        &self,
        request: Option<RequestId>,
        command: Command,
    ) -> Result<Committed, WriteError> {
        self.propose_audited(request, command, /* audit */ None).await
    }

    /// Proposes a command together with its entry for the audit log.
    ///
    /// # Errors
    /// When the command is rejected or cannot be committed.
    pub async fn propose_audited(
        &self,
        request: Option<RequestId>,
        command: Command,
        audit: Option<Box<AuditEntry>>,
    ) -> Result<Committed, WriteError> {
        let creates_or_upgrades = matches!(
            command,
            Command::InitCluster { .. } | Command::SetControllerAddress { .. } | Command::RaiseLevel { .. }
        );
        if !creates_or_upgrades {
            self.wait_for_running_level().await?;
        }
        // The level never falls, so a command that is allowed now stays allowed.
        let cluster_level = self.published.state().level();
        if !command.is_allowed_at(cluster_level) {
            return Err(WriteError::Level { needed: command.level(), cluster: cluster_level });
        }
        let envelope = Envelope { at: self.now(), request, command, audit };
        let applied = self.raft.propose(encode_command(&envelope)).await?;
        Ok(Committed { index: applied.index, reply: applied.output? })
    }

    /// Waits until the leader has raised a new or an old cluster to a level at which clusters run.
    async fn wait_for_running_level(&self) -> Result<(), ProposeError> {
        let is_reached = || self.published.state().level() >= Level::PREVIOUS;
        if is_reached() {
            return Ok(());
        }
        let mut changes = self.published.subscribe();
        let wait = async { while !is_reached() && changes.next().await.is_some() {} };
        // The state says below whether the wait has succeeded.
        let _ = tokio::time::timeout(RAISE_TIMEOUT, wait).await;
        if is_reached() { Ok(()) } else { Err(ProposeError::NotLeader { leader: None }) }
    }

    /// Proposes a command of a leader loop. Retries while the replica is overloaded or the disk is nearly
    /// full.
    ///
    /// # Errors
    /// When this controller is no longer the leader, or the command is rejected.
    pub async fn propose_with_retry(&self, command: Command) -> Result<Committed, WriteError> {
        loop {
            match self.propose(/* request */ None, command.clone()).await {
                Err(WriteError::Raft(ProposeError::Overloaded | ProposeError::NoSpace { .. })) => {
                    tokio::time::sleep(OVERLOAD_RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Proposes the commands of a leader loop without waiting in between, and waits for all results. The
    /// order is kept, except for commands that have to be proposed again. Rejected commands are skipped.
    ///
    /// # Errors
    /// Returns the first error other than a rejection. All commands have been proposed by then.
    pub async fn propose_all(&self, commands: Vec<Command>) -> Result<(), WriteError> {
        let proposals = commands.into_iter().map(|command| self.propose_with_retry(command));
        for result in futures::future::join_all(proposals).await {
            match result {
                // The state changed after the loop had read it. The loop will decide again from the new
                // state.
                Err(WriteError::Rejected(reason)) => {
                    tracing::debug!(%reason, "a leader's command was rejected");
                }
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(())
    }
}

/// Parses a client's request id.
///
/// # Errors
/// When the id is not 16 bytes long.
pub fn parse_request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    let bytes: [u8; 16] = bytes.try_into().map_err(|_| {
        Status::invalid_argument("request_id: must be 16 unique bytes, the same for every retry of a request")
    })?;
    Ok(RequestId(u128::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[test]
    fn overload_is_reported_as_resource_exhausted() {
        for error in [ProposeError::Overloaded, ProposeError::NoSpace { free: 3 << 20 }] {
            let status = Status::from(WriteError::Raft(error));
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            assert!(status.message().contains("again"), "the message must say what to do: {status}");
        }
    }
}
