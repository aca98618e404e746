//! Selects the lines of a log that match a pattern.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use wharf_files::run_blocking;
use wharf_proto::{logs::Regex, v1::LogsRequest};
use wharf_runtime::logs::{Entry, LineReader, Prefilter, Start};

use super::{LogError, keep_requested};

/// Search in one log. Users choose the pattern, so it is compiled and run outside of the threads of Tokio.
pub(super) struct Search {
    pattern: Arc<Regex>,
    prefilter: Option<Prefilter>,
    /// Earliest match that is sent.
    first: Match,
    /// Last match that was found.
    last: Option<Match>,
}

/// Position of a match in its log.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Match {
    /// Time in nanoseconds.
    at: u64,
    /// Number of earlier matches with the same time.
    index: u64,
}

impl Search {
    /// Returns the search of a request, or `None` if it asks for all lines.
    pub(super) async fn new(request: &LogsRequest) -> Result<Option<Self>, LogError> {
        if request.pattern.is_empty() {
            return Ok(None);
        }
        let request = request.clone();
        let compile = move || -> io::Result<_> {
            let add_prefilter = |pattern: Regex| Search {
                prefilter: Prefilter::new(pattern.as_str()),
                pattern: Arc::new(pattern),
                first: Match::default(),
                last: None,
            };
            Ok(request.compile_pattern().map(|pattern| pattern.map(add_prefilter)))
        };
        Ok(run_blocking(compile).await??)
    }

    pub(super) fn clone_prefilter(&self) -> Option<Prefilter> {
        self.prefilter.clone()
    }

    /// Limits the search to the last `count` matches and later ones. Returns where reading has to start. It
    /// keeps only positions, because the lines themselves could fill the memory.
    pub(super) async fn find_last_matches(
        &mut self,
        dir: &Path,
        request: &LogsRequest,
        count: u64,
    ) -> io::Result<Start> {
        let since = request.since.saturating_mul(1_000_000);
        if count == 0 {
            return Ok(Start { tail: Some(0), since });
        }
        let dir = dir.to_owned();
        let reader = run_blocking(move || LineReader::open(&dir, Start { tail: None, since })).await?;
        let mut reader = reader.with_prefilter(self.clone_prefilter());
        let mut matches = VecDeque::new();
        let mut last_read = since;
        loop {
            let (mut lines, next_reader) = run_blocking(move || -> io::Result<_> {
                let lines = reader.read()?;
                Ok((lines, reader))
            })
            .await?;
            reader = next_reader;
            let is_at_end = lines.is_empty();
            if is_at_end {
                lines.extend(reader.take_incomplete_lines());
            }
            let is_complete = keep_requested(&mut lines, request, &mut None);
            last_read = lines.last().map_or(last_read, |line| line.at);
            for line in self.select(lines).await? {
                if matches.len() as u64 == count {
                    matches.pop_front();
                }
                matches.push_back(self.locate(&line));
            }
            if is_at_end || is_complete {
                break;
            }
        }
        self.first = matches.pop_front().unwrap_or(Match { at: last_read, index: 0 });
        self.last = None;
        Ok(Start { tail: None, since: self.first.at })
    }

    /// Returns the lines that are sent.
    pub(super) async fn keep_matches(&mut self, lines: Vec<Entry>) -> io::Result<Vec<Entry>> {
        let mut lines = self.select(lines).await?;
        let first = self.first;
        lines.retain(|line| self.locate(line) >= first);
        Ok(lines)
    }

    async fn select(&self, mut lines: Vec<Entry>) -> io::Result<Vec<Entry>> {
        if lines.is_empty() {
            return Ok(lines);
        }
        let pattern = self.pattern.clone();
        run_blocking(move || {
            lines.retain(|line| pattern.is_match(&line.line));
            Ok(lines)
        })
        .await
    }

    /// Returns the position of the next match.
    fn locate(&mut self, line: &Entry) -> Match {
        let index = self.last.filter(|last| last.at == line.at).map_or(0, |last| last.index + 1);
        *self.last.insert(Match { at: line.at, index })
    }
}
