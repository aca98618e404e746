//! Connects an endpoint of Docker's API to the gRPC services of the agent or controller in the same process.

use std::{convert::Infallible, future::ready, io};

use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, sync::mpsc};
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tonic::{
    body::Body,
    transport::{Channel, Endpoint, Server, Uri},
};
use tower::Service;

/// Bytes that can wait in each direction of the connection.
const BUFFER_BYTES: usize = 256 << 10;
/// Largest size of an HTTP/2 frame in bytes. A message with bulk data fits into one.
const MAX_FRAME_SIZE: u32 = 128 << 10;
/// HTTP/2 window of one gRPC call: the bytes that can wait until its receiver reads them.
const STREAM_WINDOW: u32 = 512 << 10;
/// HTTP/2 window that all calls share. It has the largest possible value, so that a client that does not read
/// its output never blocks the calls of other clients.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Returns a channel to gRPC services in this process. They are served until all clones of the channel are
/// dropped.
pub fn local_channel<S>(services: S) -> Channel
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static,
{
    let (connections, accepted) = mpsc::unbounded_channel::<DuplexStream>();
    tokio::spawn(async move {
        let served = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_FRAME_SIZE)
            .serve_with_incoming(services, UnboundedReceiverStream::new(accepted).map(Ok::<_, Infallible>));
        if let Err(error) = served.await {
            tracing::error!(%error, "the control API of an endpoint has failed");
        }
    });
    // Each connection is an in-memory pipe, whose other end goes to the server above. The URI is not used.
    let connect = tower::service_fn(move |_: Uri| {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let sent = connections.send(server);
        ready(
            sent.map(|()| TokioIo::new(client))
                .map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused)),
        )
    });
    Endpoint::from_static("http://localhost")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_SIZE)
        .connect_with_connector_lazy(connect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;
    use wharf_proto::v1::{GetRequest, control_api_client::ControlApiClient};

    #[tokio::test]
    async fn calls_reach_the_services() {
        let services = tower::service_fn(|request: http::Request<Body>| {
            ready(Ok(Status::not_found(request.uri().path()).into_http()))
        });
        let mut api = ControlApiClient::new(local_channel(services));
        // One channel serves several calls.
        for _ in 0..2 {
            let refused = api.get(GetRequest::default()).await.unwrap_err();
            assert_eq!(refused.message(), "/wharf.v1.ControlApi/Get");
        }
    }
}
