//! Listening sockets of the proxy. The agent opens them, so that the proxy needs no privileges. The agent
//! also keeps them, so that clients wait while one process replaces another.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use anyhow::{Result, anyhow};
use nix::errno::Errno;
use nix::sys::socket::sockopt::{Ipv6V6Only, ReuseAddr};
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, SockaddrIn6, SockaddrStorage, bind, getsockname,
    listen, setsockopt, socket,
};

/// Listens at a port of all addresses. The error is a sentence for users.
pub(super) fn open_port(port: u16) -> Result<OwnedFd> {
    listen_at(port).map_err(|error| match error {
        Errno::EADDRINUSE => anyhow!("another program of the node has port {port}"),
        other => anyhow!("cannot listen at port {port}: {}", other.desc()),
    })
}

fn listen_at(port: u16) -> nix::Result<OwnedFd> {
    let create = |family| {
        let socket = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&socket, ReuseAddr, &true).map(|()| socket)
    };
    let socket = match create(AddressFamily::Inet6) {
        // The kernel has no IPv6.
        Err(Errno::EAFNOSUPPORT) => {
            let socket = create(AddressFamily::Inet)?;
            bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
            socket
        }
        created => {
            let socket = created?;
            setsockopt(&socket, Ipv6V6Only, &false)?;
            bind(
                socket.as_raw_fd(),
                &SockaddrIn6::from(SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, port, 0, 0)),
            )?;
            socket
        }
    };
    listen(&socket, Backlog::MAXALLOWABLE).map(|()| socket)
}

/// Returns the port of a socket.
pub(super) fn find_port(socket: &OwnedFd) -> Option<u16> {
    let address: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
    address.as_sockaddr_in6().map(SockaddrIn6::port).or(address.as_sockaddr_in().map(SockaddrIn::port))
}

/// Creates a Unix socket with `bind` in the directory of a running proxy, and lets the proxy use it.
pub(super) fn bind_for_proxy<T>(
    directory: &Path,
    name: &str,
    bind: impl FnOnce(&str) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(directory)?;
    // The directory's real path may be too long for the address of a socket, so refer to it by its
    // descriptor.
    let path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
    // A socket file exists only if an earlier agent has left it. If the removal fails for another reason,
    // binding fails too.
    let _ = fs::remove_file(&path);
    let socket = bind(&path)?;
    // The proxy owns the directory, and could have replaced the socket with a symbolic link. `lchown` does
    // not follow links.
    lchown(&path, Some(directory.metadata()?.uid()), None)?;
    Ok(socket)
}
