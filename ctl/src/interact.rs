//! Sessions with a task: input, output and signals are forwarded between this process and a process in the
//! cluster. Commands such as `wharf exec`, `wharf attach` and `wharf cp` use them.

mod run_session;
mod signals;
mod stdio;
mod terminal;

pub(crate) use run_session::open_run_session;
pub use stdio::read_stdin;
pub use terminal::Terminal;

use crate::{
    cli::DetachArgs,
    client::Client,
    failure::{Failure, Result, USAGE},
    output::advise_wharf,
};
use futures::FutureExt;
use signals::SignalMode;
use std::{future::pending, time::Duration};
use stdio::write_output;
use tokio::{
    signal::unix::SignalKind,
    sync::{mpsc, watch},
    time::timeout,
};
use tonic::Status;
use wharf_client::{Frames, SEND_QUEUE};
use wharf_proto::detach_keys::DetachKeys;
use wharf_proto::interact::{InputCredit, check_interaction};
use wharf_proto::v1::{
    Begun, ClientFrame, EndOfInput, Ended, Interaction, Leave, client_frame, server_frame::Frame,
};

/// Longest wait for a command to exit after it has received SIGPIPE because its output is closed.
const BROKEN_PIPE_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest number of frames whose output is written together.
const MAX_OUTPUT_BATCH: usize = 16;

/// Session with a task or its node.
pub struct Session {
    sender: mpsc::Sender<ClientFrame>,
    frames: Frames,
    /// Set if the function that opened the session has already waited for the start of the remote process.
    start: Option<Start>,
}

/// Opens a session.
///
/// # Errors
/// As [`Client::call`].
pub(crate) async fn open_session(client: &Client, interaction: Interaction) -> Result<Session> {
    let wharf_client::Session { sender, frames } = client.open_session(interaction, SEND_QUEUE).await?;
    Ok(Session { sender, frames, start: None })
}

/// Opens a session of a kind that servers of the previous release do not know, and waits for its start.
/// `command` is its name for users.
///
/// # Errors
/// If the request is invalid or refused, or a server does not support it.
pub(crate) async fn open_new_session(
    client: &Client,
    interaction: Interaction,
    command: &str,
) -> Result<Session> {
    check_interaction(&interaction).map_err(Failure::usage)?;
    let target = interaction.target.clone();
    let opening = async {
        let mut session = open_session(client, interaction).await?;
        session.start = Some(wait_for_start(&mut session.frames).await?);
        Ok::<_, Failure>(session)
    };
    opening.await.map_err(|failure| {
        // The request is valid, so a server that calls it invalid does not know its kind.
        if failure.exit_code != USAGE {
            return failure;
        }
        Failure::failed(format!(
            "the leader or the node of {target} is too old for wharf {command} ({}); an admin can upgrade it: {}",
            failure.message,
            advise_wharf(["upgrade"])
        ))
    })
}

/// Options for [`Session::run`].
#[derive(Default)]
pub struct SessionOptions {
    /// Terminal of the user, if `--tty` was given. `wharf attach` has no such option: it uses the terminal of
    /// the user if the task has a terminal.
    pub terminal: Option<Terminal>,
    /// Forward standard input.
    pub input: bool,
    /// Keys that detach from a terminal.
    pub detach_keys: DetachKeys,
    /// Signals to this process act on this process, instead of being forwarded to the remote one.
    pub handles_signals_locally: bool,
    /// The remote process is a command of `wharf exec`, which keeps running after this process exits.
    pub is_command: bool,
}

impl SessionOptions {
    /// Returns the options for a session that the user can detach from.
    ///
    /// # Errors
    /// If the detach keys are invalid.
    pub fn from_detach_args(args: &DetachArgs) -> Result<Self> {
        let detach_keys = DetachKeys::parse(&args.detach_keys);
        let detach_keys = detach_keys.map_err(|invalid| Failure::usage(format!("--{invalid}")))?;
        Ok(SessionOptions {
            detach_keys,
            handles_signals_locally: args.no_sig_proxy,
            ..SessionOptions::default()
        })
    }

    /// Decides whether signals to this process are forwarded to the remote process.
    fn choose_signal_mode(&self) -> SignalMode {
        // A terminal with input is in raw mode, and sends keys such as Ctrl+C as input. On a terminal without
        // input, Ctrl+C is a signal to this process. It should interrupt the command of `wharf exec`, but in
        // other sessions it should only end this process, and leave the task running.
        let needs_no_signals = self.terminal.is_some() && (self.input || !self.is_command);
        if self.handles_signals_locally || needs_no_signals {
            SignalMode::Local
        } else if self.is_command {
            SignalMode::ForwardedToCommand
        } else {
            SignalMode::Forwarded
        }
    }
}

