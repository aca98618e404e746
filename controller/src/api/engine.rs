//! The Docker Engine API for the whole cluster, so that Docker's clients can manage it. Every controller
//! serves it:
//!
//! * on a TCP port of its own, and on the port of gRPC, to clients with a certificate of the cluster
//! * on the socket `docker.sock` in its data directory, which only the controller's own user can enter
//! * to containers that have mounted the endpoint's socket, through the agents of their nodes ([`tunnel`])

mod endpoint;
mod tunnel;

use std::{net::SocketAddr, path::Path, sync::Arc};

use tokio::net::{TcpListener, UnixListener};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;

use crate::{access::gate::Caller, base::data_dir::DataDir};
use wharf_engine::{bind_socket, serve_socket};
use wharf_identity::{CredentialsCell, Protocols, TlsError, TlsIncoming, TlsPorts, server_config};

pub(crate) use endpoint::Endpoint;
pub(crate) use tunnel::EngineService;

/// Name of the socket in the data directory.
const SOCKET_NAME: &str = "docker.sock";

/// Listeners of the endpoint. `None` for one that cannot be opened, because the cluster works without it.
pub(crate) struct Listeners {
    tcp: Option<TcpListener>,
    socket: Option<UnixListener>,
    /// False if the operator has turned off the endpoint for the network.
    pub(crate) uses_grpc_port: bool,
}

impl Listeners {
    /// Opens the socket, and the port if there is an address.
    pub(crate) async fn open(address: Option<SocketAddr>, data_dir: &DataDir) -> Self {
        let tcp = match address {
            Some(address) => TcpListener::bind(address)
                .await
                .inspect_err(|error| {
                    tracing::error!(
                        %address, %error,
                        "cannot serve the Docker Engine API; choose another address with --docker-listen"
                    );
                })
                .ok(),
            None => None,
        };
        Listeners {
            tcp,
            socket: open_socket(&data_dir.path().join(SOCKET_NAME)),
            uses_grpc_port: address.is_some(),
        }
    }
}

fn open_socket(path: &Path) -> Option<UnixListener> {
    let warn = |error: &std::io::Error| {
        tracing::warn!(socket = %path.display(), %error, "cannot serve the Docker Engine API on this socket");
    };
    // `None`: no group of users may use the socket besides its owner.
    bind_socket(path, /* group */ None).inspect_err(warn).ok()
}

/// Serves the listeners, and the connections to the port of gRPC that use HTTP/1.1, until the controller
/// stops.
///
/// # Errors
/// When TLS cannot be configured.
pub(crate) async fn serve(
    endpoint: Arc<Endpoint>,
    listeners: Listeners,
    from_grpc_port: TlsIncoming,
    cell: &CredentialsCell,
    ports: &TlsPorts,
    stopping: CancellationToken,
) -> Result<(), TlsError> {
    let on_tcp = endpoint.clone();
    let on_socket = endpoint.clone();
    let tcp = async {
        if let Some(listener) = listeners.tcp {
            let config = server_config(cell, Protocols::Http1)?;
            serve_tcp(on_tcp, ports.accept(listener, config, Some(cell.clone())), &stopping).await;
        }
        Ok::<(), TlsError>(())
    };
    let socket = async {
        if let Some(listener) = listeners.socket {
            let served = serve_socket(listener, |stream| {
                let endpoint = on_socket.clone();
                let stopping = stopping.clone();
                async move {
                    stopping.run_until_cancelled(endpoint.serve(endpoint.local_admin(), stream)).await;
                }
            });
            stopping.run_until_cancelled(served).await;
        }
    };
    let grpc_port = serve_tcp(endpoint.clone(), from_grpc_port, &stopping);
    let cleanup = stopping.run_until_cancelled(endpoint.forget_idle_clients());
    // Only the TCP port can fail.
    let (tcp_result, ..) = tokio::join!(tcp, grpc_port, socket, cleanup);
    tcp_result
}

async fn serve_tcp(endpoint: Arc<Endpoint>, mut connections: TlsIncoming, stopping: &CancellationToken) {
    // Failed handshakes do not appear in `connections`, so the loop ends only when the controller stops.
    while let Some(Some(Ok(stream))) = stopping.run_until_cancelled(connections.next()).await {
        let endpoint = endpoint.clone();
        let stopping = stopping.clone();
        let caller = Caller::from_peer(stream.peer().clone());
        tokio::spawn(async move { stopping.run_until_cancelled(endpoint.serve(caller, stream)).await });
    }
}
