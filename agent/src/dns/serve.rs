//! Loops of the DNS server that receive queries over UDP and TCP, pass them to the [`Responder`], and send
//! its responses.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::limiter::Limiter;
use super::message::Transport;
use super::responder::{Reply, Responder};

/// Maximum size of a query over UDP in bytes. The server announces a lower limit to its clients.
const MAX_QUERY_SIZE: usize = 4096;
/// Maximum number of simultaneous connections.
const MAX_CONNECTIONS: usize = 512;
/// Maximum number of simultaneous connections of one container.
const MAX_CONNECTIONS_PER_CLIENT: usize = 32;
/// Timeout for each step on a connection: receiving the length of a query, receiving the query, and sending
/// the response. So a connection is also closed if the client sends no query for this time.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failure that may persist, such as a lack of file descriptors or memory.
pub(super) const ERROR_DELAY: Duration = Duration::from_millis(100);

/// Answers queries over UDP until the server is shut down.
pub(crate) async fn serve_udp(
    socket: UdpSocket,
    responder: Arc<Responder>,
    mut shutdown: watch::Receiver<bool>,
) {
    let socket = Arc::new(socket);
    // `try_send_to` only works after the runtime has seen that the socket is writable.
    if let Err(error) = socket.writable().await {
        tracing::warn!(%error, "cannot send through the DNS server's socket");
    }
    let mut forwarded = JoinSet::new();
    let mut buffer = vec![0; MAX_QUERY_SIZE];
    loop {
        // Removes the finished queries from the set, which would otherwise grow forever.
        while forwarded.try_join_next().is_some() {}
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            _ = shutdown.changed() => break,
        };
        let (length, client) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::warn!(%error, "cannot receive DNS queries");
                sleep(ERROR_DELAY).await;
                continue;
            }
        };
        match responder.handle_message(&buffer[..length], convert_client_address(client), Transport::Udp) {
            Reply::Send(response) => send(&socket, &response, client),
            Reply::Forward(query) => {
                let socket = socket.clone();
                let responder = responder.clone();
                forwarded.spawn(async move {
                    let response =
                        responder.forward(&query, convert_client_address(client), Transport::Udp).await;
                    send(&socket, &response, client);
                });
            }
            Reply::None => {}
        }
    }
    // After the shutdown, the queries that were already accepted are still answered.
    while forwarded.join_next().await.is_some() {}
}

/// Sends a response immediately or drops it. While the kernel tries to resolve the address of a stopped
/// container, responses to it may fill the socket's buffer, and other clients must not wait for that. Clients
/// without a response retry.
fn send(socket: &UdpSocket, response: &[u8], client: SocketAddr) {
    if let Err(error) = socket.try_send_to(response, client) {
        tracing::debug!(%error, %client, "dropped a DNS response");
    }
}

/// Answers queries over TCP until the server is shut down.
pub(crate) async fn serve_tcp(
    listener: TcpListener,
    responder: Arc<Responder>,
    mut shutdown: watch::Receiver<bool>,
) {
    let limiter = Limiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.changed() => break,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept DNS connections");
                sleep(ERROR_DELAY).await;
                continue;
            }
        };
        // Connections above the limit are closed.
        let Some(permit) = limiter.acquire(convert_client_address(client)) else { continue };
        let responder = responder.clone();
        connections.spawn(async move {
            let _permit = permit;
            if let Err(error) = serve_connection(stream, convert_client_address(client), &responder).await {
                tracing::debug!(%error, %client, "a DNS connection was closed");
            }
        });
    }
    while connections.join_next().await.is_some() {}
}

/// Answers the queries of one connection. Each message is preceded by its length (RFC 1035, 4.2.2).
async fn serve_connection(mut stream: TcpStream, client: IpAddr, responder: &Responder) -> io::Result<()> {
    let mut message = Vec::new();
    loop {
        let length = timeout(MESSAGE_TIMEOUT, stream.read_u16()).await??;
        message.resize(usize::from(length), 0);
        timeout(MESSAGE_TIMEOUT, stream.read_exact(&mut message)).await??;
        let response = match responder.handle_message(&message, client, Transport::Tcp) {
            Reply::Send(response) => response,
            Reply::Forward(query) => responder.forward(&query, client, Transport::Tcp).await,
            // The message was not a query, so the connection is closed.
            Reply::None => return Ok(()),
        };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &response].concat();
        timeout(MESSAGE_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

/// Returns the client's address. Converts an IPv4-mapped IPv6 address to IPv4.
fn convert_client_address(client: SocketAddr) -> IpAddr {
    client.ip().to_canonical()
}
