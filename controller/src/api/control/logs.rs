//! Logs of a task, or of all tasks of a service, which are read from the agents that store them. `target`
//! decides which logs a request gets, `removed` adds the logs of removed tasks, `task` reads one of them, and
//! `merge` sorts the lines of several.

mod merge;
mod removed;
mod target;
mod task;

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, stream};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    service_or_task::{ServiceOrTask, find_tasks},
    task_start,
};
use crate::{
    access::{Call, ResponseStream},
    base::shared_limit::Holder,
    core::Core,
    leader::{
        agent_errors,
        dispatcher::{Sessions, require_sessions},
    },
    replica::Changes,
};
use task::TaskLog;
use wharf_model::ids::TaskId;
use wharf_proto::{
    logs::{Line, Regex, pack_lines},
    v1::{LogEntry, LogsRequest, RemovedLog, RemovedLogs},
};
use wharf_replicated::{access::Action, state::State};

/// Number of batches of lines that can wait for the client.
const QUEUE_CAPACITY: usize = 2;

/// Queue of lines to the client. Sending fails only if the client has disconnected.
type Client = mpsc::Sender<Vec<Line>>;

/// Sends the requested lines, and also new ones if the client follows the log.
pub(super) async fn send_logs(call: &Call, request: LogsRequest) -> Result<ResponseStream<LogEntry>, Status> {
    let core = &call.core;
    let sessions = require_sessions(core)?;
    let changes = core.published.subscribe();
    let state = core.published.state();
    let RequestedLogs { target, removed } = find_logs(call, &sessions, &state, &request).await?;
    let pattern = request.compile_pattern().map_err(|error| Status::invalid_argument(error.to_string()))?;
    let pattern = pattern.map(Arc::new);
    let accepts_batches = request.accepts_batches;
    let (client, batches) = mpsc::channel(QUEUE_CAPACITY);
    let (fail, failure) = oneshot::channel::<Status>();
    let reader = Reader { core: core.clone(), sessions, holder: call.to_holder(), removed, request, pattern };
    tokio::spawn(async move {
        let mut leadership = reader.core.leadership.clone();
        let stopping = reader.core.stopping.clone();
        let final_status = tokio::select! {
            () = reader.run(target, changes, &client) => return,
            () = client.closed() => return,
            _ = leadership.wait_for(|current| !current.leading) => agent_errors::not_leader_error(),
            () = stopping.cancelled() => Status::unavailable("this controller is stopping; try another one"),
        };
        // Fails only if the client has disconnected.
        let _ = fail.send(final_status);
    });
    let entries =
        ReceiverStream::new(batches).flat_map(move |lines| stream::iter(pack_lines(lines, accepts_batches)));
    // A reader that ends normally drops `fail`.
    let failure = stream::once(failure).flat_map(|status| stream::iter(status.ok()));
    Ok(Box::pin(entries.map(Ok).chain(failure.map(Err))))
}

/// Sends a note of the controller. That fails only if the client has disconnected, which ends the reader.
async fn send_note(client: &Client, note: LogEntry) {
    let _ = client.send(vec![Line::from(note)]).await;
}

/// Logs that a request selects.
struct RequestedLogs {
    /// Service or task that the request names. `None` if it no longer exists.
    target: Option<ServiceOrTask>,
    /// Logs of tasks that are no longer in the state, which their nodes still store.
    removed: RemovedLogs,
}

