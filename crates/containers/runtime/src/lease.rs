//! Leases that fence containers: a container may run only until the deadline in a file.
//!
//! The agent keeps moving the deadline forward while the node may write to the container's replicated
//! volumes. The shim kills the container when the deadline passes, even if the agent has died. So the
//! container has stopped before another node takes the volumes over.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
pub use wharf_files::clock::read_clock;
use wharf_files::{Durability, write_atomically};

/// Deadlines until which a container may run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Files that each hold a deadline ([`write_deadline`]). The container is killed when any of them has
    /// passed.
    pub files: Vec<PathBuf>,
    /// File that the shim creates when it kills the container. The agent learns from it why the container
    /// ended.
    pub expiry_mark: PathBuf,
}

/// Stores a deadline: a time of [`read_clock`], or `Duration::MAX` for no limit. That clock starts at zero
/// after a reboot, so the file must be in a directory that a reboot empties.
///
/// # Errors
/// If the file cannot be written.
pub fn write_deadline(file: &Path, deadline: Duration) -> io::Result<()> {
    write_atomically(file, &serde_json::to_vec(&deadline)?, 0o600, Durability::None)
}

/// Returns the deadline in a file, or `None` if it cannot be read.
#[must_use]
pub fn read_deadline(file: &Path) -> Option<Duration> {
    serde_json::from_slice(&std::fs::read(file).ok()?).ok()
}
