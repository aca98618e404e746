//! Speaks HTTP/1.1 with a task.
//!
//! hyper splits a client connection into a sender and a *driver*, a future that does the reading and writing.
//! Usually the driver is spawned, which costs two wake-ups for each request. Here the request polls the
//! driver itself, and then the body of the response does. An idle connection in the pool is not polled at
//! all, so `check_idle` has to find out whether the task has closed it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body::{Body, Frame};
use hyper::{
    body::Incoming,
    client::conn::http1::{Builder, SendRequest},
};
use hyper_util::rt::TokioIo;
use tokio::task::unconstrained;

use super::{Failure, MAX_HEADER_BYTES, Server, classify_error, connect::connect};
use crate::{
    body::{BodySource, RequestBody, ResponseBody},
    connection::MAX_HEADER_LINES,
};

/// Connection to a task.
pub(super) struct Http1Connection {
    sender: SendRequest<RequestBody>,
    /// Reads and writes; `None` once it has ended.
    driver: Option<Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>>,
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
        Ok(Http1Connection { sender, driver: Some(Box::pin(connection.with_upgrades())) })
    }

    /// Reads and writes what is possible. Errors arrive with the response or its body.
    fn drive(&mut self, cx: &mut Context<'_>) {
        self.driver.take_if(|driver| driver.as_mut().poll(cx).is_ready());
    }

    /// Returns whether the connection can take a request. Nobody is woken for it until the next one.
    fn check_idle(&mut self) -> bool {
        self.drive(&mut Context::from_waker(Waker::noop()));
        self.driver.is_some() && self.sender.is_ready()
    }
}

pub(super) async fn send(
    server: &Arc<Server>,
    thread: usize,
    may_reuse: bool,
    mut request: Request<RequestBody>,
) -> Result<Response<ResponseBody>, Failure> {
    let take_idle = || {
        server
            .use_connections(thread, |connections| connections.http1.pop())
            .flatten()
            .map(|(connection, _)| connection)
    };
    let reused = if may_reuse {
        std::iter::from_fn(take_idle).find_map(|mut idle| idle.check_idle().then_some(idle))
    } else {
        None
    };
    let was_reused = reused.is_some();
    let mut connection = match reused {
        Some(connection) => connection,
        None => match Box::pin(Http1Connection::open(server)).await {
            Ok(connection) => connection,
            Err(error) => return Err(Failure::Unreachable(Box::new(request), error)),
        },
    };
    *request.version_mut() = Version::HTTP_11;
    // Without this, hyper would leave out the body of a GET request.
    if request.body().size_hint().exact().is_none() {
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    } else if request.body().is_end_stream()
        && matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH)
    {
        // Some servers answer with 411 without it.
        request.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    if request
        .headers()
        .get(header::EXPECT)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
    {
        let consent = request.body_mut().await_consent();
        hyper::ext::on_informational(&mut request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                consent.notify_one();
            }
        });
    }
    // Only the driver completes the response, so the response needs no waker. Without a waker, it must never
    // yield for tokio's budget of a task, which `unconstrained` prevents.
    let mut response = pin!(unconstrained(connection.sender.try_send_request(request)));
    let response = poll_fn(|cx| {
        connection.drive(cx);
        response.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    });
    let response = response.await.map_err(|error| classify_error(error, was_reused))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // The driver hands the connection over when it ends.
        connection.driver.take().map(tokio::spawn);
    }
    let is_success = response.status().is_success();
    Ok(response.map(|incoming| {
        BodySource::Http1(Http1Body {
            incoming,
            connection: Some(connection),
            server: server.clone(),
            thread,
            is_success,
            has_ended: false,
        })
        .into()
    }))
}

/// Body of a response, with its connection.
pub(crate) struct Http1Body {
    pub(crate) incoming: Incoming,
    connection: Option<Http1Connection>,
    server: Arc<Server>,
    thread: usize,
    is_success: bool,
    has_ended: bool,
}

impl Http1Body {
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let mut poll_incoming =
            || Pin::new(&mut self.incoming).poll_frame(&mut Context::from_waker(Waker::noop()));
        let mut polled = poll_incoming();
        if polled.is_pending() {
            self.connection.iter_mut().for_each(|connection| connection.drive(cx));
            polled = poll_incoming();
        }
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
                connections.http1.push((connection, Instant::now()));
            });
        } else if self.is_success {
            // The task has answered before the end of the upload, and may still read it.
            connection.driver.map(tokio::spawn);
        }
    }
}
