//! Atomic writes of small files: a reader sees either the previous content or the new content, never a part
//! of it. [`descriptors`] sends open files to other processes, [`set_mount_attributes`] changes mounts,
//! [`mount_table`] lists them, [`clock`] measures leases, [`if_exists`] accepts a missing file, and
//! [`run_blocking`] moves work on files to another thread.

mod blocking;
#[cfg(target_os = "linux")]
pub mod clock;
#[cfg(target_os = "linux")]
pub mod descriptors;
#[cfg(target_os = "linux")]
mod mount_attributes;
#[cfg(target_os = "linux")]
pub mod mount_table;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};

pub use blocking::{Interrupted, run_blocking};
#[cfg(target_os = "linux")]
pub use mount_attributes::{make_mounts_read_only, set_mount_attributes};

/// Extension of temporary files.
const TEMPORARY_EXTENSION: &str = "tmp";

/// Durability of a write in a power failure. A write always survives the exit of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// No sync. After a power failure the file may be missing, empty or have its previous content.
    None,
    /// The content is synced before the file gets its name. After a power failure the file has its previous
    /// or its new content.
    Content,
    /// The content and the directory are synced. After a power failure the file has its new content.
    Full,
}

/// Writes `content` to a temporary file in the same directory and renames it to `path`, replacing an existing
/// file. `mode` holds the file's permissions, regardless of the umask.
///
/// Threads and processes may write to the same directory, and to the same path, at the same time. The
/// temporary file is called `.NAME.PID-NUMBER.tmp`. It is removed if the write fails; a process that is
/// killed may leave it behind, see [`remove_temporary_files`].
///
/// # Errors
/// If the file cannot be written or renamed; an existing file is unchanged. If only the directory cannot be
/// synced, the file already has its new content.
pub fn write_atomically(path: &Path, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    let (mut file, temporary) = create_temporary_file(path, mode)?;
    let written =
        write_content(&mut file, content, mode, durability).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = written {
        // The first error is the one to report.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    if durability == Durability::Full { sync_parent(path) } else { Ok(()) }
}

fn write_content(file: &mut File, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    file.write_all(content)?;
    if mode & 0o077 != 0 {
        // The umask may have removed permissions of the group and of others.
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    if durability == Durability::None { Ok(()) } else { file.sync_all() }
}

fn create_temporary_file(path: &Path, mode: u32) -> io::Result<(File, PathBuf)> {
    static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
    let prefix = temporary_prefix(path)?;
    loop {
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let mut name = prefix.clone();
        name.push(format!("{}-{number}.{TEMPORARY_EXTENSION}", process::id()));
        let temporary = parent(path).join(name);
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary) {
            // Left by a killed process that had the same process id, or in use in another PID namespace.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => return result.map(|file| (file, temporary)),
        }
    }
}

/// Removes the temporary files that killed processes left when they wrote to `path`.
///
/// Call it only where no other thread or process writes to `path`: the file of a running write would be
/// removed too, and that write would fail.
///
/// # Errors
/// If the directory cannot be read or a file cannot be removed.
pub fn remove_temporary_files(path: &Path) -> io::Result<()> {
    let prefix = temporary_prefix(path)?;
    for entry in fs::read_dir(parent(path))? {
        let entry = entry?;
        if is_temporary_name(entry.file_name().as_bytes(), prefix.as_bytes()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns whether a file name has the form `PREFIX` + `PID-NUMBER.tmp`, such as `.a.12-0.tmp` for the prefix
/// `.a.`.
fn is_temporary_name(name: &[u8], prefix: &[u8]) -> bool {
    let unique = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_suffix(TEMPORARY_EXTENSION.as_bytes()))
        .and_then(|rest| rest.strip_suffix(b"."));
    // Only digits and hyphens may follow the prefix. Otherwise `.a.` would also match `.a.b.12-0.tmp`, which
    // belongs to the file `a.b`.
    unique.is_some_and(|unique| unique.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-'))
}

fn temporary_prefix(path: &Path) -> io::Result<OsString> {
    let name = path.file_name().ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "not a file name"))?;
    let mut prefix = OsString::from(".");
    prefix.push(name);
    prefix.push(".");
    Ok(prefix)
}

/// Syncs the directory that contains `path`. Creating, renaming and removing a file changes its directory, so
/// syncing the file alone does not make such a change durable.
///
/// # Errors
/// If the directory cannot be opened or synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// Returns `None` instead of the error that a file or directory does not exist.
///
/// # Errors
/// All other errors of `result`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the directory that contains `path`: `.` for a plain file name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn names(directory: &Path) -> Vec<OsString> {
        let mut names: Vec<_> =
            fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    }

    #[test]
    fn names_that_differ_only_in_the_extension_can_be_written_at_the_same_time() {
        let directory = tempfile::tempdir().unwrap();
        thread::scope(|scope| {
            for name in ["server.crt", "server.key", "server"] {
                let path = directory.path().join(name);
                scope.spawn(move || {
                    for _ in 0..500 {
                        write_atomically(&path, name.as_bytes(), 0o600, Durability::None).unwrap();
                        assert_eq!(fs::read(&path).unwrap(), name.as_bytes());
                    }
                });
            }
        });
        assert_eq!(names(directory.path()), ["server", "server.crt", "server.key"]);
    }

    #[test]
    fn threads_can_write_the_same_file_at_the_same_time() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        thread::scope(|scope| {
            for byte in [b'a', b'b'] {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..500 {
                        write_atomically(path, &[byte; 1000], 0o600, Durability::None).unwrap();
                        let content = fs::read(path).unwrap();
                        assert!(content == [b'a'; 1000] || content == [b'b'; 1000]);
                    }
                });
            }
        });
        assert_eq!(names(directory.path()), ["file"]);
    }

    #[test]
    fn a_replaced_file_has_the_new_content_and_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        for (content, mode, durability) in [
            ("first", 0o600, Durability::None),
            ("second", 0o666, Durability::Content),
            ("third", 0o400, Durability::Full),
        ] {
            write_atomically(&path, content.as_bytes(), mode, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(write_atomically(&path, b"content", 0o600, Durability::Full).is_err());
        assert_eq!(names(directory.path()), ["directory"]);
    }

    #[test]
    fn only_temporary_files_of_the_path_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        // `.a.b.12-0.tmp` belongs to the file `a.b`, and `.a.tmp` has no process ID and number.
        for name in [".a.12-0.tmp", ".a.12-1.tmp", ".a.b.12-0.tmp", ".a.tmp", "a"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        remove_temporary_files(&directory.path().join("a")).unwrap();
        assert_eq!(names(directory.path()), [".a.b.12-0.tmp", ".a.tmp", "a"]);
    }
}
