//! Async interface to a replica, which is this controller's copy of the Raft log with its state machine.
//!
//! The replica runs on its own thread (`driver.rs`). A handle passes requests and the messages of peers to it
//! through queues, and waits for the replies. The type parameter `T` is the result of applying a command.

use std::sync::Arc;

use ::raft::eraftpb::Message;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::byte_budget::{ByteBudget, Reservation};
use super::message::{self, MessageError};
use super::raft_core::MembershipRequest;
use super::reply::{Applied, ChangeError, Members, ProposeError, ReadError, Reply, TransferError};
use super::snapshot_chunks::ArrivedSnapshot;
use super::status::RaftStatus;

/// Command with the callback for its result.
pub(super) struct Proposal<T> {
    pub(super) command: Vec<u8>,
    /// Reservation in the byte budget of the queue.
    pub(super) reservation: Reservation,
    pub(super) reply: Reply<Result<Applied<T>, ProposeError>>,
}

/// Request to the replica's thread.
pub(super) enum Request<T> {
    Propose(Proposal<T>),
    Read(Reply<Result<u64, ReadError>>),
    Change(MembershipRequest, Reply<Result<Members, ChangeError>>),
    /// Transfers leadership to the member with this id.
    Transfer(u64, Reply<Result<(), TransferError>>),
    Shutdown,
}

/// Input from other replicas.
pub(super) enum PeerInput {
    Message(Message),
    Snapshot(ArrivedSnapshot),
    /// Messages to the peer with this id were lost.
    Unreachable(u64),
    /// The connection from the peer with this id has ended.
    Disconnected(u64),
}

/// Function that stores an encoded snapshot chunk from the peer with the given id. It is a closure, so that
/// handles do not depend on the type of the store. It returns:
///
/// * `None` if the replica has stopped;
/// * `Some(Err(_))` if the chunk is invalid or cannot be stored;
/// * `Some(Ok(None))` if more chunks are expected;
/// * `Some(Ok(Some(snapshot)))` after the last chunk.
pub(super) type AcceptChunk =
    dyn Fn(u64, &[u8]) -> Option<anyhow::Result<Option<ArrivedSnapshot>>> + Send + Sync;

/// Reasons why data from a peer is rejected.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The message is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The snapshot chunk is invalid.
    #[error(transparent)]
    Chunk(#[from] anyhow::Error),
    /// The replica has stopped.
    #[error("this controller is stopping")]
    Stopped,
}

/// Handle of a replica's thread. Cheap to clone. The replica stops on [`RaftHandle::shutdown`] or when the
/// last handle is dropped.
pub struct RaftHandle<T> {
    pub(super) requests: mpsc::Sender<Request<T>>,
    pub(super) peers: mpsc::Sender<PeerInput>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    /// Runtime of the replica's thread, for the connections that carry its messages.
    pub(crate) runtime: Handle,
    pub(super) accept_chunk: Arc<AcceptChunk>,
    /// Largest size of a command in bytes.
    pub(super) max_command_bytes: usize,
    pub(super) queue_budget: ByteBudget,
}

impl<T> Clone for RaftHandle<T> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            peers: self.peers.clone(),
            status: self.status.clone(),
            runtime: self.runtime.clone(),
            accept_chunk: self.accept_chunk.clone(),
            max_command_bytes: self.max_command_bytes,
            queue_budget: self.queue_budget.clone(),
        }
    }
}

