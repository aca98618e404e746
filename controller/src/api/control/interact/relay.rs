//! Relay of frames between a client and an agent. Only the leader relays, because it has the agents'
//! sessions. Each direction reads the next frame only after it has passed on the previous one (backpressure),
//! so no frames accumulate on the controller. When one end disconnects, the other end is disconnected at
//! once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{sync::mpsc, time::Instant};
use tonic::{Code, Status, Streaming};

use super::target::InteractionTarget;
use crate::{
    core::Core,
    leader::{
        agent_errors,
        dispatcher::{AgentStream, OpenStreamError, Replies, Sessions},
    },
};
use wharf_proto::{
    interact,
    v1::{
        ClientFrame, ServerFrame, StreamData, client_frame, open_stream::What, server_frame,
        stream_data::Data,
    },
};

/// Longest time to wait for an agent that has no session. After a change of the leader, the agent may still
/// be connecting to this controller.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between attempts during that time.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time and bytes of input after which a client gets an empty frame. A client that receives nothing sends a
/// keepalive message, which would time out behind its own input in a slow tunnel.
const RECEIPT_INTERVAL: Duration = Duration::from_secs(1);
const RECEIPT_BYTES: usize = 256 << 10;

/// Requests a stream from the agent of the target's node.
pub(super) async fn open_stream(
    sessions: &Sessions,
    target: &InteractionTarget,
    what: What,
) -> Result<AgentStream, Status> {
    let deadline = Instant::now() + SESSION_TIMEOUT;
    loop {
        let error = match sessions.open_stream(target.node, what.clone()).await {
            Ok(agent_stream) => return Ok(agent_stream),
            Err(error) => error,
        };
        if error != OpenStreamError::NoSession || Instant::now() >= deadline {
            let node = &target.node_name;
            return Err(Status::failed_precondition(format!(
                "cannot connect to node {node}: {error}; to see its state, run: wharf describe node {node}"
            )));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Interaction between a client and an agent.
pub(super) struct Relay {
    pub(super) core: Arc<Core>,
    pub(super) target: InteractionTarget,
    pub(super) client: mpsc::Sender<Result<ServerFrame, Status>>,
    /// Set if the client is attached to a task. `None` if the interaction ends with the connection.
    pub(super) attachment: Option<Attachment>,
    /// True if the client may only watch the task, so that its signals and the size of its window are
    /// dropped.
    pub(super) is_read_only: bool,
}

/// Connection of the client to the input and output of a task, which continues when the connection ends.
pub(super) struct Attachment {
    /// Name of the task.
    pub(super) task: String,
    /// True if the task waits for this client before it starts. If the connection ends earlier, the task is
    /// removed.
    pub(super) starts_task: bool,
}

/// End of an interaction.
pub(super) struct RelayEnd {
    /// True if the requested action was started.
    pub(super) started: bool,
    /// Error for the client. `None` if the interaction is complete, or the client has disconnected.
    pub(super) error: Option<Status>,
}

impl Relay {
    /// Relays frames until one end finishes or disconnects, and sends the client the error if there is one.
    pub(super) async fn run(self, inbound: Streaming<ClientFrame>, agent_stream: AgentStream) {
        if let Some(status) = self.relay_frames(inbound, agent_stream).await.error {
            // Fails only if the client has disconnected.
            let _ = self.client.send(Err(status)).await;
        }
    }

    /// Relays frames until one end finishes or disconnects. The agent is informed of the end, because its
    /// stream is dropped.
    pub(super) async fn relay_frames(
        &self,
        inbound: Streaming<ClientFrame>,
        agent_stream: AgentStream,
    ) -> RelayEnd {
        let started = AtomicBool::new(false);
        let mut leadership = self.core.leadership.clone();
        // `_push_permission` is a guard that lets the agent push images. It is held until this function
        // returns.
        let AgentStream { inbound: from_agent, outbound: to_agent, push_permission: _push_permission } =
            agent_stream;
        let error = tokio::select! {
            error = self.relay_to_client(from_agent, &started) => error,
            error = relay_to_agent(inbound, &to_agent, &self.client, self.is_read_only) => error,
            () = self.client.closed() => None,
            _ = leadership.wait_for(|current| !current.leading) => Some(self.describe_leader_loss("the leader changed", &started)),
            () = self.core.stopping.cancelled() => Some(self.describe_leader_loss("this controller is stopping", &started)),
        };
        RelayEnd { started: started.into_inner(), error }
    }

    /// Forwards the agent's frames to the client, and sets `started` when the requested action has started.
    /// Returns the error to send to the client, or `None` if the interaction is complete or the client has
    /// disconnected.
    async fn relay_to_client(&self, mut from_agent: Replies, started: &AtomicBool) -> Option<Status> {
        loop {
            let frame = match from_agent.message().await {
                Ok(Some(StreamData { data: Some(Data::Server(frame)) })) => frame,
                Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => {
                    return Some(Status::failed_precondition(format!(
                        "node {}: {reason}",
                        self.target.node_name
                    )));
                }
                // A newer agent may send messages that this version does not know.
                Ok(Some(_)) => continue,
                Ok(None) => {
                    return Some(self.describe_connection_loss("its agent closed the connection", started));
                }
                Err(status) => {
                    return Some(self.describe_connection_loss(&agent_errors::explain_end(&status), started));
                }
            };
            if let Err(invalid) = interact::check_server_frame(&frame) {
                return Some(self.describe_connection_loss(&invalid.to_string(), started));
            }
            let is_final = match &frame.frame {
                Some(server_frame::Frame::Refusal(refusal)) => return Some(Status::from(refusal.clone())),
                Some(server_frame::Frame::Ended(_)) => {
                    started.store(true, Ordering::Relaxed);
                    true
                }
                Some(server_frame::Frame::Begun(_)) => {
                    started.store(true, Ordering::Relaxed);
                    false
                }
                _ => false,
            };
            if self.client.send(Ok(frame)).await.is_err() || is_final {
                return None;
            }
        }
    }

    /// Returns the name of the task that continues after the connection has ended, if there is one. `started`
    /// is true if the agent has started the interaction.
    fn continuing_task(&self, started: &AtomicBool) -> Option<&str> {
        let attachment = self.attachment.as_ref()?;
        (!attachment.starts_task || started.load(Ordering::Relaxed)).then_some(&attachment.task)
    }

    /// Returns the status for an interaction that ends because this controller no longer leads or is
    /// stopping.
    fn describe_leader_loss(&self, reason: &str, started: &AtomicBool) -> Status {
        let outcome = match self.continuing_task(started) {
            Some(task) => format!("but task {task} continues; to reconnect, run: wharf attach {task}"),
            None => "so the operation was ended; run it again".to_owned(),
        };
        Status::unavailable(format!("{reason}, {outcome}"))
    }

    /// Returns the status for an interaction that ends because the agent's stream has ended early.
    fn describe_connection_loss(&self, reason: &str, started: &AtomicBool) -> Status {
        let node = &self.target.node_name;
        let outcome = match self.continuing_task(started) {
            Some(task) => format!(
                "but task {task} continues unless the node has failed: {reason}; to reconnect, run: wharf attach {task}; \
                 to see the state of the node, run: wharf describe node {node}"
            ),
            None => format!(
                "so the operation was ended: {reason}; to see the state of the node, run: wharf describe node {node}"
            ),
        };
        Status::aborted(format!("the connection to node {node} was lost, {outcome}"))
    }
}

/// Forwards the client's frames to the agent. Returns `None` when the client has disconnected, or an error if
/// a frame is invalid or not allowed.
async fn relay_to_agent(
    mut inbound: Streaming<ClientFrame>,
    to_agent: &mpsc::Sender<Result<StreamData, Status>>,
    client: &mpsc::Sender<Result<ServerFrame, Status>>,
    is_read_only: bool,
) -> Option<Status> {
    let mut last_receipt = Instant::now();
    let mut bytes_since_receipt = 0;
    loop {
        match inbound.message().await {
            // A client that only watches may do nothing but detach (`Leave`). Its other frames are dropped.
            Ok(Some(frame))
                if is_read_only && !matches!(frame.frame, Some(client_frame::Frame::Leave(_))) => {}
            Ok(Some(frame)) => {
                if let Err(invalid) = interact::check_client_frame(&frame) {
                    return Some(invalid.into());
                }
                if let Some(client_frame::Frame::Input(bytes)) = &frame.frame {
                    bytes_since_receipt += bytes.len();
                }
                if bytes_since_receipt >= RECEIPT_BYTES && last_receipt.elapsed() >= RECEIPT_INTERVAL {
                    (last_receipt, bytes_since_receipt) = (Instant::now(), 0);
                    // If the queue is full, the client gets other frames.
                    let _ = client.try_send(Ok(ServerFrame::default()));
                }
                // If the agent has disconnected, `relay_to_client` notices it.
                let _ = to_agent.send(Ok(StreamData { data: Some(Data::Client(frame)) })).await;
            }
            // The client has closed its direction, but still receives frames. Returning would end the relay.
            Ok(None) => std::future::pending().await,
            // The gate, which authorizes all calls, ends the client's stream this way if the client loses its
            // rights.
            Err(status) if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
                return Some(status);
            }
            Err(_) => return None,
        }
    }
}
