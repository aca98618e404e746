//! Starts interactive commands in running containers, as for `docker exec`. Each command has a supervisor,
//! the process `wharf-shim interact`. The command's pipes lead directly to the agent, and the agent controls
//! the command through messages to the supervisor (see [`crate::control`]).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::path::Path;
use std::process::Stdio as ProcessStdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

use super::exec::{ExecFiles, TerminalOptions, to_exit_code};
use super::terminal::Terminal;
use super::{ContainerManager, io_error, owned_commands};
use crate::api::{CommandError, ExecSpec, RuntimeError};
use crate::control::{AgentMessage, Report};
use crate::interactive::{Input, Output, Process, Stdio, Streams, WindowSize};
use crate::layout::EXIT;
use wharf_files::descriptors;

/// Longest wait for a command to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a command and returns its streams.
pub(crate) async fn exec_interactive(
    inner: &ContainerManager,
    id: &str,
    command: &ExecSpec,
    stdio: Stdio,
) -> Result<Streams, RuntimeError> {
    let dir = inner.dir(id)?;
    let (agent_pipes, command_pipes) = AgentPipes::create(stdio)
        .map_err(|e| io_error("cannot create the streams of a command in", &dir, e))?;
    let (supervisor, terminal) = start_command(inner, id, &dir, command, stdio, command_pipes).await?;
    let terminal = terminal.map(Terminal::new).transpose();
    let terminal = terminal.map_err(|e| io_error("cannot use the terminal of a command in", &dir, e))?;
    let process = Arc::new(SupervisedCommand { supervisor, terminal: terminal.clone() });
    let Some(terminal) = terminal else {
        return Ok(Streams {
            input: agent_pipes.input,
            output: agent_pipes.output,
            error: agent_pipes.error,
            // Child processes can keep the output open after the command has exited.
            has_complete_output: false,
            process,
        });
    };
    let has_input = matches!(stdio, Stdio::Terminal { input: true, .. });
    let input = has_input.then(|| Box::new(terminal.clone()) as Input);
    Ok(Streams { input, output: Some(Box::new(terminal)), error: None, has_complete_output: false, process })
}

/// Starts a command that continues without the agent.
pub(crate) async fn exec_detached(
    inner: &ContainerManager,
    id: &str,
    command: &ExecSpec,
    tty: bool,
) -> Result<(), RuntimeError> {
    let dir = inner.dir(id)?;
    let stdio =
        if tty { Stdio::Terminal { input: false, size: None } } else { Stdio::Pipes { input: false } };
    // The terminal is not needed: the supervisor reads and discards the output of a detached command.
    let (supervisor, _terminal) =
        start_command(inner, id, &dir, command, stdio, CommandPipes::default()).await?;
    supervisor.send(AgentMessage::Detach).map_err(|e| io_error("cannot detach from a command in", &dir, e))
}

/// The agent's ends of a command's pipes.
#[derive(Default)]
struct AgentPipes {
    input: Option<Input>,
    output: Option<Output>,
    error: Option<Output>,
}

/// The command's ends of the same pipes.
#[derive(Default)]
struct CommandPipes {
    input: Option<OwnedFd>,
    output: Option<OwnedFd>,
    error: Option<OwnedFd>,
}

impl AgentPipes {
    fn create(stdio: Stdio) -> io::Result<(Self, CommandPipes)> {
        // A terminal replaces all pipes.
        let Stdio::Pipes { input } = stdio else { return Ok(Default::default()) };
        let mut agent_pipes = AgentPipes::default();
        let mut command_pipes = CommandPipes::default();
        if input {
            let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
            agent_pipes.input = Some(Box::new(pipe::Sender::from_owned_fd(writer)?));
            command_pipes.input = Some(reader);
        }
        for (agent_end, command_end) in [
            (&mut agent_pipes.output, &mut command_pipes.output),
            (&mut agent_pipes.error, &mut command_pipes.error),
        ] {
            let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
            *agent_end = Some(Box::new(pipe::Receiver::from_owned_fd(reader)?));
            *command_end = Some(writer);
        }
        Ok((agent_pipes, command_pipes))
    }
}

/// The running `wharf-shim interact`, which supervises the command.
struct CommandSupervisor {
    socket: UnixStream,
    child: Mutex<Child>,
    /// Process id of the command, once it runs.
    command_pid: Option<i32>,
}

impl CommandSupervisor {
    fn send(&self, message: AgentMessage) -> io::Result<()> {
        match self.socket.try_write(&[message.to_byte()]) {
            // The command has exited, and its supervisor with it.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other.map(drop),
        }
    }
}

