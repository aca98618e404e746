//! Interface for checkpoints: the processes of a container, saved in a directory by the program CRIU.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use async_trait::async_trait;

use crate::api::{CreateError, CreateRequest, RuntimeError, Started};

/// Saves and restores the processes of containers. Files are not part of a checkpoint, except those in a
/// tmpfs.
#[async_trait]
pub trait Checkpoints: Send + Sync {
    /// Checks that this node can save and restore containers of the runtime with this name. With
    /// `other_node`, also checks that it can run the programs of the node that is described there.
    async fn check_support(
        &self,
        runtime: Option<&str>,
        other_node: Option<&Path>,
    ) -> Result<(), RuntimeError>;

    /// Writes to a directory what programs of this node may need: the features of its processor, and its kind
    /// of cgroups.
    async fn describe_node(&self, directory: &Path) -> Result<(), RuntimeError>;

    /// Saves a paused container in an empty directory. It stays paused, and cannot be resumed meanwhile.
    async fn save(&self, id: &str, directory: &Path, connections: Connections) -> Result<(), RuntimeError>;

    /// Creates a container whose processes are restored from a checkpoint. A failed call leaves nothing
    /// behind.
    async fn restore(&self, request: CreateRequest, restore: Restore) -> Result<Started, CreateError>;

    /// Lets the processes run that were restored for a move. Succeeds if they run already.
    async fn release(&self, id: &str) -> Result<(), RuntimeError>;
}

/// Treatment of open TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connections {
    /// They continue. The caller keeps packets away from the container while it is saved and restored.
    Keep,
    /// The restored programs find them closed.
    Close,
}

/// Checkpoint from which a container starts.
#[derive(Debug, Clone)]
pub struct Restore {
    /// Directory of the checkpoint.
    pub directory: PathBuf,
    /// For a move: the start time on the old node. The connections are kept, and the processes stand still
    /// until [`Checkpoints::release`].
    pub moved: Option<SystemTime>,
}
