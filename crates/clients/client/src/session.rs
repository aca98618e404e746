//! Interactions with tasks and nodes, such as commands in containers. Each is a stream of frames in both
//! directions.

use crate::{Api, Client, Result};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use wharf_proto::v1::{
    ClientFrame, Interaction, ServerFrame, client_frame, interaction::What, server_frame::Frame,
};

/// Usual number of frames that can wait to be sent. Signals wait behind them.
pub const SEND_QUEUE: usize = 4;

/// Interaction with a task or a node. It is not resumed if its controller fails.
pub struct Session {
    /// Sender of input, signals and sizes of the terminal. The node notices when all its clones are dropped.
    pub sender: mpsc::Sender<ClientFrame>,
    /// Frames of the node. The interaction ends when they are dropped.
    pub frames: Frames,
}

/// Frames that a node sends in a session.
pub struct Frames(Streaming<ServerFrame>);

impl Frames {
    /// Returns the next frame, or `None` if the controller has closed the stream. The last frame of a
    /// complete session is [`Frame::Ended`].
    ///
    /// # Errors
    /// If the request is refused, or the connection is lost.
    pub async fn next(&mut self) -> Result<Option<Frame>, Status> {
        while let Some(message) = self.0.message().await? {
            // A frame without content is an unknown one of a newer version.
            if message.frame.is_some() {
                return Ok(message.frame);
            }
        }
        Ok(None)
    }
}

impl Client {
    /// Starts an interaction. `target` is a task, or a node for actions on a node. If it is empty, the
    /// controller chooses a node.
    ///
    /// # Errors
    /// As [`Client::call`].
    ///
    /// # Examples
    #[doc = example!("exec")]
    pub async fn interact(&self, target: &str, what: What) -> Result<Session> {
        self.open_session(Interaction { target: target.to_owned(), what: Some(what) }, SEND_QUEUE).await
    }

    /// Starts an interaction in which up to `queue` frames wait to be sent.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn open_session(&self, interaction: Interaction, queue: usize) -> Result<Session> {
        // True while a request waits for its response, so it is still true if the timeout interrupts that
        // wait.
        let is_unanswered = &AtomicBool::new(false);
        let start = |mut api: Api| {
            let (sender, queue) = mpsc::channel(queue.max(1));
            // The queue is empty and its receiver exists, so this does not fail.
            let _ = sender.try_send(client_frame::Frame::Begin(interaction.clone()).into());
            async move {
                is_unanswered.store(true, Ordering::Relaxed);
                let response = api.interact(ReceiverStream::new(queue)).await;
                is_unanswered.store(false, Ordering::Relaxed);
                Ok(response?.map(|frames| Session { sender, frames: Frames(frames) }))
            }
        };
        self.call(start).await.map_err(|mut error| {
            // A controller delays its response until the task has started, which can take longer than the
            // timeout. So the error names this possible cause.
            if is_unanswered.load(Ordering::Relaxed) {
                error.message += "; it may be waiting for the task to start, see: wharf get tasks";
            }
            error
        })
    }
}
