//! Sends one question to several agents.

use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use crate::leader::dispatcher::Sessions;
use wharf_model::ids::NodeId;
use wharf_proto::v1::{open_stream::What, stream_data::Data};
use wharf_replicated::state::State;

/// Longest wait for all agents.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Number of agents that are asked at the same time.
const PARALLEL_REQUESTS: usize = 128;
/// Largest number of messages in an answer.
const MAX_PARTS: usize = 32;

/// Calls `on_message` with each message of the complete answers. Returns the sorted names of the nodes that
/// did not answer.
pub(crate) async fn ask_agents(
    sessions: &Sessions,
    state: &State,
    nodes: Vec<NodeId>,
    question: &What,
    on_message: &mut (dyn FnMut(NodeId, Data) + Send),
) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    let ask =
        |node: NodeId| async move { (node, timeout_at(deadline, ask_agent(sessions, node, question)).await) };
    let mut answers = stream::iter(nodes).map(ask).buffer_unordered(PARALLEL_REQUESTS);
    let mut missing = Vec::new();
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(Some(parts)) => {
                for part in parts {
                    on_message(node, part);
                }
            }
            _ => missing.push(state.node_name(node)),
        }
    }
    missing.sort();
    missing
}

/// Returns the messages of an agent's answer. Returns `None` if the answer is missing, empty or too long, or
/// if it is an error.
async fn ask_agent(sessions: &Sessions, node: NodeId, question: &What) -> Option<Vec<Data>> {
    if !sessions.is_responding(node) {
        return None;
    }
    let mut stream = sessions.open_stream(node, question.clone()).await.ok()?;
    let mut parts = Vec::new();
    while let Some(message) = stream.inbound.message().await.ok()? {
        if matches!(message.data, Some(Data::Error(_))) || parts.len() == MAX_PARTS {
            return None;
        }
        parts.extend(message.data);
    }
    (!parts.is_empty()).then_some(parts)
}
