//! File system errors with the path and the failed operation.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

/// Failed file operation.
#[derive(Debug, Clone, Error)]
pub enum FsError {
    /// The disk or the quota is full.
    #[error("no space left on the disk of {}: free some space or use a larger disk", path.display())]
    DiskFull {
        /// Path of the failed operation.
        path: PathBuf,
    },
    /// Any other error.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// Failed operation, as in "cannot ACTION path".
        action: &'static str,
        /// Path of the failed operation.
        path: PathBuf,
        /// Error of the operating system.
        cause: Arc<io::Error>,
    },
}

impl FsError {
    /// Wraps `cause` with the operation and the path that it belongs to.
    pub fn new(action: &'static str, path: &Path, cause: io::Error) -> Self {
        if is_disk_full(&cause) {
            FsError::DiskFull { path: path.to_owned() }
        } else {
            FsError::Io { action, path: path.to_owned(), cause: Arc::new(cause) }
        }
    }
}

/// Returns whether the disk or the quota is full.
pub(crate) fn is_disk_full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Adds the operation and the path to an I/O error. The operation is a verb, as in "cannot ACTION path".
pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, FsError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, FsError> {
        self.map_err(|e| FsError::new(action, path, e.into()))
    }
}
