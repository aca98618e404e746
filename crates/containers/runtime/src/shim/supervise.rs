//! Main loop of the shim while its container runs: copies the container's output to the log and to attached
//! clients, and their input to the container, handles requests and reaps orphans, until the container's first
//! process has exited.
//!
//! If the container was started for a client that is about to attach, as with `docker run`, its output is not
//! read until that *first client* has attached, so that the client misses nothing.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use super::attach::{AttachMode, Attachment, CHUNK_SIZE, ContainerInput, Disconnect, OutputPhase};
use super::lease::Fence;
use super::log::{LineSplitter, Log};
use super::serve::{Clients, Response};
use crate::layout::{ExitRecord, Reply, Request, ShimConfig, StartedRecord};
use crate::logs::Stream;

/// Longest time for which output waits for a client that has not attached yet.
const FIRST_CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time for which attached clients may read the remaining output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);

/// Shim's ends of a container's standard streams. With a terminal, input and output use copies of the same
/// descriptor, and there is no separate stderr.
pub(crate) struct Stdio {
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: Option<OwnedFd>,
}

/// Exit status of a container's first process.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ExitStatus {
    Code(i32),
    Signal(i32),
}

/// State of the shim's main loop.
pub(crate) struct Supervisor {
    signals: SignalFd,
    /// Connections on which requests arrive.
    clients: Clients,
    /// Clients that receive the container's output.
    attached: Vec<Attachment>,
    sources: Vec<OutputSource>,
    input: ContainerInput,
    is_terminal: bool,
    log: Log,
    started: StartedRecord,
    /// Time until which the output waits for the first client. `None` if it does not wait, or no longer.
    first_client_deadline: Option<Instant>,
    /// Process that kills the container when its lease expires, if it has a lease.
    fence: Option<Fence>,
}

/// Output stream of the container, and its last line if that is incomplete.
struct OutputSource {
    stream: Stream,
    file: File,
    lines: LineSplitter,
}

impl Supervisor {
    pub(crate) fn new(
        config: &ShimConfig,
        listener: UnixListener,
        signals: &SigSet,
        log: Log,
        stdio: Stdio,
        started: StartedRecord,
    ) -> io::Result<Self> {
        let mut sources = Vec::with_capacity(2);
        for (stream, fd) in [(Stream::Stdout, Some(stdio.stdout)), (Stream::Stderr, stdio.stderr)] {
            if let Some(fd) = fd {
                fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
                sources.push(OutputSource { stream, file: File::from(fd), lines: LineSplitter::default() });
            }
        }
        let pid = Pid::from_raw(started.pid);
        Ok(Self {
            signals: SignalFd::with_flags(signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?,
            clients: Clients::new(listener),
            attached: Vec::new(),
            sources,
            input: ContainerInput::new(stdio.stdin)?,
            is_terminal: config.tty,
            log,
            started,
            first_client_deadline: config.awaits_client.then(|| Instant::now() + FIRST_CLIENT_TIMEOUT),
            // This comes last, so that no error leaves the fence running.
            fence: config.lease.clone().map(|lease| Fence::start(lease, pid)).transpose()?,
        })
    }

    /// Returns when the container's first process has ended and its output is in the log.
    pub(crate) fn run(&mut self) -> io::Result<ExitStatus> {
        loop {
            if self.first_client_deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                self.first_client_deadline = None;
            }
            // While the output waits for the first client, requests still see a running container, and may
            // signal its pid. So the first process is not reaped during that time, which keeps its pid from
            // being reused. Afterwards, every iteration reaps, even without SIGCHLD: the process may have
            // exited earlier.
            if self.first_client_deadline.is_none()
                && let Some(exit_status) = self.reap_children()?
            {
                if let Some(fence) = self.fence.take() {
                    fence.stop();
                }
                self.copy_remaining_output();
                return Ok(exit_status);
            }
            if let Some(fence) = &self.fence {
                fence.check_alive();
            }
            self.wait_for_events()?;
            self.discard_signals();
            self.log.flush();
            self.copy_output();
            self.handle_requests();
            self.copy_input();
            self.remove_disconnected();
        }
    }

    /// Sends the exit status to waiting clients and as the reply to further requests.
    pub(crate) fn report_exit(&mut self, exit: ExitRecord) {
        let reply = Reply::Exited(exit);
        self.clients.reply_to_waiting(&reply);
        self.clients.accept();
        // No client can attach any more.
        let _ = self.clients.handle_requests(|request| {
            Response::Send(match request {
                Request::State | Request::Wait | Request::Attach { .. } => reply.clone(),
                Request::Signal { .. } | Request::Resize { .. } => Reply::Done,
            })
        });
    }

