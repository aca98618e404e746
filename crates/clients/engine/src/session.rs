//! Interactions with containers and nodes.
//!
//! An interaction is a request that a node's agent carries out, such as an exec, a stop or a pull (`What`).
//! It runs as a gRPC stream of frames in both directions, and the node's last frame is `Ended`. `Session` is
//! this endpoint's side of the stream, with errors converted to `ApiError`.

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::mpsc;
use wharf_client::Frames;
use wharf_proto::{
    interact::FRAME_DATA_SIZE,
    v1::{ClientFrame, EndOfInput, Ended, client_frame, interaction::What, server_frame::Frame},
};

use crate::{engine::Engine, error::ApiError};

/// Sender of a client's frames. The interaction ends when the session's receiver is dropped.
pub(crate) type FrameSender = mpsc::Sender<ClientFrame>;

/// Interaction with a container or a node.
pub(crate) struct Session {
    sender: FrameSender,
    frames: FrameReceiver,
}

/// Receiver of frames from the node.
pub(crate) struct FrameReceiver(Frames);

impl Engine {
    /// Starts an interaction. `target` is the id of a task, or of a node for actions on a node. If it is
    /// empty, the controller chooses a node.
    pub(crate) async fn interact(&self, target: &str, what: What) -> Result<Session, ApiError> {
        let wharf_client::Session { sender, frames } = self.client().interact(target, what).await?;
        Ok(Session { sender, frames: FrameReceiver(frames) })
    }

    /// Executes an interaction that has no other result than its end.
    pub(crate) async fn act(&self, target: &str, what: What) -> Result<Ended, ApiError> {
        self.interact(target, what).await?.finish().await
    }
}

impl Session {
    /// Sends a frame. Returns whether the interaction still accepts frames.
    pub(crate) async fn send(&self, frame: client_frame::Frame) -> bool {
        self.sender.send(frame.into()).await.is_ok()
    }

    /// Sends the body of a request as input. As in Docker, the whole body is read even if the node has
    /// refused it, because some clients read the response only then.
    pub(crate) async fn send_body(&self, body: Body) -> Result<(), ApiError> {
        let mut data = body.into_data_stream();
        let mut is_accepted = true;
        while let Some(chunk) = data.next().await {
            let mut chunk: Bytes =
                chunk.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
            // Once the node has refused the input, the rest of the body is discarded. The caller gets the
            // reason when it reads the next frame.
            while is_accepted && !chunk.is_empty() {
                let part = chunk.split_to(chunk.len().min(FRAME_DATA_SIZE));
                is_accepted = self.send(client_frame::Frame::Input(part)).await;
            }
        }
        self.send(client_frame::Frame::EndOfInput(EndOfInput {})).await;
        Ok(())
    }

    /// Returns the next frame. The last one is [`Frame::Ended`].
    ///
    /// # Errors
    /// If the node refuses the request, or the connection is lost.
    pub(crate) async fn next_frame(&mut self) -> Result<Frame, ApiError> {
        self.frames.next_frame().await
    }

    /// Waits for the end, and ignores other frames.
    pub(crate) async fn finish(mut self) -> Result<Ended, ApiError> {
        self.frames.finish().await
    }

    /// Returns both directions, so that they can be used at the same time.
    pub(crate) fn split(self) -> (FrameSender, FrameReceiver) {
        (self.sender, self.frames)
    }
}

impl FrameReceiver {
    /// Waits for the end, and ignores other frames.
    pub(crate) async fn finish(&mut self) -> Result<Ended, ApiError> {
        loop {
            if let Frame::Ended(ended) = self.next_frame().await? {
                return Ok(ended);
            }
        }
    }

    /// Returns the next frame, as [`Session::next_frame`].
    pub(crate) async fn next_frame(&mut self) -> Result<Frame, ApiError> {
        self.0.next().await?.ok_or_else(|| ApiError::internal("the connection to the node was closed"))
    }
}
