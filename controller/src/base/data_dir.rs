//! The data directory of a controller, with its Raft log, its certificate and keys, and marker files that
//! show which initialization was interrupted. Only the owner can read it.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use thiserror::Error;

use wharf_files::{if_exists, sync_parent};
use wharf_identity::{
    IdentityDirectory, VAULT_FILE,
    file::{create_private_directory, write_private},
};

/// The data directory cannot be used.
#[derive(Debug, Error)]
#[error("cannot use {path}: {source}", path = path.display())]
pub struct DataDirError {
    path: PathBuf,
    source: io::Error,
}

/// Default path of the data directory.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/wharf/controller";
/// File name of the Raft log.
pub const LOG_FILE: &str = "raft.redb";

/// Data directory of a controller.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
}

impl DataDir {
    /// Opens the directory, creating it if needed.
    ///
    /// # Errors
    /// When the directory cannot be created or its mode cannot be set.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create_private_directory(path)
            .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o700)))
            .map_err(|source| DataDirError { path: path.to_owned(), source })?;
        Ok(DataDir { path: path.to_owned() })
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Path of the Raft log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.path.join(LOG_FILE)
    }

    /// Certificate and key of this controller.
    #[must_use]
    pub fn identity(&self) -> IdentityDirectory {
        IdentityDirectory::new(self.path.join("identity"))
    }

    /// Path of the key that encrypts secrets.
    #[must_use]
    pub fn vault_key(&self) -> PathBuf {
        self.identity().path().join(VAULT_FILE)
    }

    /// First command of a cluster that is being created, stored as `founding`. It contains the key of the
    /// certificate authority.
    #[must_use]
    pub fn init_command_file(&self) -> AtomicFile {
        AtomicFile { path: self.path.join("founding") }
    }

    /// Marker that exists while the controller joins a cluster, stored as `joining`.
    #[must_use]
    pub fn join_marker(&self) -> AtomicFile {
        AtomicFile { path: self.path.join("joining") }
    }

    /// Backup to restore at the next start, complete and verified, stored as `restoring`.
    #[must_use]
    pub fn staged_backup(&self) -> AtomicFile {
        AtomicFile { path: self.path.join("restoring") }
    }

    /// Checksum of the backup from which the directory was restored, stored as `restored`.
    #[must_use]
    pub fn restored_checksum(&self) -> AtomicFile {
        AtomicFile { path: self.path.join("restored") }
    }

    /// Default path of the first admin's context.
    #[must_use]
    pub fn admin_context(&self) -> PathBuf {
        self.path.join("admin.json")
    }
}

/// Small file that is written atomically: after a crash it is complete or missing.
#[derive(Clone, Debug)]
pub struct AtomicFile {
    path: PathBuf,
}

impl AtomicFile {
    /// Path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Name of the file in the data directory.
    #[must_use]
    pub fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Returns whether the file exists.
    ///
    /// # Errors
    /// When its directory cannot be read.
    pub fn exists(&self) -> Result<bool, DataDirError> {
        self.path.try_exists().map_err(|source| self.to_error(source))
    }

    /// Returns the contents, or `None` if the file does not exist.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        if_exists(fs::read(&self.path)).map_err(|source| self.to_error(source))
    }

    /// Replaces the contents and syncs them to the disk.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, bytes: &[u8]) -> Result<(), DataDirError> {
        write_private(&self.path, bytes).map_err(|source| self.to_error(source))
    }

    /// Deletes the file, if it exists, and syncs its directory.
    ///
    /// # Errors
    /// When the file cannot be deleted.
    pub fn remove(&self) -> Result<(), DataDirError> {
        let removed = fs::remove_file(&self.path).and_then(|()| sync_parent(&self.path));
        if_exists(removed).map(drop).map_err(|source| self.to_error(source))
    }

    fn to_error(&self, source: io::Error) -> DataDirError {
        DataDirError { path: self.path.clone(), source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_can_read_the_directory_and_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&directory.path().join("a/b")).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(data_dir.path()), 0o700);
        let file = data_dir.init_command_file();
        assert_eq!(file.read().unwrap(), None);
        file.write(b"one").unwrap();
        file.write(b"two").unwrap();
        assert_eq!(file.read().unwrap().unwrap(), b"two");
        assert_eq!(mode(&file.path), 0o600);
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.read().unwrap(), None);
    }
}
