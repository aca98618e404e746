//! Removes directories that containers and archives have written. They can be nested far deeper than the
//! standard library's removal supports, which uses stack space and file descriptors for each level.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, renameat, unlinkat};
#[cfg(target_os = "linux")]
use rustix::fs::{ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;
use tempfile::TempDir;

/// Maximum depth of the recursion. A deeper directory is renamed into the top directory, and removed from
/// there in a later round.
const MAX_DEPTH: usize = 64;

/// Removes a directory and everything in it, regardless of its depth. Links are not followed, and mounts are
/// not entered.
///
/// # Errors
/// If the directory does not exist, is not a directory, or something in it cannot be removed. Other entries
/// may be removed then.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let top = open(CWD, path)?;
    let mut moved = 0;
    // Each round removes the upper levels, and moves deeper directories to the top for the next round.
    loop {
        let moved_before = moved;
        empty_directory(top.as_fd(), open(&top, c".")?, 0, &mut moved)?;
        if moved == moved_before {
            break;
        }
    }
    Ok(unlinkat(CWD, path, AtFlags::REMOVEDIR)?)
}

fn open(at: impl AsFd, name: impl Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(at, name, flags, Mode::empty())
}

/// Opens a subdirectory unless it is a mount point. The files of a mount belong to something else, such as a
/// volume.
#[cfg(target_os = "linux")]
fn open_in_same_mount(at: BorrowedFd<'_>, name: &std::ffi::CStr) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat2(at, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        // The directory is a mount point. `rmdir` reports that as `BUSY`, so the same error is returned.
        Err(Errno::XDEV) => Err(Errno::BUSY),
        // Kernels before Linux 5.6 lack `openat2`. Only the client `wharf` runs on them. It mounts nothing,
        // so a plain open is safe.
        Err(Errno::NOSYS) => open(at, name),
        opened => opened,
    }
}

/// Other systems have only the client, which mounts nothing.
#[cfg(not(target_os = "linux"))]
use self::open as open_in_same_mount;

/// Empties `directory`, which is `depth` levels below `top`. Directories that are too deep are moved to
/// `top`, and each move increases `moved`.
fn empty_directory(
    top: BorrowedFd<'_>,
    directory: OwnedFd,
    depth: usize,
    moved: &mut u64,
) -> Result<(), Errno> {
    let mut entries = Dir::new(directory)?;
    while let Some(entry) = entries.read() {
        let entry = entry?;
        let name = entry.file_name();
        let directory = entries.fd()?;
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        if entry.file_type() != FileType::Directory {
            match unlinkat(directory, name, AtFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => continue,
                // Some file systems do not report the file type in directory listings. The entry is a
                // directory after all, and is handled below.
                Err(Errno::ISDIR) => {}
                Err(error) => return Err(error),
            }
        }
        if depth == MAX_DEPTH {
            move_up(top, directory, name, moved)?;
        } else {
            empty_directory(top, open_in_same_mount(directory, name)?, depth + 1, moved)?;
            unlinkat(directory, name, AtFlags::REMOVEDIR)?;
        }
    }
    Ok(())
}

/// Moves the directory `name` to `top`, under the first unused name `moved-N`.
fn move_up(
    top: BorrowedFd<'_>,
    directory: BorrowedFd<'_>,
    name: &std::ffi::CStr,
    moved: &mut u64,
) -> Result<(), Errno> {
    loop {
        *moved += 1;
        match renameat(directory, name, top, format!("moved-{moved}")) {
            // The name is in use.
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
            result => return result,
        }
    }
}

/// Temporary directory that is removed when the value is dropped, regardless of its depth.
#[derive(Debug)]
pub struct TempDirectory(TempDir);

impl TempDirectory {
    /// Creates a temporary directory in `parent`.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn new_in(parent: &Path) -> io::Result<Self> {
        TempDir::new_in(parent).map(TempDirectory)
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Removes the directory now and reports errors.
    ///
    /// # Errors
    /// If something in the directory cannot be removed.
    pub fn close(self) -> io::Result<()> {
        remove_tree(self.path())
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        // The directory may have been moved to its final path. If the directory cannot be removed now, the
        // next start of the program removes it.
        let _ = remove_tree(self.path());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{mkdirat, symlinkat};

    /// Creates nested directories. Each of them contains a link, and a directory with a name that
    /// `remove_tree` also uses.
    fn create_nested_directories(path: &Path, depth: usize) {
        std::fs::create_dir(path).unwrap();
        let mut directory = open(CWD, path).unwrap();
        for _ in 0..depth {
            for name in ["d", "moved-1"] {
                mkdirat(&directory, name, Mode::from_raw_mode(0o700)).unwrap();
            }
            symlinkat("..", &directory, "link").unwrap();
            directory = open(&directory, "d").unwrap();
        }
    }

    #[test]
    fn removes_deeply_nested_directories_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("beside"), "").unwrap();
        let path = dir.path().join("deep");
        // The standard library's removal ends the process here, in a thread of the usual size.
        create_nested_directories(&path, 15_000);
        std::fs::write(path.join("moved-2"), "").unwrap();
        std::os::unix::fs::symlink("../beside", path.join("way")).unwrap();
        remove_tree(&path).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(remove_tree(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(remove_tree(&dir.path().join("beside")).is_err());
    }

    #[test]
    fn a_temporary_directory_is_removed_unless_it_was_moved() {
        let dir = tempfile::tempdir().unwrap();
        let gone = TempDirectory::new_in(dir.path()).unwrap();
        let moved = TempDirectory::new_in(dir.path()).unwrap();
        create_nested_directories(&gone.path().join("d"), 200);
        std::fs::rename(moved.path(), dir.path().join("kept")).unwrap();
        drop((gone, moved));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