/// Starts a command and waits until it runs. Returns the process that supervises it, and the host side of its
/// terminal if it has one.
async fn start_command(
    inner: &ContainerManager,
    id: &str,
    dir: &Path,
    command: &ExecSpec,
    stdio: Stdio,
    command_pipes: CommandPipes,
) -> Result<(CommandSupervisor, Option<OwnedFd>), RuntimeError> {
    if dir.join(EXIT).exists() {
        return Err(RuntimeError::NotRunning(id.to_owned()));
    }
    let terminal = match stdio {
        Stdio::Pipes { .. } => None,
        Stdio::Terminal { size, .. } => Some(TerminalOptions { size }),
    };
    let files = ExecFiles::write(dir, command, terminal, &inner.config.host)?;
    let create_sockets = || -> io::Result<(UnixStream, StdStream)> {
        let (agent_end, supervisor_end) = StdStream::pair()?;
        agent_end.set_nonblocking(true)?;
        Ok((UnixStream::from_std(agent_end)?, supervisor_end))
    };
    let (socket, supervisor_end) =
        create_sockets().map_err(|e| io_error("cannot create a socket for", dir, e))?;
    let child = spawn_supervisor(inner, dir, &files, command_pipes, &supervisor_end)?;
    drop(supervisor_end);
    let supervisor = CommandSupervisor { socket, child: Mutex::new(child), command_pid: None };
    let status_error = |e| io_error("cannot receive the status of a command in", dir, e);
    let received = tokio::time::timeout(START_TIMEOUT, receive_report(&supervisor.socket)).await;
    let received = received.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let (message, mut descriptors) = received.map_err(status_error)?;
    match serde_json::from_slice(&message) {
        Ok(Report::Started) => {
            let command_pid = files.command_pid();
            if let (Some(owner), Some(pid)) = (&command.owner, command_pid) {
                owned_commands::record_owner(dir, pid, owner)?;
            }
            Ok((CommandSupervisor { command_pid, ..supervisor }, descriptors.pop()))
        }
        Ok(Report::Failed(reason)) => {
            Err(CommandError::find(&reason).map_or(RuntimeError::Runtime(reason), RuntimeError::Command))
        }
        // The supervisor has exited without a report, so the message is empty.
        Err(_) => Err(RuntimeError::Runtime("the command was killed before it started".to_owned())),
    }
}

/// Receives the supervisor's report that the command was started or not, and the terminal if there is one.
async fn receive_report(socket: &UnixStream) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    loop {
        socket.readable().await?;
        match socket.try_io(tokio::io::Interest::READABLE, || descriptors::receive(socket.as_raw_fd())) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
    }
}

/// Starts `wharf-shim interact`. It inherits the command's pipes as its standard streams, and `socket`.
fn spawn_supervisor(
    inner: &ContainerManager,
    dir: &Path,
    files: &ExecFiles,
    command_pipes: CommandPipes,
    socket: &StdStream,
) -> Result<Child, RuntimeError> {
    let program = &inner.config.shim;
    let socket = socket.as_raw_fd();
    let stdio = |fd: Option<OwnedFd>| fd.map_or_else(ProcessStdio::null, ProcessStdio::from);
    let mut command = Command::from(inner.shim.create_command());
    command
        .arg("interact")
        .arg(dir)
        .arg(&files.process)
        .arg(&files.pid)
        .arg(socket.to_string())
        .stdin(stdio(command_pipes.input))
        .stdout(stdio(command_pipes.output))
        .stderr(stdio(command_pipes.error));
    // The program inherits the socket, because the closure clears the close-on-exec flag.
    // SAFETY: the closure makes only one system call between fork and exec, on a descriptor that the parent
    // keeps open until then.
    unsafe {
        command.pre_exec(move || match libc::fcntl(socket, libc::F_SETFD, 0) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
    command.spawn().map_err(|e| io_error("cannot run", program, e))
}

/// Interactive command, as its client controls it.
struct SupervisedCommand {
    supervisor: CommandSupervisor,
    terminal: Option<Terminal>,
}

#[async_trait]
impl Process for SupervisedCommand {
    fn command_pid(&self) -> Option<i32> {
        self.supervisor.command_pid
    }

    async fn resize(&self, size: WindowSize) -> io::Result<()> {
        self.terminal.as_ref().map_or(Ok(()), |terminal| terminal.resize(size))
    }

    async fn signal(&self, signal: i32) -> Result<(), RuntimeError> {
        let sent = self.supervisor.send(AgentMessage::Signal(signal));
        sent.map_err(|source| RuntimeError::Io { action: format!("cannot send signal {signal}"), source })
    }

    async fn detach(&self) -> Result<(), RuntimeError> {
        let result = self.supervisor.send(AgentMessage::Detach);
        result
            .map_err(|source| RuntimeError::Io { action: "cannot detach from a command".to_owned(), source })
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let ended = self.supervisor.child.lock().await.wait().await;
        let action = "cannot wait for a command".to_owned();
        ended.map(to_exit_code).map_err(|source| RuntimeError::Io { action, source })
    }
}