impl<T: Send + 'static> RaftHandle<T> {
    /// Proposes a command and waits until it is applied here.
    ///
    /// # Errors
    /// See [`ProposeError`]. Unless [`ProposeError::did_not_happen`] returns true, the command may still be
    /// applied.
    pub async fn propose(&self, command: Vec<u8>) -> Result<Applied<T>, ProposeError> {
        if command.is_empty() {
            return Err(ProposeError::Empty);
        }
        let size = command.len();
        let limit = self.max_command_bytes;
        if size > limit {
            return Err(ProposeError::TooLarge { size, limit });
        }
        let reservation = self.queue_budget.reserve(size).ok_or(ProposeError::Overloaded)?;
        let (reply, response) = create_reply();
        match self.requests.try_send(Request::Propose(Proposal { command, reservation, reply })) {
            Ok(()) => response.await.unwrap_or(Err(ProposeError::Stopped)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ProposeError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ProposeError::Stopped),
        }
    }

    /// Waits until this replica has applied everything that was committed before the call, and returns the
    /// applied index. Reading the state machine afterwards is linearizable. Works on any replica.
    ///
    /// # Errors
    /// When no leader with a quorum responds in time, or the replica is overloaded or stopping.
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        let (reply, response) = create_reply();
        match self.requests.try_send(Request::Read(reply)) {
            Ok(()) => response.await.unwrap_or(Err(ReadError::Stopped)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ReadError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ReadError::Stopped),
        }
    }

    /// Passes a message from the peer `from`, which the transport has authenticated, to the replica. Waits
    /// while the replica is busy, which slows the sender down.
    ///
    /// # Errors
    /// When the message is invalid or the replica has stopped.
    pub async fn step(&self, from: u64, bytes: &[u8]) -> Result<(), PeerError> {
        let message = message::decode(bytes)?;
        if message.from != from {
            return Err(MessageError::Inconsistent("its sender is not the authenticated peer").into());
        }
        self.peers.send(PeerInput::Message(message)).await.map_err(|_| PeerError::Stopped)
    }

    /// Stores the next chunk of a snapshot from the peer `from`. The sender waits for the result before it
    /// sends more.
    ///
    /// # Errors
    /// When the chunk is invalid. The sender has to abort the transfer.
    pub async fn receive_snapshot_chunk(&self, from: u64, chunk: bytes::Bytes) -> Result<(), PeerError> {
        let accept_chunk = self.accept_chunk.clone();
        let outcome = tokio::task::spawn_blocking(move || accept_chunk(from, &chunk)).await;
        let Ok(Some(stored)) = outcome else { return Err(PeerError::Stopped) };
        let complete_snapshot = stored?;
        match complete_snapshot {
            Some(snapshot) => {
                self.peers.send(PeerInput::Snapshot(snapshot)).await.map_err(|_| PeerError::Stopped)
            }
            None => Ok(()),
        }
    }

    /// Reports that messages to a peer were lost.
    pub async fn report_unreachable(&self, peer: u64) {
        // The replica may have stopped.
        let _ = self.peers.send(PeerInput::Unreachable(peer)).await;
    }

    /// Reports that the connection on which a peer sent its messages has ended.
    pub async fn report_disconnected(&self, peer: u64) {
        // The replica may have stopped.
        let _ = self.peers.send(PeerInput::Disconnected(peer)).await;
    }

    /// Returns a channel with the replica's status. Watchers are notified of most changes at once. Progress
    /// of the log or of other members happens with every entry, so they are notified of it only at the next
    /// tick.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.clone()
    }

    /// Adds a learner. `context` is data about it, such as its address, for the state machine of every
    /// replica.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn add_learner(&self, id: u64, context: Vec<u8>) -> Result<Members, ChangeError> {
        self.change(MembershipRequest::AddLearner { id, context }).await
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn promote(&self, id: u64) -> Result<Members, ChangeError> {
        self.change(MembershipRequest::Promote { id }).await
    }

    /// Makes a voter a learner.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn demote(&self, id: u64) -> Result<Members, ChangeError> {
        self.change(MembershipRequest::Demote { id }).await
    }

    /// Removes a member permanently. If a leader is asked to remove or demote itself, it transfers leadership
    /// and returns [`ProposeError::NotLeader`]. Send the request to the new leader then.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn remove(&self, id: u64) -> Result<Members, ChangeError> {
        self.change(MembershipRequest::Remove { id }).await
    }

    /// Requests a membership change. Like [`RaftHandle::transfer_leader`], this waits while the request queue
    /// is full. Only commands and reads, of which there can be many, are rejected when the queue is full.
    async fn change(&self, request: MembershipRequest) -> Result<Members, ChangeError> {
        let (reply, response) = create_reply();
        if self.requests.send(Request::Change(request, reply)).await.is_err() {
            return Err(ProposeError::Stopped.into());
        }
        response.await.unwrap_or(Err(ChangeError::Propose(ProposeError::Stopped)))
    }

    /// Transfers leadership to a voter and waits until it leads.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub async fn transfer_leader(&self, id: u64) -> Result<(), TransferError> {
        let (reply, response) = create_reply();
        if self.requests.send(Request::Transfer(id, reply)).await.is_err() {
            return Err(TransferError::Stopped);
        }
        response.await.unwrap_or(Err(TransferError::Stopped))
    }

    /// Asks the replica to stop, and returns when it accepts no more requests. Its pending writes are
    /// complete when [`RaftThread::join`](super::RaftThread::join) returns.
    pub async fn shutdown(&self) {
        // Fails if the replica has stopped already.
        let _ = self.requests.send(Request::Shutdown).await;
        self.requests.closed().await;
    }
}

/// Creates a callback for a reply, and the receiver that gets the reply.
fn create_reply<T: Send + 'static>() -> (Reply<T>, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let reply: Reply<T> = Box::new(move |result| {
        // Fails if the caller no longer waits.
        let _ = sender.send(result);
    });
    (reply, receiver)
}
