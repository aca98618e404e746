//! Accepts connections, and gives each to the thread that has the fewest.

use std::{
    io,
    net::TcpListener,
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use nix::sys::socket::{
    setsockopt,
    sockopt::{KeepAlive, TcpKeepIdle, TcpKeepInterval, TcpNoDelay, TcpUserTimeout},
};
use tokio::{runtime::Handle, task::JoinHandle};
use wharf_routes::control::Entrance;

use super::{ConnectionSlot, serve};
use crate::state::Proxy;

/// Seconds after which the kernel checks that a silent peer still exists.
const PROBE_SECONDS: u32 = 15;
/// Milliseconds after which the kernel closes a connection whose peer takes no data, or has vanished.
const SEND_TIMEOUT: u32 = 60_000;
/// Delay after the process has run out of file descriptors or memory.
const ERROR_DELAY: Duration = Duration::from_millis(50);

/// Accepts connections until it is dropped.
pub(crate) struct Listener {
    socket: OwnedFd,
    runtime: &'static Handle,
    task: JoinHandle<()>,
}

impl Listener {
    pub(crate) fn start(proxy: &'static Proxy, entrance: Entrance, socket: OwnedFd) -> io::Result<Self> {
        // Accepted connections inherit the options.
        set_tcp_options(&socket)?;
        let listener = TcpListener::from(socket.try_clone()?);
        listener.set_nonblocking(true)?;
        let runtime = &proxy.workers.first().ok_or(io::ErrorKind::NotFound)?.runtime;
        let _context = runtime.enter();
        Ok(Listener {
            socket,
            runtime,
            task: runtime.spawn(accept(proxy, entrance, tokio::net::TcpListener::from_std(listener)?)),
        })
    }

    pub(crate) fn socket(&self) -> &OwnedFd {
        &self.socket
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
        // The accept loop owns a copy of the socket. Waiting for its end ensures that the port is free when
        // the agent receives the reply to its request.
        let _ = self.runtime.block_on(&mut self.task);
    }
}

pub(crate) fn set_tcp_options(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, TcpNoDelay, &true)?;
    setsockopt(socket, KeepAlive, &true)?;
    setsockopt(socket, TcpKeepIdle, &PROBE_SECONDS)?;
    setsockopt(socket, TcpKeepInterval, &PROBE_SECONDS)?;
    Ok(setsockopt(socket, TcpUserTimeout, &SEND_TIMEOUT)?)
}

async fn accept(proxy: &'static Proxy, entrance: Entrance, listener: tokio::net::TcpListener) {
    loop {
        // The socket is converted to a std socket, which detaches it from this thread's runtime, because
        // another thread may serve it.
        match listener.accept().await.and_then(|(socket, address)| Ok((socket.into_std()?, address))) {
            Ok((socket, address)) => {
                let address = address.ip().to_canonical();
                // A connection above a limit is closed unread.
                if let Some(slot) = ConnectionSlot::take(proxy, entrance, address) {
                    slot.worker.runtime.spawn(serve(socket, address, slot));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(_) => tokio::time::sleep(ERROR_DELAY).await,
        }
    }
}
