//! Sends the body of an upload request to a registry, with a timeout that restarts whenever a piece is sent.
//! So a large upload may take any time, as long as it makes progress.
//!
//! After the last piece, the response gets extra time: the kernel still has to send its buffer, and the
//! registry verifies the blob.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, RequestBuilder, Response};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::Instant;
use tokio_util::io::ReaderStream;

use crate::registry::error::Failure;
use crate::storage::content::GrowingBlob;

/// Callback that receives the total number of bytes of a blob that were sent so far.
pub(super) type ProgressCallback = Arc<dyn Fn(u64) + Send + Sync>;

/// Number of bytes that are sent at a time. Each piece counts as progress.
const PIECE_SIZE: usize = 64 * 1024;
/// Maximum number of bytes that the kernel buffers after the last piece.
const MAX_BUFFERED: u64 = 8 << 20;
/// Lowest supported rate at which the kernel sends the buffered data, in bytes per second.
const MIN_SEND_RATE: u64 = 16 << 10;
/// Lowest supported rate at which a registry verifies a blob before it responds, in bytes per second.
const MIN_VERIFY_RATE: u64 = 10 << 20;

/// Body of a request, which can be sent repeatedly.
#[derive(Clone)]
pub(super) struct RequestBody {
    pub content: Content,
    /// Number of bytes that the registry hashes before it responds. The response may take longer for more
    /// bytes.
    pub bytes_to_verify: u64,
}

/// Content of a body.
#[derive(Clone)]
pub(super) enum Content {
    Memory(Bytes),
    /// Part of a file. The callback receives the position in the file.
    File {
        file: Arc<File>,
        range: Range<u64>,
        on_progress: ProgressCallback,
    },
    /// Whole blob that is still being written. The callback receives the position in it.
    Growing {
        blob: GrowingBlob,
        on_progress: ProgressCallback,
    },
}

impl RequestBody {
    /// Returns a small body in memory.
    pub(super) fn new(bytes: Bytes) -> Self {
        RequestBody { content: Content::Memory(bytes), bytes_to_verify: 0 }
    }

    /// Returns the number of bytes, if it is known in advance.
    fn length(&self) -> Option<u64> {
        match &self.content {
            Content::Memory(bytes) => Some(bytes.len() as u64),
            Content::File { range, .. } => Some(range.end - range.start),
            Content::Growing { .. } => None,
        }
    }

    /// Sends a request with this body. Fails if there is no progress for `timeout`.
    pub(super) async fn send(&self, request: RequestBuilder, timeout: Duration) -> Result<Response, Failure> {
        let progress = Arc::new(SendProgress::new(self, timeout));
        let mut request = request.body(self.stream(progress.clone()));
        if let Some(length) = self.length() {
            request = request.header(CONTENT_LENGTH, length);
        }
        let mut response = std::pin::pin!(request.send());
        loop {
            let deadline = progress.deadline();
            match tokio::time::timeout_at(deadline, response.as_mut()).await {
                Ok(response) => return Ok(response?),
                // A piece was sent meanwhile, which has moved the deadline. The same request is awaited
                // again.
                Err(_) if progress.deadline() > deadline => {}
                Err(_) => return Err(Failure::Transient(format!("no progress in {timeout:?}"))),
            }
        }
    }

    /// Returns the content as a stream of pieces. Each piece is reported to `progress` when the HTTP client
    /// takes it.
    fn stream(&self, progress: Arc<SendProgress>) -> Body {
        match &self.content {
            Content::Memory(bytes) if bytes.is_empty() => Body::from(Bytes::new()),
            Content::Memory(bytes) => {
                let bytes = bytes.clone();
                let starts = (0..bytes.len()).step_by(PIECE_SIZE);
                let pieces = starts.map(move |start| bytes.slice(start..bytes.len().min(start + PIECE_SIZE)));
                Body::wrap_stream(futures::stream::iter(pieces).map(move |piece| {
                    progress.add(piece.len());
                    Ok::<_, io::Error>(piece)
                }))
            }
            Content::File { file, range, on_progress } => {
                let reader = FileReader { file: file.clone(), offset: range.start };
                let pieces = ReaderStream::with_capacity(reader.take(range.end - range.start), PIECE_SIZE);
                let mut position = range.start;
                let on_progress = on_progress.clone();
                Body::wrap_stream(pieces.inspect_ok(move |piece| {
                    progress.add(piece.len());
                    position += piece.len() as u64;
                    on_progress(position);
                }))
            }
            Content::Growing { blob, on_progress } => {
                let on_progress = on_progress.clone();
                let read_piece = move |(mut blob, offset): (GrowingBlob, u64)| {
                    let (progress, on_progress) = (progress.clone(), on_progress.clone());
                    async move {
                        let Some(piece) = blob.read_at(offset, PIECE_SIZE).await? else {
                            progress.end();
                            return Ok::<_, io::Error>(None);
                        };
                        progress.add(piece.len());
                        let end = offset + piece.len() as u64;
                        on_progress(end);
                        Ok(Some((Bytes::from(piece), (blob, end))))
                    }
                };
                Body::wrap_stream(futures::stream::try_unfold((blob.clone(), 0), read_piece))
            }
        }
    }
}

/// Progress of sending a body.
struct SendProgress {
    timeout: Duration,
    /// Additional time for the response after the last piece.
    response_time: Duration,
    state: Mutex<SendState>,
}

struct SendState {
    /// Number of bytes that are not sent yet.
    remaining: u64,
    last_progress: Instant,
}

impl SendProgress {
    fn new(body: &RequestBody, timeout: Duration) -> Self {
        let length = body.length().unwrap_or(u64::MAX);
        let response_seconds =
            length.min(MAX_BUFFERED) / MIN_SEND_RATE + body.bytes_to_verify / MIN_VERIFY_RATE;
        let state = Mutex::new(SendState { remaining: length, last_progress: Instant::now() });
        SendProgress { timeout, response_time: Duration::from_secs(response_seconds), state }
    }

    /// Records that a piece of this length was sent.
    fn add(&self, length: usize) {
        let mut state = self.state.lock();
        state.remaining = state.remaining.saturating_sub(length as u64);
        state.last_progress = Instant::now();
    }

    /// Records that a body of unknown length has ended.
    fn end(&self) {
        *self.state.lock() = SendState { remaining: 0, last_progress: Instant::now() };
    }

    /// Returns the time at which the request fails if there is no further progress.
    fn deadline(&self) -> Instant {
        let state = self.state.lock();
        let response_time = if state.remaining == 0 { self.response_time } else { Duration::ZERO };
        state.last_progress + self.timeout + response_time
    }
}

/// Reads a shared file from an offset. Reads come from the page cache and are short, so they need no separate
/// thread.
struct FileReader {
    file: Arc<File>,
    offset: u64,
}

impl AsyncRead for FileReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let n = self.file.read_at(buffer.initialize_unfilled(), self.offset)?;
        buffer.advance(n);
        self.offset += n as u64;
        Poll::Ready(Ok(()))
    }
}
