//! Publishes ports on the node's `::1`, which `localhost` resolves to first. The kernel forwards no packets
//! from this address (docs/adr/0014-ipv6-addresses-follow-ipv4.md), so the agent accepts these connections
//! and datagrams, and forwards them to `127.0.0.1`. Only the node itself can use `::1`, and no limit of a
//! port applies to it.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use wharf_model::Protocol;

use crate::network::forward::{allow_everybody, forward_tcp, forward_udp};

/// Interval between attempts to listen on a port that another program uses.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Listener for one port. Once it is dropped, no new connections are accepted, but existing ones continue.
#[derive(Debug)]
pub struct LoopbackListener {
    _task: AbortOnDropHandle<()>,
}

impl LoopbackListener {
    /// Listens on a published port. Returns `None` outside of an async runtime.
    pub(super) fn start(protocol: Protocol, port: u16) -> Option<Self> {
        let task = Handle::try_current().ok()?.spawn(forward_port(protocol, port));
        Some(LoopbackListener { _task: AbortOnDropHandle::new(task) })
    }
}

async fn forward_port(protocol: Protocol, port: u16) {
    let from = (Ipv6Addr::LOCALHOST, port);
    let to = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    match protocol {
        Protocol::Tcp => {
            if let Some(listener) = bind(|| TcpListener::bind(from)).await {
                forward_tcp(listener, to, allow_everybody()).await;
            }
        }
        Protocol::Udp => {
            if let Some(socket) = bind(|| UdpSocket::bind(from)).await {
                forward_udp(Arc::new(socket), to, allow_everybody()).await;
            }
        }
    }
}

/// Binds a socket as soon as no other program uses the port. Returns `None` if the node has no IPv6.
async fn bind<T, F: Future<Output = io::Result<T>>>(attempt: impl Fn() -> F) -> Option<T> {
    loop {
        match attempt().await {
            Ok(socket) => return Some(socket),
            Err(error) if error.kind() == ErrorKind::AddrInUse => sleep(RETRY_INTERVAL).await,
            Err(_) => return None,
        }
    }
}
