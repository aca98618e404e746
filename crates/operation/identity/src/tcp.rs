//! TCP connections of the cluster: socket options for low latency, and a monitor that reads from the kernel
//! whether the remote machine still responds.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;

/// Makes a connection deliver small messages soon.
pub(crate) fn reduce_delays(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    for (option, value) in [
        // The first retransmissions of a lost heartbeat then follow at equal intervals instead of doubling
        // ones (Documentation/networking/tcp-thin.rst).
        (libc::TCP_THIN_LINEAR_TIMEOUTS, 1 as libc::c_int),
        // Bytes that wait unsent in the socket. Signals and keepalive messages cannot pass these.
        (libc::TCP_NOTSENT_LOWAT, 256 << 10),
    ] {
        let size = size_of_val(&value) as libc::socklen_t;
        // The connection also works if the kernel refuses an option.
        // SAFETY: the kernel only reads `size` bytes of `value`.
        unsafe {
            libc::setsockopt(tcp.as_raw_fd(), libc::IPPROTO_TCP, option, (&raw const value).cast(), size)
        };
    }
    tcp.set_nodelay(true)
}

/// Signs of life of the machine at the other end of a connection. Its kernel acknowledges packets even while
/// its programs are stopped or get no processor time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TcpState {
    /// Time since the last packet from the machine.
    pub silence: Duration,
    /// True if sent data has not been acknowledged yet.
    pub awaits_acknowledgement: bool,
    /// Number of times that this data was sent again.
    pub retransmissions: u32,
}

/// Handle that reads the state of a connection, or ends it, without owning its socket. The descriptor is
/// `None` after the connection was closed.
#[derive(Debug, Clone, Default)]
pub struct TcpMonitor(Arc<Mutex<Option<RawFd>>>);

impl TcpMonitor {
    /// Creates a monitor. The owner of the connection must call [`TcpMonitor::detach`] before it closes it.
    pub(crate) fn attach(tcp: &TcpStream) -> Self {
        Self(Arc::new(Mutex::new(Some(tcp.as_raw_fd()))))
    }

    /// Uses another descriptor of the same connection. Call this before the previous one is closed.
    pub(crate) fn reattach(&self, tcp: &TcpStream) {
        *self.0.lock() = Some(tcp.as_raw_fd());
    }

    pub(crate) fn detach(&self) {
        *self.0.lock() = None;
    }

    /// Ends the connection. This wakes its owner, whether it reads or writes.
    pub(crate) fn shut_down(&self) {
        if let Some(socket) = *self.0.lock() {
            // SAFETY: the call takes only numbers. The lock keeps the descriptor from being closed and used
            // again meanwhile.
            unsafe { libc::shutdown(socket, libc::SHUT_RDWR) };
        }
    }

    /// Returns the state of the connection, or `None` if it is closed or the kernel does not tell it.
    #[must_use]
    pub fn read_state(&self) -> Option<TcpState> {
        // The lock keeps the descriptor from being closed and used again meanwhile.
        self.0.lock().and_then(read_tcp_info)
    }
}

#[cfg(target_os = "linux")]
fn read_tcp_info(socket: RawFd) -> Option<TcpState> {
    // SAFETY: the struct contains only integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `size` bytes to `info`.
    let result = unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut size)
    };
    (result == 0).then(|| TcpState {
        silence: Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into()),
        awaits_acknowledgement: info.tcpi_unacked > 0,
        retransmissions: info.tcpi_retransmits.into(),
    })
}

#[cfg(not(target_os = "linux"))]
fn read_tcp_info(_: RawFd) -> Option<TcpState> {
    None
}
