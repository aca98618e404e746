//! Connects clients to the output and the input of a container, as for `docker attach`. Each client has pipes
//! for the output, and one for input if requested.
//!
//! Output that does not fit into a client's pipe is buffered: at most one chunk per stream while the
//! container runs, and all output that remains at its exit. What happens while that buffer is in use depends
//! on the client:
//!
//! * A client that attached as the container's *owner* misses nothing. The shim stops reading the stream, so
//!   the container blocks (backpressure).
//! * Any other client misses further output, and later gets a note with the number of missed bytes.
//!
//! `supervise.rs` polls the descriptors and moves the data with the types of this file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::PollFlags;

use crate::logs::Stream;

/// Largest chunk read from a pipe, in bytes.
pub(crate) const CHUNK_SIZE: usize = 16 * 1024;

/// State of the container at the time when its output is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputPhase {
    /// The container runs. Output that a slow client misses is dropped, unless the client owns the container.
    Running,
    /// The container has exited. The remaining output is buffered even if a client is slow.
    Exited,
}

/// How a client takes part in the container's input and output. The fields match `api::AttachOptions`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttachMode {
    /// The container waits until this client has read its output.
    pub(crate) owner: bool,
    /// The container's input stays open for other clients when the input of this owner ends.
    pub(crate) shares_input: bool,
    /// Another client attaches next. If the container's output waits for a first client, it waits for that
    /// one too.
    pub(crate) more_follow: bool,
}

/// Attached client.
pub(crate) struct Attachment {
    /// Closed when the client disconnects.
    connection: UnixStream,
    stdout: OutputPipe,
    stderr: OutputPipe,
    input: Option<File>,
    mode: AttachMode,
    /// The client has announced that it detaches. The container's input then stays open.
    is_detaching: bool,
    /// The client has sent a pipe for input.
    had_input: bool,
}

/// Reason of a client's disconnection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The container continues unchanged.
    Detached,
    /// The client that owned the container's input disconnected without detaching. The input is then closed,
    /// unless it is a terminal.
    Lost,
}

