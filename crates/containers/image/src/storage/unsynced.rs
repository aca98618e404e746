//! Journal of the blobs or layers that are written but not yet synced to disk.
//!
//! Syncing each file would take longer than writing it. Instead, a journal entry is created before each file,
//! and the whole file system is synced later. A journaling file system keeps this order, so no file can
//! survive a power failure without its entry. The remaining entries then name the files that must be
//! verified.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use wharf_files::if_exists;

use crate::filesystem::fs_error::{Context, FsError};

/// Name of the journal's directory. It is stored on the disks of nodes, so it must not change.
const DIRECTORY: &str = "unsettled";

/// Journal with one file per entry. The file contains the ID of the boot in which it was written.
#[derive(Debug)]
pub(crate) struct UnsyncedFiles {
    directory: PathBuf,
    boot_id: String,
    /// Entries of the current boot.
    entries: Mutex<BTreeSet<String>>,
}

impl UnsyncedFiles {
    /// Opens the journal in `root`.
    pub(crate) fn open(root: &Path) -> Result<Self, FsError> {
        let directory = root.join(DIRECTORY);
        fs::create_dir_all(&directory).context("create", &directory)?;
        // Without a boot ID, all files are verified at each start.
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Ok(UnsyncedFiles { directory, boot_id: boot_id.trim().to_owned(), entries: Mutex::default() })
    }

    /// Lists the entries of earlier boots, whose files may be incomplete.
    ///
    /// Entries that an earlier process has left in the current boot are not listed: their files are complete
    /// in the page cache. This value takes them over, so that the next `sync` removes them.
    pub(crate) fn list_from_earlier_boots(&self) -> Result<Vec<String>, FsError> {
        let mut names = Vec::new();
        let mut entries = self.entries.lock();
        for entry in fs::read_dir(&self.directory).context("read", &self.directory)? {
            let entry = entry.context("read", &self.directory)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let path = entry.path();
            let boot_id = if_exists(fs::read(&path)).context("read", &path)?.unwrap_or_default();
            if self.boot_id.is_empty() || boot_id != self.boot_id.as_bytes() {
                names.push(name);
            } else {
                entries.insert(name);
            }
        }
        Ok(names)
    }

    /// Adds an entry for a file that is about to be written.
    pub(crate) fn add(&self, name: &str) -> Result<(), FsError> {
        let path = self.directory.join(name);
        fs::write(&path, &self.boot_id).context("write", &path)?;
        self.entries.lock().insert(name.to_owned());
        Ok(())
    }

    /// Removes an entry.
    pub(crate) fn remove(&self, name: &str) -> Result<(), FsError> {
        self.entries.lock().remove(name);
        let path = self.directory.join(name);
        if_exists(fs::remove_file(&path)).context("remove", &path).map(drop)
    }

    /// Syncs all files that were written before this call, and removes their entries.
    pub(crate) fn sync(&self) -> Result<(), FsError> {
        let entries = self.entries.lock().clone();
        if entries.is_empty() {
            return Ok(());
        }
        let directory = File::open(&self.directory).context("open", &self.directory)?;
        sync_file_system(&directory).context("sync", &self.directory)?;
        entries.iter().try_for_each(|name| self.remove(name))
    }
}

#[cfg(target_os = "linux")]
fn sync_file_system(directory: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(directory)?)
}

#[cfg(not(target_os = "linux"))]
fn sync_file_system(directory: &File) -> io::Result<()> {
    rustix::fs::sync();
    // On macOS, this also empties the disk's own cache.
    directory.sync_all()
}
