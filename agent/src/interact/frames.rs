//! Receives and sends the frames of an interaction, such as `wharf exec`. A frame is one message between the
//! client and the agent.

use std::pin::{Pin, pin};

use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::Code;
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::{ChunkReader, chunk_reader};
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{ClientFrame, Refusal, ServerFrame, StreamData, client_frame, server_frame};
use wharf_proto::{Invalid, interact};

use super::{invalid_request, refusal};

/// Empties a buffer, and returns its bytes for a frame. Bulk data keeps its memory, and only a small chunk is
/// copied, so that it does not occupy a whole buffer while it waits.
pub(super) fn take_chunk(buffer: &mut Vec<u8>) -> Bytes {
    if buffer.len() > interact::FRAME_DATA_SIZE / 2 {
        return std::mem::replace(buffer, Vec::with_capacity(interact::FRAME_DATA_SIZE)).into();
    }
    let chunk = Bytes::copy_from_slice(buffer);
    buffer.clear();
    chunk
}

/// Receives frames from the client.
pub(super) struct ClientFrames {
    frames: Pin<Box<dyn Stream<Item = ClientFrame> + Send + Sync>>,
}

impl ClientFrames {
    pub(super) fn new(frames: impl Stream<Item = ClientFrame> + Send + Sync + 'static) -> Self {
        // `fuse`: the stream may be read again after its end.
        ClientFrames { frames: Box::pin(frames.fuse()) }
    }

    /// Returns the next frame, or `None` if the client or the controller has disconnected.
    pub(super) async fn next(&mut self) -> Result<Option<client_frame::Frame>, Invalid> {
        while let Some(frame) = self.frames.next().await {
            interact::check_client_frame(&frame)?;
            // Newer versions may send frames that this version does not know.
            if let Some(frame) = frame.frame {
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }

    /// Calls `work` with a reader of the file or archive that the client sends, and returns its result. The
    /// input frames are fed into the reader while `work` runs.
    ///
    /// # Errors
    /// If the client disconnects or sends an invalid frame before the end of the input.
    pub(super) async fn receive_input<F: Future>(
        &mut self,
        work: impl FnOnce(ChunkReader) -> F,
    ) -> Result<F::Output, Refusal> {
        let (sender, input) = chunk_reader();
        let mut work = pin!(work(input));
        let receiving = async {
            loop {
                // `None` tells the reader that the input is complete.
                let chunk = match self.next().await {
                    Ok(Some(client_frame::Frame::Input(bytes))) => Some(bytes),
                    Ok(Some(client_frame::Frame::EndOfInput(_))) => None,
                    // Other frames, such as signals, are for a process, and there is none.
                    Ok(Some(_)) => continue,
                    Ok(None) => return refusal(Code::Cancelled, "the client has disconnected"),
                    Err(error) => return invalid_request(&error),
                };
                let is_last = chunk.is_none();
                // Sending fails if the work has ended. Its result contains the reason.
                let _ = sender.send(chunk).await;
                if is_last {
                    // Stop reading, because the next frames do not belong to this input. The `select!` below
                    // returns when `work` completes.
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            result = &mut work => Ok(result),
            refusal = receiving => Err(refusal),
        }
    }

    /// Waits until the controller has received everything, or has disconnected.
    pub(super) async fn wait_until_closed(mut self) {
        while self.frames.next().await.is_some() {}
    }
}

/// Sends frames to the client.
pub(super) struct FrameSender {
    sender: mpsc::Sender<StreamData>,
}

/// Permission to send one frame without waiting.
pub(super) struct FramePermit<'a>(mpsc::Permit<'a, StreamData>);

impl FramePermit<'_> {
    pub(super) fn send(self, frame: server_frame::Frame) {
        let frame: ServerFrame = frame.into();
        self.0.send(StreamData { data: Some(Data::Server(frame)) });
    }
}

/// Error when a frame cannot be sent because the client has disconnected.
#[derive(Debug)]
pub(super) struct Disconnected;

impl FrameSender {
    pub(super) fn new(sender: mpsc::Sender<StreamData>) -> Self {
        FrameSender { sender }
    }

    /// Sends a frame. Waits while the queue is full.
    pub(super) async fn send(&self, frame: server_frame::Frame) -> Result<(), Disconnected> {
        let frame: ServerFrame = frame.into();
        self.sender.send(StreamData { data: Some(Data::Server(frame)) }).await.map_err(|_| Disconnected)
    }

    /// Sends output in chunks, until the writer of the chunks is dropped or the client disconnects.
    pub(super) async fn send_output(&self, mut chunks: mpsc::Receiver<Bytes>) {
        while let Some(chunk) = chunks.recv().await {
            if self.send(server_frame::Frame::Output(chunk)).await.is_err() {
                // This drops the channel, so the writer gets an error.
                return;
            }
        }
    }

    /// Waits until the queue has space for a frame.
    pub(super) async fn reserve(&self) -> Result<FramePermit<'_>, Disconnected> {
        self.sender.reserve().await.map(FramePermit).map_err(|_| Disconnected)
    }

    /// Waits until the client disconnects.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}
