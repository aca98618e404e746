//! Byte stream of a connection to a task.
//!
//! A task can respond and close its connection during an upload, for example because the upload is too large.
//! hyper would give up at the next failed write, without reading that response. So this stream pretends that
//! such writes succeed.

use std::{
    io::{self, ErrorKind, IoSlice},
    os::fd::AsRawFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::sockets::{OpenSockets, Registration};
use crate::connection::Transport;

/// Connection whose writes seem to succeed after the task has closed it.
pub(super) struct TaskStream {
    /// Fields are dropped in their order, and this field has to be dropped before the socket.
    _registration: Registration,
    transport: Transport,
}

impl TaskStream {
    /// Wraps a connection, which is one of `sockets` while it is open.
    pub(super) fn new(transport: Transport, sockets: &Arc<OpenSockets>) -> Self {
        let socket = match &transport {
            Transport::Plain(stream) => stream.as_raw_fd(),
            Transport::Local(stream) => stream.as_raw_fd(),
            Transport::Tls(stream) => stream.get_ref().0.as_raw_fd(),
        };
        // SAFETY: the transport owns the socket, and is dropped after the registration.
        TaskStream { _registration: unsafe { sockets.register(socket) }, transport }
    }
}

fn ignore_closed<T>(polled: Poll<io::Result<T>>, pretended: impl FnOnce() -> T) -> Poll<io::Result<T>> {
    match polled {
        Poll::Ready(Err(error))
            if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
        {
            Poll::Ready(Ok(pretended()))
        }
        other => other,
    }
}

impl AsyncRead for TaskStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TaskStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ignore_closed(Pin::new(&mut self.transport).poll_write(cx, bytes), || bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ignore_closed(Pin::new(&mut self.transport).poll_write_vectored(cx, parts), || {
            parts.iter().map(|part| part.len()).sum()
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ignore_closed(Pin::new(&mut self.transport).poll_flush(cx), || ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(cx)
    }
}
