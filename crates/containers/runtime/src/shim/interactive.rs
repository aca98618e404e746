//! Interactive commands in running containers. For each command, the agent starts a process that sends the
//! command's terminal to the agent, forwards signals to the command, and exits with the command's exit code.
//!
//! If the client or the agent disconnects, the command continues, as with Docker: its input is closed, its
//! terminal stays open, and this process reads and discards its output. The command is not killed: the
//! container's first process would inherit the command's children, and might mistake a killed one for a
//! crash of its own child.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use libcontainer::oci_spec::runtime::Process;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::setsid;

use super::{console, exec};
use crate::control::{AgentMessage, Report};
use crate::layout::read_json;
use wharf_files::descriptors;

/// Exit code if the command was not started. The agent learns the reason from `Report::Failed`, not from this
/// code.
const NOT_STARTED: i32 = 126;

/// Runs the process described by a file, in the format of the OCI spec, in the running container of this
/// bundle. The new process uses the stdio of the calling process, or a terminal that is sent over the socket.
/// Returns the exit code of the new process.
///
/// # Errors
/// If the agent cannot be informed.
pub fn interact(bundle: &Path, process: &Path, pid_file: &Path, socket: RawFd) -> anyhow::Result<i32> {
    // SAFETY: the agent created the socket for this process, and nothing else here owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    fcntl(&socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).context("the socket is not open")?;
    // A signal to the agent's session must not kill the command.
    setsid().context("cannot create a session")?;
    // These signals are blocked, and read from a signalfd later. SIGCHLD wakes the supervisor. The others are
    // discarded, so that they cannot end this process before the command.
    let signals = SigSet::from_iter([
        Signal::SIGCHLD,
        Signal::SIGTERM,
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ]);
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&signals), None)?;
    // If the client disconnects, the output pipes lose their reader, and SIGPIPE would kill the command at
    // its next write. So this process becomes a second reader, before the command starts.
    let pipes = vec![open_reading_end(1)?, open_reading_end(2)?];
    let (pid, terminal) = match start_command(bundle, process, pid_file) {
        Ok(started) => started,
        Err(error) => {
            send_report(&socket, &Report::Failed(format!("{error:#}")), /* terminal */ None)?;
            return Ok(NOT_STARTED);
        }
    };
    // An error means that the agent has exited. The supervisor then finds the socket closed, and detaches.
    let _ = send_report(&socket, &Report::Started, terminal.as_ref());
    let outputs = match terminal {
        Some(terminal) => {
            fcntl(&terminal, FcntlArg::F_SETFL(OFlag::O_RDWR | OFlag::O_NONBLOCK))?;
            vec![File::from(terminal)]
        }
        None => pipes,
    };
    // Clients must see the end of the output when the command closes it, so this process must not keep the
    // writing ends open.
    redirect_stdio_to_null()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    CommandSupervisor { pid, socket, signals, outputs, is_detached: false }.run()
}

fn redirect_stdio_to_null() -> anyhow::Result<()> {
    let null: OwnedFd = File::options().read(true).write(true).open("/dev/null")?.into();
    for target in 0..3 {
        super::process::install_stdio(&null, target)?;
    }
    Ok(())
}

/// Opens another reading end of the pipe behind an output of this process. While it is open, writers to the
/// pipe are not killed by SIGPIPE.
fn open_reading_end(output: RawFd) -> anyhow::Result<File> {
    let path = format!("/proc/self/fd/{output}");
    let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path);
    opened.with_context(|| format!("cannot open {path}"))
}

fn send_report(socket: &OwnedFd, report: &Report, terminal: Option<&OwnedFd>) -> io::Result<()> {
    let mut message = serde_json::to_vec(report)?;
    message.truncate(descriptors::MAX_MESSAGE);
    let terminal: Vec<&OwnedFd> = terminal.into_iter().collect();
    descriptors::send(socket.as_raw_fd(), &message, &terminal)
}

