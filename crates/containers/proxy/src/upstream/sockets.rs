//! Resets the connections to a task that no longer receives new requests and does not answer packets, as when
//! its node is lost. The kernel alone would wait for a minute.
//!
//! A task that still answers packets may finish its requests. It is probably being replaced, or only its
//! agent is lost.

use std::{
    collections::HashMap,
    mem::MaybeUninit,
    os::fd::{AsRawFd, BorrowedFd, RawFd},
    sync::Arc,
};

use nix::sys::socket::{
    setsockopt,
    sockopt::{TcpKeepIdle, TcpKeepInterval},
};
use parking_lot::Mutex;

/// Seconds between the kernel's probes of a task that has left.
const PROBE_SECONDS: u32 = 1;
/// Number of packets in a row without an answer after which the task counts as lost.
const MAX_UNANSWERED: u8 = 3;

/// Open sockets to one task. The flag is true once the socket sends a keepalive probe every
/// [`PROBE_SECONDS`].
#[derive(Default)]
pub(crate) struct OpenSockets(Mutex<HashMap<RawFd, bool>>);

/// Keeps a socket in its [`OpenSockets`]. It must be dropped before the socket is closed.
pub(super) struct Registration(Arc<OpenSockets>, RawFd);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl OpenSockets {
    /// # Safety
    /// The socket must stay open until the result is dropped.
    pub(super) unsafe fn register(self: &Arc<Self>, socket: RawFd) -> Registration {
        self.0.lock().insert(socket, false);
        Registration(self.clone(), socket)
    }

    /// Has the kernel probe the task, and resets the connections on which it does not answer.
    pub(crate) fn reset_unanswered(&self) {
        for (socket, is_probed) in self.0.lock().iter_mut() {
            // SAFETY: the socket is open while it is registered, and the lock keeps it registered.
            let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
            if !*is_probed {
                *is_probed = setsockopt(&socket, TcpKeepInterval, &PROBE_SECONDS)
                    .and_then(|()| setsockopt(&socket, TcpKeepIdle, &PROBE_SECONDS))
                    .is_ok();
            }
            if count_unanswered(socket) >= MAX_UNANSWERED {
                reset(socket);
            }
        }
    }
}

/// Returns how many probes or repetitions in a row the peer has not answered; 0 if that is unknown.
fn count_unanswered(socket: BorrowedFd<'_>) -> u8 {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).unwrap_or(0);
    // SAFETY: the kernel writes at most `length` bytes, and zeros are valid for all fields.
    let info = unsafe {
        let buffer = info.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length);
        info.assume_init()
    };
    info.tcpi_probes.max(info.tcpi_retransmits)
}

/// Makes reads and writes fail at once, by connecting to `AF_UNSPEC` (see connect(2)). `shutdown` is not
/// used, because a response without a length would then look complete. If this fails, the next call of
/// `reset_unanswered` repeats it.
fn reset(socket: BorrowedFd<'_>) {
    // `AF_UNSPEC` is 0.
    let nowhere = libc::sockaddr { sa_family: 0, sa_data: [0; 14] };
    let length = libc::socklen_t::try_from(size_of_val(&nowhere)).unwrap_or(0);
    // SAFETY: the address is valid for `length` bytes.
    unsafe { libc::connect(socket.as_raw_fd(), &raw const nowhere, length) };
}
