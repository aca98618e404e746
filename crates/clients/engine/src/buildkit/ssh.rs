//! Connects commands of a build, which run on a node, to SSH agents of the client. Keys never leave the
//! client. In this module, "agent" always means an SSH agent, and not Wharf's program on the node.

use std::collections::BTreeMap;

use prost::Message;
use tokio::{sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, metadata::AsciiMetadataValue};
use wharf_proto::v1::{AgentData, client_frame::Frame};

use super::{
    api::ssh::{BytesMessage, ssh_client::SshClient},
    sessions::{ClientSession, origin},
};
use crate::session::FrameSender;

/// Largest number of messages that wait in a connection. It is not reached, because in the protocol of SSH
/// agents each request waits for its reply.
const MAX_WAITING: usize = 64;
/// Largest amount of data in a message to the node, in bytes.
const CHUNK_SIZE: usize = 16 << 10;
/// Metadata of a call with the id of the SSH agent.
const ID_KEY: &str = "buildkit.ssh.id";

/// Connections of a build to SSH agents. They are closed when this value is dropped.
pub(super) struct SshAgents {
    client: ClientSession,
    /// Sends messages to the node that runs the build.
    node: FrameSender,
    /// Senders for the data from commands, by the number of the connection.
    open: BTreeMap<u32, mpsc::Sender<BytesMessage>>,
    /// One tokio task for each connection.
    forwarding: JoinSet<()>,
}

impl SshAgents {
    pub(super) fn new(client: ClientSession, node: FrameSender) -> Self {
        SshAgents { client, node, open: BTreeMap::new(), forwarding: JoinSet::new() }
    }

    /// Handles a message of the node. Messages of closed connections are ignored.
    pub(super) fn receive(&mut self, message: AgentData) {
        let AgentData { connection, agent, data, closed } = message;
        // Only the first message of a connection names the SSH agent.
        if !agent.is_empty() {
            self.connect(connection, agent);
        }
        // Dropping the sender of a connection closes the connection to the SSH agent.
        if closed {
            self.open.remove(&connection);
            return;
        }
        if data.is_empty() {
            return;
        }
        let Some(sender) = self.open.get(&connection) else { return };
        // Sending fails if the SSH agent has closed the connection, or if too many messages wait.
        if sender.try_send(BytesMessage { data }).is_err() {
            self.open.remove(&connection);
        }
    }

    /// Opens a connection to the SSH agent with the id `agent`, and forwards its traffic in the background.
    fn connect(&mut self, connection: u32, agent: String) {
        // Remove the tasks that have ended.
        while self.forwarding.try_join_next().is_some() {}
        let (sender, requests) = mpsc::channel(MAX_WAITING);
        self.open.insert(connection, sender);
        let client = self.client.clone();
        let node = self.node.clone();
        self.forwarding.spawn(async move {
            forward(client, &node, connection, &agent, requests).await;
            // Fails if the build has ended, and then the node needs no message.
            send(&node, AgentData { connection, closed: true, ..AgentData::default() }).await;
        });
    }
}

/// Forwards requests to an SSH agent, and its replies to the node, until the SSH agent or the node closes the
/// connection.
async fn forward(
    client: ClientSession,
    node: &FrameSender,
    connection: u32,
    agent: &str,
    requests: mpsc::Receiver<BytesMessage>,
) {
    let Ok(id) = AsciiMetadataValue::try_from(agent) else { return };
    let mut request = Request::new(ReceiverStream::new(requests));
    request.metadata_mut().insert(ID_KEY, id);
    let mut service = SshClient::with_origin(client, origin());
    let mut replies = match service.forward_agent(request).await {
        Ok(response) => response.into_inner(),
        Err(error) => {
            tracing::debug!(%error, agent, "cannot connect to the SSH agent of a client");
            return;
        }
    };
    while let Ok(Some(reply)) = replies.message().await {
        for start in (0..reply.data.len()).step_by(CHUNK_SIZE) {
            let data = reply.data.slice(start..reply.data.len().min(start + CHUNK_SIZE));
            if !send(node, AgentData { connection, data, ..AgentData::default() }).await {
                return;
            }
        }
    }
}

/// Sends a message to the node, which expects it as input of the build. Returns whether the node still
/// accepts messages.
async fn send(node: &FrameSender, message: AgentData) -> bool {
    node.send(Frame::Input(message.encode_to_vec().into()).into()).await.is_ok()
}
