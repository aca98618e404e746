//! Forwards input and output between a process and the client, for `exec` and `attach`.
//!
//! Both directions have backpressure while the process runs:
//!
//! * Input uses a sliding window. The client may have `INPUT_WINDOW_SIZE` unacknowledged bytes in flight, and
//!   the agent acknowledges bytes with `Frame::Taken` once it has written them to the process. Signals and
//!   resizes therefore arrive even while the process does not read its input. A process that reads much
//!   input gets a larger window, if `LARGE_WINDOWS` has one left.
//! * Output is buffered up to `MAX_BUFFERED_BYTES`. Then the agent stops reading, and the process blocks.
//!
//! After the process has exited, its remaining output is drained. Its children may keep the pipes open, so
//! draining is limited by `DRAIN_TIME` and `MAX_DRAINED_BYTES`.

use std::collections::VecDeque;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::sleep;
use tonic::Code;
use tonic::codegen::Bytes;
use wharf_proto::interact::{FRAME_DATA_SIZE, INPUT_WINDOW_SIZE};
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{self, Refusal, client_frame};
use wharf_runtime::interactive::{Input, Output, Process, Streams, WindowSize};

use super::frames::{ClientFrames, Disconnected, FrameSender, take_chunk};
use super::{invalid_request, refusal};

/// Size of an enlarged window in bytes, which keeps a distant line busy.
const LARGE_WINDOW_SIZE: usize = 8 << 20;
/// Enlarged windows that all processes of the node share. This bounds the memory for input that waits.
static LARGE_WINDOWS: Semaphore = Semaphore::const_new(16);
/// Number of written bytes after which the window is enlarged. It is more than a pipe takes without a reader.
const BULK_INPUT_BYTES: usize = INPUT_WINDOW_SIZE / 2;
/// Number of written bytes after which the agent acknowledges the input, if no more input waits. It is
/// smaller than the first window, so that a client that knows only this window can keep sending.
const ACKNOWLEDGE_BYTES: usize = INPUT_WINDOW_SIZE / 4;
/// Number of written bytes after which the agent acknowledges the input in any case.
const MAX_UNACKNOWLEDGED_BYTES: usize = 512 << 10;
/// Maximum number of bytes of output that are buffered for the client while the process runs.
const MAX_BUFFERED_BYTES: usize = 2 * FRAME_DATA_SIZE;
/// Idle timeout for draining: once the process has ended, reading stops if no output is read or sent for this
/// time. Without a limit, children of the process could keep its output open forever. Output that ends with
/// the container (`Streams::has_complete_output`) is read completely.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// Maximum number of bytes that are read after the end of the process, because its children could also write
/// forever. Like `DRAIN_TIME`, it does not apply to output that ends with the container.
const MAX_DRAINED_BYTES: usize = 256 << 10;
/// Character that a terminal interprets as the end of input.
const END_OF_TRANSMISSION: u8 = 4;

