//! Tunnels the proxy's connections for the console's host name to the controllers. The proxy cannot connect
//! itself: it has no certificate of the cluster, and may not reach the controllers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use http::StatusCode;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;
use wharf_engine::refuse_connection;
use wharf_identity::Dialer;
use wharf_proto::v1::EngineData;
use wharf_proto::v1::console_api_client::ConsoleApiClient;
use wharf_routes::control::CONSOLE_SOCKET;

use super::sockets::bind_for_proxy;
use crate::error::format_error;
use crate::host::connection::{MAX_WAITING, copy_connection};

/// Largest number of connections. Further ones wait.
const MAX_CONNECTIONS: usize = 256;
/// Longest wait for a controller to accept a connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a connection could not be accepted, because there are too many open files.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Both directions of a gRPC stream that carries the bytes of one connection.
type Tunnel = (mpsc::Sender<EngineData>, Streaming<EngineData>);

/// Accepts the proxy's connections for the console on a Unix socket, and forwards them to a controller.
pub(super) struct ConsoleRelay {
    dialer: Dialer,
    /// Connection to a controller. All tunnels share it, so that anonymous clients cause no TLS handshakes at
    /// the controllers.
    channel: Mutex<Option<Channel>>,
    is_listening: AtomicBool,
}

impl ConsoleRelay {
    pub(super) fn new(dialer: Dialer) -> Arc<Self> {
        Arc::new(ConsoleRelay { dialer, channel: Mutex::default(), is_listening: AtomicBool::new(false) })
    }

    /// Opens the socket in the directory of a running proxy, unless it is open.
    pub(super) fn listen(self: &Arc<Self>, directory: &Path) -> io::Result<()> {
        if self.is_listening.load(Relaxed) {
            return Ok(());
        }
        let listener = bind_for_proxy(directory, CONSOLE_SOCKET, |path| UnixListener::bind(path))?;
        self.is_listening.store(true, Relaxed);
        tokio::spawn(self.clone().accept(listener));
        Ok(())
    }

    async fn accept(self: Arc<Self>, listener: UnixListener) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let relay = self.clone();
            tokio::spawn(async move {
                relay.forward(stream).await;
                drop(permit);
            });
        }
    }

    async fn forward(&self, stream: UnixStream) {
        // The shared channel may lead to a controller that has gone. A failure drops that channel, so the
        // second attempt connects anew.
        let opened = match self.open_tunnel().await {
            Err(_) => self.open_tunnel().await,
            opened => opened,
        };
        match opened {
            Ok((sender, responses)) => copy_connection(stream, sender, responses).await,
            Err(error) => {
                // The reason can name addresses of controllers, which are not for strangers.
                tracing::debug!(reason = format_error(&error), "cannot connect a browser to the console");
                refuse_connection(
                    stream,
                    StatusCode::SERVICE_UNAVAILABLE,
                    "the cluster has no leader that this node reaches",
                )
                .await;
            }
        }
    }

    /// Returns the shared channel, and connects first if there is none.
    async fn get_or_connect(&self) -> Result<Channel> {
        let mut shared = self.channel.lock().await;
        if let Some(channel) = &*shared {
            return Ok(channel.clone());
        }
        let channel = self.dialer.connect().await?.channel;
        *shared = Some(channel.clone());
        Ok(channel)
    }

    /// Opens a stream to a controller. After a failure, it drops the shared channel.
    async fn open_tunnel(&self) -> Result<Tunnel> {
        let open = async {
            let channel = self.get_or_connect().await?;
            let (sender, requests) = mpsc::channel(MAX_WAITING);
            let response = ConsoleApiClient::new(channel).tunnel_public(ReceiverStream::new(requests)).await;
            anyhow::Ok((sender, response.map_err(|status| anyhow!("{}", status.message()))?.into_inner()))
        };
        let opened =
            timeout(OPEN_TIMEOUT, open).await.context("no controller answers").and_then(|opened| opened);
        if opened.is_err() {
            *self.channel.lock().await = None;
        }
        opened
    }
}