    /// Writes the remaining output to attached clients, up to a time limit.
    pub(crate) fn flush_clients(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        loop {
            for client in &mut self.attached {
                client.flush();
            }
            // Keeps only the clients that still have output to read and are still connected.
            self.attached.retain_mut(|client| !client.is_flushed() && client.check_disconnect().is_none());
            let remaining = deadline.saturating_duration_since(Instant::now());
            if self.attached.is_empty() || remaining.is_zero() {
                return Ok(());
            }
            // The clients' input is not needed any more.
            let wants_input = false;
            wait(self.attached.iter().flat_map(|client| client.poll_fds(wants_input)), Some(remaining))?;
        }
    }

    /// Waits until a descriptor that the loop can serve is ready, or until the output stops waiting for the
    /// first client or for the log.
    fn wait_for_events(&self) -> io::Result<()> {
        let read = PollFlags::POLLIN;
        let sources = self.sources.iter().filter(|source| !self.is_blocked(source.stream));
        let wants_input = self.input.can_accept_chunk();
        let fds = std::iter::once((self.signals.as_fd(), read))
            .chain(sources.map(|source| (source.file.as_fd(), read)))
            .chain(self.clients.poll_fds().map(|fd| (fd, read)))
            .chain(self.attached.iter().flat_map(move |client| client.poll_fds(wants_input)))
            .chain(self.input.poll_fd())
            .chain(self.log.poll_fd().map(|fd| (fd, PollFlags::POLLOUT)));
        let deadline = self.first_client_deadline.into_iter().chain(self.log.blocked_until()).min();
        wait(fds, deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())))
    }

    /// Returns `true` if this stream must not be read now: the first client has not attached yet, or the log
    /// or the client that owns the container cannot take more output.
    fn is_blocked(&self, stream: Stream) -> bool {
        self.first_client_deadline.is_some()
            || self.log.blocked_until().is_some()
            || self.attached.iter().any(|client| client.blocks(stream))
    }

    /// Copies available output of each stream that may be read now, and drops the streams that have ended.
    fn copy_output(&mut self) {
        for client in &mut self.attached {
            client.flush();
        }
        let mut sources = std::mem::take(&mut self.sources);
        sources.retain_mut(|source| {
            if self.is_blocked(source.stream) {
                return true;
            }
            let result = source.copy_once(&mut self.log, &mut self.attached, OutputPhase::Running);
            result != CopyResult::End
        });
        self.sources = sources;
    }

    fn handle_requests(&mut self) {
        self.clients.accept();
        let started = &self.started;
        let terminal = if self.is_terminal { self.sources.first() } else { None };
        let attached = self.clients.handle_requests(|request| handle_request(request, started, terminal));
        // The wait for the first client ends, unless the new client has announced that another client
        // attaches next.
        if attached.iter().any(|client| !client.expects_another_client()) {
            self.first_client_deadline = None;
        }
        self.attached.extend(attached);
    }

    /// Copies available input of the attached clients to the container.
    fn copy_input(&mut self) {
        self.input.flush();
        for client in &mut self.attached {
            if !self.input.can_accept_chunk() {
                break;
            }
            let Some(chunk) = client.read_input() else { continue };
            let is_end_of_input = chunk.is_empty();
            if !is_end_of_input {
                self.input.write(chunk);
            } else if !self.is_terminal && client.closes_container_input() {
                // A terminal's input is never closed here, so the next client can use it. Users end the input
                // of a terminal with Ctrl-D.
                self.input.close();
            }
        }
    }

    /// Removes disconnected clients. If the client that owns the container's input disconnected without
    /// detaching, the input is closed, unless it is a terminal.
    fn remove_disconnected(&mut self) {
        let mut is_owner_lost = false;
        self.attached.retain_mut(|client| {
            let disconnect = client.check_disconnect();
            is_owner_lost |= disconnect == Some(Disconnect::Lost);
            disconnect.is_none()
        });
        if is_owner_lost && !self.is_terminal {
            self.input.close();
        }
    }

    /// Discards received signals. They only interrupt the wait: children are reaped in any case, and other
    /// signals are ignored.
    fn discard_signals(&self) {
        while let Ok(Some(_)) = self.signals.read_signal() {}
    }

    /// Reaps all exited children: the container's first process, and orphans that the shim inherited. Returns
    /// the status of the first process, or `None` if it still runs.
    fn reap_children(&self) -> io::Result<Option<ExitStatus>> {
        let mut exit_status = None;
        loop {
            let mut status = 0;
            // This uses libc, because nix's `waitpid` returns an error for a child that a real-time signal
            // killed.
            // SAFETY: `status` is valid for writes.
            let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
            if pid == self.started.pid && libc::WIFEXITED(status) {
                exit_status = Some(ExitStatus::Code(libc::WEXITSTATUS(status)));
            } else if pid == self.started.pid && libc::WIFSIGNALED(status) {
                exit_status = Some(ExitStatus::Signal(libc::WTERMSIG(status)));
            } else if pid == 0 {
                return Ok(exit_status);
            } else if pid < 0 {
                match io::Error::last_os_error() {
                    error if error.kind() == io::ErrorKind::Interrupted => {}
                    // No children are left.
                    _ if exit_status.is_some() => return Ok(exit_status),
                    error => return Err(error),
                }
            }
        }
    }

    /// Reads the remaining output without waiting for the end of the streams, because a process outside the
    /// container may hold a pipe open. In a pid namespace of its own, the container's other processes were
    /// killed with the first one, so no more output follows. In a shared one, their later output is lost.
    fn copy_remaining_output(&mut self) {
        for source in &mut self.sources {
            while source.copy_once(&mut self.log, &mut self.attached, OutputPhase::Exited)
                == CopyResult::Copied
            {}
            let stream = source.stream;
            let log = &mut self.log;
            source.lines.finish(|line| log.write_line(stream, line));
        }
        self.log.finish();
        self.sources.clear();
    }
}

