//! Interface for checkpoints: the processes of a container, saved in a directory by the program CRIU.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use async_trait::async_trait;

use crate::api::{CreateError, CreateRequest, RuntimeError, Started};

/// Saves and restores the processes of containers. Files are not part of a checkpoint, except those in a
/// tmpfs.
#[async_trait]
pub trait Checkpoints: Send + Sync {
    /// Checks that this node can save and restore containers of the runtime with this name. `other_node` is a
    /// directory that [`Self::describe_node`] has written on another node. With it, the call also checks that
    /// processes from that node can be restored here.
    async fn check_support(
        &self,
        runtime: Option<&str>,
        other_node: Option<&Path>,
    ) -> Result<(), RuntimeError>;

    /// Writes the properties of this node on which saved processes depend into a directory: the CPU's
    /// features, the cgroup version, and the use of AppArmor.
    async fn describe_node(&self, directory: &Path) -> Result<(), RuntimeError>;

    /// Saves a paused container in an empty directory. It stays paused, and cannot be resumed meanwhile.
    async fn save(&self, id: &str, directory: &Path, connections: Connections) -> Result<(), RuntimeError>;

    /// Creates a container whose processes are restored from a checkpoint. A failed call leaves nothing
    /// behind.
    async fn restore(&self, request: CreateRequest, restore: Restore) -> Result<Started, CreateError>;

    /// Resumes the processes that were restored for a move between nodes. Succeeds if they run already.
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
    /// Set if the container moves from another node, with its start time there. Its TCP connections are then
    /// kept, and its processes remain stopped until [`Checkpoints::release`].
    pub moved: Option<SystemTime>,
}