/// Resolves the name in a request, and checks that the client may read its logs.
async fn find_logs(
    call: &Call,
    sessions: &Sessions,
    state: &State,
    request: &LogsRequest,
) -> Result<RequestedLogs, Status> {
    let find_removed = || removed::find_logs(sessions, state, call.rights(), request);
    match ServiceOrTask::find(state, &request.target) {
        Ok(target) => {
            target.check(state, call.rights(), Action::Logs)?;
            // `all` adds removed tasks to a name (which contains `/`), but not to an id, which means a single
            // task. A service that is scaled to zero (asleep) has only removed tasks.
            let adds_removed = (request.all && request.target.contains('/')) || target.is_asleep(state);
            let removed = if adds_removed { find_removed().await? } else { RemovedLogs::default() };
            Ok(RequestedLogs { target: Some(target), removed })
        }
        Err(missing) if request.finds_removed => {
            let found = find_removed().await?;
            if !found.logs.is_empty() {
                return Ok(RequestedLogs { target: None, removed: found });
            }
            // The logs may be on a node that has not answered, so the error names such nodes.
            match removed::describe_gap(&found) {
                Some(gap) => {
                    let message = format!("{}; {gap}", missing.message());
                    Err(Status::with_metadata(missing.code(), message, missing.metadata().clone()))
                }
                None => Err(missing),
            }
        }
        Err(missing) => Err(missing),
    }
}

/// Reads the logs for one request.
struct Reader {
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    holder: Holder,
    removed: RemovedLogs,
    request: LogsRequest,
    pattern: Option<Arc<Regex>>,
}

impl Reader {
    /// Sends the logs of the removed tasks and of `target`, which is `None` if only removed tasks match the
    /// request.
    async fn run(&self, target: Option<ServiceOrTask>, changes: Changes, client: &Client) {
        if let Some(gap) = removed::describe_gap(&self.removed) {
            let missing_nodes = self.removed.missing_nodes.clone();
            let note = LogEntry { missing_nodes, ..task::note(&self.request.target, "", &gap) };
            send_note(client, note).await;
        }
        let mut log_groups = self.open_removed_logs();
        let Some(target) = target else { return self.send_existing(log_groups, client).await };
        // Wait for a first task that is about to start, so that the log is not empty. A client that follows
        // the log needs no wait, because it gets the lines of later tasks anyway.
        if !self.request.follow && !self.request.no_wait {
            task_start::wait_while(&self.core, |state| target.is_waiting_for_first_task(state)).await;
        }
        let state = &self.core.published.state();
        let tasks = self.list_tasks(target, state);
        if let Some(note) = target.explain_empty(state, &tasks) {
            send_note(client, LogEntry { nothing_read: log_groups.is_empty(), ..note }).await;
        }
        if self.request.follow {
            // The logs of removed tasks are complete, so they are sent first.
            merge::merge(log_groups, client).await;
            self.follow(target, tasks, changes, client).await;
        } else {
            // Each task forms a group of its own, so that its lines are sorted among the lines of all other
            // tasks.
            log_groups.extend(
                tasks.into_iter().map(|task| vec![self.open_log(task, select_lines(&self.request, task))]),
            );
            self.send_existing(log_groups, client).await;
        }
    }

    /// Sends the existing lines of the logs, or a last note if none of them can be read.
    async fn send_existing(&self, log_groups: Vec<Vec<TaskLog>>, client: &Client) {
        if log_groups.iter().any(|group| !group.is_empty()) && !merge::merge(log_groups, client).await {
            let note = task::note(&self.request.target, "", "no log could be read");
            send_note(client, LogEntry { unreadable: true, nothing_read: true, ..note }).await;
        }
    }

    /// Returns the tasks with logs. With `all`, the name of a task means all tasks of its slot.
    fn list_tasks(&self, target: ServiceOrTask, state: &State) -> Vec<TaskId> {
        if !self.request.all || matches!(target, ServiceOrTask::Service(_)) {
            return target.tasks_with_logs(state);
        }
        let named = find_tasks(state, &self.request.target).into_iter();
        named.flat_map(|task| ServiceOrTask::Task(task.id).tasks_with_logs(state)).collect()
    }

    /// Returns the logs of the removed tasks, in groups whose logs `merge` reads one after the other.
    fn open_removed_logs(&self) -> Vec<Vec<TaskLog>> {
        let open = |log: &RemovedLog| {
            let task = log.task_id.parse().ok()?;
            let request = LogsRequest { follow: false, ..select_lines(&self.request, task) };
            Some(self.open_log(task, request).with_removed(log.task.clone(), log.node_id.parse().ok()?))
        };
        let groups = removed::group_logs(&self.removed.logs, &self.request);
        groups.into_iter().map(|group| group.into_iter().filter_map(open).collect()).collect()
    }

