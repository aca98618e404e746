//! Sessions of BuildKit's clients: connections on which clients serve what their builds need, such as files
//! and secrets.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response, Uri};
use hyper::{
    body::Incoming,
    client::conn::http2::{self, SendRequest},
    rt::{Read, Write},
};
use hyper_util::rt::TokioExecutor;
use tonic::body::Body;
use tower::Service;

use super::rendezvous::Rendezvous;
use crate::error::ApiError;

/// Header of a new session with its id, which the client also names in its builds.
pub(super) const ID_HEADER: &str = "x-docker-expose-session-uuid";
/// Header of a new session with a key that is the same in all sessions for one directory of one machine.
const SHARED_KEY_HEADER: &str = "x-docker-expose-session-sharedkey";

/// HTTP/2 window of a call in bytes, with which the files of a distant client keep its line busy.
const STREAM_WINDOW: u32 = 8 << 20;

/// Clients by the id of their session. A build may ask for its client before the client has opened the
/// session.
pub(super) type Sessions = Rendezvous<ClientSession>;

/// Connection to the gRPC services of a client.
#[derive(Clone)]
pub(super) struct ClientSession {
    sender: SendRequest<Body>,
    /// Result of [`read_shared_key`].
    pub(super) shared_key: Option<String>,
}

/// Returns the shared key of a new session, unless the client has sent none.
pub(super) fn read_shared_key(headers: &HeaderMap) -> Option<String> {
    // The key contains the name of a directory, which need not be ASCII.
    headers.get(SHARED_KEY_HEADER).filter(|key| !key.is_empty()).map(|key| hex::encode(key.as_bytes()))
}

/// Returns the address in requests to clients. It has no meaning, because the connection exists already.
pub(super) fn origin() -> Uri {
    Uri::from_static("http://localhost")
}

impl Rendezvous<ClientSession> {
    /// Makes the client at the other end of a connection available to its builds, until it disconnects.
    pub(super) async fn serve(
        &self,
        id: &str,
        shared_key: Option<String>,
        connection: impl Read + Write + Unpin + Send + 'static,
    ) -> Result<(), ApiError> {
        let failed = |error: hyper::Error| ApiError::invalid(format!("session {id}: {error}"));
        let mut settings = http2::Builder::new(TokioExecutor::new());
        settings.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(4 * STREAM_WINDOW);
        let (sender, connection) = settings.handshake(connection).await.map_err(failed)?;
        if !self.insert(id, ClientSession { sender, shared_key }) {
            return Err(ApiError::conflict(format!("session {id} already exists")));
        }
        let ended = connection.await;
        self.remove(id);
        ended.map_err(failed)
    }

    /// Returns the client of a session. If the session is not open yet, waits for it a few seconds.
    pub(super) async fn client(&self, id: &str) -> Result<ClientSession, ApiError> {
        self.find(id).await.ok_or_else(|| {
            ApiError::invalid(format!(
                "no active session {id:?}: the client must open it at the same endpoint as the build"
            ))
        })
    }
}

impl Service<Request<Body>> for ClientSession {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.sender.send_request(request))
    }
}
