//! Socket on which the proxy signals that a request waits for a sleeping service (scaled to zero). The
//! proxy's counters tell which service to wake.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::net::UnixDatagram;
use tokio::sync::Notify;
use wharf_routes::control::WAKE_SOCKET;

use super::sockets::bind_for_proxy;

/// Receiver of the proxy's datagrams.
#[derive(Default)]
pub(super) struct WakeListener {
    is_listening: AtomicBool,
    pub(super) received: Notify,
}

impl WakeListener {
    /// Opens the socket in the directory of a running proxy, unless it is open.
    pub(super) fn listen(self: &Arc<Self>, directory: &Path) -> io::Result<()> {
        if self.is_listening.load(Relaxed) {
            return Ok(());
        }
        let socket = bind_for_proxy(directory, WAKE_SOCKET, |path| UnixDatagram::bind(path))?;
        self.is_listening.store(true, Relaxed);
        let listener = self.clone();
        tokio::spawn(async move {
            let mut ignored = [0; 1];
            while socket.recv(&mut ignored).await.is_ok() {
                listener.received.notify_one();
            }
            listener.is_listening.store(false, Relaxed);
        });
        Ok(())
    }
}
