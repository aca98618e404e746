//! Connects the agent to the input and output of a container's first process. The container's shim holds
//! these streams.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use async_trait::async_trait;
use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::OnceCell;

use super::{Shims, io_error, shim_socket};
use crate::api::{AttachOptions, ContainerRuntime, Exit, RuntimeError};
use crate::interactive::{Input, Process, Streams, WindowSize};
use crate::layout::{Reply, Request};
use wharf_files::descriptors;

/// Message to the shim that the client is about to detach, so that the container's input stays open. The shim
/// accepts any byte.
const DETACH_MESSAGE: &[u8] = b"l";

/// Attaches to a container: creates pipes for its input and output, and sends one end of each pipe to the
/// shim.
pub(crate) async fn attach(shims: &Shims, id: &str, options: AttachOptions) -> Result<Streams, RuntimeError> {
    if shims.recorded_exit(id)?.is_some() {
        return Err(RuntimeError::NotRunning(id.to_owned()));
    }
    let dir = shims.inner.dir(id)?;
    let attach_error = |e| io_error("cannot attach to the container in", &dir, e);
    let pipes = Pipes::create(options.input).map_err(attach_error)?;
    // The exit status is requested on a separate connection before the client is attached. Otherwise, the
    // container could be deleted before its exit code is read.
    let exit_reply = shim_socket::request_exit(&dir).await.map_err(attach_error)?;
    let socket = shim_socket::connect(&dir).await.map_err(attach_error)?;
    // Each is `None` if the shim has exited.
    let (Some(exit_reply), Some(socket)) = (exit_reply, socket) else {
        return Err(RuntimeError::NotRunning(id.to_owned()));
    };
    // With `owner`, the container's output waits until this client has read it. `shares_input` keeps the
    // input open for other clients when the input of this owner ends. `more_follow` announces another client.
    let AttachOptions { owner, shares_input, more_follow, .. } = options;
    let request = Request::Attach { owner, shares_input, more_follow };
    let line = shim_socket::encode(&request).map_err(attach_error)?;
    send(&socket, &line, &pipes.shim_ends).await.map_err(attach_error)?;
    drop(pipes.shim_ends);
    let Ok(reply) = tokio::time::timeout(shim_socket::REPLY_TIMEOUT, shim_socket::read_reply(&socket)).await
    else {
        return Err(shims.create_hung_error(dir).await);
    };
    match reply.map_err(attach_error)? {
        Some(Reply::Running(_)) => {}
        // The container has exited meanwhile.
        Some(Reply::Exited(_)) | None => return Err(RuntimeError::NotRunning(id.to_owned())),
        Some(Reply::Error { error }) => return Err(RuntimeError::Runtime(error)),
        Some(Reply::Done) => return Err(RuntimeError::Runtime("the shim sent an unexpected reply".into())),
    }
    let process = Arc::new(AttachedContainer {
        shims: shims.clone(),
        id: id.to_owned(),
        socket,
        exit_reply,
        exit_code: OnceCell::new(),
    });
    let [output, error] = pipes.outputs.map(|pipe| Box::new(pipe) as crate::interactive::Output);
    Ok(Streams {
        input: pipes.input,
        output: Some(output),
        error: Some(error),
        has_complete_output: true,
        process,
    })
}

/// Pipes between the agent and the shim.
struct Pipes {
    /// Ends from which the agent reads stdout and stderr.
    outputs: [pipe::Receiver; 2],
    input: Option<Input>,
    /// Ends that are sent to the shim: stdout, stderr, and optionally stdin.
    shim_ends: Vec<OwnedFd>,
}

impl Pipes {
    fn create(input: bool) -> io::Result<Self> {
        let (stdout, stdout_writer) = pipe2(OFlag::O_CLOEXEC)?;
        let (stderr, stderr_writer) = pipe2(OFlag::O_CLOEXEC)?;
        let outputs = [pipe::Receiver::from_owned_fd(stdout)?, pipe::Receiver::from_owned_fd(stderr)?];
        let mut shim_ends = vec![stdout_writer, stderr_writer];
        let mut input_pipe = None;
        if input {
            let (reader, writer) = pipe2(OFlag::O_CLOEXEC)?;
            input_pipe = Some(Box::new(pipe::Sender::from_owned_fd(writer)?) as Input);
            shim_ends.push(reader);
        }
        Ok(Self { outputs, input: input_pipe, shim_ends })
    }
}

async fn send(socket: &UnixStream, line: &[u8], fds: &[OwnedFd]) -> io::Result<()> {
    let fds: Vec<&OwnedFd> = fds.iter().collect();
    loop {
        socket.writable().await?;
        match socket.try_io(Interest::WRITABLE, || descriptors::send(socket.as_raw_fd(), line, &fds)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
    }
}

/// First process of a container to which a client is attached.
struct AttachedContainer {
    shims: Shims,
    id: String,
    /// Open for as long as the client is attached.
    socket: UnixStream,
    /// Receives the exit status from the shim.
    exit_reply: UnixStream,
    /// Exit code that the shim has sent, or `None` if the shim ended without sending it.
    exit_code: OnceCell<Option<i32>>,
}

#[async_trait]
impl Process for AttachedContainer {
    async fn resize(&self, size: WindowSize) -> io::Result<()> {
        self.shims.resize(&self.id, size).await.map_err(io::Error::other)
    }

    async fn signal(&self, signal: i32) -> Result<(), RuntimeError> {
        self.shims.signal(&self.id, signal).await
    }

    async fn detach(&self) -> Result<(), RuntimeError> {
        match self.socket.try_write(DETACH_MESSAGE) {
            // The container has exited meanwhile.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            Err(source) => {
                Err(RuntimeError::Io { action: "cannot detach from the container".to_owned(), source })
            }
            Ok(_) => Ok(()),
        }
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let read_exit_code = async || match shim_socket::read_reply(&self.exit_reply).await {
            Ok(Some(Reply::Exited(record))) => Some(Exit::from(record).code),
            _ => None,
        };
        // If the shim has ended without sending the exit code, `Shims::wait` finds the result in the
        // container's files.
        let Some(code) = *self.exit_code.get_or_init(read_exit_code).await else {
            return Ok(self.shims.wait(&self.id).await?.code);
        };
        self.shims.kill_remaining_processes(&self.id).await?;
        Ok(code)
    }
}
