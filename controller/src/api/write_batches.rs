//! Lets small responses on one HTTP/2 connection share a system call and a TLS record.
//!
//! Each call has a tokio task, which wakes the task of the connection with its response. Tokio runs a woken
//! task next, so each response would be sent alone, even if many calls end together. Here, the connection
//! first lets the other tasks run once. HTTP/2 then repeats the write, with their responses appended.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// Size from which a write is worth its system call.
const MIN_BATCH_BYTES: usize = 1000;

/// Connection whose small writes wait for the tasks that are ready to run.
pub(super) struct BatchingStream<S> {
    stream: S,
    /// Set if the next write has let the other tasks run.
    has_waited: bool,
}

impl<S> BatchingStream<S> {
    pub(super) fn new(stream: S) -> Self {
        BatchingStream { stream, has_waited: false }
    }
}

impl<S: Connected> Connected for BatchingStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchingStream<S> {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A second part is a large message, to which HTTP/2 appends nothing.
        let may_grow = matches!(parts, [part] if part.len() < MIN_BATCH_BYTES);
        if may_grow && !self.has_waited {
            self.has_waited = true;
            // A task that wakes itself goes to the end of the queue, and other tasks cannot move it forward.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.has_waited &= written.is_pending();
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn only_small_writes_wait_and_only_once() {
        let mut batching = BatchingStream::new(Vec::new());
        let written = [10, 20, MIN_BATCH_BYTES, 10, 10]
            .map(|size| batching.write(&vec![0; size]).now_or_never().is_some());
        assert_eq!(written, [false, true, true, false, true]);
        assert_eq!(batching.stream.len(), 30 + MIN_BATCH_BYTES);
    }
}
