//! Sends the steps of a job to the agent that has a volume, and receives its replies. Each error names the node.

use tonic::Streaming;

use crate::{
    control_api::agent_errors,
    leader::dispatcher::{AgentStream, Sessions},
};
use wharf_cluster::{ids::NodeId, state::State};
use wharf_proto::v1::{
    OpenVolume, StreamData, VolumeReply, VolumeStep, open_stream::What, stream_data::Data, volume_step::Step,
};

/// Job of an agent with one volume, or with one task that is moved. It ends when this is dropped.
pub(super) struct AgentJob {
    stream: AgentStream,
    node: String,
}

/// Reason why a job was not started.
pub(super) enum OpenError {
    /// The agent has refused it, usually because its version has no jobs.
    Refused(String),
    Unreachable(String),
}

impl From<OpenError> for String {
    fn from(error: OpenError) -> String {
        let (OpenError::Refused(reason) | OpenError::Unreachable(reason)) = error;
        reason
    }
}

impl AgentJob {
    pub(super) async fn open(
        sessions: &Sessions,
        state: &State,
        id: NodeId,
        node: &str,
        volume: &str,
    ) -> Result<Self, OpenError> {
        let has_limit = state.volume(volume).is_some_and(|volume| volume.spec.size_limit().is_some());
        let what = What::Volume(OpenVolume { name: volume.to_owned(), has_limit });
        Self::open_job(sessions, id, node, what).await
    }

    pub(super) async fn open_job(
        sessions: &Sessions,
        id: NodeId,
        node: &str,
        what: What,
    ) -> Result<Self, OpenError> {
        let mut stream = open_stream(sessions, id, node, what).await.map_err(OpenError::Unreachable)?;
        match stream.inbound.message().await {
            Ok(Some(StreamData { data: Some(Data::VolumeReply(_)) })) => {
                Ok(AgentJob { stream, node: node.to_owned() })
            }
            Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => {
                Err(OpenError::Refused(format!("node {node}: {reason}")))
            }
            _ => Err(OpenError::Unreachable(format!("node {node}: the agent's stream was interrupted"))),
        }
    }

    /// Has the agent take a step, and returns its reply.
    pub(super) async fn run(&mut self, step: Step) -> Result<VolumeReply, String> {
        self.send(step).await?;
        loop {
            let reply = self.receive().await?;
            if reply.done {
                return Ok(reply);
            }
        }
    }

    /// Sends a step. The agent must have replied to all earlier ones that have a reply.
    pub(super) async fn send(&mut self, step: Step) -> Result<(), String> {
        let message = StreamData { data: Some(Data::VolumeStep(VolumeStep { step: Some(step) })) };
        tokio::select! {
            biased;
            // So the agent sends something now only if an earlier step has failed.
            message = next_message(&mut self.stream.inbound) => {
                Err(format!("node {}: {}", self.node, message.err().unwrap_or_else(|| "unexpected reply".to_owned())))
            }
            // If the agent has disconnected, the next read returns the reason.
            _ = self.stream.outbound.send(Ok(message)) => Ok(()),
        }
    }

    pub(super) async fn receive(&mut self) -> Result<VolumeReply, String> {
        loop {
            match next_message(&mut self.stream.inbound).await {
                Ok(Data::VolumeReply(reply)) => return Ok(reply),
                Ok(_) => {}
                Err(reason) => return Err(format!("node {}: {reason}", self.node)),
            }
        }
    }
}

pub(super) async fn open_stream(
    sessions: &Sessions,
    id: NodeId,
    node: &str,
    what: What,
) -> Result<AgentStream, String> {
    sessions.open_stream(id, what).await.map_err(|error| format!("cannot connect to node {node}: {error}"))
}

/// Returns the next message of an agent, or the reason why there is none.
pub(super) async fn next_message(inbound: &mut Streaming<StreamData>) -> Result<Data, String> {
    loop {
        match inbound.message().await {
            Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => return Err(reason),
            Ok(Some(StreamData { data: Some(data) })) => return Ok(data),
            // A newer agent may send messages that this version does not know.
            Ok(Some(_)) => {}
            Ok(None) => return Err("its agent ended the copy".to_owned()),
            Err(status) => return Err(agent_errors::describe_interruption(&status)),
        }
    }
}
