//! Errors in Dockerfiles.

use std::fmt::Display;

use thiserror::Error;

/// Error in a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {message}")]
pub struct DockerfileError {
    /// Line, counted from 1.
    pub line: usize,
    /// Description without the line.
    pub message: String,
    /// Exit code of the command in this line, if that has failed.
    pub exit_code: Option<i32>,
    /// True if a registry was unreachable, so that the same build can succeed later.
    pub is_transient: bool,
}

impl DockerfileError {
    /// Creates an error in `line`. A `message` that is an `anyhow::Error` keeps its causes.
    pub fn new(line: usize, message: impl Display) -> Self {
        DockerfileError { line, message: format!("{message:#}"), exit_code: None, is_transient: false }
    }
}

pub(crate) type DockerfileResult<T> = Result<T, DockerfileError>;
