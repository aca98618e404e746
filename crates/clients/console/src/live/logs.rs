//! Reads the logs of several services together: live for a page, or as one sorted file.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, future::try_join_all, stream};
use jiff::Timestamp;
use maud::{Markup, html};
use tonic::{Code, Status, Streaming};
use wharf_proto::logs::{Line, LogProgress, Merge, Regex, SearchError, escape};
use wharf_proto::v1::{
    GetRequest, Kind, LogEntry, LogsRequest, RemovedLogsRequest, Service,
    history_api_client::HistoryApiClient,
};

use super::{
    Output,
    colours::{make_plain, render_coloured},
};
use crate::{
    actions::parse_number,
    api::{Result, Visitor, list_request, read_clock},
    html::render_time,
    route::Fields,
};

/// Largest number of lines on the page.
pub(crate) const MAX_LINES: usize = 2000;
/// Largest number of services and tasks.
pub(crate) const MAX_SOURCES: usize = 20;
/// Value, label and minutes of each choice of time.
pub(crate) const RANGES: [(&str, &str, u64); 5] = [
    ("", "Any time", 0),
    ("15m", "Last 15 minutes", 15),
    ("1h", "Last hour", 60),
    ("24h", "Last 24 hours", 1440),
    ("between", "Between…", 0),
];
/// Largest number of characters of a line on the page.
const MAX_LINE_LENGTH: usize = 2000;
/// Number of characters that are shown before a match, if the start of its line has to be left out.
const MATCH_CONTEXT: usize = 200;
/// Time for which lines are collected into one message.
const SEND_INTERVAL: Duration = Duration::from_millis(100);

/// Lines that a user asks for.
pub(crate) struct LogQuery {
    /// Names of services, and ids of tasks.
    sources: Vec<String>,
    /// Stack whose services are meant if there are no sources.
    stack: String,
    /// Pattern for the text that lines must contain, in any case; empty for all lines.
    pattern: String,
    /// Start of the period in milliseconds since the Unix epoch; 0 for no limit.
    since: u64,
    /// End of the period, in the same form.
    until: u64,
    /// True to add the logs of removed tasks. A query for a period always includes them.
    pub(crate) all: bool,
}

impl LogQuery {
    pub(crate) fn parse(fields: &Fields) -> Result<Self> {
        let parse_time = |name| if fields.get(name).is_empty() { Ok(0) } else { parse_number(fields, name) };
        let (since, until) = match RANGES.into_iter().find(|(value, ..)| *value == fields.get("range")) {
            Some(("between", ..)) => (parse_time("since")?, parse_time("until")?),
            Some((_, _, minutes @ 1..)) => (read_clock().saturating_sub(minutes * 60_000), 0),
            _ => (0, 0),
        };
        let search = fields.get("search");
        Ok(LogQuery {
            sources: fields.list("of").map(str::to_owned).collect(),
            stack: fields.get("stack").to_owned(),
            pattern: if search.is_empty() { String::new() } else { format!("(?i){}", escape(search)) },
            since,
            until,
            all: !fields.get("all").is_empty() || since > 0 || until > 0,
        })
    }

    /// Returns the compiled pattern, if there is a search.
    ///
    /// # Errors
    /// If the user has to correct the form.
    pub(crate) fn check(&self) -> Result<Option<Regex>> {
        if self.sources.len() > MAX_SOURCES {
            return Err(Status::invalid_argument(format!("Choose at most {MAX_SOURCES} services.")));
        }
        if self.until > 0 && self.since > self.until {
            return Err(Status::invalid_argument("“From” is after “To”. Choose an earlier start."));
        }
        let request = LogsRequest { pattern: self.pattern.clone(), ..LogsRequest::default() };
        request.compile_pattern().map_err(|_| Status::invalid_argument("Search for a shorter text."))
    }

    /// Returns the services and tasks whose logs are read: those that the user has chosen, or else the
    /// services of the stack.
    pub(crate) async fn list_sources(&self, visitor: &Visitor) -> Result<Vec<String>> {
        if !self.sources.is_empty() || self.stack.is_empty() {
            return Ok(self.sources.clone());
        }
        let services: Vec<Service> = visitor
            .get(GetRequest {
                stack: self.stack.clone(),
                by_owner: true,
                brief: true,
                ..list_request(Kind::Service)
            })
            .await?;
        let mut names: Vec<String> = services.into_iter().map(|service| service.name).collect();
        // A stack without services may have been removed, while nodes still have its logs.
        if self.all || names.is_empty() {
            names.extend(list_removed_services(visitor, &self.stack, &names).await);
        }
        names.truncate(MAX_SOURCES);
        Ok(names)
    }

