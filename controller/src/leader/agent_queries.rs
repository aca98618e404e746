//! Queries to several nodes. Each of them says which nodes its answer lacks:
//!
//! ```text
//! let coverage = ask_agents(&sessions, &state, nodes, &question, &mut add_answer).await;
//! let missing_nodes = coverage.add_removed(&state, since).require_answer("measurements")?;
//! ```
//!
//! * Pass all nodes that may have data, even those that are down. They cost no time, and are named.
//! * A query about the past calls [`Coverage::add_removed`], because data goes with its node.
//! * The response gets a field `repeated MissingNode missing_nodes`. Clients print it in JSON, and as the
//!   text of `wharf_proto::missing_nodes::describe_missing_nodes`.
//!
//! An answer that is too long to collect, such as a log, is a stream. Its reader waits in
//! [`wait_for_silence`] too, because the stream of a node that is cut off does not end. It reports
//! [`name_missing_node`].

use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use crate::leader::dispatcher::Sessions;
use wharf_model::ids::NodeId;
use wharf_proto::{
    missing_nodes::explain_missing_nodes,
    v1::{MissingNode, open_stream::What, stream_data::Data},
};
use wharf_replicated::state::State;

/// Longest wait for all agents.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Number of agents that are asked at the same time.
const PARALLEL_REQUESTS: usize = 256;
/// Largest number of messages in an answer.
const MAX_PARTS: usize = 32;
/// Largest number of characters that are kept of an agent's error.
const MAX_ERROR_LENGTH: usize = 300;

/// The nodes that a query has reached, and those that it lacks.
pub(crate) struct Coverage {
    /// Number of nodes that have answered completely.
    pub(crate) answered: usize,
    /// The other nodes, sorted by name.
    pub(crate) missing: Vec<MissingNode>,
}

impl Coverage {
    /// Adds the nodes that were removed at `since` or later, in milliseconds since the Unix epoch.
    pub(crate) fn add_removed(mut self, state: &State, since: u64) -> Self {
        let removed = state.removed_nodes().filter(|node| node.removed.is_some_and(|at| at.0 >= since));
        self.missing.extend(removed.map(|node| MissingNode {
            name: node.name.clone(),
            is_removed: true,
            error: String::new(),
        }));
        self.missing.sort_by(|one, other| one.name.cmp(&other.name));
        self.missing.dedup();
        self
    }

    /// Returns the missing nodes. `what` names the data for the error.
    ///
    /// # Errors
    /// If nodes were asked, and none has answered.
    pub(crate) fn require_answer(self, what: &str) -> Result<Vec<MissingNode>, Status> {
        if self.answered == 0 && self.missing.iter().any(|node| !node.is_removed) {
            let reason = explain_missing_nodes(&self.missing);
            let message = format!("cannot read any {what}: {reason}; for the cause: wharf get nodes");
            return Err(Status::failed_precondition(message));
        }
        Ok(self.missing)
    }
}

/// Sends a question to the nodes, and calls `on_message` with each message of the complete answers.
pub(crate) async fn ask_agents(
    sessions: &Sessions,
    state: &State,
    nodes: Vec<NodeId>,
    question: &What,
    on_message: &mut (dyn FnMut(NodeId, Data) + Send),
) -> Coverage {
    ask_agents_within(TIMEOUT, sessions, state, nodes, question, on_message).await
}

/// Like [`ask_agents`], for a caller that has less time.
pub(crate) async fn ask_agents_within(
    timeout: Duration,
    sessions: &Sessions,
    state: &State,
    nodes: Vec<NodeId>,
    question: &What,
    on_message: &mut (dyn FnMut(NodeId, Data) + Send),
) -> Coverage {
    let deadline = Instant::now() + timeout;
    let ask =
        |node: NodeId| async move { (node, timeout_at(deadline, ask_agent(sessions, node, question)).await) };
    let mut answers = stream::iter(nodes).map(ask).buffer_unordered(PARALLEL_REQUESTS);
    let mut coverage = Coverage { answered: 0, missing: Vec::new() };
    while let Some((node, answer)) = answers.next().await {
        let Ok(Some(parts)) = answer else {
            coverage.missing.push(name_missing_node(state, node));
            continue;
        };
        if let Some(Data::Error(error)) = parts.last() {
            let error = error.chars().take(MAX_ERROR_LENGTH).collect();
            coverage.missing.push(MissingNode { error, ..name_missing_node(state, node) });
            continue;
        }
        coverage.answered += 1;
        for part in parts {
            on_message(node, part);
        }
    }
    coverage.missing.sort_by(|one, other| one.name.cmp(&other.name));
    coverage
}

/// Returns the messages of an agent's answer, of which the last may be an error. Returns `None` if the answer
/// is missing, empty or too long.
async fn ask_agent(sessions: &Sessions, node: NodeId, question: &What) -> Option<Vec<Data>> {
    if !sessions.is_responding(node) {
        return None;
    }
    let mut stream = sessions.open_stream(node, question.clone()).await.ok()?;
    let mut parts = Vec::new();
    while let Some(message) = stream.inbound.message().await.ok()? {
        if parts.len() == MAX_PARTS {
            return None;
        }
        parts.extend(message.data);
        if matches!(parts.last(), Some(Data::Error(_))) {
            break;
        }
    }
    (!parts.is_empty()).then_some(parts)
}

/// Returns the record of a node that does not answer, or that was removed.
pub(crate) fn name_missing_node(state: &State, node: NodeId) -> MissingNode {
    let is_removed = state.node(node).is_none();
    let record = if is_removed { state.find_removed_node(node) } else { None };
    let name = record.map_or_else(|| state.node_name(node), |record| record.name.clone());
    MissingNode { name, is_removed, error: String::new() }
}

/// Returns when a node has not been responding for `tolerance`.
pub(crate) async fn wait_for_silence(sessions: &Sessions, node: NodeId, tolerance: Duration) {
    const INTERVAL: Duration = Duration::from_millis(500);
    let mut responded = Instant::now();
    loop {
        sleep(INTERVAL).await;
        if sessions.is_responding(node) {
            responded = Instant::now();
        } else if responded.elapsed() >= tolerance {
            return;
        }
    }
}
