//! Rules for streams of log lines, on which clients, controllers and agents must agree: the patterns of
//! searches, batches, the order of merged logs, and the position at which a broken stream continues.

mod lines;
mod merge;

use std::collections::BTreeMap;

use regex::bytes::RegexBuilder;
pub use regex::{bytes::Regex, escape};
use thiserror::Error;

use crate::v1::{LogEntry, LogsContinuation, LogsRequest};
pub use lines::{Line, TaskOrigins, pack_lines, unpack_lines};
pub use merge::Merge;

/// Longest pattern in bytes.
pub const MAX_PATTERN_LENGTH: usize = 1024;
/// Largest `tail` of a search. Nodes remember the time of each of these matches.
pub const MAX_LAST_MATCHES: u64 = 100_000;
/// Largest size of a compiled pattern in bytes. A short one such as `(a{1000}){1000}` can exceed it.
const MAX_COMPILED_SIZE: usize = 4 << 20;

/// Reason why a search is impossible.
#[derive(Debug, Error)]
pub enum SearchError {
    /// The pattern is longer than [`MAX_PATTERN_LENGTH`].
    #[error("the pattern is longer than {MAX_PATTERN_LENGTH} bytes; shorten it")]
    TooLong,
    /// The pattern is no regular expression, or is too large when it is compiled.
    #[error("the pattern is not valid: {0}")]
    Invalid(#[from] regex::Error),
    /// The request asks for more than [`MAX_LAST_MATCHES`].
    #[error(
        "a search shows at most the last {MAX_LAST_MATCHES} matches of a task; ask for fewer, or for all"
    )]
    TooManyMatches,
    /// The leader has ignored the pattern.
    #[error("the leader is too old to search logs; upgrade the controllers")]
    OldLeader,
}

impl LogsRequest {
    /// Returns the compiled pattern, or `None` if the request asks for all lines.
    ///
    /// # Errors
    /// If the pattern is invalid, or the search exceeds a limit.
    pub fn compile_pattern(&self) -> Result<Option<Regex>, SearchError> {
        if self.pattern.is_empty() {
            return Ok(None);
        }
        if self.pattern.len() > MAX_PATTERN_LENGTH {
            return Err(SearchError::TooLong);
        }
        if self.tail.max(self.last_matches) > Some(MAX_LAST_MATCHES) {
            return Err(SearchError::TooManyMatches);
        }
        Ok(Some(RegexBuilder::new(&self.pattern).size_limit(MAX_COMPILED_SIZE).build()?))
    }
}

impl LogEntry {
    /// Returns whether this is a message of Wharf itself, such as one about an unreachable node.
    #[must_use]
    pub fn is_message(&self) -> bool {
        self.stream == "wharf"
    }
}

/// Position in the log of one task. Lines that are written together have the same time, so the position also
/// counts the lines of the last time.
#[derive(Clone, Copy, Debug)]
pub struct LogPosition {
    /// Time of the last line in nanoseconds.
    at: u64,
    /// Number of lines with that time.
    count: u64,
    /// While a restarted stream repeats lines: the number of those with the time `at` that are still to come.
    repeated: Option<u64>,
}

impl LogPosition {
    /// Returns the position after the first line of a stream that `request` has opened.
    #[must_use]
    pub fn after_first(at: u64, request: &LogsRequest) -> Self {
        // A tail can begin amid the lines of one time. Their number is then unknown, so none is repeated.
        LogPosition { at, count: if request.tail.is_some() { u64::MAX } else { 1 }, repeated: None }
    }

    /// Prepares for a stream that begins at or before the position, and returns its time in nanoseconds.
    pub fn restart(&mut self) -> u64 {
        self.repeated = Some(self.count);
        self.at
    }

    /// Moves past a line with the time `at`. Returns `false` if the line is a repetition.
    pub fn advance(&mut self, at: u64) -> bool {
        match self.repeated {
            Some(_) if at < self.at => return false,
            Some(repeated @ 1..) if at == self.at => {
                self.repeated = Some(repeated - 1);
                return false;
            }
            _ => self.repeated = None,
        }
        if at > self.at {
            (self.at, self.count) = (at, 1);
        } else if at == self.at {
            self.count = self.count.saturating_add(1);
        }
        true
    }
}

/// A client's progress in the answer to a request, across the streams that it opens for it.
#[derive(Debug)]
pub struct LogProgress {
    request: LogsRequest,
    /// Positions by the id of the task.
    positions: BTreeMap<String, LogPosition>,
}

impl LogProgress {
    /// Returns the progress before the first line.
    #[must_use]
    pub fn new(request: LogsRequest) -> Self {
        LogProgress { request, positions: BTreeMap::new() }
    }

    /// Returns the request for the next stream, which has the lines that were not accepted yet.
    pub fn restart(&mut self, follow: bool) -> LogsRequest {
        let positions = self.positions.iter_mut().map(|(task, position)| (task.clone(), position.restart()));
        let last_received = BTreeMap::from_iter(positions);
        let LogsRequest { tail, since, .. } = self.request;
        let continuation =
            (!last_received.is_empty()).then_some(LogsContinuation { last_received, tail, since });
        LogsRequest { follow, continuation, accepts_batches: true, ..self.request.clone() }
    }

    /// Returns the lines of an entry that are new.
    ///
    /// # Errors
    /// If it shows that the leader has ignored the pattern.
    pub fn accept(&mut self, entry: LogEntry) -> Result<Vec<Line>, SearchError> {
        let mut lines = unpack_lines(entry);
        let is_unfiltered = |line: &Line| !line.origin.is_match && !line.origin.is_message();
        if !self.request.pattern.is_empty() && lines.iter().any(is_unfiltered) {
            return Err(SearchError::OldLeader);
        }
        lines.retain(|line| line.origin.is_message() || self.advance(line));
        Ok(lines)
    }

    /// Moves past a line of a task. Returns `false` if the line is a repetition.
    fn advance(&mut self, line: &Line) -> bool {
        if let Some(position) = self.positions.get_mut(&line.origin.task_id) {
            return position.advance(line.at);
        }
        self.positions.insert(line.origin.task_id.clone(), LogPosition::after_first(line.at, &self.request));
        true
    }
}
