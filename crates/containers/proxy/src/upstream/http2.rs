//! Sends a request to a task's container over HTTP/2. Each worker thread keeps its own connections to each
//! task, and several requests share one connection.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderValue, Request, Response, Uri, Version, header, uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use wharf_routes::table::Scheme;

use super::{Failure, MAX_HEADER_BYTES, Server, classify_error, connect::connect};
use crate::body::{BodySource, RequestBody, ResponseBody};

/// Largest number of requests on one connection. Servers allow at least 100, and further ones would wait.
const MAX_STREAMS: usize = 64;
/// Bytes that a task may send ahead for one request. The window of the connection has room for all, so that a
/// slow client delays no other.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 32 << 20;

/// Connection to a task. It closes when this and all its requests are dropped.
pub(super) struct Http2Connection {
    sender: SendRequest<RequestBody>,
    /// Counter of open requests: each holds a clone until its response body is dropped.
    token: Arc<()>,
    used: Instant,
}

impl Http2Connection {
    async fn open(server: &Server) -> std::io::Result<Self> {
        let transport = connect(server, b"h2").await?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        builder.max_header_list_size(MAX_HEADER_BYTES);
        let (sender, connection) =
            builder.handshake(TokioIo::new(transport)).await.map_err(std::io::Error::other)?;
        tokio::spawn(connection);
        Ok(Http2Connection { sender, token: Arc::default(), used: Instant::now() })
    }

    pub(super) fn is_in_use(&self, idle_time: Duration) -> bool {
        !self.sender.is_closed() && (Arc::strong_count(&self.token) > 1 || self.used.elapsed() < idle_time)
    }

    fn share(&mut self) -> (SendRequest<RequestBody>, Arc<()>) {
        self.used = Instant::now();
        (self.sender.clone(), self.token.clone())
    }
}

/// Sends a request over a connection of this `thread` that has room for another stream. If there is none, or
/// `may_reuse` is false, it opens a new connection.
pub(super) async fn send(
    server: &Server,
    thread: usize,
    may_reuse: bool,
    mut request: Request<RequestBody>,
) -> Result<Response<ResponseBody>, Failure> {
    let has_room = |open: &&mut Http2Connection| {
        may_reuse && !open.sender.is_closed() && Arc::strong_count(&open.token) <= MAX_STREAMS
    };
    let reused = server
        .use_connections(thread, |connections| {
            connections.http2.iter_mut().find(has_room).map(Http2Connection::share)
        })
        .flatten();
    let was_reused = reused.is_some();
    let (mut sender, token) = match reused {
        Some(shared) => shared,
        None => match Http2Connection::open(server).await {
            Ok(mut connection) => {
                let shared = connection.share();
                server.use_connections(thread, |connections| connections.http2.push(connection));
                shared
            }
            Err(error) => return Err(Failure::Unreachable(Box::new(request), error)),
        },
    };
    *request.version_mut() = Version::HTTP_2;
    // Servers of gRPC refuse requests without this.
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    // HTTP/2 carries scheme and host in pseudo-headers, which hyper takes from the URI.
    if let Some(host) = request.headers_mut().remove(header::HOST) {
        let mut target = request.uri().clone().into_parts();
        target.scheme =
            Some(if server.scheme == Scheme::Https { uri::Scheme::HTTPS } else { uri::Scheme::HTTP });
        target.authority =
            uri::Authority::try_from(host.as_bytes()).or_else(|_| server.address_text.parse()).ok();
        *request.uri_mut() = Uri::from_parts(target).unwrap_or_default();
    }
    let response =
        sender.try_send_request(request).await.map_err(|error| classify_error(error, was_reused))?;
    Ok(response.map(|incoming| BodySource::Http2 { incoming, _token: token }.into()))
}
