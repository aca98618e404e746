//! Errors of the store for the Raft log, with advice for the operator.

use std::io;
use std::path::Path;

/// Error of the store for the Raft log.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum StoreError {
    /// The file cannot be opened.
    #[error("cannot open the raft log {path}: {source}")]
    Open { path: String, source: io::Error },
    /// The file system is full.
    #[error(
        "no space is left for the raft log {path}; free some space on its file system and start this controller again, \
         which loses no acknowledged change"
    )]
    Full { path: String },
    /// The disk fails.
    #[error(
        "the disk fails under the raft log {path} ({source}); see the kernel's log for the cause, repair the disk and \
         start this controller again, which loses no acknowledged change"
    )]
    Disk { path: String, source: io::Error },
    /// The database reports another error.
    #[error("the raft log failed: {0}")]
    Database(#[source] Box<redb::Error>),
    /// Another process has opened the file.
    #[error("the raft log {0} is in use by another process; stop that controller first")]
    InUse(String),
    /// The contents are corrupt.
    #[error(
        "the raft log is corrupt ({0}); do not use it: move the data directory away, remove this controller with \
         `wharf controller rm` at another one, and join it again (or restore a backup if it is the only one)"
    )]
    Corrupted(String),
    /// The file was written by another version.
    #[error(
        "the raft log has format {found}, but this version supports {known}; use the version that wrote it"
    )]
    Format {
        /// Format of the file.
        found: u64,
        /// Format of this version.
        known: u64,
    },
    /// A snapshot cannot be encoded.
    #[error("cannot encode the snapshot: {0}")]
    Encode(#[source] io::Error),
    /// The log does not belong to a replica yet.
    #[error("the raft log is empty; bootstrap a cluster or join one first")]
    Empty,
    /// The log already belongs to a replica.
    #[error("the raft log already belongs to controller {0}; use an empty data directory")]
    NotEmpty(u64),
    /// The requested part does not exist any more.
    #[error("the raft log no longer holds {0}")]
    Missing(String),
}

impl StoreError {
    /// Creates the error for a log that cannot be opened. A full disk or a corrupt file keeps its more
    /// specific variant.
    pub(super) fn open(path: &Path, source: io::Error) -> Self {
        match Self::disk(path, source) {
            Self::Disk { path, source } => Self::Open { path, source },
            other => other,
        }
    }

    /// Converts an I/O error of the log at `path`.
    #[must_use]
    pub fn disk(path: &Path, source: io::Error) -> Self {
        let path_text = path.display().to_string();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path: path_text },
            // The file is shorter than its header says, or is not a log.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                Self::Corrupted(format!("{path_text}: {source}"))
            }
            _ => Self::Disk { path: path_text, source },
        }
    }

    /// Adds the file name to an error. Replaces errors of the database with the variant that names their
    /// cause.
    pub(super) fn in_file(self, path: &Path) -> Self {
        match self {
            Self::Corrupted(what) => Self::Corrupted(format!("{}: {what}", path.display())),
            Self::Database(error) => match *error {
                redb::Error::Io(source) => Self::disk(path, source),
                redb::Error::Corrupted(what) => Self::Corrupted(format!("{}: {what}", path.display())),
                redb::Error::PreviousIo => Self::disk(path, io::Error::other("an earlier operation failed")),
                redb::Error::DatabaseAlreadyOpen => Self::InUse(path.display().to_string()),
                other => Self::Database(Box::new(other)),
            },
            other => other,
        }
    }

    /// Returns whether stored data is corrupt or missing.
    #[must_use]
    pub fn is_data_loss(&self) -> bool {
        matches!(self, Self::Corrupted(_) | Self::Missing(_))
    }

    /// Returns whether the disk is full or fails. Such an error may be temporary, and the stored data is
    /// intact.
    #[must_use]
    pub fn is_disk_error(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::Disk { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disks_failing_disks_and_corrupt_files_are_distinguished() {
        let path = Path::new("/data/raft.redb");
        let error = |number| StoreError::disk(path, io::Error::from_raw_os_error(number));
        // ENOSPC and EIO.
        let full = error(28);
        let failing = error(5);
        assert!(matches!(full, StoreError::Full { .. }) && full.is_disk_error());
        assert!(full.to_string().contains("/data/raft.redb; free some"), "{full}");
        assert!(matches!(failing, StoreError::Disk { .. }) && failing.is_disk_error());
        assert!(failing.to_string().contains("Input/output error"), "{failing}");
        let short = StoreError::Database(Box::new(io::Error::from(io::ErrorKind::UnexpectedEof).into()));
        let short = short.in_file(path);
        assert!(matches!(&short, StoreError::Corrupted(what) if what.contains("/data/raft.redb")), "{short}");
    }
}
