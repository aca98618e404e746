//! Records each request when it has ended: in the counters of its route, and in the access log.

use std::{
    borrow::Cow,
    io::{self, Write},
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant, SystemTime},
};

use http::{HeaderValue, Method, StatusCode, Uri, Version, header, request::Parts};
use wharf_routes::{
    control::{
        CLIENT_LEFT, DURATION_BUCKETS, Entrance, PROBLEM_FIELD, RequestCounts, RequestKind, TaskLabel,
    },
    table::AccessLog,
};

use crate::{
    actions::InFlight,
    body::Upload,
    connection::{Activity, Client},
    routes::Route,
    state::Worker,
    upstream::Server,
};

/// Largest length of a path in the log.
const MAX_PATH_LENGTH: usize = 1024;
const METHODS: [&str; 7] = ["GET", "POST", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"];

/// Data of a request for the access log and metrics. It is recorded when this is dropped, so also if the
/// client leaves.
pub(crate) struct Record {
    /// Marks the client's connection as in use.
    activity: Activity,
    started: Instant,
    access_log: AccessLog,
    method: Method,
    target: Uri,
    version: Version,
    protocol: &'static str,
    /// True while the client has not yet accepted the latest part of the response. Only used with HTTP/2.
    is_waiting: bool,
    pub(crate) address: IpAddr,
    pub(crate) host: Option<HeaderValue>,
    pub(crate) route: Option<Arc<Route>>,
    pub(crate) server: Option<Arc<Server>>,
    pub(crate) status: StatusCode,
    /// Reason why the proxy has refused the request, or could not complete it.
    pub(crate) problem: Option<Cow<'static, str>>,
    pub(crate) upload: Option<Arc<Upload>>,
    pub(crate) response_bytes: u64,
    /// Guards with which the request counts towards limits of concurrent requests.
    pub(crate) in_flight: Vec<InFlight>,
    /// Guards that keep the services which the request uses from being scaled to zero.
    pub(crate) open_requests: Vec<crate::upstream::OpenRequest>,
}

impl Record {
    pub(crate) fn begin(activity: Activity, head: &Parts, access_log: AccessLog) -> Self {
        let read = |name| head.headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let content_type = read(header::CONTENT_TYPE);
        // `application/grpc-web` is ordinary HTTP.
        let protocol = if head.version == Version::HTTP_2
            && content_type.starts_with(b"application/grpc")
            && !content_type.starts_with(b"application/grpc-")
        {
            "grpc"
        } else if read(header::UPGRADE).eq_ignore_ascii_case(b"websocket") {
            "websocket"
        } else if read(header::ACCEPT).starts_with(b"text/event-stream") {
            "sse"
        } else {
            "http"
        };
        Record {
            address: activity.0.address,
            activity,
            started: Instant::now(),
            access_log,
            method: head.method.clone(),
            target: head.uri.clone(),
            version: head.version,
            protocol,
            is_waiting: false,
            host: None,
            route: None,
            server: None,
            // The status of the response replaces this one, unless the client disconnects first.
            status: StatusCode::from_u16(CLIENT_LEFT).unwrap_or_default(),
            problem: None,
            upload: None,
            response_bytes: 0,
            in_flight: Vec::new(),
            open_requests: Vec::new(),
        }
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.activity.0
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.version == Version::HTTP_2
    }

    /// Records that the client has accepted the previous part of the response, and whether another part now
    /// waits for it. `connection::http2` uses the counters to disconnect a client that stalls. With HTTP/1,
    /// the kernel's send timeout does that.
    pub(crate) fn set_waiting(&mut self, is_waiting: bool) {
        if !self.is_http2() {
            return;
        }
        let client = &self.activity.0;
        let was_waiting = std::mem::replace(&mut self.is_waiting, is_waiting);
        if was_waiting {
            client.taken_parts.fetch_add(1, Relaxed);
        }
        if is_waiting && !was_waiting {
            client.waiting_responses.fetch_add(1, Relaxed);
        } else if was_waiting && !is_waiting {
            client.waiting_responses.fetch_sub(1, Relaxed);
        }
    }

    /// Keeps the request out of the access log. It still counts in the metrics.
    pub(crate) fn omit_from_log(&mut self) {
        self.access_log = AccessLog::Off;
    }

    pub(crate) fn is_grpc(&self) -> bool {
        self.protocol == "grpc"
    }

    /// Completes a line of JSON with the names that Traefik's access log has. The query is left out, because
    /// it may have secrets.
    fn complete_line(
        &self,
        line: &mut Vec<u8>,
        duration: Duration,
        request_bytes: u64,
        task: Option<&TaskLabel>,
    ) -> io::Result<()> {
        let add_text = |line: &mut Vec<u8>, start: &str, text: &str| {
            line.extend_from_slice(start.as_bytes());
            serde_json::to_writer(line, text)
        };
        // `write!` would take several times as long for each number.
        let add_number = |line: &mut Vec<u8>, start: &str, number: u64| {
            line.extend_from_slice(start.as_bytes());
            serde_json::to_writer(line, &number)
        };
        line.extend_from_slice(br#","ClientHost":""#);
        if self.address == self.client().address {
            line.extend_from_slice(self.client().address_text.as_bytes());
        } else {
            write!(line, "{}", self.address)?;
        }
        line.extend_from_slice(match self.version {
            Version::HTTP_2 => br#"","RequestProtocol":"HTTP/2.0""#,
            Version::HTTP_10 => br#"","RequestProtocol":"HTTP/1.0""#,
            // hyper accepts no further version.
            _ => br#"","RequestProtocol":"HTTP/1.1""#,
        });
        add_text(line, r#","entryPointName":"#, self.client().slot.entrance.name())?;
        add_text(
            line,
            r#","RequestMethod":"#,
            self.method.as_str().get(..32).unwrap_or(self.method.as_str()),
        )?;
        add_text(
            line,
            r#","RequestHost":"#,
            self.host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default(),
        )?;
        let path = self.target.path();
        let end = (0..=path.len().min(MAX_PATH_LENGTH)).rfind(|end| path.is_char_boundary(*end)).unwrap_or(0);
        add_text(line, r#","RequestPath":"#, &path[..end])?;
        add_number(line, r#","RequestContentSize":"#, request_bytes)?;
        add_number(line, r#","DownstreamStatus":"#, self.status.as_u16().into())?;
        add_number(line, r#","DownstreamContentSize":"#, self.response_bytes)?;
        add_number(line, r#","Duration":"#, duration.as_nanos().try_into().unwrap_or(u64::MAX))?;
        if let Some(route) = &self.route {
            add_text(line, r#","Stack":"#, &route.stack)?;
            add_text(line, r#","RouterName":"#, &route.name)?;
        }
        if let Some(server) = &self.server {
            add_text(line, r#","ServiceAddr":"#, &server.address_text)?;
        }
        if let Some(task) = task {
            add_text(line, r#","Task":"#, &task.name)?;
            add_text(line, r#","TaskID":"#, &task.id)?;
        }
        if let Some(problem) = &self.problem {
            add_text(line, PROBLEM_FIELD, problem)?;
        }
        line.write_all(b"}\n")
    }
}

/// What is known about a request that the proxy could not read.
#[derive(Clone, Copy)]
pub(crate) struct UnreadableRequest<'a> {
    /// Status of the response; 0 if none was sent.
    pub(crate) status: u16,
    /// First bytes of the request; empty if they are unknown.
    pub(crate) start: &'a [u8],
}

/// Logs a connection that ends without a readable request.
pub(crate) fn log_refused_connection(
    worker: &Worker,
    entrance: Entrance,
    address: IpAddr,
    UnreadableRequest { status, start }: UnreadableRequest<'_>,
    problem: &str,
) {
    let request = format_request_fields(start);
    let entrance = entrance.name();
    let problem = serde_json::Value::from(problem);
    if let Some(line) = worker.log.lock().begin_line(SystemTime::now()) {
        // Writing to memory cannot fail.
        let _ = writeln!(
            line,
            r#","ClientHost":"{address}","entryPointName":"{entrance}"{request},"DownstreamStatus":{status}{PROBLEM_FIELD}{problem}}}"#
        );
    }
}

/// Turns the start of a request, such as `GET /a?b=c HTTP/1.1`, into the JSON fields for its method and its
/// path, without the query. Returns an empty string if the bytes do not look like a request line.
fn format_request_fields(start: &[u8]) -> String {
    let text = String::from_utf8_lossy(&start[..start.len().min(MAX_PATH_LENGTH)]);
    let line = text.split(['?', '\r', '\n']).next().unwrap_or_default();
    match line.split_once(' ') {
        Some((method, rest)) if METHODS.contains(&method) && rest.starts_with('/') => {
            let path = serde_json::Value::from(rest.rsplit_once(" HTTP/").map_or(rest, |(path, _)| path));
            format!(r#","RequestMethod":"{method}","RequestPath":{path}"#)
        }
        _ => String::new(),
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.set_waiting(false);
        let slot = &self.activity.0.slot;
        let duration = self.started.elapsed();
        let seconds = duration.as_secs_f64();
        let request_bytes = self.upload.as_ref().map_or(0, |upload| upload.bytes.load(Relaxed));
        // Unknown methods share one name, so that clients cannot create an unlimited number of metric series.
        let method =
            METHODS.into_iter().find(|known| *known == self.method.as_str()).unwrap_or("EXTENSION_METHOD");
        let kind = RequestKind {
            code: self.status.as_u16(),
            entrance: slot.entrance,
            method: method.into(),
            protocol: self.protocol.into(),
        };
        let buckets = DURATION_BUCKETS.map(|limit| u64::from(seconds <= limit));
        let counts =
            RequestCounts { count: 1, seconds, buckets, request_bytes, response_bytes: self.response_bytes };
        // The readers of a route may not learn the names of another stack's tasks.
        let label = self.server.as_ref().map(|server| server.label.read());
        let task = label.as_deref().and_then(Option::as_ref);
        let task = task.filter(|task| self.route.as_ref().is_some_and(|route| route.stack == task.stack));
        self.route.as_ref().map_or(&slot.proxy.unrouted, |route| &route.counts).add(
            slot.worker.index,
            kind,
            &counts,
            task.map(|task| task.name.as_str()),
        );
        if self.status.is_server_error()
            && let Some(route) = &self.route
        {
            route.counts.set_last_problem(self.problem.as_deref().unwrap_or_default());
        }
        if self.access_log == AccessLog::All
            || (self.access_log == AccessLog::Problems && self.problem.is_some())
        {
            let mut log = slot.worker.log.lock();
            if let Some(line) = log.begin_line(SystemTime::now() - duration) {
                // Writing to memory cannot fail.
                let _ = self.complete_line(line, duration, request_bytes, task);
            }
        }
    }
}
