//! Log of one task, read from its node's agent.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tonic::Status;

use super::{Client, send_note};
use crate::{
    base::{
        clock,
        shared_limit::{Holder, Place},
    },
    core::Core,
    leader::{
        agent_queries::{name_missing_node, wait_for_silence},
        dispatcher::{OpenStreamError, Sessions},
    },
};
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{LogEntry, LogsRequest, StreamData, TaskLogs, open_stream::What, stream_data::Data};
use wharf_proto::{
    logs::{LogPosition, Regex, TaskOrigins, unpack_lines},
    missing_nodes::explain_missing_nodes,
};

/// Delay before the log is requested again after an interruption.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which a node may be silent before the rest of a log that is not followed is given up.
const SILENCE_TOLERANCE: Duration = Duration::from_secs(4);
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
    /// Name and node of the task at the start of the request. Its record can go while the log is read.
    name: String,
    first_node: Option<NodeId>,
    request: LogsRequest,
    /// Compiled pattern of the request.
    pattern: Option<Arc<Regex>>,
}

/// Reason why a stream has not brought the whole log.
enum Interruption {
    /// The node does not answer, or was removed.
    NodeMissing(NodeId),
    /// Any other reason.
    Failed(String),
}

/// Progress in a log, across the streams that are opened for it.
#[derive(Default)]
struct Progress {
    /// `None` until a line is sent.
    position: Option<LogPosition>,
    /// True if an agent has opened a stream.
    was_opened: bool,
    /// True from the note about a missing node until the note about its return.
    is_node_missing: bool,
}

impl Progress {
    /// Moves past a line of the stream that `request` has opened. Returns `false` if it was sent before.
    fn advance(&mut self, at: u64, request: &LogsRequest) -> bool {
        if let Some(position) = &mut self.position {
            return position.advance(at);
        }
        self.position = Some(LogPosition::after_first(at, request));
        true
    }
}

impl TaskLog {
    pub(super) fn new(
        core: Arc<Core>,
        sessions: Arc<Sessions>,
        holder: Holder,
        task: TaskId,
        request: LogsRequest,
        pattern: Option<Arc<Regex>>,
    ) -> Self {
        let state = core.published.state();
        let record = state.task(task);
        let name = record.map_or_else(|| task.to_string(), |task| state.task_name(task));
        let first_node = record.and_then(|task| task.node);
        TaskLog { core, sessions, holder, task, name, first_node, request, pattern }
    }

    /// Names the task and its node, because the state no longer has them.
    pub(super) fn with_removed(self, name: String, node: NodeId) -> Self {
        TaskLog { name, first_node: Some(node), ..self }
    }

    /// Sends the existing lines. Returns `false` if it could read none of them.
    pub(super) async fn read(&self, client: &Client) -> bool {
        let node = self.find_node().or(self.first_node);
        let mut progress = Progress::default();
        let result = self.read_stream(node, self.request.clone(), &mut progress, client).await;
        if let Err(interruption) = &result {
            self.report(node, interruption, client).await;
        }
        result.is_ok() || progress.position.is_some()
    }