/// Starts the command. Returns its pid, and the host side of its terminal if it has one.
fn start_command(bundle: &Path, process: &Path, pid_file: &Path) -> anyhow::Result<(i32, Option<OwnedFd>)> {
    let described: Process = read_json(process)?.context("the description of the process is missing")?;
    if described.terminal() != Some(true) {
        return Ok((exec::start(bundle, process, pid_file, /* console */ None)?, None));
    }
    // The socket for the terminal is in the bundle, and is named after the pid file: `<name>.sock`.
    std::env::set_current_dir(bundle).with_context(|| format!("cannot enter {}", bundle.display()))?;
    let socket_path = pid_file.with_extension("sock");
    let socket_name = PathBuf::from(socket_path.file_name().context("the pid file has no name")?);
    let listener = console::listen(&socket_name).context("cannot listen for the terminal")?;
    let started = exec::start(bundle, process, pid_file, Some(&bundle.join(&socket_name)));
    let received = started.and_then(|pid| {
        let terminal = console::receive(&listener, &socket_name).context("cannot receive the terminal")?;
        Ok((pid, Some(terminal)))
    });
    // `console::receive` removes the socket, so it is left only after an error.
    let _ = fs::remove_file(&socket_name);
    received
}

/// Waits for a started command, and meanwhile handles the agent's messages.
struct CommandSupervisor {
    pid: i32,
    /// Connection to the agent.
    socket: OwnedFd,
    signals: SignalFd,
    /// Output of the command. It is read and discarded once the client has detached, so that the command does
    /// not block.
    outputs: Vec<File>,
    /// The agent or its client has disconnected.
    is_detached: bool,
}

impl CommandSupervisor {
    fn run(mut self) -> anyhow::Result<i32> {
        loop {
            // Checks before the first wait too, because the command may have exited already.
            if let Some(code) = self.reap()? {
                return Ok(code);
            }
            self.wait()?;
            // The signals only wake this loop. Signals for the command arrive as messages of the agent.
            while let Ok(Some(_)) = self.signals.read_signal() {}
            if self.is_detached {
                self.outputs.retain_mut(discard);
            } else {
                self.handle_messages()?;
            }
        }
    }

    /// Waits for a signal, and for a message of the agent or, once detached, for output.
    fn wait(&self) -> io::Result<()> {
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let mut fds = vec![readable(self.signals.as_fd())];
        if self.is_detached {
            fds.extend(self.outputs.iter().map(|output| readable(output.as_fd())));
        } else {
            fds.push(readable(self.socket.as_fd()));
        }
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Handles the messages of the agent.
    fn handle_messages(&mut self) -> io::Result<()> {
        let ready = PollFd::new(self.socket.as_fd(), PollFlags::POLLIN);
        if poll(&mut [ready], PollTimeout::ZERO)? == 0 {
            return Ok(());
        }
        let messages = match descriptors::receive(self.socket.as_raw_fd()) {
            Ok((messages, _)) => messages,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(_) => Vec::new(),
        };
        // No messages mean that the agent has closed the socket.
        self.is_detached = messages.is_empty();
        for message in messages.into_iter().filter_map(AgentMessage::from_byte) {
            match message {
                AgentMessage::Detach => self.is_detached = true,
                AgentMessage::Signal(signal) => self.signal(signal),
            }
        }
        Ok(())
    }

    /// Sends a signal to the command. SIGINT and SIGQUIT go to its whole process group, as from a terminal: a
    /// shell that waits for another program relies on that program to exit.
    fn signal(&self, signal: i32) {
        let target = if matches!(signal, libc::SIGINT | libc::SIGQUIT) { -self.pid } else { self.pid };
        // SAFETY: kill takes plain numbers. The pid cannot have been reused, because it belongs to a child
        // that was not reaped. The child leads a session, and so a process group.
        unsafe { libc::kill(target, signal) };
    }

    /// Reaps all exited children: the command and processes that the runtime left behind. Returns the
    /// command's exit code, or `None` if it still runs.
    fn reap(&self) -> io::Result<Option<i32>> {
        loop {
            let mut status = 0;
            // This uses libc, because nix's `waitpid` returns an error for a child that a real-time signal
            // killed.
            // SAFETY: `status` is valid for writes.
            let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
            if pid == self.pid && libc::WIFEXITED(status) {
                return Ok(Some(libc::WEXITSTATUS(status)));
            }
            if pid == self.pid && libc::WIFSIGNALED(status) {
                return Ok(Some(128 + libc::WTERMSIG(status)));
            }
            if pid == 0 {
                return Ok(None);
            }
            if pid < 0 {
                match io::Error::last_os_error() {
                    error if error.kind() == io::ErrorKind::Interrupted => {}
                    error => return Err(error),
                }
            }
        }
    }
}

/// Reads and discards available output. Returns `false` at the end of the output.
fn discard(output: &mut File) -> bool {
    let mut buffer = [0; 16 << 10];
    match output.read(&mut buffer) {
        Ok(count) => count > 0,
        // A terminal without an open other side returns an error.
        Err(error) => matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted),
    }
}
