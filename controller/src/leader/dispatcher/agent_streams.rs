//! Additional streams between the leader and an agent, for example for a build or for `docker exec`.
//!
//! Controllers never connect to agents, so the agent has to open the stream:
//!
//! 1. `open_stream` sends a request with a random id in the agent's session, and waits.
//! 2. The agent opens a stream to the leader and names this id.
//! 3. `accept_stream` hands the stream to the waiting `open_stream`.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

use super::{
    super::decide::dispatcher::{
        Question, StreamRequestError, confine_reply, find_pushes, select_stream_logins,
    },
    pushes::{CurrentPushes, PushPermission},
    sessions::Sessions,
};
use crate::base::shared_limit::{Holder, Place, ShareSizes, SharedLimit};
use crate::core::Core;
use wharf_model::ids::NodeId;
use wharf_proto::{
    interact::MAX_NODE_STREAMS,
    v1::{OpenStream, StreamData, open_stream::What},
};

/// Longest time for an agent to open a requested stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Shares of a node's streams. The rest is kept for the leader's own work, such as backups and failovers.
const STREAM_SHARES: ShareSizes = ShareSizes { account: 192, users: 384, clients: MAX_NODE_STREAMS - 64 };

/// Stream that an agent has opened. It ends when this is dropped.
pub struct AgentStream {
    /// Messages from the agent.
    pub inbound: Replies,
    /// Messages to the agent.
    pub outbound: mpsc::Sender<Result<StreamData, Status>>,
    /// Lets the agent push images while the stream exists, if the request needs it.
    pub push_permission: Option<PushPermission>,
}

/// Replies of an agent to one request. Nobody can read them before their rules have been applied.
pub struct Replies {
    messages: Streaming<StreamData>,
    core: Arc<Core>,
    node: NodeId,
    question: Question,
}

impl Replies {
    /// Returns the next reply that answers the request, or `None` at the end of the stream.
    ///
    /// # Errors
    /// If the stream is interrupted.
    pub async fn message(&mut self) -> Result<Option<StreamData>, Status> {
        while let Some(StreamData { data }) = self.messages.message().await? {
            // A newer agent may send messages that this version does not know.
            let Some(data) = data else { continue };
            if let Some(data) = confine_reply(&self.core.published.state(), self.node, self.question, data) {
                return Ok(Some(StreamData { data: Some(data) }));
            }
        }
        Ok(None)
    }
}

/// Reason why no stream was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum OpenStreamError {
    /// The agent is not connected.
    #[error("its agent is not connected")]
    NoSession,
    /// Too many requested streams are waiting for the agent already.
    #[error("too many requests are waiting for its agent")]
    TooManyRequests,
    /// The agent is connected, but has not opened the stream in time.
    #[error("its agent did not respond within {} s", OPEN_TIMEOUT.as_secs())]
    NoResponse,
    /// The stream's id could not be generated.
    #[error("this controller cannot generate random numbers")]
    NoRandomness,
}

struct PendingRequest {
    node: NodeId,
    question: Question,
    sender: oneshot::Sender<AgentStream>,
}

/// State of the requested streams.
#[derive(Default)]
pub(super) struct Streams {
    /// Requests whose stream is not open yet, by the id of the stream.
    pending: Mutex<HashMap<String, PendingRequest>>,
    /// Streams that clients hold on each node.
    shares: Mutex<HashMap<NodeId, SharedLimit>>,
    /// Images that agents may push while they handle a request.
    pub(super) pushes: CurrentPushes,
}

impl Sessions {
    /// Requests a stream from a node's agent, and waits until it is open.
    ///
    /// # Errors
    /// Fails when the agent is not connected, or does not open the stream in time.
    pub async fn open_stream(&self, node: NodeId, what: What) -> Result<AgentStream, OpenStreamError> {
        let stream_id = random_id()?;
        let (sender, receiver) = oneshot::channel();
        let question = Question::from(&what);
        self.streams.pending.lock().insert(stream_id.clone(), PendingRequest { node, question, sender });
        // Some requests, such as a build, make the agent push images. The permission is granted before the
        // request is sent, so that registries already accept the agent's first push.
        let push_permission = find_pushes(&what).map(|images| self.streams.pushes.permit(node, images));
        let remove_on_drop = RemoveOnDrop { streams: &self.streams, stream_id: &stream_id };
        let mut request = OpenStream { stream_id: stream_id.clone(), what: Some(what), logins: Vec::new() };
        let requested = self.with_dispatcher(|dispatcher, state, _| {
            // Credentials for registries, if the agent needs them to handle the request.
            request.logins = select_stream_logins(state, &request);
            dispatcher.request_stream(node, request)
        });
        let session_key = requested.map_err(|error| match error {
            StreamRequestError::NoSession => OpenStreamError::NoSession,
            StreamRequestError::TooManyRequests => OpenStreamError::TooManyRequests,
        })?;
        let session = self.session(session_key).ok_or(OpenStreamError::NoSession)?;
        let opened = tokio::select! {
            opened = tokio::time::timeout(OPEN_TIMEOUT, receiver) => opened,
            _ = session.wait_for_end() => return Err(OpenStreamError::NoSession),
        };
        drop(remove_on_drop);
        let Ok(Ok(stream)) = opened else { return Err(OpenStreamError::NoResponse) };
        Ok(AgentStream { push_permission, ..stream })
    }

    /// Reserves one of a node's streams for a client. The caller keeps the place until that stream has ended.
    pub(crate) fn reserve_stream(&self, node: NodeId, holder: &Holder) -> Result<Place, Status> {
        let mut shares = self.streams.shares.lock();
        let limit = shares.entry(node).or_insert_with(|| SharedLimit::new(STREAM_SHARES));
        limit.acquire(holder).map_err(|reason| {
            let name = self.core.published.state().node_name(node);
            Status::failed_precondition(format!("node {name} has too many open streams: {reason}"))
        })
    }

    /// Passes a stream that an agent has opened to the caller of [`Sessions::open_stream`].
    ///
    /// # Errors
    /// Fails when the stream was not requested from this node, or the caller no longer waits for it.
    pub fn accept_stream(
        &self,
        node: NodeId,
        stream_id: &str,
        messages: Streaming<StreamData>,
        outbound: mpsc::Sender<Result<StreamData, Status>>,
    ) -> Result<(), Status> {
        let not_requested = || Status::not_found("no request waits for this stream");
        let mut pending = self.streams.pending.lock();
        // A request to another node stays pending: only that node may open the stream.
        if pending.get(stream_id).is_none_or(|request| request.node != node) {
            return Err(not_requested());
        }
        let request = pending.remove(stream_id).ok_or_else(not_requested)?;
        let inbound = Replies { messages, core: self.core.clone(), node, question: request.question };
        request
            .sender
            .send(AgentStream { inbound, outbound, push_permission: None })
            .map_err(|_| not_requested())
    }
}

/// Removes a request from `pending` when `open_stream` returns or is cancelled.
struct RemoveOnDrop<'a> {
    streams: &'a Streams,
    stream_id: &'a str,
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        self.streams.pending.lock().remove(self.stream_id);
    }
}

fn random_id() -> Result<String, OpenStreamError> {
    let mut bytes = [0; 16];
    SystemRandom::new().fill(&mut bytes).map_err(|_| OpenStreamError::NoRandomness)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
