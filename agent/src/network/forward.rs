//! Forwards ports of the machine to containers of a rootless agent, by copying the data between sockets in
//! both networks. The process that does this (`rootless/holder.rs`) is in the agent's network namespace,
//! except for one thread, which opens the sockets in the machine's network.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use wharf_model::{AddressRange, Protocol};

/// Timeout for connecting to a container.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without responses after which the socket for a UDP client is closed. The client's next datagram is
/// then forwarded from another port.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of simultaneous clients of a UDP port. Datagrams of further clients are dropped.
const MAX_CLIENTS: usize = 1024;
/// Size of the largest datagram in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// Delay after an error, such as a lack of file descriptors.
pub(crate) const ERROR_DELAY: Duration = Duration::from_millis(100);

/// Port of the machine that is forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortForward {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Address and port on the machine.
    pub from: SocketAddrV4,
    /// Address and port of the container.
    pub to: SocketAddrV4,
}

/// Addresses that may use a forwarded port besides the machine's loopback addresses; `None` for all.
pub(crate) type SourceLimit = Option<Vec<AddressRange>>;

fn is_allowed(limit: Option<&[AddressRange]>, client: IpAddr) -> bool {
    client.is_loopback() || limit.is_none_or(|ranges| ranges.iter().any(|range| range.contains(client)))
}

/// Returns the limit of a port that everybody may use.
pub(crate) fn allow_everybody() -> watch::Receiver<SourceLimit> {
    watch::channel(None).1
}

/// Socket in the machine's network.
#[derive(Debug)]
pub(crate) enum HostSocket {
    Tcp(std::net::TcpListener),
    Udp(std::net::UdpSocket),
}

impl HostSocket {
    /// Opens a socket in the network namespace of the calling thread.
    pub(crate) fn open(protocol: Protocol, address: SocketAddrV4) -> io::Result<Self> {
        match protocol {
            Protocol::Tcp => {
                let listener = std::net::TcpListener::bind(address)?;
                listener.set_nonblocking(true)?;
                Ok(HostSocket::Tcp(listener))
            }
            Protocol::Udp => {
                let socket = std::net::UdpSocket::bind(address)?;
                socket.set_nonblocking(true)?;
                Ok(HostSocket::Udp(socket))
            }
        }
    }

    /// Forwards traffic until the returned Tokio task is aborted. Open TCP connections continue after that.
    pub(crate) fn serve(
        self,
        to: SocketAddrV4,
        limit: watch::Receiver<SourceLimit>,
    ) -> io::Result<JoinHandle<()>> {
        Ok(match self {
            HostSocket::Tcp(listener) => {
                tokio::spawn(forward_tcp(TcpListener::from_std(listener)?, to, limit))
            }
            HostSocket::Udp(socket) => {
                tokio::spawn(forward_udp(Arc::new(UdpSocket::from_std(socket)?), to, limit))
            }
        })
    }
}

/// Forwards each connection to another address. Open connections continue when this future is dropped. Agents
/// that run as root use this function for ports on the node's `::1`.
pub(crate) async fn forward_tcp(
    listener: TcpListener,
    to: SocketAddrV4,
    limit: watch::Receiver<SourceLimit>,
) {
    loop {
        let Ok((mut client, address)) = listener.accept().await else {
            sleep(ERROR_DELAY).await;
            continue;
        };
        if !is_allowed(limit.borrow().as_deref(), address.ip()) {
            continue;
        }
        let mut limit = limit.clone();
        tokio::spawn(async move {
            // If the target doesn't accept the connection, the client only sees that its own connection is
            // closed.
            if let Ok(Ok(mut container)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await {
                let _ = client.set_nodelay(true);
                let _ = container.set_nodelay(true);
                // The connection ends if the limit changes so that it excludes this client. If the limit's
                // sender is dropped, this yields `false`, which the `select!` ignores, so the connection
                // continues.
                let refused = async {
                    limit.wait_for(|limit| !is_allowed(limit.as_deref(), address.ip())).await.is_ok()
                };
                tokio::select! {
                    _ = copy_bidirectional(&mut client, &mut container) => {}
                    true = refused => {}
                }
            }
        });
    }
}

/// Forwards datagrams to the container. Each client has its own socket there, so that the responses are sent
/// to the right client. Agents that run as root use this function for ports on the node's `::1`.
pub(crate) async fn forward_udp(
    host_socket: Arc<UdpSocket>,
    to: SocketAddrV4,
    limit: watch::Receiver<SourceLimit>,
) {
    let mut clients: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    // These Tokio tasks are aborted together with this function, so that none of them keeps the listening
    // socket open. Each one returns the address of its client when that has become idle.
    let mut response_tasks = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let received = tokio::select! {
            Some(Ok(idle_client)) = response_tasks.join_next() => {
                clients.remove(&idle_client);
                continue;
            }
            received = host_socket.recv_from(&mut buffer) => received,
        };
        let Ok((length, client)) = received else {
            sleep(ERROR_DELAY).await;
            continue;
        };
        if !is_allowed(limit.borrow().as_deref(), client.ip()) {
            continue;
        }
        if !clients.contains_key(&client) {
            if clients.len() >= MAX_CLIENTS {
                continue;
            }
            let Ok(container_socket) = connect_udp(to).await.map(Arc::new) else { continue };
            response_tasks.spawn(forward_responses(
                Arc::clone(&container_socket),
                Arc::clone(&host_socket),
                client,
            ));
            clients.insert(client, container_socket);
        }
        if let Some(container_socket) = clients.get(&client) {
            // Datagrams may be lost on any network.
            let _ = container_socket.send(&buffer[..length]).await;
        }
    }
}

