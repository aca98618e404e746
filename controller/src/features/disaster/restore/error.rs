//! Errors of a restore.

use std::{
    io,
    path::{Path, PathBuf},
};

use thiserror::Error;

use crate::base::data_dir::DataDirError;
use wharf_codec::backup::BackupError;
use wharf_identity::AuthorityError;

/// Reasons why a backup cannot be restored.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum RestoreError {
    /// The file is not a backup, or is corrupt.
    #[error("cannot restore {}: {source}", file.display())]
    Backup { file: PathBuf, source: BackupError },
    /// The state in the backup has no cluster.
    #[error("cannot restore {}: it has no complete cluster", .0.display())]
    NoCluster(PathBuf),
    /// The staged backup, a verified copy in the data directory that the next start restores, can no longer
    /// be read.
    #[error(
        "cannot restore the staged backup {}: {source}; delete it to start from the other data in the directory, or move \
         the directory away and restore again", file.display()
    )]
    Staged { file: PathBuf, source: BackupError },
    /// The data directory has other data.
    #[error(
        "{} already has a controller's data, which is not from this backup; --restore needs an empty data directory. Stop \
         the controller and move the directory away, or start the controller without --restore", .0.display()
    )]
    NotEmpty(PathBuf),
    /// The client sent more bytes than it had announced.
    #[error("the backup is longer than the announced {0} bytes")]
    TooLong(u64),
    /// The disk has too little free space.
    #[error("{} has {free} bytes free, but restoring the backup needs {needed}; free some space first", path.display())]
    NoSpace { path: PathBuf, free: u64, needed: u64 },
    /// A file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Disk { path: PathBuf, source: io::Error },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The certificate authority in the backup cannot be used.
    #[error("cannot use the certificate authority in the backup: {0}")]
    Authority(#[from] AuthorityError),
}

impl RestoreError {
    /// Creates the error for a backup file that cannot be read.
    pub(super) fn open(file: &Path, source: io::Error) -> Self {
        RestoreError::Backup { file: file.to_owned(), source: source.into() }
    }
}
