//! Reads the log of a container or service from the cluster, and encodes it as the stream that `docker logs`
//! expects.

use std::io;

use axum::{body::Body, response::Response};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, future, stream::BoxStream};
use wharf_proto::logs::{Line, unpack_lines};
use wharf_proto::v1::{LogEntry, LogsRequest};

use super::{
    connection::media_type,
    output::{StdStream, put_header},
};
use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    reply, times,
};

/// Log in the form that a client requests.
pub(crate) type Log = BoxStream<'static, io::Result<Bytes>>;

/// Lines that a client requests, and their form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogOptions {
    pub(crate) follow: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    /// Earliest time of a line, in nanoseconds since the Unix epoch; 0 means no limit.
    pub(crate) since: u64,
    /// Latest time of a line, in the same form.
    pub(crate) until: u64,
    /// Number of lines from the end.
    pub(crate) tail: Option<u64>,
    pub(crate) timestamps: bool,
    /// True to put the attributes of each line before it.
    pub(crate) details: bool,
}

impl LogOptions {
    /// Parses the parameters of a request.
    ///
    /// # Errors
    /// If it selects no stream, or a time is invalid.
    pub(crate) fn of(call: &Call) -> Result<Self, ApiError> {
        let stdout = call.flag("stdout");
        let stderr = call.flag("stderr");
        reject_if(!stdout && !stderr, "Bad parameters: you must choose at least one stream")?;
        let time = |name| call.param(name).map_or(Ok(0), |text| times::parse_time(text, times::now()));
        Ok(LogOptions {
            follow: call.flag("follow"),
            stdout,
            stderr,
            since: time("since")?,
            until: time("until")?,
            // As in Docker, a value that is not a number, such as `all`, means all lines.
            tail: call.param("tail").and_then(|tail| tail.parse().ok()),
            timestamps: call.flag("timestamps"),
            details: call.flag("details"),
        })
    }
}

/// Reads the log of a task or service. If `multiplexed` is set, each line gets a header with its stream and
/// length. `details` returns the attributes of a line, such as `a=b,c=d`.
pub(crate) async fn read_logs(
    engine: &Engine,
    target: &str,
    options: LogOptions,
    multiplexed: bool,
    details: impl Fn(&LogEntry) -> String + Send + 'static,
) -> Result<Log, ApiError> {
    const MILLI: u64 = 1_000_000;
    let request = LogsRequest {
        target: target.to_owned(),
        follow: options.follow,
        tail: options.tail,
        // The cluster compares milliseconds, so both limits are rounded outwards. `LineWriter` then applies
        // the exact limits.
        since: options.since / MILLI,
        until: options.until.div_ceil(MILLI),
        accepts_batches: true,
        ..LogsRequest::default()
    };
    let entries = engine.api().logs(request).await?.into_inner();
    let writer = LineWriter { options, multiplexed, details };
    let chunks = entries.map_err(io::Error::other).try_filter_map(move |entry| {
        let mut output = BytesMut::new();
        for line in unpack_lines(entry) {
            writer.write(&line, &mut output);
        }
        // An empty chunk is left out, because it would end the body.
        future::ok((!output.is_empty()).then(|| output.freeze()))
    });
    Ok(chunks.boxed())
}

/// Returns the attributes of a line in the log of a container, which has none.
pub(crate) fn no_details(_entry: &LogEntry) -> String {
    String::new()
}

/// Returns a response whose body is a log. Its headers are sent at once.
pub(crate) fn respond(call: &Call, multiplexed: bool, log: Log) -> Response {
    let mut response = Response::new(Body::from_stream(log));
    reply::set_content_type(&mut response, media_type(multiplexed, call.version));
    response
}

/// Writes lines with their headers and prefixes.
struct LineWriter<F> {
    options: LogOptions,
    multiplexed: bool,
    details: F,
}