async fn connect_udp(to: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind("0.0.0.0:0").await?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Forwards responses of the container to a client. Returns the client's address after an idle time.
async fn forward_responses(
    container_socket: Arc<UdpSocket>,
    host_socket: Arc<UdpSocket>,
    client: SocketAddr,
) -> SocketAddr {
    let mut buffer = vec![0; MAX_DATAGRAM];
    while let Ok(received) = timeout(CLIENT_IDLE_TIMEOUT, container_socket.recv(&mut buffer)).await {
        match received {
            Ok(length) => {
                // Datagrams may be lost on any network.
                let _ = host_socket.send_to(&buffer[..length], client).await;
            }
            // The container isn't listening.
            Err(_) => sleep(ERROR_DELAY).await,
        }
    }
    client
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn address(socket: SocketAddr) -> SocketAddrV4 {
        match socket {
            SocketAddr::V4(address) => address,
            SocketAddr::V6(_) => unreachable!("the test binds IPv4"),
        }
    }

    #[tokio::test]
    async fn data_is_forwarded_in_both_directions() {
        let container = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = address(container.local_addr().unwrap());
        let host_socket = HostSocket::open(Protocol::Tcp, "127.0.0.1:0".parse().unwrap()).unwrap();
        let HostSocket::Tcp(listener) = &host_socket else { unreachable!() };
        let from = listener.local_addr().unwrap();
        let task = host_socket.serve(to, allow_everybody()).unwrap();
        let mut client = TcpStream::connect(from).await.unwrap();
        client.write_all(b"ping").await.unwrap();
        client.shutdown().await.unwrap();
        let (mut container_socket, _) = container.accept().await.unwrap();
        let mut request = String::new();
        container_socket.read_to_string(&mut request).await.unwrap();
        container_socket.write_all(b"pong").await.unwrap();
        drop(container_socket);
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!((request.as_str(), response.as_str()), ("ping", "pong"));
        task.abort();
    }

    #[tokio::test]
    async fn each_client_gets_the_responses_to_its_own_datagrams() {
        let container = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let to = address(container.local_addr().unwrap());
        let host_socket = HostSocket::open(Protocol::Udp, "127.0.0.1:0".parse().unwrap()).unwrap();
        let HostSocket::Udp(socket) = &host_socket else { unreachable!() };
        let from = socket.local_addr().unwrap();
        let task = host_socket.serve(to, allow_everybody()).unwrap();
        let clients =
            [UdpSocket::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap()];
        for (client, word) in clients.iter().zip([b"a", b"b"]) {
            client.send_to(word, from).await.unwrap();
        }
        let mut buffer = [0; 9];
        for _ in &clients {
            let (length, sender) = container.recv_from(&mut buffer).await.unwrap();
            container.send_to(&buffer[..length].to_ascii_uppercase(), sender).await.unwrap();
        }
        for (client, word) in clients.iter().zip([b"A", b"B"]) {
            let (length, sender) = client.recv_from(&mut buffer).await.unwrap();
            assert_eq!((&buffer[..length], sender), (&word[..], from));
        }
        task.abort();
    }
}
