//! Sends a request to a task's container over HTTP/1.1, and keeps idle connections for reuse.
//!
//! The connection's `Driver` is polled first by `send`, and then by the body of the response. Nothing polls
//! an idle connection, so `check_idle` has to find out whether the container has closed it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body::{Body, Frame};
use hyper::{
    body::Incoming,
    client::conn::http1::{Builder, SendRequest},
};
use hyper_util::rt::TokioIo;
use tokio::task::unconstrained;

use super::{Failure, MAX_HEADER_BYTES, Server, classify_error, connect::connect, driver::Driver};
use crate::{
    body::{BodySource, RequestBody, ResponseBody},
    connection::MAX_HEADER_LINES,
};

/// Longest time after a response for which its connection gets another request. A request that meets the
/// server's own closing of the connection is lost, and a POST cannot be repeated. Servers need not announce
/// their timeout: gunicorn closes after 2 s without saying so.
const MAX_REUSE_TIME: Duration = Duration::from_secs(1);

/// Connection to a task.
pub(super) struct Http1Connection {
    sender: SendRequest<RequestBody>,
    driver: Driver,
}

impl Http1Connection {
    async fn open(server: &Server) -> std::io::Result<Self> {
        let transport = connect(server, b"http/1.1").await?;
        let handshake = Builder::new()
            .title_case_headers(true)
            .max_buf_size(MAX_HEADER_BYTES as usize)
            .max_headers(MAX_HEADER_LINES)
            // The client gets these lines in their correct form (RFC 9112, 5.1 and 5.2).
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .handshake(TokioIo::new(transport));
        let (sender, connection) = handshake.await.map_err(std::io::Error::other)?;
        Ok(Http1Connection { sender, driver: Driver::new(connection.with_upgrades()) })
    }

    /// Returns whether the connection is open and can take a request.
    fn check_idle(&mut self) -> bool {
        self.driver.advance();
        !self.driver.has_ended() && self.sender.is_ready()
    }
}

/// Takes the most recently used idle connection of this thread that is still open. Closed and expired
/// connections are dropped on the way.
fn take_idle_connection(server: &Server, thread: usize) -> Option<Http1Connection> {
    loop {
        let idle = server.use_connections(thread, |connections| connections.http1.pop());
        let (mut connection, reusable_until) = idle.flatten()?;
        if Instant::now() < reusable_until && connection.check_idle() {
            return Some(connection);
        }
    }
}

/// Returns for how long the connection of a response may get another request: at most half of the time that
/// the server announces, as in `Keep-Alive: timeout=5, max=100`.
fn find_reuse_time(headers: &HeaderMap) -> Duration {
    let parameters = headers.get("keep-alive").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let seconds = parameters.split(',').find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        if name.trim().eq_ignore_ascii_case("timeout") { value.trim().parse::<u64>().ok() } else { None }
    });
    seconds.map_or(MAX_REUSE_TIME, |seconds| MAX_REUSE_TIME.min(Duration::from_secs(seconds) / 2))
}

/// Sets the headers that tell the container where the body of a request ends.
fn set_framing_headers(request: &mut Request<RequestBody>) {
    if request.body().size_hint().exact().is_none() {
        // The length is unknown. Without this header, hyper would omit the body of a GET request.
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if request.body().is_end_stream()
        && matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH)
    {
        // The body is empty. Without this header, some servers respond with 411 (Length Required).
        request.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
}

/// For a request with `Expect: 100-continue`, delays reading the client's body until the container has sent
/// `100 Continue`, or a short timeout has passed.
fn relay_continue(request: &mut Request<RequestBody>) {
    let expect = request.headers().get(header::EXPECT);
    if expect.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
        let continued = request.body_mut().wait_for_continue();
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                continued.notify_one();
            }
        });
    }
}

/// Sends a request, and returns the response as soon as its header has arrived. `thread` is the index of the
/// calling worker thread, which has its own idle connections. Without `may_reuse`, a new connection is
/// opened.
pub(super) async fn send(
    server: &Arc<Server>,
    thread: usize,
    may_reuse: bool,
    mut request: Request<RequestBody>,
) -> Result<Response<ResponseBody>, Failure> {
    let reused = if may_reuse { take_idle_connection(server, thread) } else { None };
    let was_reused = reused.is_some();
    let mut connection = match reused {
        Some(connection) => connection,
        None => match Box::pin(Http1Connection::open(server)).await {
            Ok(connection) => connection,
            Err(error) => return Err(Failure::Unreachable(Box::new(request), error)),
        },
    };
    *request.version_mut() = Version::HTTP_11;
    set_framing_headers(&mut request);
    relay_continue(&mut request);
    // tokio's cooperative scheduling can make a ready future return `Pending` and wake its waker. With the
    // no-op waker of `poll_output`, that wake-up would be lost, so the mechanism is turned off.
    let mut response = pin!(unconstrained(connection.sender.try_send_request(request)));
    let response = poll_fn(|cx| connection.driver.poll_output(cx, |cx| response.as_mut().poll(cx)));
    let response = response.await.map_err(|error| classify_error(error, was_reused))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // After an upgrade, the driver has to run to its end, when it hands the socket over to the tunnel.
        connection.driver.spawn();
    }
    let is_success = response.status().is_success();
    // The time counts from the header, because the server may be done long before a slow client has the body.
    let reusable_until = Instant::now() + find_reuse_time(response.headers());
    Ok(response.map(|incoming| {
        BodySource::Http1(Http1Body {
            incoming,
            connection: Some(connection),
            server: server.clone(),
            thread,
            is_success,
            reusable_until,
            has_ended: false,
        })
        .into()
    }))
}

/// Body of a response. It owns the connection, and returns it to the idle connections when it is dropped.
pub(crate) struct Http1Body {
    pub(crate) incoming: Incoming,
    /// `None` only while the body is dropped.
    connection: Option<Http1Connection>,
    server: Arc<Server>,
    thread: usize,
    is_success: bool,
    reusable_until: Instant,
    has_ended: bool,
}

impl Http1Body {
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(connection) = &mut self.connection else { return Poll::Ready(None) };
        let polled = connection.driver.poll_output(cx, |cx| Pin::new(&mut self.incoming).poll_frame(cx));
        self.has_ended = matches!(polled, Poll::Ready(None));
        polled
    }
}

impl Drop for Http1Body {
    fn drop(&mut self) {
        // A connection with the unread rest of a body cannot take another request, so it is closed.
        if !self.has_ended && !self.incoming.is_end_stream() {
            return;
        }
        let Some(mut connection) = self.connection.take() else { return };
        if connection.check_idle() {
            self.server.use_connections(self.thread, |connections| {
                connections.http1.push((connection, self.reusable_until));
            });
        } else if self.is_success {
            // The container may have responded before the end of the upload. After a success, it may still
            // read the rest, so the driver keeps sending it.
            connection.driver.spawn();
        }
    }
}
