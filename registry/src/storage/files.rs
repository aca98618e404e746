//! Writes the files of a store in a directory atomically. A file is written next to its final path under a
//! temporary name, and is renamed or hard-linked when it is complete, so readers never see a part of it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::libc;
use wharf_files::if_exists;

use super::layout;

/// Number of written bytes after which the kernel is asked to start writing them to the disk, so that the
/// final sync has little left to do.
const WRITEBACK_BYTES: u64 = 8 * 1024 * 1024;

/// File that is being written. There are two kinds:
///
/// * A new file (`create`) has a temporary name until `rename` or `link_unless_exists`. Dropping it deletes
///   the temporary name.
/// * An existing file that is appended to (`open_end`) has its final name already, and is never deleted.
pub(super) struct StagedFile {
    file: File,
    path: PathBuf,
    /// Temporary path; `None` if the file has its final path.
    temporary: Option<PathBuf>,
    /// Number of written bytes.
    size: u64,
    /// Number of bytes that the disk has begun to write.
    submitted: u64,
}

impl StagedFile {
    /// Creates an empty file that will get the name `path`. Creates missing directories, too.
    pub(super) fn create(path: PathBuf) -> io::Result<Self> {
        // Several requests may write the same path at once, so the first free number is used: `PATH#1`,
        // `PATH#2`.
        let mut number = 1;
        loop {
            let temporary = layout::incomplete_path(&path, number);
            match OpenOptions::new().write(true).create_new(true).open(&temporary) {
                Ok(file) => {
                    return Ok(StagedFile { file, path, temporary: Some(temporary), size: 0, submitted: 0 });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) if error.kind() == io::ErrorKind::NotFound => create_directory(parent(&path))?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens a file that has its name and `size` bytes, to append to it. Dropping it does not delete the
    /// file.
    pub(super) fn open_end(path: PathBuf, size: u64) -> io::Result<Self> {
        let mut file = OpenOptions::new().write(true).open(&path)?;
        file.seek(SeekFrom::Start(size))?;
        Ok(StagedFile { file, path, temporary: None, size, submitted: size })
    }

    /// Appends data.
    pub(super) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write_all(data)?;
        self.size += data.len() as u64;
        if self.size - self.submitted >= WRITEBACK_BYTES {
            self.start_writeback();
        }
        Ok(())
    }

    /// Lets the disk begin to write the data. Does not wait for it.
    pub(super) fn start_writeback(&mut self) {
        let start = self.submitted.cast_signed();
        let length = (self.size - self.submitted).cast_signed();
        // SAFETY: the call has no pointers, and the file is open. An error means that the data is written
        // later.
        unsafe {
            libc::sync_file_range(self.file.as_raw_fd(), start, length, libc::SYNC_FILE_RANGE_WRITE);
        }
        self.submitted = self.size;
    }

    /// Sets the time of the last change.
    pub(super) fn set_modified(&self, time: SystemTime) -> io::Result<()> {
        self.file.set_modified(time)
    }

    /// Waits until the content is on the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Gives the file its name. The name can be lost in a power failure until [`sync_name`] has returned.
    /// The sync happens later, before another object refers to the file.
    pub(super) fn rename(mut self) -> io::Result<()> {
        if let Some(temporary) = &self.temporary {
            fs::rename(temporary, &self.path)?;
        }
        // Another request may reuse the temporary name from now on, so `drop` must not delete it.
        self.temporary = None;
        Ok(())
    }

    /// Hard-links the file to its final path unless that path exists, and syncs the directory. Returns
    /// whether the link was created.
    pub(super) fn link_unless_exists(self) -> io::Result<bool> {
        // A file without a temporary name exists under its final path already.
        let Some(temporary) = &self.temporary else { return Ok(false) };
        match fs::hard_link(temporary, &self.path) {
            Ok(()) => sync_name(&self.path).map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary
            && let Err(error) = if_exists(fs::remove_file(temporary))
        {
            tracing::warn!(path = %temporary.display(), %error, "cannot delete an incomplete file");
        }
    }
}

/// Syncs the directory of a file, so that the file's name survives a power failure.
pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// Creates a directory and those above it, and waits until their names are on the disk.
fn create_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            create_directory(parent(path))?;
            create_directory(path)
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        // An existing directory is synced too: another request may have just created it, and not synced it
        // yet.
        _ => sync_name(path),
    }
}

/// Returns the directory of a file or directory in the store.
fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(path: &Path, content: &[u8]) -> StagedFile {
        let mut file = StagedFile::create(path.to_owned()).unwrap();
        file.write(content).unwrap();
        file
    }

    #[test]
    fn only_one_of_several_files_gets_a_new_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/c");
        let first = stage(&path, b"first");
        let second = stage(&path, b"second");
        assert!(!path.exists());
        assert!(first.link_unless_exists().unwrap());
        assert!(!second.link_unless_exists().unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"first");
        stage(&path, b"third").rename().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"third");
        drop(stage(&path, b"fourth"));
        let left: Vec<_> = fs::read_dir(parent(&path)).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [path], "incomplete files are deleted");
    }
}
