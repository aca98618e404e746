//! Serves the Docker Engine API on a connection, which may be a socket of the node or a TLS stream.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::body::Body;
use http::Request;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{engine::Engine, lingering::Lingering, route};

/// Longest time until a client has sent the headers of its next request. It is long, because clients keep
/// idle connections for later requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// Answers the requests of a connection until it ends. If the client disconnects during a request, the
/// request is cancelled.
pub async fn serve_connection<S>(engine: Arc<Engine>, stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let engine = engine.clone();
        async move { Ok::<_, Infallible>(route::handle(engine, request.map(Body::new)).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        // Scripts search for names such as `Api-Version`.
        .title_case_headers(true)
        .serve_connection(TokioIo::new(Lingering::new(stream)), service)
        .with_upgrades();
    if let Err(error) = connection.await {
        tracing::debug!(%error, "connection ended");
    }
}
