//! Types for processes whose input and output are connected to a client: a command in a container, or the
//! container's first process.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::api::RuntimeError;

/// Writes to the input of a process.
pub type Input = Box<dyn AsyncWrite + Send + Sync + Unpin>;
/// Reads the output of a process.
pub type Output = Box<dyn AsyncRead + Send + Sync + Unpin>;

/// Streams of a process. Their buffers are bounded, so a command blocks while its output is not read. A
/// container's first process blocks only for a client that attached with `AttachOptions::owner`. Other
/// clients miss the output that they do not read in time.
pub struct Streams {
    /// Input, if requested. Dropping it closes the process's input, except with a terminal.
    pub input: Option<Input>,
    /// Standard output, or the output of the terminal.
    pub output: Option<Output>,
    /// Standard error; `None` with a terminal.
    pub error: Option<Output>,
    /// If `true`, the output streams end after the container's last byte, so a reader can wait for their end.
    /// If `false`, they may stay open after the process has exited, because its children still hold them.
    pub has_complete_output: bool,
    /// Process that the streams belong to.
    pub process: Arc<dyn Process>,
}

/// Process with attached streams.
#[async_trait]
pub trait Process: Send + Sync {
    /// Returns the id of a command's process on the node. Returns `None` for the first process of a
    /// container.
    fn command_pid(&self) -> Option<i32> {
        None
    }

    /// Changes the size of the process's terminal. Does nothing without a terminal.
    ///
    /// # Errors
    /// If the kernel rejects the size.
    async fn resize(&self, size: WindowSize) -> io::Result<()>;

    /// Sends a signal. Succeeds if the process has exited already.
    ///
    /// # Errors
    /// If the process cannot be reached.
    async fn signal(&self, signal: i32) -> Result<(), RuntimeError>;

    /// Detaches from the process: it continues when the streams are dropped.
    ///
    /// # Errors
    /// If the process cannot be reached or cannot continue alone.
    async fn detach(&self) -> Result<(), RuntimeError>;

    /// Waits for the process to exit and returns its exit code; 128 + signal if a signal killed it.
    ///
    /// # Errors
    /// If the exit code cannot be determined.
    async fn wait(&self) -> Result<i32, RuntimeError>;
}

/// Size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowSize {
    /// Number of rows.
    pub rows: u16,
    /// Number of columns.
    pub columns: u16,
}

/// Kind of streams that a command is started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stdio {
    /// Pipes for output and error output, and for input if requested.
    Pipes {
        /// Connect the input.
        input: bool,
    },
    /// A terminal.
    Terminal {
        /// Connect the input.
        input: bool,
        /// Initial size, if known.
        size: Option<WindowSize>,
    },
}