impl Session {
    /// Returns both directions of the session, for protocols other than input and output.
    pub fn split(self) -> (mpsc::Sender<ClientFrame>, Frames) {
        (self.sender, self.frames)
    }

    /// Returns the name of the task, if the session was opened with a wait for its start.
    pub fn task_name(&self) -> Option<&str> {
        match &self.start {
            Some(Start::Begun(begun)) => Some(&begun.task),
            _ => None,
        }
    }

    /// Returns a sender for frames.
    pub fn sender(&self) -> mpsc::Sender<ClientFrame> {
        self.sender.clone()
    }

    /// Returns the next frame, or `None` at the end of the session.
    ///
    /// # Errors
    /// If the session ends with an error.
    pub async fn next_frame(&mut self) -> Result<Option<Frame>> {
        match receive(&mut self.frames).await? {
            Frame::Ended(ended) => check_exit(&ended).map(|()| None),
            frame => Ok(Some(frame)),
        }
    }

    /// Prints the output until the session ends.
    ///
    /// # Errors
    /// If the session ends with an error.
    pub async fn print_output(mut self) -> Result<()> {
        // This session sends no input, so nothing waits for the number of consumed bytes.
        check_exit(&print_frames(&mut self.frames, &watch::Sender::new(InputCredit::default())).await?)
    }

    /// Forwards input, output and signals until the remote process exits or the user detaches.
    ///
    /// # Errors
    /// If the remote process exits with another code than 0, or the connection is lost.
    pub async fn run(mut self, mut options: SessionOptions) -> Result<()> {
        let start = match self.start.take() {
            Some(start) => start,
            None => wait_for_start(&mut self.frames).await?,
        };
        let begun = match start {
            Start::Begun(begun) => begun,
            Start::Ended(ended) => return check_exit(&ended),
        };
        // `tty` and `input` are only set when the client attaches to a task. Then the node needs the size of
        // the terminal, which `wharf exec` has sent with its request.
        let is_attached = begun.tty || begun.input;
        if begun.tty && options.terminal.is_none() {
            options.terminal = Terminal::detect(options.input);
        }
        let has_terminal = options.terminal.is_some();
        if let Some(terminal) = &mut options.terminal {
            terminal.enter_raw_mode()?;
        }
        if has_terminal && is_attached {
            terminal::send_size(&self.sender).await;
        }
        let signal_mode = options.choose_signal_mode();
        // Whoever sees the first output expects Ctrl+C to reach the remote process.
        let caught = signals::catch(signal_mode)?;
        let sender = &self.sender;
        let detach_keys = has_terminal.then_some(options.detach_keys);
        let (credit_sender, credit) = watch::channel(InputCredit::default());
        // `Some` if the remote process has ended, and `None` if the user has detached.
        let ended = tokio::select! {
            ended = print_frames(&mut self.frames, &credit_sender) => ended.map(Some),
            detached = send_input(sender, options.input, detach_keys, credit) => detached.map(|Detached| None),
            // These two only return errors, so there is no success to handle.
            never = terminal::send_size_changes(sender, has_terminal) => match never? {},
            never = signals::forward(caught, sender, signal_mode) => match never? {},
        };
        // Restores the mode of the terminal before any message is printed.
        drop(options.terminal);
        if ended.as_ref().is_err_and(Failure::is_broken_pipe) {
            if options.is_command {
                self.send_broken_pipe().await;
            }
            // Code 0 would tell a script that the remote process has succeeded.
            return Err(Failure::exit(128 + SignalKind::pipe().as_raw_value()));
        }
        match ended? {
            Some(ended) => check_exit(&ended),
            None => {
                // The remote end closes the stream after it has processed the detach request.
                let Session { sender, mut frames, .. } = self;
                drop(sender);
                while let Ok(Some(_)) = frames.next().await {}
                eprintln!(
                    "detached from {}; to attach again: {}",
                    begun.task,
                    advise_wharf(["attach", &begun.task])
                );
                Ok(())
            }
        }
    }

    /// Sends SIGPIPE to the command after the reader of its output has exited, as the kernel does in a local
    /// pipeline.
    async fn send_broken_pipe(&mut self) {
        let signal = SignalKind::pipe().as_raw_value();
        if self.sender.send(client_frame::Frame::Signal(signal).into()).await.is_ok() {
            let end = async { while let Ok(Some(_)) = self.frames.next().await {} };
            // A command that ignores the signal keeps running.
            let _ = timeout(BROKEN_PIPE_TIMEOUT, end).await;
        }
    }
}

