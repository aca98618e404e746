//! HTTP server: accepts connections and stops gracefully.

mod connections;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use futures::StreamExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nix::sys::socket::{setsockopt, sockopt};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use wharf_identity::{
    AcceptedStream, CredentialsCell, Listener as TcpPort, ServerStream, Throttle, TlsIncoming,
    tls_incoming_of_member,
};

use crate::access::{Access, AnonymousAccess};
use crate::api::{Api, Client};
use crate::cache::{CacheSettings, ImageCache};
use crate::metrics::Metrics;
use crate::replication::Replication;
use crate::storage::{Limits, Location, Storage};
pub(crate) use connections::RunningRequest;
use connections::{Connection, Connections};

/// Maximum number of connections. Further clients replace idle connections, or wait until one is idle.
/// Together with `MAX_STREAMS`, this limits the memory: each upload uses about 2 MiB, or 16 MiB with an S3
/// server.
const MAX_CONNECTIONS: usize = 512;
/// Maximum number of parallel requests on an HTTP/2 connection.
const MAX_STREAMS: u32 = 16;
/// Maximum time for receiving a request's headers, and between two requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without an acknowledgement after which the kernel closes a connection, so that a client that
/// disappears during a download does not keep it open.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for running requests when the server stops, and for closing an idle connection.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits of the interval between searches for abandoned uploads. The interval is a quarter of the time after
/// which abandoned uploads are removed.
const MIN_PURGE_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PURGE_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Delay after a connection cannot be accepted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Settings of a server.
#[derive(Clone)]
pub struct Settings {
    /// Address to listen on; port 0 selects a free port.
    pub listen: SocketAddr,
    /// Directory for temporary files of the cache, also if the store is on an S3 server.
    pub data_dir: PathBuf,
    /// Where images and accounts are stored.
    pub location: Location,
    /// Limits for clients.
    pub limits: Limits,
    /// TLS configuration; plain HTTP if absent.
    pub tls: Option<Arc<ServerConfig>>,
    /// Access of clients without an identity.
    pub anonymous: AnonymousAccess,
    /// Address at which clients reach the registry, such as `https://registry.example.org`. If absent, it is
    /// taken from their requests.
    pub external_url: Option<String>,
    /// Other registries whose images this registry caches.
    pub cache: CacheSettings,
}

/// Registry server that is listening.
pub struct Server {
    listener: TcpListener,
    addr: SocketAddr,
    tls: Option<Arc<ServerConfig>>,
    /// Credentials of a registry that is a member of a cluster.
    credentials: Option<CredentialsCell>,
    api: Api,
}

