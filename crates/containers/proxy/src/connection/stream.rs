//! Byte streams of connections. [`Transport`] hides whether a connection uses TCP, TLS or a Unix socket.
//! [`ClientStream`] is the stream from which hyper reads a client's requests. It passes them through an
//! `InputBuffer`, which holds back each header until it is complete and repaired, and then *releases* it.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    mem::MaybeUninit,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
    time::{Sleep, sleep},
};
use tokio_rustls::TlsStream;

use super::{Client, input_buffer::InputBuffer};
use crate::socket::BatchedSocket;

/// Longest time for which the rest of a refused body is read and discarded before the connection is closed.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// Connection to a client or a task.
pub(crate) enum Transport {
    Plain(BatchedSocket),
    Tls(Box<TlsStream<BatchedSocket>>),
    /// Connection to the agent's socket for the web console.
    Local(UnixStream),
}

/// Calls a method of the stream in a [`Transport`].
macro_rules! forward {
    ($transport:expr, $method:ident($($argument:expr),*)) => {
        match $transport {
            Transport::Plain(stream) => Pin::new(stream).$method($($argument),*),
            Transport::Local(stream) => Pin::new(stream).$method($($argument),*),
            Transport::Tls(stream) => Pin::new(&mut **stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        forward!(self.get_mut(), poll_read(cx, buffer))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        forward!(self.get_mut(), poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        forward!(self.get_mut(), poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.get_mut(), poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        forward!(self.get_mut(), poll_shutdown(cx))
    }
}

/// Connection of a client. It can wait for a request without allocating a buffer, and records in its
/// [`Client`] whether all output is flushed.
pub(super) struct ClientStream {
    transport: Transport,
    pub(super) input: InputBuffer,
    /// End of the time in which the rest of a refused body is read.
    lingering: Option<Pin<Box<Sleep>>>,
    pub(super) client: Arc<Client>,
}

impl ClientStream {
    pub(super) fn new(transport: Transport, client: Arc<Client>) -> Self {
        ClientStream { transport, input: InputBuffer::default(), lingering: None, client }
    }

    pub(super) fn has_unread_bytes(&self) -> bool {
        !self.input.unread().is_empty()
    }

    /// Waits for more bytes. Returns `None` at the end of the connection.
    pub(super) async fn receive(&mut self) -> Option<()> {
        poll_fn(|cx| self.poll_receive(cx)).await.ok().filter(|count| *count > 0).map(drop)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut space = [MaybeUninit::uninit(); 16384];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.transport).poll_read(cx, &mut buffer))?;
        self.input.add(buffer.filled());
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Waits until it is known whether the connection begins with these bytes.
    pub(super) async fn begins_with(&mut self, start: &[u8]) -> Option<bool> {
        while self.input.unread().len() < start.len() && start.starts_with(self.input.unread()) {
            self.receive().await?;
        }
        Some(self.input.unread().starts_with(start))
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        while !stream.input.release(&stream.client) {
            if ready!(stream.poll_receive(cx))? == 0 {
                // The client has closed the connection, so hyper receives the incomplete rest.
                stream.input.release_all();
            }
        }
        if stream.has_unread_bytes() {
            stream.input.move_to(buffer);
        } else {
            // Reading straight into hyper's buffer saves a copy. Bytes beyond the released part are taken
            // back.
            let start = buffer.filled().len();
            ready!(Pin::new(&mut stream.transport).poll_read(cx, buffer))?;
            stream.input.keep_excess(buffer, start);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.client.has_unsent_bytes.store(true, Relaxed);
        Pin::new(&mut self.transport).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.client.has_unsent_bytes.store(true, Relaxed);
        Pin::new(&mut self.transport).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.transport).poll_flush(cx);
        self.client.has_unsent_bytes.store(flushed.is_pending(), Relaxed);
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A shutdown may have to wait for the client. If the connection counted as idle meanwhile, it would
        // be taken from hyper, and stay open for another request.
        self.client.has_unsent_bytes.store(true, Relaxed);
        if self.lingering.is_none() {
            // An error means that the client has disconnected. It is not returned, because hyper would report
            // it instead of the reason why it has refused a request.
            if ready!(Pin::new(&mut self.transport).poll_shutdown(cx)).is_err() {
                return Poll::Ready(Ok(()));
            }
            self.lingering = self.client.has_unread_body.load(Relaxed).then(|| Box::pin(sleep(LINGER_TIME)));
        }
        // Closing a socket with unread bytes resets the connection, and the client would lose the response
        // that refuses its upload. So the input is discarded until it ends, or the linger time is over.
        while self.lingering.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_pending()) {
            let mut space = [MaybeUninit::uninit(); 16384];
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut self.transport).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
