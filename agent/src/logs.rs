//! Reads the log of a task for a controller that requests it, and for the Docker API that this node serves.

mod search;

use std::io;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::mpsc;
use wharf_files::run_blocking;
use wharf_model::ids::TaskId;
use wharf_proto::logs::{Line, SearchError, TaskOrigins, pack_lines};
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{LogEntry, LogsRequest, StreamData, TaskLogs};
use wharf_runtime::logs::{Entry, LineReader, Start};

use crate::worker::Worker;
use search::Search;

/// Interval at which a log that is followed is read.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Number of batches of lines that wait to be sent while the next batch is read.
pub(crate) const QUEUED_BATCHES: usize = 1;

/// Reason why a log cannot be sent.
#[derive(Debug, Error)]
pub(crate) enum LogError {
    #[error("task {0} is not on this node")]
    UnknownTask(String),
    #[error("the log was deleted with its task before it was sent completely")]
    Deleted,
    #[error("cannot read the log: {0}")]
    Read(io::Error),
    #[error(transparent)]
    Search(#[from] SearchError),
}

impl From<io::Error> for LogError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => LogError::Deleted,
            _ => LogError::Read(error),
        }
    }
}

/// Sends the requested part of a task's log, or an error. `node_name` is the name of this node.
pub async fn send_task_log(
    worker: &Worker,
    node_name: &str,
    request: TaskLogs,
    sender: &mpsc::Sender<StreamData>,
) {
    // `_reader` is a guard: while it exists, the removal of the task waits, for a limited time, before it
    // deletes the log.
    let Some((task, name, _reader)) = worker.open_log(&request.task) else {
        return send_error(&LogError::UnknownTask(request.task), sender).await;
    };
    let options = request.options.unwrap_or_default();
    let origins = TaskOrigins::new(&LogEntry {
        task: name,
        node: node_name.to_owned(),
        task_id: task.to_string(),
        ..LogEntry::default()
    });
    let accepts_batches = options.accepts_batches;
    let (batches, mut unsent) = mpsc::channel(QUEUED_BATCHES);
    let sending = async move {
        while let Some(lines) = unsent.recv().await {
            for entry in to_messages(lines, &origins, accepts_batches) {
                if sender.send(StreamData { data: Some(Data::Log(entry)) }).await.is_err() {
                    return;
                }
            }
        }
    };
    let (result, ()) = tokio::join!(read_lines(worker, task, &options, batches), sending);
    if let Err(error) = result {
        send_error(&error, sender).await;
    }
}

/// Returns the messages that carry lines of a task.
pub(crate) fn to_messages(lines: Vec<Entry>, origins: &TaskOrigins, accepts_batches: bool) -> Vec<LogEntry> {
    let to_line = |entry: Entry| Line {
        origin: origins.select(entry.stream.as_str()),
        at: entry.at,
        text: entry.line.into(),
        partial: entry.partial,
    };
    pack_lines(lines.into_iter().map(to_line).collect(), accepts_batches)
}

/// Reads the requested part of a task's log for the Docker API, in batches with the lines that are available.
pub(crate) async fn read_task_log(
    worker: &Worker,
    request: LogsRequest,
    batches: mpsc::Sender<Vec<Entry>>,
) -> Result<(), LogError> {
    // As in `send_task_log`, the guard `_reader` delays the deletion of the log.
    let Some((task, _, _reader)) = worker.open_log(&request.target) else {
        return Err(LogError::UnknownTask(request.target));
    };
    read_lines(worker, task, &request, batches).await
}