    /// Sends lines as they arrive, from `tasks` and from the target's tasks that start later. Returns when
    /// all their streams have ended, and the target can produce no further lines.
    async fn follow(&self, target: ServiceOrTask, tasks: Vec<TaskId>, mut changes: Changes, client: &Client) {
        let mut streams = JoinSet::new();
        let mut known_tasks: BTreeSet<TaskId> = BTreeSet::new();
        let start = |log: TaskLog, streams: &mut JoinSet<()>| {
            let client = client.clone();
            streams.spawn(async move { log.follow(&client).await });
        };
        for task in tasks {
            known_tasks.insert(task);
            start(self.open_log(task, select_lines(&self.request, task)), &mut streams);
        }
        // The log of a task that starts after the request is sent from its first line on.
        let whole_log_request =
            LogsRequest { tail: None, since: 0, continuation: None, ..self.request.clone() };
        if streams.is_empty() && target.has_ended(&self.core.published.state()) {
            return;
        }
        loop {
            tokio::select! {
                change = changes.next() => {
                    if change.is_none() {
                        return;
                    }
                    let state = self.core.published.state();
                    for task in target.tasks_with_logs(&state) {
                        if known_tasks.insert(task) {
                            start(self.open_log(task, whole_log_request.clone()), &mut streams);
                        }
                    }
                    // Forget removed tasks, so that the set does not grow without limit.
                    known_tasks.retain(|task| state.task(*task).is_some());
                    if streams.is_empty() && target.has_ended(&state) {
                        return;
                    }
                }
                Some(_) = streams.join_next() => {
                    if streams.is_empty() && target.has_ended(&self.core.published.state()) {
                        return;
                    }
                }
            }
        }
    }

    /// Returns the part of a task's log that `request` selects.
    fn open_log(&self, task: TaskId, request: LogsRequest) -> TaskLog {
        let pattern = self.pattern.clone();
        TaskLog::new(self.core.clone(), self.sessions.clone(), self.holder.clone(), task, request, pattern)
    }
}

/// Returns the request for the log of a single task.
///
/// A client whose stream broke sends a `continuation`: its original `tail` and `since`, and the time of the
/// last line that it has received of each task. The result then selects the lines from that time on. The
/// outer `tail` and `since` of such a request are ignored.
fn select_lines(request: &LogsRequest, task: TaskId) -> LogsRequest {
    let mut request = request.clone();
    if let Some(continuation) = request.continuation.take() {
        (request.tail, request.since) = match continuation.last_received.get(&task.to_string()) {
            // `last` is in nanoseconds, and `since` in milliseconds. The client skips the lines that it gets
            // twice.
            Some(last) => (None, continuation.since.max(last / 1_000_000)),
            None => (continuation.tail, continuation.since),
        };
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::LogsContinuation;

    #[test]
    fn a_continued_stream_starts_at_the_last_line_of_each_task() {
        let select = |request: &LogsRequest, task| {
            let selected = select_lines(request, TaskId(task));
            (selected.tail, selected.since)
        };
        let first = LogsRequest { tail: Some(5), since: 7, ..LogsRequest::default() };
        assert_eq!(select(&first, 1), (Some(5), 7));
        let continuation = Some(LogsContinuation {
            last_received: [(TaskId(1).to_string(), 9_500_000), (TaskId(2).to_string(), 3_000_000)].into(),
            tail: Some(5),
            since: 7,
        });
        let continued = LogsRequest { since: 8, continuation, ..LogsRequest::default() };
        assert_eq!([1, 2, 3].map(|task| select(&continued, task)), [(None, 9), (None, 7), (Some(5), 7)]);
    }
}
