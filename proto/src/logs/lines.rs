//! Lines of logs in memory, and their conversion from and to the messages of a stream.
//!
//! A message costs microseconds in each program that it passes, which is far more than a line's bytes do. So
//! a message carries a batch of lines if the request accepts that, and lines share the names of their task.

use std::{collections::BTreeMap, mem::take, sync::Arc};

use bytes::Bytes;
use prost::Message;

use crate::v1::{BatchedLine, LogEntry};

/// Size in bytes at which a batch is full. Its last line can exceed that.
const BATCH_SIZE: usize = 64 << 10;

/// Line of a log, a part of a very long one, or a message of Wharf.
#[derive(Clone, Debug, Default)]
pub struct Line {
    /// Fields that many lines share, such as the task and the stream. It has no time and no text.
    pub origin: Arc<LogEntry>,
    /// Nanoseconds since the Unix epoch.
    pub at: u64,
    /// Content without the line feed.
    pub text: Bytes,
    /// True if the program has not ended the line yet.
    pub partial: bool,
}

impl From<LogEntry> for Line {
    fn from(mut entry: LogEntry) -> Self {
        let (at, text, partial) = (take(&mut entry.at), take(&mut entry.line), take(&mut entry.partial));
        Line { origin: Arc::new(entry), at, text, partial }
    }
}

/// Origins of the lines of one task.
#[derive(Debug)]
pub struct TaskOrigins {
    stdout: Arc<LogEntry>,
    stderr: Arc<LogEntry>,
}

impl TaskOrigins {
    /// Returns origins with the fields of `task`, one for each output stream.
    #[must_use]
    pub fn new(task: &LogEntry) -> Self {
        let create = |stream: &str| Arc::new(LogEntry { stream: stream.to_owned(), ..task.clone() });
        TaskOrigins { stdout: create("stdout"), stderr: create("stderr") }
    }

    /// Returns the origin for the name of an output stream.
    #[must_use]
    pub fn select(&self, stream: &str) -> Arc<LogEntry> {
        Arc::clone(if stream == "stderr" { &self.stderr } else { &self.stdout })
    }
}

/// Returns the messages that carry `lines`: batches, or one for each line if the reader accepts no batches.
#[must_use]
pub fn pack_lines(lines: Vec<Line>, accepts_batches: bool) -> Vec<LogEntry> {
    if !accepts_batches {
        let to_entry = |Line { origin, at, text, partial }: Line| LogEntry {
            at,
            line: text,
            partial,
            ..Arc::unwrap_or_clone(origin)
        };
        return lines.into_iter().map(to_entry).collect();
    }
    let mut lines = lines.into_iter();
    std::iter::from_fn(|| take_batch(&mut lines)).collect()
}

/// Moves the next lines into one message. Returns `None` if no line is left.
fn take_batch(lines: &mut std::vec::IntoIter<Line>) -> Option<LogEntry> {
    let mut batch = LogEntry::default();
    // All origins have existed at the same time, so their addresses tell them apart.
    let mut indexes = BTreeMap::new();
    let mut size = 0;
    for Line { origin, at, text, partial } in lines {
        let next_index = u32::try_from(indexes.len()).unwrap_or(u32::MAX);
        let index = *indexes.entry(Arc::as_ptr(&origin)).or_insert(next_index);
        if index == next_index {
            size += origin.encoded_len();
            batch.origins.push(LogEntry::clone(&origin));
        }
        // An empty line takes memory too.
        size += size_of::<Line>() + text.len();
        batch.lines.push(BatchedLine { origin: index, at, text, partial });
        if size >= BATCH_SIZE {
            break;
        }
    }
    (size > 0).then_some(batch)
}

/// Returns the lines of a message, which may be a batch. Lines whose origin is missing are left out.
#[must_use]
pub fn unpack_lines(entry: LogEntry) -> Vec<Line> {
    if entry.lines.is_empty() {
        return vec![Line::from(entry)];
    }
    let origins: Vec<Arc<LogEntry>> = entry.origins.into_iter().map(Arc::new).collect();
    let mut lines = Vec::with_capacity(entry.lines.len());
    for BatchedLine { origin, at, text, partial } in entry.lines {
        if let Some(origin) = origins.get(origin as usize) {
            lines.push(Line { origin: Arc::clone(origin), at, text, partial });
        }
    }
    lines
}
