//! Closes a connection without a loss of what was written last.
//!
//! The kernel resets a connection that is closed with unread input, and drops the output that it has not sent
//! yet. Nearly each stream leaves such input: the message with which TLS ends the client's direction.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    runtime::Handle,
    time::timeout,
};

/// Longest wait until a client ends its direction, after the end of its output.
const LINGER_TIME: Duration = Duration::from_secs(60);

/// Connection that is read to its end in the background when it is dropped, and closed only then.
pub struct Lingering<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> {
    /// Absent only during the drop.
    stream: Option<S>,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Lingering<S> {
    /// Wraps a connection.
    pub fn new(stream: S) -> Self {
        Lingering { stream: Some(stream) }
    }

    fn poll<T>(
        self: Pin<&mut Self>,
        poll: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut self.get_mut().stream {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Drop for Lingering<S> {
    fn drop(&mut self) {
        if let (Some(stream), Ok(runtime)) = (self.stream.take(), Handle::try_current()) {
            runtime.spawn(timeout(LINGER_TIME, close(stream)));
        }
    }
}

/// Ends the output, and discards the input until it ends too. An error means that the client has left.
async fn close<S: AsyncRead + AsyncWrite>(stream: S) {
    let (mut input, mut output) = tokio::io::split(stream);
    let mut sink = tokio::io::sink();
    // A client may take no output until its input is read.
    let _ = tokio::join!(output.shutdown(), tokio::io::copy(&mut input, &mut sink));
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncRead for Lingering<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_read(cx, buffer))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncWrite for Lingering<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(cx, data))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{io::AsyncReadExt, net::UnixStream};

    #[tokio::test]
    async fn unread_input_does_not_reset_the_connection() {
        let (mut client, server) = UnixStream::pair().unwrap();
        let mut server = Lingering::new(server);
        client.write_all(b"unread").await.unwrap();
        server.write_all(b"last words").await.unwrap();
        drop(server);
        let mut output = String::new();
        client.read_to_string(&mut output).await.unwrap();
        assert_eq!(output, "last words");
    }
}
