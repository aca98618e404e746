//! The gRPC service for agents: their session with the leader, and the streams that the leader requests in
//! it, for example for the log of a task.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::compatibility::check_agent;
use crate::{
    access::{
        command_owners::has_lost_access,
        gate::{Caller, find_node_id},
    },
    core::Core,
    leader::dispatcher::{Dispatcher, Sessions},
};
use wharf_identity::TcpMonitor;
use wharf_model::ids::{ControllerId, NodeId};
use wharf_proto::v1::{
    AgentMessage, ControllerMessage, NextLeaderRequest, OwnedCommands, Redirect, StreamData,
    agent_api_server::AgentApi, agent_message, controller_message, stream_data,
};

/// Capacity of the queue of messages to an agent's session.
const SESSION_QUEUE: usize = 16;
/// Capacity of the queue of messages to an agent in a stream that a controller requested.
const STREAM_QUEUE: usize = 8;
/// Longest time until the first message of a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time that an agent's request waits for the outcome of an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time that an agent with a silent leader waits for the news of the next one. It limits how often
/// the agents of a slow leader connect to other controllers.
const NEXT_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles requests of agents.
pub struct AgentService {
    pub(crate) core: Arc<Core>,
}

#[tonic::async_trait]
impl AgentApi for AgentService {
    type SessionStream = ReceiverStream<Result<ControllerMessage, Status>>;
    type AnswerStream = ReceiverStream<Result<StreamData, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node = find_node_id(&request)?;
        let caller = Caller::from_extensions(&request)?;
        let remote = caller.remote_address();
        let connection = caller.peer().map(|peer| peer.connection().clone()).unwrap_or_default();
        let inbound = request.into_inner();
        let (outgoing, messages) = mpsc::channel(SESSION_QUEUE);
        let core = self.core.clone();
        tokio::spawn(async move {
            let final_message = match run_session(&core, node, connection, inbound, &outgoing).await {
                Ok(()) => Ok(create_redirect(&core)),
                Err(status) => {
                    tracing::warn!(%node, %remote, reason = status.message(), "an agent's session failed");
                    Err(status)
                }
            };
            // An agent that has disconnected needs no final message.
            let _ = outgoing.send(final_message).await;
        });
        let mut response = Response::new(ReceiverStream::new(messages));
        // Tell the agent from which IP address its connection arrives, which differs from its own behind NAT.
        if let Ok(address) = remote.ip().to_canonical().to_string().parse() {
            response.metadata_mut().insert(wharf_proto::SEEN_ADDRESS_HEADER, address);
        }
        Ok(response)
    }

    /// Takes the commands that users run in the node's containers (`exec`), and returns those whose user has
    /// lost access to the task since.
    async fn check_commands(
        &self,
        request: Request<OwnedCommands>,
    ) -> Result<Response<OwnedCommands>, Status> {
        let node = find_node_id(&request)?;
        // An outdated state could lack an account that has just logged in, whose command would then be
        // returned.
        let state = self.core.read_latest().await?.state;
        let mut commands = request.into_inner().commands;
        commands.retain(|command| {
            let task = command.task.parse().ok().and_then(|id| state.task(id));
            task.is_some_and(|task| task.node == Some(node) && has_lost_access(&state, &command.owner, task))
        });
        Ok(Response::new(OwnedCommands { commands }))
    }

    async fn wait_for_next_leader(
        &self,
        request: Request<NextLeaderRequest>,
    ) -> Result<Response<Redirect>, Status> {
        let term = request.into_inner().term;
        let mut leadership = self.core.leadership.clone();
        let elected = leadership.wait_for(|current| current.term > term && current.leader.is_some());
        let leader = match tokio::time::timeout(NEXT_LEADER_TIMEOUT, elected).await {
            Ok(Ok(current)) => current.leader,
            Ok(Err(_)) | Err(_) => None,
        };
        Ok(Response::new(name_leader(&self.core, leader)))
    }

    /// Passes a stream that an agent has opened to the part of this controller that requested it.
    async fn answer(
        &self,
        request: Request<Streaming<StreamData>>,
    ) -> Result<Response<Self::AnswerStream>, Status> {
        let node = find_node_id(&request)?;
        let mut inbound = request.into_inner();
        let first = read_first_message(&mut inbound).await?;
        let Some(stream_data::Data::StreamId(stream_id)) = first.data else {
            return Err(Status::invalid_argument("the first message must name the stream"));
        };
        let sessions = self
            .core
            .extension::<Dispatcher>()
            .current_sessions()
            .ok_or_else(|| Status::unavailable("this controller is no longer the leader"))?;
        let (outbound, messages) = mpsc::channel(STREAM_QUEUE);
        sessions.accept_stream(node, &stream_id, inbound, outbound)?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

/// Serves an agent's session. If it ends without an error, the agent is redirected to the leader.
async fn run_session(
    core: &Core,
    node: NodeId,
    connection: TcpMonitor,
    mut inbound: Streaming<AgentMessage>,
    outgoing: &mpsc::Sender<Result<ControllerMessage, Status>>,
) -> Result<(), Status> {
    let Some(sessions) = wait_for_sessions(core).await else {
        // The agent may be unable to reach the leader to which it is redirected. So `peers/status.rs` tells
        // the leader which agents this controller has heard from.
        core.peer_statuses.record_redirect(node, Instant::now());
        return Ok(());
    };
    let Some(agent_message::Message::Hello(hello)) = read_first_message(&mut inbound).await?.message else {
        return Err(Status::invalid_argument("the first message of a session must be hello"));
    };
    check_agent(hello.level, hello.description.as_ref())?;
    tracing::debug!(%node, term = sessions.term(), "an agent's session started");
    let result = sessions.serve_session(node, connection, hello, inbound, outgoing.clone()).await;
    tracing::debug!(%node, "an agent's session ended");
    result
}

/// Returns the agents' sessions if this controller is the leader. Waits while an election is in progress.
/// Returns `None` if another controller leads, or if no leader is elected in time.
async fn wait_for_sessions(core: &Core) -> Option<Arc<Sessions>> {
    let mut leadership = core.leadership.clone();
    let id = core.id.0;
    let other_leader = leadership.wait_for(|current| current.leader.is_some_and(|leader| leader != id));
    tokio::select! {
        biased;
        sessions = core.extension::<Dispatcher>().wait_for_sessions() => Some(sessions),
        _ = other_leader => None,
        () = tokio::time::sleep(ELECTION_TIMEOUT) => None,
    }
}

async fn read_first_message<T>(inbound: &mut Streaming<T>) -> Result<T, Status> {
    match tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, inbound.message()).await {
        Ok(message) => message?.ok_or_else(|| Status::invalid_argument("the stream has no first message")),
        Err(_) => Err(Status::deadline_exceeded("the first message did not arrive in time")),
    }
}

/// Creates the message that sends an agent to the leader. The address in it is empty if no other leader is
/// known.
fn create_redirect(core: &Core) -> ControllerMessage {
    let other_leader = core.leadership.borrow().leader.filter(|leader| *leader != core.id.0);
    ControllerMessage {
        message: Some(controller_message::Message::Redirect(name_leader(core, other_leader))),
    }
}

/// Returns a redirect to the controller with this Raft id.
fn name_leader(core: &Core, leader: Option<u64>) -> Redirect {
    let state = core.published.state();
    let controller = leader.and_then(|leader| state.controller(ControllerId(leader)));
    Redirect { leader: controller.map(|controller| controller.address.clone()).unwrap_or_default() }
}