    /// Returns the request for each source, of which no line is read yet. `tail` limits it to the last lines.
    async fn prepare(&self, visitor: &Visitor, tail: Option<u64>) -> Result<Vec<LogProgress>> {
        let prepare = |target| {
            LogProgress::new(LogsRequest {
                target,
                tail,
                since: self.since,
                until: self.until,
                no_wait: true,
                finds_removed: true,
                all: self.all,
                pattern: self.pattern.clone(),
                ..LogsRequest::default()
            })
        };
        Ok(self.list_sources(visitor).await?.into_iter().map(prepare).collect())
    }
}

/// Opens one stream per source, for the lines that were not read yet. With `follow`, it waits for new lines.
async fn open(
    visitor: &Visitor,
    sources: &mut [LogProgress],
    follow: bool,
) -> Result<Vec<Streaming<LogEntry>>> {
    let mut calls = Vec::new();
    for source in sources {
        let request = source.restart(follow);
        calls.push(async move { visitor.api().logs(request).await.map(tonic::Response::into_inner) });
    }
    try_join_all(calls).await
}

fn refuse_search(error: &SearchError) -> Status {
    Status::failed_precondition(error.to_string())
}

fn read_plain(line: &Line) -> String {
    make_plain(&String::from_utf8_lossy(&line.text))
}

/// Returns the removed services whose logs nodes still have, the latest first. Names in `existing` are
/// omitted. An empty `stack` means all stacks.
pub(crate) async fn list_removed_services(
    visitor: &Visitor,
    stack: &str,
    existing: &[String],
) -> Vec<String> {
    let mut api = HistoryApiClient::new(visitor.transport.clone());
    // The page is still useful without these services, so an error is ignored.
    let Ok(found) = api.list_removed_logs(RemovedLogsRequest { name: stack.to_owned() }).await else {
        return Vec::new();
    };
    let logs = found.into_inner().logs.into_iter().rev().filter(|log| stack.is_empty() || log.stack == stack);
    let mut seen: BTreeSet<String> = existing.iter().cloned().collect();
    logs.map(|log| log.service).filter(|service| seen.insert(service.clone())).collect()
}

/// Sends lines until the logs end, and then keeps the WebSocket open. After a transient failure it returns
/// instead, which closes the WebSocket, so that the page connects again.
pub(super) async fn serve(visitor: &Visitor, fields: &Fields, output: &mut Output) {
    let state = match send_lines(visitor, fields, output).await {
        Ok(state) => state.to_owned(),
        // A stream breaks with one of these codes if the leader fails.
        Err(status)
            if matches!(
                status.code(),
                Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled
            ) =>
        {
            return;
        }
        Err(status) => status.message().to_owned(),
    };
    output.send(render_state(&state)).await;
    std::future::pending::<()>().await;
}

fn render_state(text: &str) -> Markup {
    html! { p #log-state .muted .more role="status" { (text) } }
}

/// Sends the lines, and returns the text for their end.
async fn send_lines(visitor: &Visitor, fields: &Fields, output: &mut Output) -> Result<&'static str> {
    const END: &str = "This is the end of the log.";
    const FOLLOWING: &str = "New lines appear as they are written.";
    let query = LogQuery::parse(fields)?;
    let pattern = query.check()?;
    // With an end of the period, the last lines of a task may not be the wanted ones. Then all lines of the
    // period are read. A search counts only its matches in the period.
    let tail = (pattern.is_some() || query.until == 0).then_some(MAX_LINES as u64);
    let follows = query.until == 0 || query.until > read_clock();
    let sources = query.prepare(visitor, tail).await?;
    let mut relay = Relay { visitor, output, sources, pattern, has_lines: false, next_state: None };
    if relay.pattern.is_some() {
        // A followed stream does not tell when it has reached the present, so a search takes two rounds.
        relay.output.send(render_state("Searching…")).await;
        relay.run(/* follow */ false, /* shows_messages */ !follows).await?;
        if !follows {
            return Ok(if relay.has_lines { END } else { "No line matches. This is the end of the log." });
        }
    }
    if relay.pattern.is_some() && !relay.has_lines {
        relay.output.send(render_state("No line matches so far.")).await;
        relay.next_state = Some(FOLLOWING);
    } else {
        relay.output.send(render_state(FOLLOWING)).await;
    }
    relay.run(follows, /* shows_messages */ true).await?;
    Ok(if relay.next_state.is_some() { "No line matches. This is the end of the log." } else { END })
}