/// Forwards input and output until the process has ended. Returns its exit code. With `ends_terminal_input`,
/// the end of the client's input is sent to the process as a character, because a terminal stays open when
/// its input is dropped.
pub(super) async fn forward_stdio(
    streams: Streams,
    ends_terminal_input: bool,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> Result<i32, Refusal> {
    let Streams { input, output, error, has_complete_output, process } = streams;
    // `window` limits the input that waits in this channel.
    let (queue, chunks) = mpsc::unbounded_channel();
    let window = Semaphore::new(INPUT_WINDOW_SIZE);
    let (exit_sender, has_ended) = watch::channel(false);
    let mut frame_handler = pin!(handle_frames(client, queue, &window, &*process));
    let mut input_writer = pin!(write_input(input, ends_terminal_input, chunks, &window, sender));
    let outputs = async {
        tokio::join!(
            forward_output(output, Frame::Output, has_complete_output, has_ended.clone(), sender),
            forward_output(error, Frame::ErrorOutput, has_complete_output, has_ended.clone(), sender),
        )
    };
    let mut outputs = pin!(outputs);
    let mut outputs_open = true;
    // While the process runs, drive all three: the client's frames, the process's input, and its output.
    let code = loop {
        tokio::select! {
            code = process.wait() => break code.map_err(|error| refusal(Code::Unknown, error.to_string()))?,
            reason = &mut frame_handler => return Err(reason),
            () = &mut input_writer => {}
            _ = &mut outputs, if outputs_open => outputs_open = false,
        }
    };
    // The process has ended. No more input is written, and the remaining output is drained.
    exit_sender.send_replace(true);
    while outputs_open {
        tokio::select! {
            _ = &mut outputs => outputs_open = false,
            reason = &mut frame_handler => return Err(reason),
        }
    }
    Ok(code)
}

/// Converts the size of a terminal.
pub(super) fn convert_window_size(size: v1::WindowSize) -> WindowSize {
    let to_u16 = |number| u16::try_from(number).unwrap_or(u16::MAX);
    WindowSize { rows: to_u16(size.rows), columns: to_u16(size.columns) }
}

/// Handles frames of the client until it disconnects, detaches or sends an invalid one, and returns which of
/// these has happened. Input is sent to `queue`. `window` has one permit for each byte of input that the
/// client may still send.
async fn handle_frames(
    client: &mut ClientFrames,
    queue: mpsc::UnboundedSender<Bytes>,
    window: &Semaphore,
    process: &dyn Process,
) -> Refusal {
    let mut queue = Some(queue);
    loop {
        let frame = match client.next().await {
            Ok(Some(frame)) => frame,
            // The client has disconnected, so this refusal is never sent to it.
            Ok(None) => return refusal(Code::Cancelled, "the client has disconnected"),
            Err(error) => return invalid_request(&error),
        };
        let done = match frame {
            client_frame::Frame::Input(bytes) => {
                // This waits only if the client sends more input than the window allows.
                let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                if let (Some(queue), Ok(permits)) = (&queue, window.acquire_many(size).await) {
                    // `write_input` returns the permits once it has written the bytes.
                    permits.forget();
                    // Sending fails if the process has closed its input.
                    let _ = queue.send(bytes);
                }
                Ok(())
            }
            client_frame::Frame::EndOfInput(_) => {
                // Dropping the sender tells `write_input` that the input is complete.
                queue = None;
                Ok(())
            }
            client_frame::Frame::Resize(size) => {
                process.resize(convert_window_size(size)).await.map_err(|error| error.to_string())
            }
            client_frame::Frame::Signal(signal) => {
                process.signal(signal).await.map_err(|error| error.to_string())
            }
            // `Leave` means that the client detaches. The process continues.
            client_frame::Frame::Leave(_) => {
                return match process.detach().await {
                    Ok(()) => refusal(Code::Cancelled, "the client has detached"),
                    Err(error) => refusal(Code::FailedPrecondition, error.to_string()),
                };
            }
            client_frame::Frame::Begin(_) => {
                return refusal(Code::InvalidArgument, "begin: only allowed as the first frame");
            }
        };
        if let Err(error) = done {
            tracing::debug!(error, "cannot forward a frame to a process");
        }
    }
}

/// Writes the client's input to the process. Never returns, so that it can be polled beside the other
/// futures.
async fn write_input(
    input: Option<Input>,
    ends_terminal_input: bool,
    mut chunks: mpsc::UnboundedReceiver<Bytes>,
    window: &Semaphore,
    sender: &FrameSender,
) {
    let mut input = input;
    let mut written = 0;
    let mut acknowledged = 0;
    let mut large_window = None;
    while let Some(bytes) = chunks.recv().await {
        if let Some(open_input) = &mut input
            && open_input.write_all(&bytes).await.is_err()
        {
            // The process has closed its input. Further input is discarded, but still acknowledged.
            input = None;
        }
        window.add_permits(bytes.len());
        written += bytes.len();
        if written >= BULK_INPUT_BYTES
            && large_window.is_none()
            && let Ok(permit) = LARGE_WINDOWS.try_acquire()
        {
            large_window = Some(permit);
            window.add_permits(LARGE_WINDOW_SIZE - INPUT_WINDOW_SIZE);
            // A disconnected client is noticed by the caller.
            let _ = sender.send(Frame::InputWindow(LARGE_WINDOW_SIZE as u64)).await;
        }
        let step = if chunks.is_empty() { ACKNOWLEDGE_BYTES } else { MAX_UNACKNOWLEDGED_BYTES };
        if written - acknowledged >= step {
            acknowledged = written;
            // `Taken` acknowledges input. A disconnected client is noticed by the caller.
            let _ = sender.send(Frame::Taken(written as u64)).await;
        }
    }
    drop(large_window);
    // A client that disconnects after sending its input waits for this final acknowledgement.
    let _ = sender.send(Frame::Taken(written as u64)).await;
    if ends_terminal_input && let Some(open_input) = &mut input {
        // The terminal may be closed already.
        let _ = open_input.write_all(&[END_OF_TRANSMISSION]).await;
    }
    drop(input);
    pending::<()>().await;
}

/// Forwards one output stream of the process, through a buffer. `frame` wraps some output in a frame.
///
/// * While the process runs, reading pauses when the buffer is full.
/// * Once it has ended, reading continues even while the client is slow, because the runtime keeps the
///   remaining output for a limited time only.
/// * Reading ends with the stream, or at `DRAIN_TIME` or `MAX_DRAINED_BYTES`. These two limits do not apply
///   with `has_complete_output`, which means that the stream ends with the container.
async fn forward_output(
    output: Option<Output>,
    frame: fn(Bytes) -> Frame,
    has_complete_output: bool,
    mut has_ended: watch::Receiver<bool>,
    sender: &FrameSender,
) -> Result<(), Disconnected> {
    let Some(mut output) = output else { return Ok(()) };
    let mut buffer = Vec::with_capacity(FRAME_DATA_SIZE);
    // Output that was read but not sent yet, and its total size.
    let mut chunks: VecDeque<Bytes> = VecDeque::new();
    let mut buffered = 0;
    // Number of bytes that were read after the end of the process.
    let mut drained = 0;
    let mut is_output_open = true;
    let mut has_exited = false;
    while is_output_open || !chunks.is_empty() {
        let may_read = is_output_open && (has_exited || buffered < MAX_BUFFERED_BYTES);
        let may_time_out = has_exited && is_output_open && !has_complete_output;
        tokio::select! {
            biased;
            sent = sender.reserve(), if !chunks.is_empty() => {
                let permit = sent?;
                if let Some(bytes) = chunks.pop_front() {
                    buffered -= bytes.len();
                    permit.send(frame(bytes));
                }
            }
            read = output.read_buf(&mut buffer), if may_read => match read {
                Ok(count) if count > 0 => {
                    chunks.push_back(take_chunk(&mut buffer));
                    buffered += count;
                    if has_exited {
                        drained += count;
                    }
                    is_output_open = has_complete_output || drained < MAX_DRAINED_BYTES;
                }
                // After an error, there is no more output.
                Ok(_) | Err(_) => is_output_open = false,
            },
            // This never returns an error, because the sender lives as long as this future.
            _ = has_ended.wait_for(|has_exited| *has_exited), if !has_exited => has_exited = true,
            () = sleep(DRAIN_TIME), if may_time_out => is_output_open = false,
        }
    }
    Ok(())
}
