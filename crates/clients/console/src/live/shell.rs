//! Connects the terminal of a page to a shell in a container.
//!
//! The browser sends keys as binary messages, and its size as the text `ROWS COLUMNS`. The terminal is
//! emulated here, and the browser receives pictures of its screen as HTML. Three loops run concurrently:
//! `forward_input` passes keys to the shell, `read_output` feeds the shell's output to the terminal, and
//! `draw` sends a picture after each change. If the browser leaves first, the shell gets SIGHUP.

use std::time::Duration;

use futures::StreamExt;
use maud::html;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::tungstenite::Message;
use tonic::Status;
use wharf_client::{Frames, Session};
use wharf_proto::v1::{ClientFrame, Exec, Interaction, client_frame::Frame, interaction::What, server_frame};

use super::{
    Input, Output,
    terminal::{Size, Terminal},
};
use crate::{
    api::{Result, Visitor},
    route::Fields,
};

/// Starts bash if the container has it, and otherwise sh.
const COMMAND: [&str; 3] = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];
/// Shortest time between two pictures of the screen.
const FRAME_INTERVAL: Duration = Duration::from_millis(16);
/// Additional pause for each line that has left the screen. A flood of output then skips lines, so that
/// Ctrl+C does not wait for the browser.
const LINE_PAUSE: Duration = Duration::from_micros(500);
/// Time after which the interpretation of output yields to other tokio tasks. A few bytes of output can
/// repeat a character thousands of times, so the time is checked after each slice of `SLICE_BYTES`.
const MAX_WORK_TIME: Duration = Duration::from_millis(2);
const SLICE_BYTES: usize = 32;
/// Number of messages that can wait for the shell: keys, and the terminal's replies to queries such as the
/// cursor position.
const SEND_QUEUE: usize = 16;
/// Signal of a terminal that is closed.
const SIGHUP: i32 = 1;
/// Longest wait for the end of a shell whose page was closed.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn serve(visitor: &Visitor, query: &Fields, input: &mut Input, output: &mut Output) {
    let state = run_shell(visitor, query.get("task"), input, output)
        .await
        .unwrap_or_else(|status| status.message().to_owned());
    output.send(html! { p #shell-state .more role="status" data-ended { (state) } }).await;
}

/// Returns how the shell has ended.
async fn run_shell(visitor: &Visitor, task: &str, input: &mut Input, output: &mut Output) -> Result<String> {
    let size = input.next().await.and_then(|message| Size::parse(message.ok()?.to_text().ok()?));
    let size =
        size.ok_or_else(|| Status::invalid_argument("the first message must be the size of the terminal"))?;
    let command = COMMAND.map(str::to_owned).into();
    let env = vec!["TERM=xterm-256color".to_owned()];
    let exec = Exec { command, env, input: true, tty: true, size: Some(size.into()), ..Exec::default() };
    let interaction = Interaction { target: task.to_owned(), what: Some(What::Exec(exec)) };
    let Session { sender: shell, mut frames } =
        visitor.client().open_session(interaction, SEND_QUEUE).await?;
    output.send(html! { p #shell-state .more role="status" { "Connected." } }).await;
    let terminal = Mutex::new(Terminal::new(size));
    let changed = Notify::new();
    let draw = async {
        loop {
            changed.notified().await;
            let pause = FRAME_INTERVAL + LINE_PAUSE * terminal.lock().count_scrolled_lines();
            let picture = terminal.lock().render();
            output.send(picture).await;
            sleep(pause).await;
        }
    };
    // Input and output run concurrently, because a shell may read no more input until its output is taken.
    // `None` means that the browser has left while the shell still runs.
    let ended = tokio::select! {
        ended = read_output(&mut frames, &shell, &terminal, &changed) => Some(ended),
        () = forward_input(input, &shell, &terminal, &changed) => None,
        () = draw => None,
    };
    let Some(ended) = ended else {
        let hang_up = async {
            shell.send(Frame::Signal(SIGHUP).into()).await.ok()?;
            read_output(&mut frames, &shell, &terminal, &changed).await.ok()
        };
        // The browser has left, so a failure or a timeout is ignored.
        return Ok(timeout(HANGUP_TIMEOUT, hang_up).await.ok().flatten().unwrap_or_default());
    };
    let picture = terminal.lock().render();
    output.send(picture).await;
    ended
}

async fn forward_input(
    input: &mut Input,
    shell: &mpsc::Sender<ClientFrame>,
    terminal: &Mutex<Terminal>,
    changed: &Notify,
) {
    while let Some(Ok(message)) = input.next().await {
        let frame = match message {
            Message::Binary(keys) => Frame::Input(keys),
            Message::Text(text) => {
                let Some(size) = Size::parse(&text) else { continue };
                terminal.lock().resize(size);
                changed.notify_one();
                Frame::Resize(size.into())
            }
            _ => continue,
        };
        // Sending fails if the shell has ended, which `read_output` reports.
        let _ = shell.send(frame.into()).await;
    }
}

/// Feeds the shell's output to the terminal until the shell ends, and returns a sentence about its end.
async fn read_output(
    frames: &mut Frames,
    shell: &mpsc::Sender<ClientFrame>,
    terminal: &Mutex<Terminal>,
    changed: &Notify,
) -> Result<String> {
    while let Some(frame) = frames.next().await? {
        match frame {
            server_frame::Frame::Output(bytes) | server_frame::Frame::ErrorOutput(bytes) => {
                let mut yield_at = Instant::now() + MAX_WORK_TIME;
                for slice in bytes.chunks(SLICE_BYTES) {
                    let answers = terminal.lock().write(slice);
                    if !answers.is_empty() {
                        // The replies are dropped if the queue is full, so a process that reads no input
                        // cannot block this loop.
                        let _ = shell.try_send(Frame::Input(answers.into()).into());
                    }
                    if Instant::now() > yield_at {
                        tokio::task::yield_now().await;
                        yield_at = Instant::now() + MAX_WORK_TIME;
                    }
                }
                changed.notify_one();
            }
            server_frame::Frame::Ended(ended) => {
                return Ok(format!("The shell has ended with code {}. {}", ended.code, ended.message));
            }
            _ => {}
        }
    }
    Err(Status::unavailable("the connection to the container has ended"))
}
