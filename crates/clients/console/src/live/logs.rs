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
/// Time for which lines are collected into one message.
const SEND_INTERVAL: Duration = Duration::from_millis(100);

/// Lines that a user asks for.
pub(crate) struct LogQuery {
    /// Names of services, and ids of tasks.
    sources: Vec<String>,
    /// Stack whose services are meant if there are no sources.
    stack: String,
    /// Text that lines must contain. The case of ASCII letters does not matter.
    search: String,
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
        let sources: Vec<String> = fields.list("of").map(str::to_owned).collect();
        if sources.len() > MAX_SOURCES {
            return Err(Status::invalid_argument(format!(
                "go back, and choose at most {MAX_SOURCES} services"
            )));
        }
        Ok(LogQuery {
            sources,
            stack: fields.get("stack").to_owned(),
            search: fields.get("search").to_ascii_lowercase(),
            since,
            until,
            all: !fields.get("all").is_empty() || since > 0 || until > 0,
        })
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

    /// Opens one stream per source. With `follow`, it waits for new lines. `tail` limits it to the last
    /// lines.
    async fn open(
        &self,
        visitor: &Visitor,
        follow: bool,
        tail: Option<u64>,
    ) -> Result<Vec<Streaming<LogEntry>>> {
        let open = |target| async move {
            let request = LogsRequest {
                target,
                follow,
                tail,
                since: self.since,
                until: self.until,
                continuation: None,
                no_wait: true,
                finds_removed: true,
                all: self.all,
                masks_secrets: false,
            };
            visitor.api().logs(request).await.map(tonic::Response::into_inner)
        };
        try_join_all(self.list_sources(visitor).await?.into_iter().map(open)).await
    }

    /// Returns the text of a line if it matches. Messages of Wharf itself always do, because they explain
    /// missing lines.
    fn filter(&self, entry: &LogEntry) -> Option<String> {
        let text = make_plain(&String::from_utf8_lossy(&entry.line));
        let is_shown = self.search.is_empty()
            || entry.stream == "wharf"
            || text.to_ascii_lowercase().contains(&self.search);
        is_shown.then_some(text)
    }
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
        Ok(()) => "This is the end of the log.".to_owned(),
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

async fn send_lines(visitor: &Visitor, fields: &Fields, output: &mut Output) -> Result<()> {
    let query = LogQuery::parse(fields)?;
    // With a search or an end of the period, the last lines of a task may not be the wanted ones. Then the
    // whole log is read.
    let tail = (query.search.is_empty() && query.until == 0).then_some(MAX_LINES as u64);
    let follow = query.until == 0 || query.until > read_clock();
    let mut entries = stream::select_all(query.open(visitor, follow, tail).await?);
    output.send(render_state("New lines appear as they are written.")).await;
    // The newest lines that are not sent yet, with their plain texts, sorted by time.
    let mut lines = VecDeque::<(LogEntry, String)>::new();
    let mut sends = tokio::time::interval(SEND_INTERVAL);
    sends.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let result = loop {
        tokio::select! {
            next = entries.next() => match next {
                Some(Ok(entry)) => {
                    if let Some(text) = query.filter(&entry) {
                        let index = lines.partition_point(|(known, _)| known.at <= entry.at);
                        lines.insert(index, (entry, text));
                        lines.drain(..lines.len().saturating_sub(MAX_LINES));
                    }
                }
                Some(Err(status)) => break Err(status),
                None => break Ok(()),
            },
            _ = sends.tick(), if !lines.is_empty() => {
                output.send(take_batch(&mut lines, &query.search)).await;
            }
        }
    };
    output.send(take_batch(&mut lines, &query.search)).await;
    result
}

/// Empties `lines`, and renders them as an element whose content the browser appends to its log.
fn take_batch(lines: &mut VecDeque<(LogEntry, String)>, search: &str) -> Markup {
    html! {
        div #lines data-append {
            @for (entry, text) in lines.drain(..) { (render_line(&entry, &text, search)) }
        }
    }
}

/// Renders a line, shortened to `MAX_LINE_LENGTH`, and marks the first match of `search`. `text` is the line
/// without colours. The time in `entry` is in nanoseconds.
fn render_line(entry: &LogEntry, text: &str, search: &str) -> Markup {
    let shown = text.char_indices().nth(MAX_LINE_LENGTH).map_or(text, |(end, _)| &text[..end]);
    // `to_ascii_lowercase` keeps all byte offsets, so the position of the match is also valid in `shown`.
    let found = if search.is_empty() { None } else { shown.to_ascii_lowercase().find(search) };
    let (before, rest) = shown.split_at(found.unwrap_or(shown.len()));
    let (marked, after) = rest.split_at(if found.is_some() { search.len() } else { 0 });
    // The name of the task selects one of the five colour classes c10 to c14.
    let colour = 10 + entry.task.bytes().map(usize::from).sum::<usize>() % 5;
    html! {
        div data-at=(entry.at / 1000) class=[(entry.stream == "wharf").then_some("c11")] {
            (render_time(entry.at / 1_000_000, "clock")) " " b class={ "c" (colour) } { (entry.task) } " "
            // Colours are kept only for a complete line without a search, because a match is easier to see
            // without them.
            @if search.is_empty() && shown.len() == text.len() {
                span { (render_coloured(&String::from_utf8_lossy(&entry.line))) }
            } @else {
                span {
                    (before)
                    @if found.is_some() { mark { (marked) } }
                    (after)
                    @if shown.len() < text.len() { "…" }
                }
            }
        }
    }
}

/// Log stream whose next entry has already been read, so that its time can be compared.
struct PeekedStream {
    next: LogEntry,
    rest: Streaming<LogEntry>,
}

/// Returns all lines that match as text, sorted by their times.
pub(crate) async fn read_as_text(
    visitor: &Visitor,
    query: LogQuery,
) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
    // Each stream is sorted, so they are merged by always taking the oldest of their next entries.
    let mut sources = Vec::new();
    for mut rest in query.open(visitor, /* follow */ false, /* tail */ None).await? {
        if let Some(next) = rest.message().await? {
            sources.push(PeekedStream { next, rest });
        }
    }
    Ok(stream::try_unfold((query, sources), |(query, mut sources)| async move {
        while let Some(oldest) = (0..sources.len()).min_by_key(|index| sources[*index].next.at) {
            let entry = match sources[oldest].rest.message().await? {
                Some(following) => std::mem::replace(&mut sources[oldest].next, following),
                None => sources.swap_remove(oldest).next,
            };
            if let Some(text) = query.filter(&entry) {
                let time = Timestamp::from_nanosecond(entry.at.into()).unwrap_or_default();
                return Ok(Some((
                    Bytes::from(format!("{time:.3} {} {text}\n", entry.task)),
                    (query, sources),
                )));
            }
        }
        Ok(None)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stays_text_and_its_match_is_marked() {
        let query = LogQuery::parse(&Fields::parse(b"search=%3CB%3E%C3%A9")).unwrap();
        let entry = LogEntry { line: Bytes::from("\x1b[1;31mİ <b>é\x1b[0m\x1b[\r"), ..LogEntry::default() };
        let html = render_line(&entry, &query.filter(&entry).unwrap(), &query.search).into_string();
        assert!(html.contains("<span>İ <mark>&lt;b&gt;é</mark></span>"), "{html}");
        assert_eq!(query.filter(&LogEntry::default()), None);
    }
}
