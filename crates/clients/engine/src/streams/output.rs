//! Output of a process in Docker's format: without a terminal, a header before each chunk names its stream.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Stream of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StdStream {
    Stdout = 1,
    Stderr = 2,
}

/// Size of the header of a chunk in bytes.
const HEADER_SIZE: usize = 8;

/// Writes the header of a chunk: the number of its stream, three zeros, and its length in big endian.
pub(crate) fn put_header(output: &mut BytesMut, source: StdStream, length: usize) {
    output.put_u32((source as u32) << 24);
    // Frames of interactions and lines of logs are far below 4 GiB.
    output.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// Returns a chunk with its header.
fn encode_frame(source: StdStream, data: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(HEADER_SIZE + data.len());
    put_header(&mut frame, source, data.len());
    frame.put_slice(data);
    frame.freeze()
}

/// Output to a client.
pub(crate) struct Output<W> {
    writer: W,
    /// True if chunks have headers.
    multiplexed: bool,
    stdout: bool,
    stderr: bool,
}

impl<W: AsyncWrite + Unpin> Output<W> {
    /// Creates an output for both streams.
    pub(crate) fn new(writer: W, multiplexed: bool) -> Self {
        Output { writer, multiplexed, stdout: true, stderr: true }
    }

    /// Selects the streams that the client gets.
    pub(crate) fn select(mut self, stdout: bool, stderr: bool) -> Self {
        self.stdout = stdout;
        self.stderr = stderr;
        self
    }

    /// Writes a chunk, unless the client has not requested its stream.
    pub(crate) async fn write(&mut self, source: StdStream, data: &[u8]) -> io::Result<()> {
        let is_selected = match source {
            StdStream::Stdout => self.stdout,
            StdStream::Stderr => self.stderr,
        };
        if !is_selected || data.is_empty() {
            return Ok(());
        }
        if self.multiplexed {
            self.writer.write_all(&encode_frame(source, data)).await?;
        } else {
            self.writer.write_all(data).await?;
        }
        self.writer.flush().await
    }

    /// Writes data that has its headers already.
    pub(crate) async fn write_frames(&mut self, frames: &[u8]) -> io::Result<()> {
        self.writer.write_all(frames).await?;
        self.writer.flush().await
    }

    /// Ends the output. The client may have disconnected already.
    pub(crate) async fn finish(mut self) {
        let _ = self.writer.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[tokio::test]
    async fn chunks_have_headers_without_a_terminal() {
        let mut written = Vec::new();
        let mut output = Output::new(&mut written, true);
        output.write(StdStream::Stdout, b"hi").await.unwrap();
        output.write(StdStream::Stderr, b"no").await.unwrap();
        assert_eq!(written, b"\x01\0\0\0\0\0\0\x02hi\x02\0\0\0\0\0\0\x02no");
        let mut written = Vec::new();
        let mut output = Output::new(&mut written, false).select(true, false);
        output.write(StdStream::Stdout, b"hi").await.unwrap();
        output.write(StdStream::Stderr, b"no").await.unwrap();
        assert_eq!(written, b"hi");
    }

    proptest! {
        #[test]
        fn a_header_has_the_length_of_its_chunk(data: Vec<u8>) {
            let frame = encode_frame(StdStream::Stderr, &data);
            prop_assert_eq!(&frame[..4], &[2, 0, 0, 0]);
            let length = u32::from_be_bytes([frame[4], frame[5], frame[6], frame[7]]);
            prop_assert_eq!(length as usize, data.len());
            prop_assert_eq!(&frame[8..], &data[..]);
        }
    }
}