/// Passes the lines of a query on to its page.
struct Relay<'a> {
    visitor: &'a Visitor,
    output: &'a mut Output,
    sources: Vec<LogProgress>,
    pattern: Option<Regex>,
    /// True once a line has arrived. Messages of Wharf itself do not count.
    has_lines: bool,
    /// Text that replaces the state of the page when a line arrives.
    next_state: Option<&'static str>,
}

impl Relay<'_> {
    /// Sends the lines that were not sent yet, until all streams have ended.
    async fn run(&mut self, follow: bool, shows_messages: bool) -> Result<()> {
        let mut entries = stream::SelectAll::new();
        for (index, log) in open(self.visitor, &mut self.sources, follow).await?.into_iter().enumerate() {
            entries.push(stream::repeat(index).zip(log));
        }
        // The newest lines that are not sent yet, sorted by time.
        let mut lines = VecDeque::<Line>::new();
        let mut sends = tokio::time::interval(SEND_INTERVAL);
        sends.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let result = loop {
            tokio::select! {
                next = entries.next() => match next {
                    Some((source, Ok(entry))) => {
                        let accepted = self.sources[source].accept(entry);
                        for line in accepted.map_err(|error| refuse_search(&error))? {
                            if shows_messages || !line.origin.is_message() {
                                self.has_lines |= !line.origin.is_message();
                                lines.insert(lines.partition_point(|known| known.at <= line.at), line);
                            }
                        }
                        lines.drain(..lines.len().saturating_sub(MAX_LINES));
                    }
                    Some((_, Err(status))) => break Err(status),
                    None => break Ok(()),
                },
                _ = sends.tick(), if !lines.is_empty() => self.send_batch(&mut lines).await,
            }
        };
        self.send_batch(&mut lines).await;
        result
    }

    /// Empties `lines`, and sends them as an element whose content the browser appends to its log.
    async fn send_batch(&mut self, lines: &mut VecDeque<Line>) {
        let state = if self.has_lines { self.next_state.take() } else { None };
        let batch = html! {
            div #lines data-append {
                @for line in lines.drain(..) { (render_line(&line, self.pattern.as_ref())) }
            }
            @if let Some(state) = state { (render_state(state)) }
        };
        self.output.send(batch).await;
    }
}

/// Renders a line, shortened to `MAX_LINE_LENGTH` characters that include the first match, which it marks.
fn render_line(line: &Line, pattern: Option<&Regex>) -> Markup {
    let text = read_plain(line);
    let found = pattern.and_then(|pattern| pattern.find(text.as_bytes())).map(|found| found.range());
    let find_end = |start: usize| {
        text[start..].char_indices().nth(MAX_LINE_LENGTH).map_or(text.len(), |(length, _)| start + length)
    };
    let start = match &found {
        Some(found) if found.end > find_end(0) => {
            text[..found.start].char_indices().nth_back(MATCH_CONTEXT).map_or(0, |(start, _)| start)
        }
        _ => 0,
    };
    let end = find_end(start);
    let marked = found.map_or(end..end, |found| found.start..found.end.min(end));
    // The name of the task selects one of the five colour classes c10 to c14.
    let colour = 10 + line.origin.task.bytes().map(usize::from).sum::<usize>() % 5;
    html! {
        div data-at=(line.at / 1000) class=[line.origin.is_message().then_some("c11")] {
            (render_time(line.at / 1_000_000, "clock")) " "
            b class={ "c" (colour) } { (line.origin.task) } " "
            // Colours are kept only for a complete line without a search, because a match is easier to see
            // without them.
            @if pattern.is_none() && end == text.len() {
                span { (render_coloured(&String::from_utf8_lossy(&line.text))) }
            } @else {
                span {
                    @if start > 0 { "…" }
                    (&text[start..marked.start])
                    @if !marked.is_empty() { mark { (&text[marked.start..marked.end]) } }
                    (&text[marked.end..end])
                    @if end < text.len() { "…" }
                }
            }
        }
    }
}

