//! Restores a cluster from a backup: offline into an empty data directory (`--restore FILE`), or into the
//! data directory of a new cluster that the backup replaces (`wharf restore FILE`).
//!
//! In both cases the backup is first copied to the data directory and verified. A controller that finds such
//! a staged backup when it starts replaces the contents of its data directory with it, and deletes it at the
//! end. After a crash, the next start repeats this.

mod error;
mod install;
mod staging;

pub use error::RestoreError;
pub use staging::{BackupStager, VerifiedBackup};

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::Path,
};

use crate::{
    base::{
        data_dir::DataDir,
        settings::{Settings, StartMode},
    },
    raft::LogStore,
};
use wharf_codec::backup;
use wharf_identity::Credentials;

/// Restores the data directory from the staged backup or the one in `settings`. Returns the controller's new
/// credentials, or `None` if there is nothing to restore or the backup in `settings` was restored earlier.
///
/// # Errors
/// When the backup cannot be used, or `settings` name a backup and the directory has data from elsewhere.
pub fn restore(
    settings: &Settings,
    data_dir: &DataDir,
    store: &LogStore,
) -> anyhow::Result<Option<Credentials>> {
    let staged = match (data_dir.staged_backup().exists()?, &settings.start) {
        (true, _) => VerifiedBackup::open(data_dir)?,
        (false, StartMode::Restore { file, .. }) => {
            if has_controller_data(data_dir, store)? {
                check_same_backup(data_dir, file)?;
                return Ok(None);
            }
            BackupStager::copy(data_dir, file)?
        }
        (false, _) => return Ok(None),
    };
    install::install(settings, data_dir, store, staged).map(Some)
}

/// Returns whether a data directory already has a controller's data: a log or certificate, or a file that
/// marks an interrupted bootstrap or join.
fn has_controller_data(data_dir: &DataDir, store: &LogStore) -> anyhow::Result<bool> {
    Ok(store.id()?.is_some()
        || data_dir.identity().load()?.is_some()
        || data_dir.init_command_file().exists()?
        || data_dir.join_marker().exists()?)
}

/// Checks that a data directory was restored from `file`. That is normal, because a restored controller is
/// restarted with the same arguments. Any other file is an error, because ignoring it would let the user
/// believe that it was restored.
fn check_same_backup(data_dir: &DataDir, file: &Path) -> Result<(), RestoreError> {
    let restored = data_dir.restored_checksum().read()?;
    let is_same_backup = match File::open(file).and_then(backup::read_checksum) {
        Ok(checksum) => restored.as_deref() == Some(&checksum[..]),
        // The file may be deleted once it has been restored.
        Err(error) if error.kind() == ErrorKind::NotFound => restored.is_some(),
        Err(source) => return Err(RestoreError::open(file, source)),
    };
    if is_same_backup { Ok(()) } else { Err(RestoreError::NotEmpty(data_dir.path().to_owned())) }
}

/// Returns a function that converts an I/O error at `path`.
fn disk_error(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Disk { path, source }
}
