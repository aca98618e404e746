//! Opens connections to tasks.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use tokio::{
    net::{TcpSocket, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use wharf_routes::{control::CONSOLE_SOCKET, table::Scheme};

use super::{Server, stream::TaskStream};
use crate::{
    connection::{Transport, set_tcp_options},
    socket::{BatchedSocket, OnDrop},
};

/// Timeout for a TCP connection. It allows for a lost packet, which the kernel repeats after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// TLS client that does not verify certificates. Tasks have self-signed certificates, and are reached by
/// addresses for which no CA could vouch.
static TLS: LazyLock<Result<TlsConnector, rustls::Error>> = LazyLock::new(|| {
    Ok(Arc::new(wharf_tls::configure_client_without_verification()?.with_no_client_auth()).into())
});

/// Connects to a task, or to the agent's socket for the web console. With TLS, it requests `protocol` through
/// ALPN.
pub(super) async fn connect(server: &Server, protocol: &[u8]) -> io::Result<TaskStream> {
    if server.is_console {
        return Ok(TaskStream::new(
            Transport::Local(UnixStream::connect(CONSOLE_SOCKET).await?),
            &server.sockets,
        ));
    }
    let socket = TcpSocket::new_v4()?;
    set_tcp_options(&socket)?;
    // The task's node recognises the proxy's connections by this source address, and waits for them to end
    // before it stops the task.
    if let Some(source) = server.source {
        setsockopt(&socket, IpBindAddressNoPort, &true)?;
        socket.bind((source, 0).into())?;
    }
    let stream = timeout(CONNECT_TIMEOUT, socket.connect(server.address.into())).await??;
    let stream = BatchedSocket::new(stream, OnDrop::FinishOutput);
    if server.scheme != Scheme::Https {
        return Ok(TaskStream::new(Transport::Plain(stream), &server.sockets));
    }
    let connector = TLS.as_ref().map_err(|error| io::Error::other(error.clone()))?;
    let handshake = connector
        .with_alpn(vec![protocol.to_vec()])
        .connect(IpAddr::from(*server.address.ip()).into(), stream);
    let transport = Transport::Tls(Box::new(timeout(HANDSHAKE_TIMEOUT, handshake).await??.into()));
    Ok(TaskStream::new(transport, &server.sockets))
}
