//! Words and reads the warnings of a good backup.

use wharf_model::{BackupResult, BackupWarnings};

/// Returns the warning for a backup that `writer` has stored in a directory, and that `others` do not find.
#[must_use]
pub fn describe_unshared_repository(location: &str, writer: &str, others: &[String]) -> String {
    format!(
        "the directory is not shared: the backup is in {location} on {writer}, but not on {}, so it may be \
         lost together with {writer}. Mount the same file system there on all nodes, or use S3 or SFTP",
        others.join(", ")
    )
}

/// Returns the warning for a backup that has the state, although the backup of the registry has failed.
#[must_use]
pub fn describe_failed_registry_backup(reason: &str) -> String {
    // Semicolons separate the parts of a backup's message.
    format!("the backup of the registry has failed: {}", reason.replace("; ", ", "))
}

/// Returns the warnings of a stored backup.
#[must_use]
pub fn read_backup_warnings(backup: &BackupResult) -> BackupWarnings {
    backup.warnings.as_deref().cloned().unwrap_or_default()
}
