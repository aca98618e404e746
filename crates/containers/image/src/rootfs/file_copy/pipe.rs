//! Pipes between async connections and the blocking code that reads and writes archives. If one end is
//! slower, the other end waits for it.

use std::io::{self, BufWriter, Read, Write};

use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// Maximum number of chunks in a pipe.
const QUEUE_LENGTH: usize = 8;

/// Creates a blocking writer, and a receiver for what it writes. Small writes are collected into chunks of up
/// to `size` bytes. The writer must not be used in async code.
#[must_use]
pub fn chunk_writer(size: usize) -> (BufWriter<ChunkWriter>, mpsc::Receiver<Bytes>) {
    let (sender, chunks) = mpsc::channel(QUEUE_LENGTH);
    (BufWriter::with_capacity(size, ChunkWriter(sender)), chunks)
}

/// Writer created by [`chunk_writer`].
#[derive(Debug)]
pub struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let closed_error = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the receiver was closed");
        self.0.blocking_send(Bytes::copy_from_slice(bytes)).map_err(closed_error)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Creates a reader of chunks and the sender for them. `None` marks the end of the data; if the sender is
/// dropped without it, reading fails.
#[must_use]
pub fn chunk_reader() -> (mpsc::Sender<Option<Bytes>>, ChunkReader) {
    let (sender, chunks) = mpsc::channel(QUEUE_LENGTH);
    (sender, ChunkReader { chunks, rest: Bytes::new(), ended: false })
}

/// Reader created by [`chunk_reader`].
#[derive(Debug)]
pub struct ChunkReader {
    chunks: mpsc::Receiver<Option<Bytes>>,
    /// Received data that was not read yet.
    rest: Bytes,
    /// The end marker was received.
    ended: bool,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() && !self.ended {
            match self.chunks.blocking_recv() {
                Some(Some(bytes)) => self.rest = bytes,
                // The end marker.
                Some(None) => self.ended = true,
                // The channel was closed without the end marker, so the data is incomplete.
                None => {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the sender was closed before the end of the data",
                    ));
                }
            }
        }
        let count = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_fails_without_an_end_marker() {
        let (sender, mut reader) = chunk_reader();
        sender.blocking_send(Some(Bytes::from_static(b"abc"))).unwrap();
        sender.blocking_send(None).unwrap();
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "abc");
        let (sender, mut reader) = chunk_reader();
        sender.blocking_send(Some(Bytes::from_static(b"abc"))).unwrap();
        drop(sender);
        assert!(reader.read_to_string(&mut text).is_err());
    }

    #[test]
    fn a_writer_fails_when_the_receiver_is_closed() {
        let (mut writer, mut chunks) = chunk_writer(4);
        writer.write_all(b"abcdef").unwrap();
        writer.flush().unwrap();
        assert_eq!(chunks.blocking_recv().unwrap(), &b"abcdef"[..]);
        drop(chunks);
        assert!(writer.write_all(b"more than fits").is_err());
    }
}
