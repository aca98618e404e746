//! Receives the terminal of a container. The OCI runtime creates the terminal and sends its host side over a
//! socket.

use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;

use nix::cmsg_space;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};

/// Listens on a Unix socket at the path `name`. A relative path starts at the current directory, which the
/// callers have set to the container's bundle. Call it before starting the runtime.
pub(crate) fn listen(name: &Path) -> io::Result<UnixListener> {
    UnixListener::bind(name)
}

/// Receives the terminal. Call it after the runtime has created the process.
pub(crate) fn receive(listener: &UnixListener, name: &Path) -> io::Result<OwnedFd> {
    // The terminal has been sent already, so accepting does not need to block.
    listener.set_nonblocking(true)?;
    let (socket, _) = listener.accept()?;
    std::fs::remove_file(name)?;
    // The runtime also sends the terminal's name, which is not needed.
    let mut terminal_name = [0; 4096];
    let mut space = cmsg_space!([std::os::fd::RawFd; 1]);
    let mut buffers = [IoSliceMut::new(&mut terminal_name)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut space), flags)?;
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = part
            && let Some(fd) = fds.first()
        {
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            return Ok(unsafe { OwnedFd::from_raw_fd(*fd) });
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the runtime sent no terminal"))
}