/// Waits until a descriptor is ready or the time is over.
fn wait<'a>(
    fds: impl Iterator<Item = (std::os::fd::BorrowedFd<'a>, PollFlags)>,
    timeout: Option<Duration>,
) -> io::Result<()> {
    let mut fds: Vec<PollFd<'_>> = fds.map(|(fd, flags)| PollFd::new(fd, flags)).collect();
    let timeout = match timeout {
        None => PollTimeout::NONE,
        // Rounded up, so that the deadline has passed when the wait ends.
        Some(timeout) => PollTimeout::try_from(timeout.saturating_add(Duration::from_millis(1)))
            .unwrap_or(PollTimeout::MAX),
    };
    match poll(&mut fds, timeout) {
        Ok(_) | Err(nix::Error::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Handles a request while the container runs. `terminal` is the container's output if that is a terminal.
fn handle_request(request: Request, started: &StartedRecord, terminal: Option<&OutputSource>) -> Response {
    let to_reply = |result: nix::Result<()>, what: &str| match result {
        // ESRCH means that the process has just exited, which is not an error for the client.
        Ok(()) | Err(nix::Error::ESRCH) => Reply::Done,
        Err(error) => Reply::Error { error: format!("{what}: {error}") },
    };
    match request {
        Request::State => Response::Send(Reply::Running(started.clone())),
        Request::Wait => Response::Later,
        Request::Attach { owner, shares_input, more_follow } => {
            let mode = AttachMode { owner, shares_input, more_follow };
            Response::Attach(Reply::Running(started.clone()), mode)
        }
        Request::Resize { rows, columns } => {
            let resized = terminal.map_or(Ok(()), |terminal| resize(terminal, rows, columns));
            Response::Send(to_reply(resized, "cannot resize the terminal"))
        }
        Request::Signal { signal } => {
            // The pid cannot have been reused, because it belongs to a child that was not reaped.
            let sent = match Signal::try_from(signal) {
                Ok(signal) => kill(Pid::from_raw(started.pid), signal),
                Err(_) => kill_with_real_time_signal(started.pid, signal),
            };
            Response::Send(to_reply(sent, &format!("cannot send signal {signal}")))
        }
    }
}

fn resize(terminal: &OutputSource, rows: u16, columns: u16) -> nix::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the descriptor is open as long as its source, and the size is only read.
    let result = unsafe { libc::ioctl(terminal.file.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    nix::Error::result(result).map(drop)
}

/// Sends a real-time signal, which nix does not support.
fn kill_with_real_time_signal(pid: i32, signal: i32) -> nix::Result<()> {
    // SAFETY: kill takes plain numbers.
    nix::Error::result(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// Result of [`OutputSource::copy_once`].
#[derive(PartialEq, Eq)]
enum CopyResult {
    /// Some output was copied, and more may be available.
    Copied,
    /// No output is available now.
    Nothing,
    /// The stream has ended.
    End,
}

impl OutputSource {
    /// Copies available output to the log and to attached clients, at most one buffer full.
    fn copy_once(&mut self, log: &mut Log, attached: &mut [Attachment], phase: OutputPhase) -> CopyResult {
        let mut buffer = [0; CHUNK_SIZE];
        let stream = self.stream;
        match self.file.read(&mut buffer) {
            Ok(count) if count > 0 => {
                self.lines.push(&buffer[..count], |line| log.write_line(stream, line));
                for client in attached {
                    client.write_output(stream, &buffer[..count], phase);
                }
                CopyResult::Copied
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                CopyResult::Nothing
            }
            // A terminal without an open other side returns an error instead of an end.
            Ok(_) | Err(_) => {
                self.lines.finish(|line| log.write_line(stream, line));
                CopyResult::End
            }
        }
    }
}
