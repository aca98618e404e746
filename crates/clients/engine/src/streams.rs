//! Copies input and output between a client's connection and a process in a container, for `docker attach`
//! and `docker exec`.
//!
//! The other side is a stream of frames to and from the container's node. Input has flow control: the node
//! reports how many bytes the process has consumed, and `send_input` stays at most a window ahead of that
//! number.

mod connection;
mod logs;
mod output;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    sync::watch,
};
use wharf_proto::{
    detach_keys::DetachKeys,
    interact::{FRAME_DATA_SIZE, InputCredit},
    v1::{EndOfInput, Ended, client_frame, server_frame::Frame},
};

use crate::{
    error::ApiError,
    session::{FrameReceiver, FrameSender},
};

pub(crate) use connection::{ClientInput, Connection, accept};
pub(crate) use logs::{LogOptions, no_details, read_logs, respond};
pub(crate) use output::{Output, StdStream};

/// How the connection between a client and a process ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The process has ended, and the client has all output.
    Ended(Ended),
    /// The client has detached. The process continues.
    Detached,
    /// The client has disconnected.
    ClientGone,
    /// The node refuses the request, or the connection to it was lost.
    Failed(ApiError),
}

/// Input of a client for a process.
pub(crate) struct Input<R = ClientInput> {
    pub(crate) stream: R,
    /// Keys with which the user detaches from a terminal.
    pub(crate) detach_keys: Option<DetachKeys>,
    /// True if the client detaches at the end of its input. This is for a process whose input stays open for
    /// other clients, so that the end of this client's input would not end it.
    pub(crate) detaches_at_end: bool,
}

/// Forwards input and output until the process ends or the client leaves. `input` is `None` if the client
/// sends none.
pub(crate) async fn forward<W: AsyncWrite + Unpin>(
    input: Option<Input>,
    output: &mut Output<W>,
    sender: &FrameSender,
    frames: &mut FrameReceiver,
) -> Outcome {
    let (credit_sender, credit) = watch::channel(InputCredit::default());
    let sending = async {
        match input {
            Some(input) => send_input(input, sender, credit).await,
            // Without input, only the process ends the stream.
            None => std::future::pending().await,
        }
    };
    // `sending` completes only if the client detaches. In all other cases, the output decides the outcome.
    tokio::select! {
        outcome = forward_output(output, frames, &credit_sender) => outcome,
        Detached = sending => Outcome::Detached,
    }
}

/// Marks that the client detaches from the process.
struct Detached;

/// Sends the client's input to the process. Returns only if the client detaches.
async fn send_input<R: AsyncRead + Unpin>(
    input: Input<R>,
    sender: &FrameSender,
    mut credit: watch::Receiver<InputCredit>,
) -> Detached {
    let Input { mut stream, mut detach_keys, detaches_at_end } = input;
    let mut buffer = BytesMut::new();
    let mut sent = 0;
    loop {
        buffer.reserve(FRAME_DATA_SIZE);
        // An error means that the client has disconnected, which also ends its input.
        let count = stream.read_buf(&mut buffer).await.unwrap_or(0);
        if count == 0 {
            break;
        }
        // TLS returns one small record at a time. Those that have arrived share a frame. If the input ends
        // here, the next read above finds that again.
        while buffer.len() < FRAME_DATA_SIZE
            && matches!(stream.read_buf(&mut buffer).now_or_never(), Some(Ok(1..)))
        {}
        let mut bytes = buffer.split().freeze();
        let mut is_detached = false;
        if let Some(keys) = &mut detach_keys {
            let typed = keys.filter(&bytes);
            bytes = Bytes::from(typed.input);
            is_detached = typed.is_detached;
        }
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(FRAME_DATA_SIZE));
            // Flow control: at most a window is sent ahead of what the process has consumed, so that input
            // does not delay other frames.
            sent += chunk.len() as u64;
            // These fail only if the interaction has ended, which `forward_output` reports.
            let _ = credit.wait_for(|credit| credit.allows(sent)).await;
            let _ = sender.send(client_frame::Frame::Input(chunk).into()).await;
        }
        if is_detached {
            return Detached;
        }
    }
    let _ = sender.send(client_frame::Frame::EndOfInput(EndOfInput {}).into()).await;
    // Detach only after the process has consumed all input, because the node would drop the rest.
    if detaches_at_end && credit.wait_for(|credit| credit.taken >= sent).await.is_ok() {
        return Detached;
    }
    // The input has ended, but the client still receives output.
    std::future::pending().await
}

