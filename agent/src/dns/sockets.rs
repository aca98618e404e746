//! Sockets of the DNS server. When the agent restarts, it starts a new server process. This process receives
//! the sockets of the previous one, with all queries that wait in them.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, listen, setsockopt, socket, sockopt,
};
use wharf_files::descriptors::{receive, send};

/// Maximum number of connections that wait to be accepted.
const MAX_PENDING_CONNECTIONS: i32 = 1024;
/// Size of the receive buffer in bytes, including the kernel's overhead: enough for some thousand queries.
const RECEIVE_BUFFER_SIZE: usize = 4 << 20;

/// UDP and TCP sockets with the same address.
#[derive(Debug)]
pub struct ServerSockets {
    /// Address and port of both sockets.
    pub address: SocketAddr,
    udp: UdpSocket,
    tcp: TcpListener,
}

impl ServerSockets {
    /// Binds the sockets. They share the port with the sockets of a previous server.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let udp = bind_socket(address, SockType::Datagram)?;
        // This fails without privileges. The buffer then keeps its default size.
        let _ = setsockopt(&udp, sockopt::RcvBufForce, &RECEIVE_BUFFER_SIZE);
        let tcp = bind_socket(address, SockType::Stream)?;
        listen(&tcp, Backlog::new(MAX_PENDING_CONNECTIONS)?)?;
        Ok(ServerSockets { address, udp: udp.into(), tcp: tcp.into() })
    }

    /// Sends copies of the sockets to another process.
    pub fn send_to(&self, to: &impl AsRawFd) -> io::Result<()> {
        let udp = OwnedFd::from(self.udp.try_clone()?);
        let tcp = OwnedFd::from(self.tcp.try_clone()?);
        // File descriptors can only be sent together with data.
        send(to.as_raw_fd(), b"\n", &[&udp, &tcp])
    }

    /// Receives sockets that another process sends.
    pub fn receive_from(from: &UnixStream) -> io::Result<Self> {
        let (_, received) = receive(from.as_raw_fd())?;
        let [udp, tcp]: [OwnedFd; 2] =
            received.try_into().map_err(|_| io::Error::from(ErrorKind::InvalidData))?;
        let udp = UdpSocket::from(udp);
        Ok(ServerSockets { address: udp.local_addr()?, udp, tcp: tcp.into() })
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(ServerSockets { address: self.address, udp: self.udp.try_clone()?, tcp: self.tcp.try_clone()? })
    }

    /// Converts the sockets for use in an async runtime.
    pub fn into_async(self) -> io::Result<(tokio::net::UdpSocket, tokio::net::TcpListener)> {
        let udp = tokio::net::UdpSocket::from_std(self.udp)?;
        Ok((udp, tokio::net::TcpListener::from_std(self.tcp)?))
    }
}

/// Creates a bound socket. It may share its port with the agent, which reserves published ports on all
/// addresses.
fn bind_socket(address: SocketAddr, kind: SockType) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    setsockopt(&socket, sockopt::ReusePort, &true)?;
    // Allows binding while closed TCP connections still use the port.
    setsockopt(&socket, sockopt::ReuseAddr, &(kind == SockType::Stream))?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket)
}
