//! Requests that a task's *runner* (the Tokio task that starts and stops its container) receives through its
//! channel, and their results. `standalone/requests.rs` sends the requests of users, and `moving` the steps
//! of a live migration.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use thiserror::Error;
use tokio::sync::oneshot;
use wharf_image::rootfs::file_copy::Root;
use wharf_runtime::api::{CommandError, CreateError, RuntimeError};

use crate::error::format_error;
use crate::tasks::lifecycle::SettingsChange;

/// Request to a runner, with the channel for its result. All but `Arrive` are for standalone containers.
pub(super) enum ContainerRequest {
    /// Start the program.
    Start(oneshot::Sender<Result<StartOutcome, StartFailure>>),
    /// Start the program from the checkpoint in this directory.
    StartFrom(PathBuf, oneshot::Sender<Result<StartOutcome, StartFailure>>),
    /// Take a step of a live migration to this node. The leader requests this for any kind of task.
    Arrive(ArrivalStep, oneshot::Sender<Result<()>>),
    /// Stop the program.
    Stop(oneshot::Sender<StopOutcome>),
    /// Stop the program if it runs, and start it again, also if the user disconnects meanwhile.
    Restart(oneshot::Sender<Result<StartOutcome, StartFailure>>),
    /// Change settings.
    Change(Box<SettingsChange>, oneshot::Sender<Result<(), RuntimeError>>),
    /// Open the root filesystem without a running program.
    OpenRoot(oneshot::Sender<Result<ContainerRoot>>),
}

/// Step of a live migration on the new node.
pub(super) enum ArrivalStep {
    /// Do what is possible while the container still runs on the old node. The directory describes that node
    /// and the image.
    Prepare(PathBuf),
    /// Restore the container from the checkpoint in this directory.
    Restore(PathBuf),
}

/// Result of a request to start a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartOutcome {
    Started,
    AlreadyRunning,
}

/// Result of a request to stop a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopOutcome {
    Stopped,
    NotRunning,
}

/// Options for stopping a program. Without an option, the setting of the container applies.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StopOptions {
    /// Signal that asks the program to stop.
    pub(crate) signal: Option<i32>,
    /// Time until the program is killed.
    pub(crate) grace: Option<Duration>,
}

/// Reason why a program was not started, with Docker's exit code for it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub(crate) struct StartFailure {
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl StartFailure {
    const NOT_EXECUTABLE: i32 = 126;
    const NOT_FOUND: i32 = 127;
    const OTHER: i32 = 128;

    pub(crate) fn new(error: &(impl Display + ?Sized)) -> Self {
        StartFailure { code: Self::OTHER, message: error.to_string() }
    }
}

impl From<anyhow::Error> for StartFailure {
    fn from(error: anyhow::Error) -> Self {
        StartFailure::new(&format_error(&error))
    }
}

impl From<&CommandError> for StartFailure {
    fn from(error: &CommandError) -> Self {
        let code = match error {
            CommandError::NotFound(_) => Self::NOT_FOUND,
            CommandError::NotExecutable(_) => Self::NOT_EXECUTABLE,
        };
        StartFailure { code, message: error.to_string() }
    }
}

impl From<&CreateError> for StartFailure {
    fn from(error: &CreateError) -> Self {
        match error {
            CreateError::Command(error) => error.into(),
            error => StartFailure::new(error),
        }
    }
}

/// Reason why a container cannot handle a request.
#[derive(Debug, Error)]
pub(crate) enum RequestError {
    /// The container is not on this node, or is being removed.
    #[error("the container has been removed")]
    Removed,
    /// The task's container ends with its program.
    #[error("its container ends with its program, so it can only be replaced: run wharf restart")]
    NotStandalone,
    /// The container could not be created, for the given reason.
    #[error("its container was not created: {0}")]
    NotCreated(String),
    /// The container's program cannot be started.
    #[error(transparent)]
    Start(#[from] StartFailure),
    /// The runtime failed.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The root filesystem cannot be opened.
    #[error("cannot open its root filesystem: {}", format_error(.0))]
    Root(anyhow::Error),
}

/// Root directory of a container, as its program sees it.
pub(crate) struct ContainerRoot {
    /// The directory.
    pub(crate) directory: Root,
    /// Mount points, without leading slashes. Their content does not count as changes of the image
    /// (`docker diff`).
    pub(crate) mounts: BTreeSet<PathBuf>,
    /// If the program does not run: keeps the mount namespace alive in which the root and the volumes are
    /// mounted.
    pub(super) _namespace: Option<File>,
}

impl ContainerRoot {
    /// Returns the root directory of a running program.
    pub(crate) fn new(directory: Root, mounts: BTreeSet<PathBuf>) -> Self {
        ContainerRoot { directory, mounts, _namespace: None }
    }
}