/// Sends the output of the process to the client. Publishes the credit for its input.
async fn forward_output<W: AsyncWrite + Unpin>(
    output: &mut Output<W>,
    frames: &mut FrameReceiver,
    credit: &watch::Sender<InputCredit>,
) -> Outcome {
    loop {
        let written = match frames.next_frame().await {
            Ok(Frame::Output(bytes)) => output.write(StdStream::Stdout, &bytes).await,
            Ok(Frame::ErrorOutput(bytes)) => output.write(StdStream::Stderr, &bytes).await,
            // The total number of input bytes that the process has consumed.
            Ok(Frame::Taken(count)) => {
                credit.send_modify(|credit| credit.taken = count);
                Ok(())
            }
            Ok(Frame::InputWindow(size)) => {
                credit.send_modify(|credit| credit.window = size);
                Ok(())
            }
            Ok(Frame::Ended(ended)) => return Outcome::Ended(ended),
            Ok(_) => Ok(()),
            Err(error) => return Outcome::Failed(error),
        };
        if written.is_err() {
            return Outcome::ClientGone;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use wharf_proto::v1::ClientFrame;

    /// Returns the frames for some input, until its end or until the user detaches.
    async fn sent_frames(stream: &'static [u8], detach_keys: Option<DetachKeys>) -> Vec<client_frame::Frame> {
        let (sender, mut frames) = mpsc::channel::<ClientFrame>(64);
        let (_publisher, consumed) = watch::channel(InputCredit { taken: 0, window: 1 << 20 });
        let input = Input { stream, detach_keys, detaches_at_end: false };
        let sending = tokio::spawn(async move { send_input(input, &sender, consumed).await });
        let mut received = Vec::new();
        while let Some(frame) = frames.recv().await.and_then(|frame| frame.frame) {
            let is_last = matches!(frame, client_frame::Frame::EndOfInput(_));
            received.push(frame);
            if is_last {
                break;
            }
        }
        sending.abort();
        received
    }

    #[tokio::test]
    async fn the_end_of_the_input_is_sent() {
        let frames = sent_frames(b"abc", None).await;
        let expected = [
            client_frame::Frame::Input(Bytes::from_static(b"abc")),
            client_frame::Frame::EndOfInput(EndOfInput {}),
        ];
        assert_eq!(frames, expected);
    }

    #[tokio::test]
    async fn a_client_can_detach_after_its_input() {
        let (sender, mut frames) = mpsc::channel::<ClientFrame>(64);
        let (publisher, consumed) = watch::channel(InputCredit::default());
        let input = Input { stream: &b"abc"[..], detach_keys: None, detaches_at_end: true };
        let sending = tokio::spawn(async move { send_input(input, &sender, consumed).await });
        // The input, and the mark for its end.
        for _ in 0..2 {
            frames.recv().await.unwrap();
        }
        assert!(!sending.is_finished(), "the process has not consumed the input");
        publisher.send_modify(|credit| credit.taken = 3);
        assert!(matches!(sending.await.unwrap(), Detached));
    }

    #[tokio::test]
    async fn the_detach_keys_end_the_input() {
        let keys = DetachKeys::parse("ctrl-p,ctrl-q").unwrap();
        let frames = sent_frames(b"a\x10\x11b", Some(keys)).await;
        assert_eq!(frames, [client_frame::Frame::Input(Bytes::from_static(b"a"))]);
    }

    #[tokio::test]
    async fn input_is_sent_in_frames_of_limited_size() {
        let input = vec![b'x'; 5 * FRAME_DATA_SIZE].leak();
        let frames = sent_frames(input, None).await;
        let sizes = frames.iter().filter_map(|frame| match frame {
            client_frame::Frame::Input(bytes) => Some(bytes.len()),
            _ => None,
        });
        let sizes: Vec<usize> = sizes.collect();
        assert_eq!(sizes.iter().sum::<usize>(), input.len());
        assert!(sizes.iter().all(|size| *size <= FRAME_DATA_SIZE));
    }
}
