//! Log of one task, read from its node's agent.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tonic::Status;

use super::Client;
use crate::{
    base::{
        clock,
        shared_limit::{Holder, Place},
    },
    core::Core,
    leader::{agent_errors, dispatcher::Sessions},
};
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{LogEntry, LogsRequest, StreamData, TaskLogs, open_stream::What, stream_data::Data};
use wharf_replicated::state::State;

/// Delay before the log is requested again after an interruption.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Longest wait for a place among the node's streams. The wait must end, because a client that merges long
/// logs reads none of them to its end before all have begun.
const PLACE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between attempts during that time.
const PLACE_INTERVAL: Duration = Duration::from_millis(100);

/// Log of one task, or the part of it that `request` selects.
pub(super) struct TaskLog {
    core: Arc<Core>,
    /// Connections of the agents.
    sessions: Arc<Sessions>,
    /// Client whose share of the node's streams is used.
    holder: Holder,
    task: TaskId,
    /// Name and node of a task that has no record any more.
    removed: Option<(String, NodeId)>,
    request: LogsRequest,
}

/// Result of reading a stream.
enum StreamResult {
    /// The log is complete.
    Complete,
    /// The client has disconnected.
    ClientGone,
    /// The stream was interrupted, for this reason.
    Interrupted(String),
}

impl TaskLog {
    pub(super) fn new(
        core: Arc<Core>,
        sessions: Arc<Sessions>,
        holder: Holder,
        task: TaskId,
        request: LogsRequest,
    ) -> Self {
        TaskLog { core, sessions, holder, task, removed: None, request }
    }

    /// Names the task and its node, because the state no longer has them.
    pub(super) fn with_removed(self, name: String, node: NodeId) -> Self {
        TaskLog { removed: Some((name, node)), ..self }
    }

    /// Sends the existing lines.
    pub(super) async fn read(&self, client: &Client) {
        // No line was sent before, so none is skipped.
        let mut last_sent = 0;
        if let StreamResult::Interrupted(reason) =
            self.read_stream(self.request.clone(), &mut last_sent, client).await
        {
            self.send_note(client, &reason).await;
        }
    }

    /// Sends the existing and all new lines, and reconnects when the agent restarts.
    pub(super) async fn follow(&self, client: &Client) {
        let mut request = self.request.clone();
        let mut last_sent = 0;
        let mut has_reported_interruption = false;
        loop {
            let last_sent_before = last_sent;
            let node = self.find_node();
            let result = self.read_stream(request.clone(), &mut last_sent, client).await;
            if last_sent > last_sent_before {
                has_reported_interruption = false;
                // Continues after the last line that was sent. `since` is in milliseconds, the timestamps of
                // lines are in nanoseconds.
                request.tail = None;
                request.since = last_sent / 1_000_000;
            }
            match result {
                // The task has moved to another node together with its log, so continue reading there.
                StreamResult::Complete if self.find_node() != node => {}
                StreamResult::Complete | StreamResult::ClientGone => return,
                StreamResult::Interrupted(reason) => {
                    // Further attempts that bring no new line do not repeat the note.
                    if !has_reported_interruption {
                        has_reported_interruption = true;
                        self.send_note(client, &reason).await;
                    }
                }
            }
            if self.core.published.state().task(self.task).is_none_or(|task| task.is_final()) {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the node of the task.
    fn find_node(&self) -> Option<NodeId> {
        self.core.published.state().task(self.task)?.node
    }

    /// Waits for a place, because one command requests the logs of all tasks at once, and most of them end in
    /// a moment.
    async fn reserve_stream(&self, node: NodeId) -> Result<Place, Status> {
        let deadline = Instant::now() + PLACE_TIMEOUT;
        loop {
            let reserved = self.sessions.reserve_stream(node, &self.holder);
            if reserved.is_ok() || Instant::now() >= deadline {
                return reserved;
            }
            tokio::time::sleep(PLACE_INTERVAL).await;
        }
    }

    /// Reads one stream from the agent. `last_sent` is the timestamp of the last line that was sent. Lines
    /// that are not newer are skipped.
    async fn read_stream(
        &self,
        mut request: LogsRequest,
        last_sent: &mut u64,
        client: &Client,
    ) -> StreamResult {
        let state = self.core.published.state();
        let node_of_removed_task = self.removed.as_ref().map(|(_, node)| *node);
        let Some(node) = node_of_removed_task.or_else(|| state.task(self.task)?.node) else {
            return StreamResult::Interrupted("the task was removed".to_owned());
        };
        let (name, node_name) = self.names(&state);
        let stack = name.split('/').next().unwrap_or_default();
        let secrets =
            request.masks_secrets.then(|| self.core.vault.collect_secrets(&state, self.task, stack));
        request.target.clone_from(&name);
        let what = What::Logs(TaskLogs { task: self.task.to_string(), options: Some(request) });
        let _place = match self.reserve_stream(node).await {
            Ok(place) => place,
            Err(status) => return StreamResult::Interrupted(status.message().to_owned()),
        };
        let mut stream = match self.sessions.open_stream(node, what).await {
            Ok(stream) => stream,
            Err(error) => return StreamResult::Interrupted(error.to_string()),
        };
        let skip_until = *last_sent;
        let task_id = self.task.to_string();
        loop {
            match stream.inbound.message().await {
                Ok(Some(StreamData { data: Some(Data::Log(entry)) })) => {
                    // `since` has only millisecond precision, so a reopened stream can repeat lines. 0 means
                    // that none was sent yet.
                    if skip_until > 0 && entry.at <= skip_until {
                        continue;
                    }
                    *last_sent = (*last_sent).max(entry.at);
                    let task = name.clone();
                    let task_id = task_id.clone();
                    let node = node_name.clone();
                    let mut entry = LogEntry { task, task_id, node, ..entry };
                    if let Some(secrets) = &secrets {
                        entry.line = secrets.mask(&String::from_utf8_lossy(&entry.line)).into();
                    }
                    if client.send(Ok(entry)).await.is_err() {
                        return StreamResult::ClientGone;
                    }
                }
                Ok(Some(StreamData { data: Some(Data::Error(reason)) })) => {
                    return StreamResult::Interrupted(reason);
                }
                // A newer agent may send messages that this version does not know.
                Ok(Some(_)) => {}
                Ok(None) => return StreamResult::Complete,
                Err(status) => {
                    return StreamResult::Interrupted(agent_errors::describe_interruption(&status));
                }
            }
        }
    }

    /// Returns the names of the task and its node.
    fn names(&self, state: &State) -> (String, String) {
        if let Some((name, node)) = &self.removed {
            return (name.clone(), state.node_name(*node));
        }
        let task = state.task(self.task);
        let name = task.map_or_else(|| self.task.to_string(), |task| state.task_name(task));
        let node = task.and_then(|task| task.node);
        (name, node.map(|id| state.node_name(id)).unwrap_or_default())
    }

    async fn send_note(&self, client: &Client, reason: &str) {
        let (name, node) = self.names(&self.core.published.state());
        let note = note(&name, &node, &format!("cannot read the log: {reason}"));
        // Fails only if the client has disconnected.
        let _ = client.send(Ok(LogEntry { unreadable: true, ..note })).await;
    }
}

/// Creates a note of the controller that is shown between the lines.
pub(super) fn note(task: &str, node: &str, text: &str) -> LogEntry {
    LogEntry {
        task: task.to_owned(),
        node: node.to_owned(),
        stream: "wharf".to_owned(),
        // From milliseconds to nanoseconds.
        at: clock::now().0.saturating_mul(1_000_000),
        line: text.to_owned().into(),
        ..LogEntry::default()
    }
}
