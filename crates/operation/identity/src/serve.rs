//! Accepts TLS connections for servers. The result is a stream of connections, which tonic (gRPC) and hyper
//! (HTTP) can serve.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;
use tracing::{debug, warn};

use crate::connection_kind::ConnectionKind;
use crate::credentials::CredentialsCell;
use crate::explain::{describe_tls_error, find_cause};
use crate::listener::{AcceptedStream, Listener};
use crate::server_stream::ServerStream;
use crate::throttle::Throttle;

/// Timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of established connections that can be queued until the server takes them. If the queue is full,
/// further connections wait in the Tokio tasks that performed their handshakes.
const QUEUE_CAPACITY: usize = 64;
/// Largest number of simultaneous calls on a connection without a client certificate.
const MAX_ANONYMOUS_STREAMS: u32 = 2;
/// Number of bytes that a client without a certificate can send before the server reads them. It is the
/// initial flow-control window of HTTP/2.
const ANONYMOUS_WINDOW: u32 = 65_535;

/// Accepted connections of a listener, after their handshakes.
pub struct TlsIncoming {
    accepted: mpsc::Receiver<ServerStream>,
}

impl TlsIncoming {
    /// Splits the connections into two streams: those for which `is_selected` returns true, and the others.
    /// Accepting ends when either stream is dropped.
    pub fn split(mut self, is_selected: fn(&ServerStream) -> bool) -> (Self, Self) {
        let (to_selected, selected) = mpsc::channel(QUEUE_CAPACITY);
        let (to_others, others) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(async move {
            let distribute = async {
                while let Some(stream) = self.accepted.recv().await {
                    let queue = if is_selected(&stream) { &to_selected } else { &to_others };
                    // Fails if the server is stopping.
                    let _ = queue.send(stream).await;
                }
            };
            tokio::select! {
                () = distribute => {}
                () = to_selected.closed() => {}
                () = to_others.closed() => {}
            }
        });
        (TlsIncoming { accepted: selected }, TlsIncoming { accepted: others })
    }
}

impl Stream for TlsIncoming {
    type Item = io::Result<ServerStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.accepted.poll_recv(cx).map(|next| next.map(Ok))
    }
}

/// Accepts connections until the returned stream is dropped. Handshakes run concurrently, so a slow client
/// does not delay others. Failed handshakes are logged and do not appear in the stream. Connections without a
/// client certificate have the limits of a [`Listener`].
pub fn tls_incoming(listener: TcpListener, config: Arc<ServerConfig>) -> TlsIncoming {
    tls_incoming_of_member(listener, config, /* cell */ None)
}

/// Accepts connections like [`tls_incoming`]. `cell` contains the credentials of a server that is a member of
/// a cluster. With it, a connection is closed when a CA rotation requires a new handshake, see
/// [`ServerStream`].
pub fn tls_incoming_of_member(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    cell: Option<CredentialsCell>,
) -> TlsIncoming {
    TlsPorts::default().accept(listener, config, cell)
}

/// Ports of a server that has to know when they are free again. A task of its own holds each one.
#[derive(Clone, Debug, Default)]
pub struct TlsPorts(TaskTracker);

impl TlsPorts {
    /// Accepts connections like [`tls_incoming_of_member`].
    pub fn accept(
        &self,
        listener: TcpListener,
        config: Arc<ServerConfig>,
        cell: Option<CredentialsCell>,
    ) -> TlsIncoming {
        let (ready, accepted) = mpsc::channel(QUEUE_CAPACITY);
        let listener = Listener::new(listener, Listener::MAX_ANONYMOUS);
        self.0.spawn(accept_all(listener, TlsAcceptor::from(config), cell, ready));
        TlsIncoming { accepted }
    }

    /// Waits until all streams of connections have been dropped, and their ports are free.
    pub async fn wait_until_closed(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

/// Returns a gRPC server with keepalive, which detects vanished clients, and with windows for many streams.
pub fn grpc_server() -> Server {
    ConnectionKind::Shared.create_server()
}

/// Returns a gRPC server for connections without a client certificate. Its small limits bound the memory that
/// such a client can occupy.
pub fn anonymous_grpc_server() -> Server {
    Server::builder()
        .max_concurrent_streams(MAX_ANONYMOUS_STREAMS)
        .initial_stream_window_size(ANONYMOUS_WINDOW)
        .initial_connection_window_size(ANONYMOUS_WINDOW)
}

/// Accepts connections and sends them to `ready` after their handshakes, until its receiver is dropped.
async fn accept_all(
    mut listener: Listener,
    acceptor: TlsAcceptor,
    cell: Option<CredentialsCell>,
    ready: mpsc::Sender<ServerStream>,
) {
    let warnings = Arc::new(Throttle::default());
    // Dropping this set aborts all running handshakes.
    let mut handshakes = JoinSet::new();
    loop {
        let tcp = tokio::select! {
            tcp = listener.accept() => tcp,
            () = ready.closed() => return,
        };
        let acceptor = acceptor.clone();
        let ready = ready.clone();
        let warnings = warnings.clone();
        // The credentials are read before the handshake, so that a replacement during the handshake is not
        // missed.
        let own_credentials = cell.as_ref().map(|cell| (cell.get(), cell.subscribe()));
        handshakes.spawn(async move {
            let Some(mut stream) = perform_handshake(acceptor, tcp, &warnings).await else { return };
            if let Some((credentials, replacements)) = own_credentials {
                stream.follow_rotations(credentials, replacements);
            }
            // Fails if the server is stopping.
            let _ = ready.send(stream).await;
        });
        // Removes finished handshakes from the set.
        while handshakes.try_join_next().is_some() {}
    }
}

/// Performs a handshake. Returns `None` if it fails, after logging the reason.
async fn perform_handshake(
    acceptor: TlsAcceptor,
    tcp: AcceptedStream,
    warnings: &Throttle,
) -> Option<ServerStream> {
    let remote = tcp.remote_addr();
    let tls = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
        Ok(Ok(tls)) => tls,
        Ok(Err(error)) => {
            match find_cause::<rustls::Error>(&error) {
                // `count_failure` returns false after too many failures from one address, which limits the
                // number of warnings.
                Some(tls) if warnings.count_failure(remote.ip()) => {
                    warn!(%remote, reason = describe_tls_error(tls), "rejected a TLS connection");
                }
                // Port scans and probes of load balancers also end here, so this is not logged as a warning.
                _ => debug!(%remote, %error, "connection lost in its TLS handshake"),
            }
            return None;
        }
        Err(_) => {
            debug!(%remote, "TLS handshake timed out");
            return None;
        }
    };
    ServerStream::new(tls, SystemTime::now())
        .inspect_err(|error| warn!(%remote, %error, "rejected a TLS connection"))
        .ok()
}