impl Attachment {
    /// Creates an attachment. The descriptors are for output, error output, and optionally input.
    pub(crate) fn new(connection: UnixStream, fds: Vec<OwnedFd>, mode: AttachMode) -> io::Result<Self> {
        for fd in &fds {
            fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        let mut files = fds.into_iter().map(File::from);
        let (Some(stdout), Some(stderr)) = (files.next(), files.next()) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let stdout = OutputPipe::new(stdout);
        let stderr = OutputPipe::new(stderr);
        let input = files.next();
        let had_input = input.is_some();
        Ok(Self { connection, stdout, stderr, input, mode, is_detaching: false, had_input })
    }

    /// Returns `true` if another client attaches next.
    pub(crate) fn expects_another_client(&self) -> bool {
        self.mode.more_follow
    }

    /// Returns `true` if the shim must not read more of this stream, because the client is the owner and has
    /// not taken the previous chunk yet.
    pub(crate) fn blocks(&self, stream: Stream) -> bool {
        self.mode.owner && !self.output_pipe(stream).buffer.is_empty()
    }

    fn output_pipe(&self, stream: Stream) -> &OutputPipe {
        match stream {
            Stream::Stdout => &self.stdout,
            Stream::Stderr => &self.stderr,
        }
    }

    /// Sends a chunk of output to the client.
    pub(crate) fn write_output(&mut self, stream: Stream, bytes: &[u8], phase: OutputPhase) {
        let keep = self.mode.owner || phase == OutputPhase::Exited;
        match stream {
            Stream::Stdout => self.stdout.write(bytes, keep),
            Stream::Stderr => self.stderr.write(bytes, keep),
        }
    }

    /// Writes buffered output as far as the pipes have room. Once the buffers are empty, tells the client on
    /// its error output how many bytes it has missed, if any.
    pub(crate) fn flush(&mut self) {
        self.stdout.flush();
        self.stderr.flush();
        let missed = std::mem::take(&mut self.stdout.missed) + std::mem::take(&mut self.stderr.missed);
        if missed > 0 && self.is_flushed() {
            let note = format!("wharf: {missed} bytes are missing here: they were not read in time\n");
            let keep = true;
            self.stderr.write(note.as_bytes(), keep);
        } else {
            // Keeps the sum for a later call, when the client has read the buffered output. Only the sum is
            // reported, so it does not matter which pipe stores it.
            self.stdout.missed = missed;
        }
    }

    /// Returns `true` if all output was written.
    pub(crate) fn is_flushed(&self) -> bool {
        self.stdout.buffer.is_empty() && self.stderr.buffer.is_empty()
    }

    /// Returns the descriptors to poll: the connection, full pipes, and the input if `wants_input` is set.
    pub(crate) fn poll_fds(&self, wants_input: bool) -> impl Iterator<Item = (BorrowedFd<'_>, PollFlags)> {
        let full = [&self.stdout, &self.stderr].into_iter().filter(|output| !output.buffer.is_empty());
        let full = full.filter_map(|output| Some((output.pipe.as_ref()?.as_fd(), PollFlags::POLLOUT)));
        let input = match &self.input {
            Some(input) if wants_input => Some((input.as_fd(), PollFlags::POLLIN)),
            _ => None,
        };
        std::iter::once((self.connection.as_fd(), PollFlags::POLLIN)).chain(full).chain(input)
    }

    /// Reads a chunk of input, if there is one. An empty chunk is the end of the input.
    pub(crate) fn read_input(&mut self) -> Option<Vec<u8>> {
        let mut buffer = vec![0; CHUNK_SIZE];
        match self.input.as_mut()?.read(&mut buffer) {
            Ok(count) => {
                if count == 0 {
                    self.input = None;
                }
                buffer.truncate(count);
                Some(buffer)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                None
            }
            Err(_) => {
                self.input = None;
                Some(Vec::new())
            }
        }
    }

    /// Returns `true` if the end of this client's input also closes the container's input: the client owns
    /// the container and its input, and has not announced that it detaches.
    pub(crate) fn closes_container_input(&mut self) -> bool {
        // Only updates `is_detaching`: a client sends its announcement before it closes its input, so the
        // announcement has arrived by now. The result can be ignored, because the next call reports it again.
        let _ = self.check_disconnect();
        self.owns_input() && !self.is_detaching
    }

    fn owns_input(&self) -> bool {
        self.mode.owner && !self.mode.shares_input
    }

    /// Reads what the client has sent on the connection, and records an announcement to detach. Returns the
    /// reason of the disconnection if the connection has ended.
    pub(crate) fn check_disconnect(&mut self) -> Option<Disconnect> {
        let mut bytes = [0; 16];
        loop {
            match self.connection.read(&mut bytes) {
                Ok(0) => break,
                // Any byte on the connection announces that the client detaches.
                Ok(_) => self.is_detaching = true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        let is_lost = self.owns_input() && self.had_input && !self.is_detaching;
        Some(if is_lost { Disconnect::Lost } else { Disconnect::Detached })
    }
}

/// Pipe for one output stream.
struct OutputPipe {
    /// `None` after the client has closed the pipe.
    pipe: Option<File>,
    /// Data that the pipe has not accepted yet.
    buffer: Vec<u8>,
    /// Number of bytes that the client did not read in time.
    missed: usize,
}

impl OutputPipe {
    fn new(pipe: File) -> Self {
        Self { pipe: Some(pipe), buffer: Vec::new(), missed: 0 }
    }

    /// Writes or buffers output. If earlier output is still buffered, `keep` decides whether the new output
    /// is buffered too or is only counted as missed.
    fn write(&mut self, bytes: &[u8], keep: bool) {
        if self.pipe.is_none() {
            return;
        }
        if self.buffer.is_empty() {
            self.buffer.extend_from_slice(bytes);
            self.flush();
        } else if keep {
            self.buffer.extend_from_slice(bytes);
        } else {
            self.missed += bytes.len();
        }
    }

    fn flush(&mut self) {
        while !self.buffer.is_empty() {
            let Some(pipe) = &mut self.pipe else {
                self.buffer = Vec::new();
                return;
            };
            match pipe.write(&self.buffer) {
                Ok(count) => drop(self.buffer.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The client has closed the pipe.
                Err(_) => self.pipe = None,
            }
        }
    }
}

/// Input of the container.
pub(crate) struct ContainerInput {
    /// `None` if the container has no input, or the input is closed.
    writer: Option<File>,
    /// Rest of the last chunk, which the container has not accepted yet.
    buffer: Vec<u8>,
    /// The input is closed after the buffered data.
    is_closing: bool,
}

impl ContainerInput {
    pub(crate) fn new(writer: Option<OwnedFd>) -> io::Result<Self> {
        if let Some(writer) = &writer {
            fcntl(writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(Self { writer: writer.map(File::from), buffer: Vec::new(), is_closing: false })
    }

    /// Returns `true` if a chunk can be written.
    pub(crate) fn can_accept_chunk(&self) -> bool {
        self.writer.is_some() && self.buffer.is_empty() && !self.is_closing
    }

    /// Writes a chunk. It replaces the buffer, so the caller must check `can_accept_chunk` first.
    pub(crate) fn write(&mut self, chunk: Vec<u8>) {
        self.buffer = chunk;
        self.flush();
    }

    /// Closes the input after the buffered data.
    pub(crate) fn close(&mut self) {
        self.is_closing = true;
        self.flush();
    }

    pub(crate) fn flush(&mut self) {
        while let Some(writer) = &mut self.writer
            && !self.buffer.is_empty()
        {
            match writer.write(&self.buffer) {
                Ok(count) => drop(self.buffer.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The container has closed its input.
                Err(_) => self.writer = None,
            }
        }
        if self.writer.is_none() {
            self.buffer = Vec::new();
        }
        if self.is_closing {
            self.writer = None;
        }
    }

    /// Returns the descriptor to poll.
    pub(crate) fn poll_fd(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        if self.buffer.is_empty() {
            return None;
        }
        let writer = self.writer.as_ref()?;
        Some((writer.as_fd(), PollFlags::POLLOUT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an attached client with its end of the connection and of both output pipes.
    fn attached(owner: bool) -> (Attachment, UnixStream, File, File) {
        attached_as(AttachMode { owner, shares_input: false, more_follow: false })
    }

    fn attached_as(mode: AttachMode) -> (Attachment, UnixStream, File, File) {
        let (connection, client_end) = UnixStream::pair().unwrap();
        connection.set_nonblocking(true).unwrap();
        let (stdout, stdout_writer) = nix::unistd::pipe().unwrap();
        let (stderr, stderr_writer) = nix::unistd::pipe().unwrap();
        let attachment = Attachment::new(connection, vec![stdout_writer, stderr_writer], mode).unwrap();
        (attachment, client_end, stdout.into(), stderr.into())
    }

    /// Writes output until the client's pipe is full. Returns the number of bytes.
    fn fill(attachment: &mut Attachment) -> usize {
        let mut written = 0;
        while attachment.stdout.buffer.is_empty() {
            attachment.write_output(Stream::Stdout, &[7; CHUNK_SIZE], OutputPhase::Running);
            written += CHUNK_SIZE;
        }
        written
    }

    #[test]
    fn an_owner_blocks_the_container_and_receives_all_output() {
        let (mut owner, _connection, mut stdout, _stderr) = attached(true);
        let written = fill(&mut owner);
        assert!(owner.blocks(Stream::Stdout) && !owner.blocks(Stream::Stderr));
        let mut read = vec![0; written];
        let mut received = 0;
        while received < written {
            received += stdout.read(&mut read[received..]).unwrap();
            owner.flush();
        }
        assert!(read.iter().all(|byte| *byte == 7) && owner.is_flushed());
        assert!(!owner.blocks(Stream::Stdout));
    }

    #[test]
    fn other_clients_are_informed_about_missing_output() {
        let (mut watcher, _connection, mut stdout, mut stderr) = attached(false);
        let written = fill(&mut watcher);
        watcher.write_output(Stream::Stdout, &[8; 100], OutputPhase::Running);
        assert!(!watcher.blocks(Stream::Stdout));
        let mut received = 0;
        let mut buffer = vec![0; CHUNK_SIZE];
        while received < written {
            received += stdout.read(&mut buffer).unwrap();
            watcher.flush();
        }
        let count = stderr.read(&mut buffer).unwrap();
        assert!(String::from_utf8_lossy(&buffer[..count]).contains("100 bytes are missing"));
    }

    #[test]
    fn a_client_can_detach() {
        let (mut owner, mut connection, ..) = attached(true);
        // As if the client had sent a pipe for input.
        owner.had_input = true;
        assert_eq!(owner.check_disconnect(), None);
        // Any byte announces that the client detaches.
        connection.write_all(b"l").unwrap();
        drop(connection);
        assert_eq!(owner.check_disconnect(), Some(Disconnect::Detached));
        let (mut owner, connection, ..) = attached(true);
        owner.had_input = true;
        drop(connection);
        assert_eq!(owner.check_disconnect(), Some(Disconnect::Lost));
    }

    #[test]
    fn an_owner_can_leave_the_input_to_other_clients() {
        let mode = AttachMode { owner: true, shares_input: true, more_follow: false };
        let (mut client, connection, ..) = attached_as(mode);
        client.had_input = true;
        assert!(!client.closes_container_input());
        drop(connection);
        assert_eq!(client.check_disconnect(), Some(Disconnect::Detached));
    }
}
