//! Stages a backup: copies it to a temporary file in the data directory, verifies it, and renames it to the
//! name that the next start looks for.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use super::{RestoreError, disk_error};
use crate::base::data_dir::DataDir;
use wharf_codec::backup::{Backup, BackupError, MAX_BACKUP_SIZE};
use wharf_replicated::state::State;

/// Bytes that must stay free besides the backup and the log created from it, because a full disk stops the
/// controller.
const RESERVED_BYTES: u64 = 64 << 20;

/// Backup that is being copied to the data directory. Dropping it deletes the copy, unless
/// [`BackupStager::commit`] was called.
#[derive(Debug)]
pub struct BackupStager {
    file: File,
    path: PathBuf,
    /// Number of announced bytes that have not arrived yet.
    remaining: u64,
    /// Announced size in bytes.
    size: u64,
    committed: bool,
}

/// Verified copy of a backup in the data directory.
#[derive(Debug)]
pub struct VerifiedBackup {
    /// Backup file.
    pub backup: Backup<File>,
    /// Cluster state in the backup.
    pub state: State,
}

impl VerifiedBackup {
    /// Opens the backup that an earlier start or a client has staged.
    pub(super) fn open(data_dir: &DataDir) -> Result<Self, RestoreError> {
        let path = data_dir.staged_backup().path().to_owned();
        let read = || {
            let mut backup = Backup::open(File::open(&path)?)?;
            let state = backup.state()?;
            Ok(VerifiedBackup { backup, state })
        };
        read().map_err(|source: BackupError| RestoreError::Staged { file: path.clone(), source })
    }
}

impl BackupStager {
    /// Starts to stage a backup of `size` bytes.
    ///
    /// # Errors
    /// When it is too large, the disk has too little free space, or its file cannot be created.
    pub fn create(data_dir: &DataDir, size: u64) -> Result<Self, RestoreError> {
        let path = data_dir.staged_backup().path().with_extension("new");
        if size > MAX_BACKUP_SIZE {
            return Err(RestoreError::Backup { file: path, source: BackupError::TooLarge });
        }
        let stat = rustix::fs::statvfs(data_dir.path())
            .map_err(|error| disk_error(data_dir.path())(error.into()))?;

        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        // The size is needed twice: for the backup, and for the log created from it.
        let needed = size * 2 + RESERVED_BYTES;
        if free < needed {
            return Err(RestoreError::NoSpace { path: data_dir.path().to_owned(), free, needed });
        }
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(disk_error(&path))?;
        Ok(BackupStager { file, path, remaining: size, size, committed: false })
    }

    /// Appends bytes of the backup.
    ///
    /// # Errors
    /// When there are more bytes than announced, or they cannot be written.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.remaining =
            self.remaining.checked_sub(bytes.len() as u64).ok_or(RestoreError::TooLong(self.size))?;
        self.file.write_all(bytes).map_err(disk_error(&self.path))
    }

    /// Verifies the copied backup. Errors refer to it as `from`.
    ///
    /// # Errors
    /// When it is not a complete backup of a cluster.
    pub fn verify(&self, from: &Path) -> Result<VerifiedBackup, RestoreError> {
        let to_backup_error = |source| RestoreError::Backup { file: from.to_owned(), source };
        let file = self.file.try_clone().map_err(disk_error(&self.path))?;
        let mut backup = Backup::open(file).map_err(to_backup_error)?;
        let state = backup.state().map_err(to_backup_error)?;
        if state.cluster().is_none() {
            return Err(RestoreError::NoCluster(from.to_owned()));
        }
        Ok(VerifiedBackup { backup, state })
    }

    /// Renames the backup to the name that the next start looks for, and syncs the change to the disk.
    ///
    /// # Errors
    /// When the file cannot be renamed, or the disk fails.
    pub fn commit(mut self, data_dir: &DataDir) -> Result<(), RestoreError> {
        let to = data_dir.staged_backup().path().to_owned();
        let renamed = self.file.sync_all().and_then(|()| fs::rename(&self.path, &to));
        renamed.and_then(|()| File::open(data_dir.path())?.sync_all()).map_err(disk_error(&to))?;
        self.committed = true;
        Ok(())
    }

    /// Stages a local file.
    pub(super) fn copy(data_dir: &DataDir, from: &Path) -> Result<VerifiedBackup, RestoreError> {
        let mut source = File::open(from).map_err(|error| RestoreError::open(from, error))?;
        // Verify the header first, which finds most mistakes before anything is written.
        let size = Backup::open(&source)
            .map_err(|source| RestoreError::Backup { file: from.to_owned(), source })?
            .size;
        io::Seek::rewind(&mut source).map_err(|error| RestoreError::open(from, error))?;
        let mut stager = BackupStager::create(data_dir, size)?;
        // The complete file is copied at once, so there are no announced bytes to count.
        io::copy(&mut source, &mut stager.file).map_err(disk_error(&stager.path))?;
        let staged = stager.verify(from)?;
        stager.commit(data_dir)?;
        Ok(staged)
    }
}

impl Drop for BackupStager {
    fn drop(&mut self) {
        if !self.committed
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "cannot delete the incomplete copy of a backup");
        }
    }
}