impl<F: Fn(&LogEntry) -> String> LineWriter<F> {
    /// Writes a line, or a part of a very long one. As in Docker, each part has the prefixes, which clients
    /// require in every chunk.
    fn write(&self, line: &Line, output: &mut BytesMut) {
        let options = &self.options;
        let (source, is_selected) = match line.origin.stream.as_str() {
            "stdout" => (StdStream::Stdout, options.stdout),
            "stderr" => (StdStream::Stderr, options.stderr),
            _ if line.origin.unreadable => return self.write_gap(line, output),
            // The cluster's other notes about the log are shown only by `wharf logs`.
            _ => return,
        };
        let is_too_late = options.until > 0 && line.at > options.until;
        if !is_selected || line.at < options.since || is_too_late {
            return;
        }
        let mut prefix = String::new();
        if options.timestamps {
            prefix.push_str(&times::rfc3339_nanos(line.at));
            prefix.push(' ');
        }
        if options.details {
            prefix.push_str(&(self.details)(&line.origin));
            prefix.push(' ');
        }
        let end: &[u8] = if line.partial { b"" } else { b"\n" };
        let parts: [&[u8]; 3] = [prefix.as_bytes(), &line.text, end];
        if self.multiplexed {
            put_header(output, source, parts.iter().map(|part| part.len()).sum());
        }
        for part in parts {
            output.extend_from_slice(part);
        }
    }

    /// Writes the note that a log is missing as a line of standard error. If all are missing, it writes an
    /// error of the daemon, with which clients fail.
    fn write_gap(&self, note: &Line, output: &mut BytesMut) {
        /// Start of the header of such an error.
        const DAEMON_ERROR: [u8; 4] = [3, 0, 0, 0];
        let text = format!("wharf: {}: {}", note.origin.task, String::from_utf8_lossy(&note.text));
        if note.origin.nothing_read && self.multiplexed {
            output.extend_from_slice(&DAEMON_ERROR);
            output.extend_from_slice(&u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes());
            output.extend_from_slice(text.as_bytes());
            return;
        }
        // The note concerns the requested period, even if that has ended.
        let at = if self.options.until > 0 { note.at.min(self.options.until) } else { note.at };
        let line =
            LogEntry { stream: "stderr".to_owned(), at, line: text.into(), ..LogEntry::clone(&note.origin) };
        self.write(&Line::from(line), output);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(stream: &str, at: u64, line: &'static str, partial: bool) -> Line {
        let line = Bytes::from_static(line.as_bytes());
        Line::from(LogEntry { stream: stream.to_owned(), at, line, partial, ..LogEntry::default() })
    }

    fn written(options: LogOptions, multiplexed: bool, entries: &[Line]) -> String {
        let details = |_: &LogEntry| "a=b".to_owned();
        let writer = LineWriter { options, multiplexed, details };
        let mut output = BytesMut::new();
        entries.iter().for_each(|entry| writer.write(entry, &mut output));
        String::from_utf8(output.to_vec()).unwrap()
    }

    #[test]
    fn lines_have_headers_and_prefixes() {
        let both = LogOptions { stdout: true, stderr: true, ..LogOptions::default() };
        let entries = [
            entry("stdout", 5, "out", false),
            entry("stderr", 6, "err", false),
            entry("wharf", 7, "x", false),
        ];
        assert_eq!(written(both.clone(), false, &entries), "out\nerr\n");
        assert_eq!(written(both.clone(), true, &entries[..1]), "\u{1}\0\0\0\0\0\0\u{4}out\n");
        let detailed = LogOptions { details: true, ..both.clone() };
        assert_eq!(written(detailed, true, &entries[..1]), "\u{1}\0\0\0\0\0\0\u{8}a=b out\n");
        let errors = LogOptions { stdout: false, timestamps: true, details: true, ..both.clone() };
        assert_eq!(written(errors, false, &entries), "1970-01-01T00:00:00.000000006Z a=b err\n");
        let late = LogOptions { since: 6, until: 6, ..both };
        assert_eq!(written(late, false, &entries), "err\n");
    }

    #[test]
    fn each_part_of_a_long_line_has_a_prefix() {
        let options = LogOptions { stdout: true, details: true, ..LogOptions::default() };
        let entries =
            [entry("stdout", 1, "a", true), entry("stdout", 2, "b", false), entry("stdout", 3, "c", false)];
        assert_eq!(written(options, false, &entries), "a=b aa=b b\na=b c\n");
    }
}