/// Reads the requested part of a log in batches, until it ends or the client disconnects.
async fn read_lines(
    worker: &Worker,
    task: TaskId,
    options: &LogsRequest,
    batches: mpsc::Sender<Vec<Entry>>,
) -> Result<(), LogError> {
    let dir = worker.log_dir(task);
    // Requests have times in milliseconds, logs in nanoseconds.
    let mut start = Start { tail: options.tail, since: options.since.saturating_mul(1_000_000) };
    let mut search = Search::new(options).await?;
    if let (Some(search), Some(count)) = (&mut search, options.last_matches) {
        start = search.find_last_matches(&dir, options, count).await?;
    }
    let prefilter = search.as_ref().and_then(Search::clone_prefilter);
    let mut reader = run_blocking(move || LineReader::open(&dir, start)).await?.with_prefilter(prefilter);
    // `tail` only selects where reading starts. Lines that the task writes meanwhile are only for clients
    // that follow the log, so for other clients, `tail` also limits the number of lines.
    let mut remaining = if options.follow { None } else { options.tail };
    loop {
        // Whether the task has ended is checked before the log is read. If it were checked afterwards, lines
        // that the task wrote in between would be lost.
        let stop_at_end = !options.follow || worker.has_ended(task);
        let (mut lines, next_reader) = run_blocking(move || -> io::Result<_> {
            let lines = reader.read()?;
            Ok((lines, reader))
        })
        .await?;
        reader = next_reader;
        let is_at_end = lines.is_empty();
        if is_at_end && stop_at_end {
            // Nothing more will be read, so lines that still wait for their rest are sent as they are.
            lines.extend(reader.take_incomplete_lines());
        }
        let is_complete = keep_requested(&mut lines, options, &mut remaining);
        if let Some(search) = &mut search {
            lines = search.keep_matches(lines).await?;
        }
        // Sending fails if the client has disconnected.
        if !lines.is_empty() && batches.send(lines).await.is_err() {
            return Ok(());
        }
        if is_complete || (is_at_end && stop_at_end) {
            return Ok(());
        }
        if is_at_end {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Removes lines that the client has not requested. Returns `true` if no later line is requested. `remaining`
/// is the number of lines that the client still gets, or `None` without a limit.
fn keep_requested(lines: &mut Vec<Entry>, options: &LogsRequest, remaining: &mut Option<u64>) -> bool {
    let millis = |line: &Entry| line.at / 1_000_000;
    let mut is_complete = false;
    if options.until > 0
        && let Some(end) = lines.iter().position(|line| millis(line) > options.until)
    {
        lines.truncate(end);
        is_complete = true;
    }
    // The reader starts shortly before the requested time, so the first lines may be too early.
    lines.retain(|line| millis(line) >= options.since);
    if let Some(remaining) = remaining {
        is_complete |= lines.len() as u64 > *remaining;
        lines.truncate(usize::try_from(*remaining).unwrap_or(usize::MAX));
        *remaining -= lines.len() as u64;
    }
    is_complete
}

async fn send_error(error: &LogError, sender: &mpsc::Sender<StreamData>) {
    // The controller may have closed the stream.
    let _ = sender.send(StreamData { data: Some(Data::Error(error.to_string())) }).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_runtime::logs::Stream;

    /// Returns the times of the lines that are sent, and whether reading ends before the end of the log. The
    /// log is read in two batches.
    fn requested(options: &LogsRequest, mut remaining: Option<u64>) -> (Vec<u64>, bool) {
        let mut times = Vec::new();
        for batch in [[1, 2, 3], [4, 5, 6]] {
            let line = |millis: u64| Entry {
                at: millis * 1_000_000 + 999_999,
                stream: Stream::Stdout,
                line: Vec::new(),
                partial: false,
                continues: false,
            };
            let mut lines: Vec<Entry> = batch.into_iter().map(line).collect();
            let is_complete = keep_requested(&mut lines, options, &mut remaining);
            times.extend(lines.iter().map(|line| line.at / 1_000_000));
            if is_complete {
                return (times, true);
            }
        }
        (times, false)
    }

    #[test]
    fn only_requested_lines_are_kept() {
        let all = LogsRequest::default();
        assert_eq!(requested(&all, None), (vec![1, 2, 3, 4, 5, 6], false));
        assert_eq!(requested(&all, Some(0)), (vec![], true));
        assert_eq!(requested(&all, Some(3)), (vec![1, 2, 3], true));
        assert_eq!(requested(&all, Some(4)), (vec![1, 2, 3, 4], true));
        assert_eq!(requested(&all, Some(6)), (vec![1, 2, 3, 4, 5, 6], false));
        let part = LogsRequest { since: 2, until: 5, ..all };
        assert_eq!(requested(&part, None), (vec![2, 3, 4, 5], true));
        assert_eq!(requested(&part, Some(2)), (vec![2, 3], true));
    }
}
