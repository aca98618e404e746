//! Reads bulk data from a socket in large parts. rustls alone would make a system call for each 4 KiB.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// Size of the buffer in bytes.
const BUFFER_SIZE: usize = 96 << 10;

/// Socket with a buffer that exists only while data arrives quickly, because a controller has thousands of
/// idle connections.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    pub(crate) socket: TcpStream,
    buffer: Vec<u8>,
    /// Number of bytes in `buffer` that were passed on.
    position: usize,
    /// True from a read that has filled the caller's buffer until the socket has no more data.
    is_busy: bool,
}

impl ReadAhead {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self { socket, buffer: Vec::new(), position: 0, is_busy: false }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, buffer, position, is_busy } = self.get_mut();
        if !*is_busy {
            ready!(Pin::new(socket).poll_read(cx, buf))?;
            *is_busy = buf.remaining() == 0;
            return Poll::Ready(Ok(()));
        }
        if *position == buffer.len() {
            *position = 0;
            buffer.clear();
            buffer.reserve(BUFFER_SIZE);
            if poll_read_buf(Pin::new(socket), cx, &mut *buffer)?.is_pending() {
                *buffer = Vec::new();
                *is_busy = false;
                return Poll::Pending;
            }
        }
        let count = buf.remaining().min(buffer.len() - *position);
        buf.put_slice(&buffer[*position..*position + count]);
        *position += count;
        Poll::Ready(Ok(()))
    }
}

crate::forward::forward_writes!(ReadAhead, socket);
