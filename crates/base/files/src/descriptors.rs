//! Sends open files to other processes, over Unix sockets.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::cmsg_space;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};

/// Largest message of [`send`], in bytes.
pub const MAX_MESSAGE: usize = 16 * 1024;

/// Sends a message and file descriptors in one piece.
///
/// # Errors
/// If the other side has closed the socket.
pub fn send(socket: RawFd, message: &[u8], fds: &[&OwnedFd]) -> io::Result<()> {
    let fds: Vec<RawFd> = fds.iter().map(|fd| fd.as_raw_fd()).collect();
    let rights = [ControlMessage::ScmRights(&fds)];
    // Without descriptors, no control message is sent.
    let control = if fds.is_empty() { &rights[..0] } else { &rights[..] };
    sendmsg::<()>(socket, &[IoSlice::new(message)], control, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}

/// Receives the available bytes and file descriptors. An empty list of bytes means the end of the stream.
///
/// # Errors
/// If no message arrived within the socket's timeout, or the socket failed.
pub fn receive(socket: RawFd) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let mut bytes = vec![0; MAX_MESSAGE];
    // Room for four descriptors is enough, because no message carries more than three.
    let mut space = cmsg_space!([RawFd; 4]);
    let mut fds = Vec::new();
    let count = {
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        let message = recvmsg::<()>(socket, &mut buffers, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
        for part in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(received) = part {
                // SAFETY: the kernel has just created these descriptors, and nothing else owns them.
                fds.extend(received.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
            }
        }
        message.bytes
    };
    bytes.truncate(count);
    Ok((bytes, fds))
}

/// Sends a message of any size as the only one in this direction of a connection.
///
/// # Errors
/// If the message is empty, or the socket fails.
pub fn send_whole(mut socket: &UnixStream, message: &[u8], fds: &[&OwnedFd]) -> io::Result<()> {
    // The descriptors are attached to the first byte. The shutdown marks the end of the message.
    let (first, rest) = message.split_at_checked(1).ok_or(io::ErrorKind::InvalidInput)?;
    send(socket.as_raw_fd(), first, fds)?;
    socket.write_all(rest)?;
    socket.shutdown(Shutdown::Write)
}

/// Receives the message of [`send_whole`].
///
/// # Errors
/// If the socket fails.
pub fn receive_whole(mut socket: &UnixStream) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let (mut message, fds) = receive(socket.as_raw_fd())?;
    socket.read_to_end(&mut message)?;
    Ok((message, fds))
}