/// Result of waiting for the remote process: it runs, or the session has ended before that.
enum Start {
    Begun(Begun),
    Ended(Ended),
}

/// Waits until the remote process runs, and prints notes about the progress.
async fn wait_for_start(frames: &mut Frames) -> std::result::Result<Start, Status> {
    loop {
        match receive(frames).await? {
            Frame::Begun(begun) => return Ok(Start::Begun(begun)),
            Frame::Ended(ended) => return Ok(Start::Ended(ended)),
            Frame::Note(note) => eprintln!("wharf: {note}"),
            _ => {}
        }
    }
}

async fn receive(frames: &mut Frames) -> std::result::Result<Frame, Status> {
    let closed = || {
        Status::unknown(
            "the controller closed the connection; check the controllers with wharf get controllers",
        )
    };
    frames.next().await?.ok_or_else(closed)
}

/// Prints the final message of a session, and converts its exit code.
fn check_exit(ended: &Ended) -> Result<()> {
    if !ended.message.is_empty() {
        eprintln!("wharf: {}", ended.message);
    }
    if ended.code == 0 { Ok(()) } else { Err(Failure::exit(ended.code)) }
}

/// Result of a function that only returns with an error.
type Endless = Result<std::convert::Infallible>;

/// Prints output until the session ends. Publishes the credit for [`send_input`].
async fn print_frames(frames: &mut Frames, credit: &watch::Sender<InputCredit>) -> Result<Ended> {
    loop {
        let mut next = Some(receive(frames).await);
        // Output that has arrived already goes to the writing thread together.
        let mut batch = Vec::new();
        while let Some(Ok(Frame::Output(bytes))) = next {
            batch.push(bytes);
            next = if batch.len() < MAX_OUTPUT_BATCH { receive(frames).now_or_never() } else { None };
        }
        if !batch.is_empty() {
            write_output(std::io::stdout(), batch).await?;
        }
        match next.transpose()? {
            Some(Frame::ErrorOutput(bytes)) => write_output(std::io::stderr(), vec![bytes]).await?,
            Some(Frame::Note(note)) => eprintln!("wharf: {note}"),
            Some(Frame::Ended(ended)) => return Ok(ended),
            Some(Frame::Taken(total)) => credit.send_modify(|credit| credit.taken = total),
            Some(Frame::InputWindow(size)) => credit.send_modify(|credit| credit.window = size),
            // No frame, or one of another kind of session.
            _ => {}
        }
    }
}

/// Marks that the user has typed the detach keys.
struct Detached;

/// Sends standard input and its end. Only returns when the user detaches.
async fn send_input(
    sender: &mpsc::Sender<ClientFrame>,
    input: bool,
    mut detach_keys: Option<DetachKeys>,
    mut credit: watch::Receiver<InputCredit>,
) -> Result<Detached> {
    if input {
        let mut sent = 0;
        let mut chunks = read_stdin();
        while let Some(mut bytes) = chunks.recv().await {
            let mut is_detached = false;
            if let Some(keys) = &mut detach_keys {
                let typed = keys.filter(&bytes);
                bytes = typed.input.into();
                is_detached = typed.is_detached;
            }
            // Flow control: send at most a window more than the remote process has consumed.
            // Otherwise, signals would wait behind queued input.
            sent += bytes.len() as u64;
            // This only fails without a sender, which exists as long as this function runs.
            let _ = credit.wait_for(|credit| credit.allows(sent)).await;
            if sender.send(client_frame::Frame::Input(bytes).into()).await.is_err() {
                // The session has ended, which `print_frames` reports.
                break;
            }
            if is_detached {
                // `Leave` requests to detach. This only fails if the session has ended, which `print_frames`
                // reports.
                let _ = sender.send(client_frame::Frame::Leave(Leave {}).into()).await;
                return Ok(Detached);
            }
        }
        // This only fails if the session has ended, which `print_frames` reports.
        let _ = sender.send(client_frame::Frame::EndOfInput(EndOfInput {}).into()).await;
    }
    pending().await
}

/// Completes environment variables: variables without `=VALUE` get the value from this process, or are
/// omitted if it has none.
pub fn resolve_env(variables: Vec<String>) -> Vec<String> {
    let with_value = |variable: String| {
        if variable.contains('=') {
            return Some(variable);
        }
        std::env::var(&variable).ok().map(|value| format!("{variable}={value}"))
    };
    variables.into_iter().filter_map(with_value).collect()
}
