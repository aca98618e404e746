//! Accepts TLS connections for servers. The result is a stream of connections, which tonic (gRPC) and hyper (HTTP) can
//! serve.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tonic::transport::Server;
use tracing::{debug, warn};

use crate::credentials::CredentialsCell;
use crate::dial::{CONNECTION_WINDOW, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAM_WINDOW};
use crate::explain::{describe_tls_error, find_cause};
use crate::server_stream::ServerStream;
use crate::tcp::reduce_delays;

/// Timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest number of concurrent handshakes. Further clients wait in the kernel's queue.
const MAX_HANDSHAKES: usize = 256;
/// Delay after an accept error, which usually means that descriptors or memory ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepted connections of a listener, after their handshakes.
pub struct TlsIncoming {
    accepted: mpsc::Receiver<ServerStream>,
}

impl Stream for TlsIncoming {
    type Item = io::Result<ServerStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.accepted.poll_recv(cx).map(|next| next.map(Ok))
    }
}

/// Accepts connections until the returned stream is dropped. Handshakes run concurrently, so a slow client does not
/// delay others. Failed handshakes are logged and do not appear in the stream.
pub fn tls_incoming(listener: TcpListener, config: Arc<ServerConfig>) -> TlsIncoming {
    tls_incoming_of_member(listener, config, None)
}

/// Accepts connections like [`tls_incoming`]. `cell` has the credentials of a server that is a member of a cluster. Its
/// connections then follow rotations of the authority, see [`ServerStream`].
pub fn tls_incoming_of_member(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    cell: Option<CredentialsCell>,
) -> TlsIncoming {
    // If the server is slow, further connections wait in the tasks of their handshakes.
    let (ready, accepted) = mpsc::channel(64);
    tokio::spawn(accept_all(listener, TlsAcceptor::from(config), cell, ready));
    TlsIncoming { accepted }
}

/// Returns a gRPC server with keepalive, which detects vanished clients, and with windows for many streams.
pub fn grpc_server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

/// Accepts connections and sends them to `ready` after their handshakes, until its receiver is dropped.
async fn accept_all(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    cell: Option<CredentialsCell>,
    ready: mpsc::Sender<ServerStream>,
) {
    let permits = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    // Dropping this set aborts all running handshakes.
    let mut handshakes = JoinSet::new();
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = ready.closed() => return,
        };
        match accepted {
            Ok((tcp, remote)) => {
                let (acceptor, ready) = (acceptor.clone(), ready.clone());
                // Read before the handshake, so that no change during it is missed.
                let own = cell.as_ref().map(|cell| (cell.get(), cell.subscribe()));
                handshakes.spawn(async move {
                    let mut stream = perform_handshake(acceptor, tcp, remote).await;
                    if let (Some(stream), Some((credentials, replacements))) = (&mut stream, own) {
                        stream.follow_rotations(credentials, replacements);
                    }
                    drop(permit);
                    if let Some(stream) = stream {
                        // Fails if the server is stopping.
                        let _ = ready.send(stream).await;
                    }
                });
            }
            Err(error) if is_connection_error(&error) => {
                debug!(%error, "connection lost before it was accepted");
            }
            Err(error) => {
                warn!(%error, "cannot accept connections");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        // Removes finished handshakes from the set.
        while handshakes.try_join_next().is_some() {}
    }
}

/// Performs a handshake. Returns `None` if it fails, after logging the reason.
async fn perform_handshake(
    acceptor: TlsAcceptor,
    tcp: TcpStream,
    remote: SocketAddr,
) -> Option<ServerStream> {
    if let Err(error) = reduce_delays(&tcp) {
        debug!(%remote, %error, "connection lost before its TLS handshake");
        return None;
    }
    let tls = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) => {
            match find_cause::<rustls::Error>(&error) {
                Some(tls) => warn!(%remote, reason = describe_tls_error(tls), "rejected a TLS connection"),
                // Port scans and probes of load balancers cause this too.
                None => debug!(%remote, %error, "connection lost in its TLS handshake"),
            }
            return None;
        }
        Err(_) => {
            debug!(%remote, "TLS handshake timed out");
            return None;
        }
    };
    match ServerStream::new(tls, remote, SystemTime::now()) {
        Ok(stream) => Some(stream),
        Err(error) => {
            warn!(%remote, %error, "rejected a TLS connection");
            None
        }
    }
}

fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
