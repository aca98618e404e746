//! Reads the warnings of a good backup, at any feature level.

use wharf_model::{BackupResult, BackupWarnings};
use wharf_proto::v1;

use crate::stored_texts::parse_backup_warnings;

/// Returns the warnings of a stored backup.
#[must_use]
pub fn read_backup_warnings(backup: &BackupResult) -> BackupWarnings {
    backup.warnings.as_deref().cloned().unwrap_or_else(|| parse_backup_warnings(&backup.message))
}

/// Returns the warning that other nodes do not find a backup.
#[must_use]
pub fn find_unshared_warning(backup: &v1::BackupResult) -> Option<String> {
    let warning = backup.unshared_warning.clone();
    Some(warning.unwrap_or_else(|| parse_backup_warnings(&backup.message).unshared))
        .filter(|text| !text.is_empty())
}