    /// Sends the existing and all new lines. If the node is lost, it says so, and continues after the last
    /// line when the node returns.
    pub(super) async fn follow(&self, client: &Client) {
        let began = clock::now().0;
        let mut request = self.request.clone();
        let mut progress = Progress::default();
        let mut node = self.first_node;
        let mut has_reported_failure = false;
        while !client.is_closed() {
            node = self.find_node().or(node);
            let result = self.read_stream(node, request.clone(), &mut progress, client).await;
            // A tail would drop the lines that are written until the next stream begins.
            if let Some(position) = &mut progress.position {
                // `since` is in milliseconds, the times of lines are in nanoseconds.
                let since = position.restart() / 1_000_000;
                has_reported_failure &= since == request.since;
                (request.tail, request.since) = (None, since);
            } else if request.tail == Some(0) {
                (request.tail, request.since) = (None, request.since.max(began));
            } else if progress.was_opened {
                request.tail = None;
            }
            let has_ended = self.core.published.state().task(self.task).is_none_or(|task| task.is_final());
            match result {
                // The task has moved to another node together with its log, so continue reading there.
                Ok(()) if self.find_node().is_some_and(|present| Some(present) != node) => {}
                Ok(()) => return,
                // A task that has ended in the meantime may have written lines that are still on its node.
                Err(Interruption::NodeMissing(missing)) if progress.was_opened || !has_ended => {
                    if !self.wait_for_node(missing, &mut progress, client).await {
                        return;
                    }
                    continue;
                }
                Err(interruption) => {
                    // Further attempts that bring no new line do not repeat the note.
                    if !std::mem::replace(&mut has_reported_failure, true) {
                        self.report(node, &interruption, client).await;
                    }
                    if has_ended {
                        return;
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until a node responds or the task has left it, and tells the client unless that happens at once.
    /// Returns `false` if the node was removed.
    async fn wait_for_node(&self, node: NodeId, progress: &mut Progress, client: &Client) -> bool {
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            if self.sessions.is_responding(node) || self.find_node().is_some_and(|present| present != node) {
                return true;
            }
            let is_removed = self.core.published.state().node(node).is_none();
            if !std::mem::replace(&mut progress.is_node_missing, true) || is_removed {
                self.report(Some(node), &Interruption::NodeMissing(node), client).await;
            }
            if is_removed {
                return false;
            }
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

    /// Reads one stream from the agent, until the log ends or the client disconnects.
    async fn read_stream(
        &self,
        node: Option<NodeId>,
        request: LogsRequest,
        progress: &mut Progress,
        client: &Client,
    ) -> Result<(), Interruption> {
        let node = node.ok_or_else(|| Interruption::Failed("the task was removed".to_owned()))?;
        // A followed log loses nothing by another attempt.
        let tolerance = if request.follow { Duration::ZERO } else { SILENCE_TOLERANCE };
        tokio::select! {
            result = self.relay_lines(node, request, progress, client) => result,
            () = wait_for_silence(&self.sessions, node, tolerance) => Err(Interruption::NodeMissing(node)),
        }
    }

    /// Passes on the lines of one stream that were not sent yet. It can be cancelled without losing a line.
    async fn relay_lines(
        &self,
        node: NodeId,
        request: LogsRequest,
        progress: &mut Progress,
        client: &Client,
    ) -> Result<(), Interruption> {
        let (secrets, node_name) = {
            let state = self.core.published.state();
            let stack = self.name.split('/').next().unwrap_or_default();
            let collect = || self.core.vault.collect_secrets(&state, self.task, stack);
            (request.masks_secrets.then(collect), state.node_name(node))
        };
        let mut options = LogsRequest {
            target: self.name.clone(),
            last_matches: None,
            accepts_batches: true,
            ..request.clone()
        };
        if self.pattern.is_some() {
            options.last_matches = options.tail.take();
        }
        let what = What::Logs(TaskLogs { task: self.task.to_string(), options: Some(options) });
        let reserved = self.reserve_stream(node).await;
        let _place = reserved.map_err(|status| Interruption::Failed(status.message().to_owned()))?;
        let mut stream = self.sessions.open_stream(node, what).await.map_err(|error| match error {
            OpenStreamError::NoSession | OpenStreamError::NoResponse => Interruption::NodeMissing(node),
            other => Interruption::Failed(other.to_string()),
        })?;
        progress.was_opened = true;
        if std::mem::take(&mut progress.is_node_missing) {
            let text = format!("node {node_name} answers again, so the log continues");
            send_note(client, note(&self.name, &node_name, &text)).await;
        }
        let origins = TaskOrigins::new(&LogEntry {
            task: self.name.clone(),
            task_id: self.task.to_string(),
            node: node_name,
            is_match: self.pattern.is_some(),
            ..LogEntry::default()
        });
        loop {
            // The stream breaks only together with the agent's connection.
            let message = stream.inbound.message().await.map_err(|_| Interruption::NodeMissing(node))?;
            let entry = match message {
                Some(StreamData { data: Some(Data::Log(entry)) }) => entry,
                Some(StreamData { data: Some(Data::Error(reason)) }) => {
                    return Err(Interruption::Failed(reason));
                }
                // A newer agent may send messages that this version does not know.
                Some(_) => continue,
                None => return Ok(()),
            };
            let mut lines = unpack_lines(entry);
            // An agent that cannot search sends all lines.
            if let Some(pattern) = &self.pattern {
                lines.retain(|line| pattern.is_match(&line.text));
            }
            // Nothing waits between counting the lines and sending them, so a cancellation loses none.
            let Ok(permit) = client.reserve().await else { return Ok(()) };
            lines.retain(|line| progress.advance(line.at, &request));
            for line in &mut lines {
                // The agent does not decide in whose name a line appears.
                line.origin = origins.select(&line.origin.stream);
                if let Some(secrets) = &secrets {
                    let masked = secrets.mask(&String::from_utf8_lossy(&line.text));
                    line.text = masked.into();
                }
            }
            if !lines.is_empty() {
                permit.send(lines);
            }
        }
    }

    /// Tells the client why the log is incomplete.
    async fn report(&self, node: Option<NodeId>, interruption: &Interruption, client: &Client) {
        let missing = node.map(|node| name_missing_node(&self.core.published.state(), node));
        let node_name = missing.as_ref().map(|node| node.name.clone()).unwrap_or_default();
        let mut missing_nodes = Vec::from_iter(missing);
        let reason = match interruption {
            Interruption::NodeMissing(_) => explain_missing_nodes(&missing_nodes),
            Interruption::Failed(reason) => {
                for node in &mut missing_nodes {
                    node.error.clone_from(reason);
                }
                reason.clone()
            }
        };
        let note = note(&self.name, &node_name, &format!("cannot read the log: {reason}"));
        let task_id = self.task.to_string();
        send_note(client, LogEntry { unreadable: true, missing_nodes, task_id, ..note }).await;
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