/// Logs that are merged into one file.
struct Download {
    sources: Vec<LogProgress>,
    streams: Vec<Streaming<LogEntry>>,
    merge: Merge,
}

impl Download {
    /// Returns the next part of the file, or `None` at its end.
    async fn read(&mut self) -> Result<Option<Bytes>> {
        while let Some(index) = self.merge.find_next_log() {
            let entry = self.streams[index].message().await?;
            let accepted = entry.map(|entry| self.sources[index].accept(entry)).transpose();
            let lines = self.merge.advance(accepted.map_err(|error| refuse_search(&error))?);
            if !lines.is_empty() {
                return Ok(Some(format_lines(&lines).into()));
            }
        }
        Ok(None)
    }
}

/// Returns lines as plain text, each with its time and task.
fn format_lines(lines: &[Line]) -> Vec<u8> {
    let mut text = Vec::new();
    // Formatting a time costs more than the rest of a line, so it is done once for each millisecond.
    for lines in lines.chunk_by(|left, right| left.at / 1_000_000 == right.at / 1_000_000) {
        let time = format!("{:.3} ", Timestamp::from_nanosecond(lines[0].at.into()).unwrap_or_default());
        for line in lines {
            text.extend_from_slice(time.as_bytes());
            text.extend_from_slice(line.origin.task.as_bytes());
            text.push(b' ');
            // Most lines have nothing to remove.
            if line.text.iter().all(|byte| matches!(byte, b' '..=b'~')) {
                text.extend_from_slice(&line.text);
            } else {
                text.extend_from_slice(read_plain(line).as_bytes());
            }
            text.push(b'\n');
        }
    }
    text
}

/// Returns all lines that match as text, sorted by their times.
pub(crate) async fn read_as_text(
    visitor: &Visitor,
    query: LogQuery,
) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
    query.check()?;
    let mut sources = query.prepare(visitor, /* tail */ None).await?;
    let streams = open(visitor, &mut sources, /* follow */ false).await?;
    let download = Download { merge: Merge::new(streams.len()), sources, streams };
    Ok(stream::try_unfold(download, |mut download| async move {
        let part = download.read().await?;
        Ok(part.map(|part| (part, download)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str) -> Result<Option<Regex>> {
        LogQuery::parse(&Fields::parse(query.as_bytes())).unwrap().check()
    }

    #[test]
    fn a_line_stays_text_and_its_match_is_marked() {
        let pattern = check("search=%3CB%3E%C3%A9").unwrap();
        let render = |line: String| {
            render_line(&Line { text: line.into(), ..Line::default() }, pattern.as_ref()).into_string()
        };
        let html = render("\x1b[1;31mİ <b>é\x1b[0m\x1b[\r".to_owned());
        assert!(html.contains("<span>İ <mark>&lt;b&gt;é</mark></span>"), "{html}");
        let html = render(format!("{}<b>É end", "ü".repeat(5000)));
        assert!(html.contains("<span>…ü") && html.contains("ü<mark>&lt;b&gt;É</mark> end</span>"), "{html}");
    }

    #[test]
    fn a_download_has_plain_lines_with_their_times() {
        let line = |at, text: &'static str| {
            Line::from(LogEntry { task: "a/b.1".to_owned(), at, line: text.into(), ..LogEntry::default() })
        };
        let lines = [line(1_000_000, "one"), line(1_999_999, "\x1b[31mtwo\x07"), line(2_000_000, "é")];
        let expected = "1970-01-01T00:00:00.001Z a/b.1 one\n1970-01-01T00:00:00.001Z a/b.1 two\n\
                        1970-01-01T00:00:00.002Z a/b.1 é\n";
        assert_eq!(String::from_utf8(format_lines(&lines)).unwrap(), expected);
    }

    #[test]
    fn mistakes_in_the_form_are_named() {
        assert!(check("range=between&since=9&until=5").unwrap_err().message().contains("is after"));
        assert!(check(&"of=a&".repeat(MAX_SOURCES + 1)).unwrap_err().message().contains("at most 20"));
    }
}