impl Server {
    /// Opens the store and listens for connections, which are accepted by [`Server::run`].
    pub async fn start(settings: Settings) -> anyhow::Result<Self> {
        let storage = Arc::new(Storage::open(&settings.location, settings.limits.clone()).await?);
        let listen_error = |cause: io::Error| anyhow!("cannot listen on {}: {cause}", settings.listen);
        let listener = TcpListener::bind(settings.listen).await.map_err(listen_error)?;
        let addr = listener.local_addr().map_err(listen_error)?;
        // Accepted connections inherit these options.
        let ms = u32::try_from(UNACKNOWLEDGED_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        setsockopt(&listener, sockopt::TcpUserTimeout, &ms).map_err(|e| listen_error(e.into()))?;
        setsockopt(&listener, sockopt::KeepAlive, &true).map_err(|e| listen_error(e.into()))?;
        let api = Api {
            access: Access::new(
                &storage,
                settings.anonymous,
                settings.cache.cluster.as_ref().map(|cluster| cluster.dialer.clone()),
                &settings.data_dir,
            ),
            cache: ImageCache::new(
                Arc::clone(&storage),
                &settings.cache,
                &settings.data_dir,
                settings.limits.max_blob,
            ),
            metrics: Arc::new(Metrics::new()),
            external_url: settings.external_url,
            replication: None,
            logins: Throttle::default(),
            storage,
        };
        let credentials = settings.cache.cluster.map(|cluster| cluster.credentials);
        Ok(Server { listener, addr, tls: settings.tls, credentials, api })
    }

    /// Makes the server a replica: it then serves clients only while it is the primary.
    pub(crate) fn set_replication(&mut self, replication: Arc<Replication>) {
        self.api.replication = Some(replication);
    }

    /// Returns the address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the store.
    pub fn storage(&self) -> Arc<Storage> {
        Arc::clone(&self.api.storage)
    }

    /// Handles requests until `stop` is ready. Running requests then have a few seconds to finish.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let purge = tokio::spawn(purge_uploads(self.storage()));
        let api = Arc::new(self.api);
        let api_for_members = Arc::clone(&api);
        let watch_members = tokio::spawn(async move { api_for_members.access.members().watch().await });
        let connections = Connections::new(MAX_CONNECTIONS, api.metrics.connections.clone());
        let mut listener = match self.tls {
            Some(config) => Listener::Tls(tls_incoming_of_member(self.listener, config, self.credentials)),
            None => Listener::Plain(TcpPort::new(self.listener, TcpPort::MAX_ANONYMOUS)),
        };
        let mut stop = pin!(stop);
        loop {
            // `add` waits while all connections are busy, so it has to be interruptible by `stop` too.
            let next = async {
                let (stream, client) = listener.next().await?;
                Ok::<_, io::Error>((stream, client, connections.add().await))
            };
            let accepted = tokio::select! {
                accepted = next => accepted,
                () = &mut stop => break,
            };
            match accepted {
                Ok((Stream::Plain(stream), client, connection)) => {
                    // Only TLS can negotiate HTTP/2.
                    let http2 = false;
                    serve_connection(Arc::clone(&api), stream, client, http2, connection);
                }
                Ok((Stream::Tls(stream), client, connection)) => {
                    let http2 = stream.is_http2();
                    serve_connection(Arc::clone(&api), *stream, client, http2, connection);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
        drop(listener);
        purge.abort();
        watch_members.abort();
        // Requests that take longer end with the program.
        if tokio::time::timeout(STOP_TIMEOUT, connections.close_all()).await.is_err() {
            tracing::warn!("aborted requests that did not finish in time");
        }
    }
}

enum Listener {
    Plain(TcpPort),
    Tls(TlsIncoming),
}

enum Stream {
    Plain(AcceptedStream),
    Tls(Box<ServerStream>),
}

impl Listener {
    async fn next(&mut self) -> io::Result<(Stream, Client)> {
        match self {
            Listener::Plain(listener) => {
                let stream = listener.accept().await;
                let addr = stream.remote_addr();
                let admission = stream.admission().clone();
                Ok((Stream::Plain(stream), Client { addr, has_tls: false, certificate: None, admission }))
            }
            Listener::Tls(incoming) => {
                // The stream ends only if the task that accepts connections has ended.
                let stream =
                    incoming.next().await.unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into()))?;
                let peer = stream.peer();
                let certificate = peer.leaf().cloned();
                let client = Client {
                    addr: peer.remote_addr(),
                    has_tls: true,
                    certificate,
                    admission: stream.admission().clone(),
                };
                Ok((Stream::Tls(Box::new(stream)), client))
            }
        }
    }
}

/// Handles the requests of a connection in the background. `state` is the connection's entry in
/// `Connections`, which asks it to close when the server stops or needs room for another client.
fn serve_connection<S>(api: Arc<Api>, stream: S, client: Client, http2: bool, state: Connection)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let client = Arc::new(client);
    let state = Arc::new(state);
    let service_client = Arc::clone(&client);
    let service_state = Arc::clone(&state);
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let api = Arc::clone(&api);
        let client = Arc::clone(&service_client);
        let running = service_state.start_request();
        async move { Ok::<_, Infallible>(api.handle(&client, request, running).await) }
    });
    // TLS negotiates the protocol; without TLS it is HTTP/1. Detecting it from the first bytes would mean
    // waiting for them without a timeout.
    let mut builder = Builder::new(TokioExecutor::new());
    if http2 {
        builder = builder.http2_only();
        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(HEADER_TIMEOUT)
            .max_concurrent_streams(MAX_STREAMS);
    } else {
        builder = builder.http1_only();
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    }
    let connection = builder.serve_connection(TokioIo::new(stream), service).into_owned();
    tokio::spawn(async move {
        let mut connection = pin!(connection);
        // `None` as long as the connection has not ended.
        let mut result = tokio::select! {
            result = connection.as_mut() => Some(result),
            () = state.closing() => None,
        };
        if result.is_none() {
            connection.as_mut().graceful_shutdown();
            // Wait as long as requests are running. An idle connection that does not close within
            // `STOP_TIMEOUT` is dropped.
            loop {
                result = tokio::time::timeout(STOP_TIMEOUT, connection.as_mut()).await.ok();
                if result.is_some() || state.is_idle() {
                    break;
                }
            }
        }
        if let Some(Err(error)) = result {
            tracing::debug!(client = %client.addr, %error, "connection ended");
        }
    });
}

/// Removes abandoned uploads at intervals. Never returns.
async fn purge_uploads(storage: Arc<Storage>) {
    let interval = (storage.upload_ttl() / 4).clamp(MIN_PURGE_INTERVAL, MAX_PURGE_INTERVAL);
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        match storage.purge_uploads(SystemTime::now()).await {
            Ok(0) => {}
            Ok(uploads) => tracing::info!(uploads, "removed abandoned uploads"),
            Err(error) => tracing::warn!(%error, "cannot remove abandoned uploads"),
        }
    }
}
