//! Fills an empty directory, such as a volume, with a copy of another directory. The directory may be in use,
//! and other machines may fill it at the same time through a file server. Not every server has locks, so the
//! processes coordinate only through atomic renames:
//!
//! 1. Each process copies the files to a hidden directory of its own in the target: an *incomplete copy*.
//! 2. If the target is still empty, the process renames its copy to [`COMPLETE`]. This fails if another
//!    process was faster.
//! 3. Each process that finds [`COMPLETE`] moves its entries up into the target, without replacing any. So
//!    the next process finishes the work of one that has crashed.
//! 4. Once the target has content, incomplete copies are deleted.
//!
//! The helper `is_accepted` returns false, instead of an error, if the file system does not support or permit
//! an operation.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::{Condvar, Mutex};
use rustix::fs::{
    AtFlags, Dir, Mode, OFlags, RenameFlags, linkat, mkdirat, renameat, renameat_with, statat, syncfs,
};
use rustix::io::Errno;

use super::duplicate::{Attributes, copy_content, is_accepted, open_directory};
use super::{FileHandle, IdMaps};
use crate::filesystem::remove::remove_tree;

// The following names are stored in volumes, so they stay the same in all versions.
/// Name of a copy that is complete and on the disk.
const COMPLETE: &str = ".wharf-copy-complete";
/// Prefix of the names of other copies. 32 hexadecimal digits follow.
const INCOMPLETE_PREFIX: &str = ".wharf-copy-";
/// Directory that `mkfs` creates on a new disk.
const LOST_AND_FOUND: &str = "lost+found";
/// Number of entries of the target that are read. A large directory would delay each start of a container.
const MAX_LISTED: usize = 1000;
/// Largest number of attempts to delete incomplete copies. Processes that delete the same copy make each
/// other fail.
const MAX_DELETE_ATTEMPTS: usize = 20;

/// Copies the content and the attributes of the directory `source` to `target`, if `target` is empty and
/// writable. Existing files are never changed. `ids` maps the owners of the source to the owners of the
/// copies. Blocks.
///
/// # Errors
/// If a file cannot be copied. The next call tries again.
pub fn fill_if_empty(source: &FileHandle, target: &File, ids: &IdMaps) -> io::Result<()> {
    let _lock = FillLock::wait(target)?;
    fill(source, target, ids)
}

/// Handles the three cases: the target has content, the source is empty, or there are files to copy.
fn fill(source: &FileHandle, target: &File, ids: &IdMaps) -> io::Result<()> {
    if !is_empty(target)? {
        // Nothing is copied, but another process may have stopped before steps 3 and 4.
        move_complete_copy(target)?;
        delete_incomplete_copies(target);
        return Ok(());
    }
    let attributes = Attributes::read(source, ids)?;
    if source.list_names()?.is_empty() {
        return copy_attributes_only(&attributes, target);
    }
    let move_result = match create_complete_copy(source, target, &attributes, ids) {
        Ok(()) => move_complete_copy(target),
        // The target has content now, so a faster process has filled it. That process has deleted this copy,
        // which has caused the error.
        Err(_) if matches!(is_empty(target), Ok(false)) => move_complete_copy(target),
        Err(error) => Err(error),
    };
    // This also runs after an error, to free the space for the next attempt.
    delete_incomplete_copies(target);
    let has_moved_entries = move_result?;
    if has_moved_entries {
        // Moving and deleting entries changes the target's times, so they are set last.
        attributes.set_times(target)?;
    }
    Ok(())
}

/// Gives the target the attributes of an empty source directory.
fn copy_attributes_only(attributes: &Attributes, target: &File) -> io::Result<()> {
    // The target stays empty, so this runs again for every container that starts. The agent treats any change
    // of a new volume as a write by a user, so attributes that are already right must not be set again.
    if attributes.are_set_on(target)? {
        return Ok(());
    }
    attributes.set_access(target)?;
    attributes.set_times(target)
}

/// Performs steps 1 and 2: copies the source to [`COMPLETE`], and gives the target the source's owner and
/// mode. Also succeeds, without creating [`COMPLETE`], if the target is read-only or gets content meanwhile.
fn create_complete_copy(
    source: &FileHandle,
    target: &File,
    attributes: &Attributes,
    ids: &IdMaps,
) -> io::Result<()> {
    let name = create_incomplete_name();
    if !is_accepted(mkdirat(target, &name, Mode::from_raw_mode(0o700)))? {
        tracing::warn!(
            "an empty volume does not get the image's files, because the node may not write to it"
        );
        return Ok(());
    }
    let copy = File::from(open_directory(target, Path::new(&name), OFlags::RDONLY)?);
    copy_content(source, &copy, ids)?;
    // A directory with content is never filled again, so the files must survive a power failure from now on.
    syncfs(&copy)?;
    if is_empty(target)? {
        attributes.set_access(target)?;
        renameat(target, &name, target, COMPLETE)?;
    }
    Ok(())
}

/// Performs step 3: moves the entries of [`COMPLETE`] to the target. Returns true if this call has finished
/// that work, and false if there is no such copy or another process has to finish it.
fn move_complete_copy(target: &File) -> io::Result<bool> {
    let copy = match open_directory(target, Path::new(COMPLETE), OFlags::RDONLY) {
        // There is no such directory that this process can use. NFS reports a deleted one as `STALE`.
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::STALE | Errno::ACCESS) => return Ok(false),
        opened => opened?,
    };
    let moved = list_names(&copy, usize::MAX)
        .and_then(|names| names.iter().try_for_each(|name| move_entry(&copy, name, target)));
    match moved {
        // Either another process has finished the work and deleted the copy, or this process cannot write
        // (`ROFS`) and leaves the work to another process.
        Err(Errno::NOENT | Errno::STALE | Errno::ROFS) => return Ok(false),
        moved => moved?,
    }
    // Any entries that are still in the copy have names that exist in the target, so they are not needed.
    delete_copy(target, COMPLETE);
    // Some file systems cannot sync directories.
    is_accepted(rustix::fs::fsync(target))?;
    Ok(true)
}

/// Moves an entry, unless the target has one with this name.
fn move_entry(copy: &OwnedFd, name: &CStr, target: &File) -> Result<(), Errno> {
    let moved = match renameat_with(copy, name, target, name, RenameFlags::NOREPLACE) {
        // NFS does not support the flag.
        Err(Errno::INVAL) => move_entry_without_flag(copy, name, target),
        moved => moved,
    };
    match moved {
        // The target has such an entry already, or another process has moved it (`NOENT`).
        Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOENT) => Ok(()),
        moved => moved,
    }
}

/// Imitates a rename with `NOREPLACE` on a file system that does not support this flag.
fn move_entry_without_flag(copy: &OwnedFd, name: &CStr, target: &File) -> Result<(), Errno> {
    // Creating a hard link never replaces a file. The entry's old name is deleted later, with the copy.
    match linkat(copy, name, target, name, AtFlags::empty()) {
        // No link is possible: the entry is a directory, or the file system has no hard links. So the entry
        // is renamed if the name is free. That is not atomic, but a directory can at worst replace an empty
        // one.
        Err(Errno::PERM | Errno::OPNOTSUPP) => match statat(target, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => renameat(copy, name, target, name),
            existing => existing.map(drop),
        },
        linked => linked,
    }
}

/// Returns whether the target counts as empty. It may contain incomplete copies, and an empty `lost+found`.
fn is_empty(target: &File) -> io::Result<bool> {
    let names = list_names(target, MAX_LISTED)?;
    let has_no_files = |name: &str| {
        let names =
            open_directory(target, Path::new(name), OFlags::RDONLY).and_then(|found| list_names(found, 1));
        names.is_ok_and(|names| names.is_empty())
    };
    let is_ignored = |name: &str| is_incomplete_name(name) || (name == LOST_AND_FOUND && has_no_files(name));
    Ok(names.len() < MAX_LISTED && names.iter().all(|name| name.to_str().is_ok_and(is_ignored)))
}

/// Returns at most `limit` names in a directory, without `.` and `..`.
fn list_names(directory: impl std::os::fd::AsFd, limit: usize) -> Result<Vec<CString>, Errno> {
    Dir::read_from(directory)?
        .map(|entry| entry.map(|entry| entry.file_name().to_owned()))
        .filter(|name| !name.as_ref().is_ok_and(|name| matches!(name.to_bytes(), b"." | b"..")))
        .take(limit)
        .collect()
}

fn create_incomplete_name() -> String {
    format!("{INCOMPLETE_PREFIX}{:032x}", fastrand::u128(..))
}

fn is_incomplete_name(name: &str) -> bool {
    let digits = name.strip_prefix(INCOMPLETE_PREFIX);
    digits.is_some_and(|digits| digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Performs step 4. It gives up after `MAX_DELETE_ATTEMPTS`, and leaves the rest to a later call.
fn delete_incomplete_copies(target: &File) {
    for _ in 0..MAX_DELETE_ATTEMPTS {
        let names = list_names(target, MAX_LISTED).unwrap_or_default();
        let names = names.iter().filter_map(|name| name.to_str().ok());
        let copies: Vec<&str> = names.filter(|name| is_incomplete_name(name)).collect();
        if copies.is_empty() {
            return;
        }
        for name in copies {
            delete_copy(target, name);
        }
    }
}

/// Deletes a copy. If that fails, for example because its process still writes to it, a later call deletes
/// it.
fn delete_copy(target: &File, name: &str) {
    // The copy is renamed first. Its owner then no longer finds it, and so cannot rename a partly deleted
    // copy to `COMPLETE`.
    let new_name = create_incomplete_name();
    if renameat(target, name, target, &new_name).is_ok()
        && let Err(error) =
            remove_tree(Path::new(&format!("/proc/self/fd/{}/{new_name}", target.as_raw_fd())))
    {
        tracing::debug!(%error, "cannot delete an unused copy of an image's files");
    }
}

/// Directories that this process is filling, by device and inode.
static FILLING: Mutex<Vec<(u64, u64)>> = Mutex::new(Vec::new());
/// Notified whenever a directory is removed from `FILLING`.
static FILLED: Condvar = Condvar::new();

/// Permission of one thread to fill a directory. Without it, replicas that start together would each need
/// time and space for a copy.
struct FillLock((u64, u64));

impl FillLock {
    fn wait(directory: &File) -> io::Result<Self> {
        let metadata = directory.metadata()?;
        let inode = (metadata.dev(), metadata.ino());
        let mut filling = FILLING.lock();
        FILLED.wait_while(&mut filling, |filling| filling.contains(&inode));
        filling.push(inode);
        Ok(FillLock(inode))
    }
}

impl Drop for FillLock {
    fn drop(&mut self) {
        FILLING.lock().retain(|inode| *inode != self.0);
        FILLED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn entries_replace_nothing_on_file_systems_without_flags_for_renames() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        for directory in [from.join("new-directory"), from.join("directory"), to.join("directory")] {
            fs::create_dir_all(directory).unwrap();
        }
        for file in ["new-file", "file", "directory/file"] {
            fs::write(from.join(file), "image").unwrap();
        }
        fs::write(to.join("file"), "user").unwrap();
        let copy = File::open(&from).unwrap().into();
        let target = File::open(&to).unwrap();
        for name in list_names(&copy, usize::MAX).unwrap() {
            let moved = move_entry_without_flag(&copy, &name, &target);
            assert!(matches!(moved, Ok(()) | Err(Errno::EXIST)), "{name:?}: {moved:?}");
        }
        assert_eq!(fs::read_to_string(to.join("file")).unwrap(), "user");
        assert_eq!(fs::read_to_string(to.join("new-file")).unwrap(), "image");
        assert!(to.join("new-directory").is_dir() && !to.join("directory/file").exists());
    }

    #[test]
    fn machines_that_fill_a_directory_together_each_see_all_files() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let files: Vec<String> = (0..30).map(|number| format!("{}/{number}", number % 10)).collect();
        for file in &files {
            fs::create_dir_all(from.join(file).parent().unwrap()).unwrap();
            fs::write(from.join(file), file).unwrap();
        }
        fs::create_dir(&to).unwrap();
        let start = std::sync::Barrier::new(4);
        let run_machine = || {
            let source = FileHandle::open_local(&from, false).unwrap();
            let target = File::open(&to).unwrap();
            start.wait();
            // Without a turn, as on different machines.
            fill(&source, &target, &IdMaps::default()).unwrap();
            for file in &files {
                assert_eq!(fs::read_to_string(to.join(file)).unwrap(), *file);
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(run_machine);
            }
        });
        assert_eq!(fs::read_dir(&to).unwrap().count(), 10, "no copy is left");
    }

    #[test]
    fn an_empty_directory_is_changed_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        fs::create_dir(&from).unwrap();
        fs::create_dir(&to).unwrap();
        File::open(&from).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let source = FileHandle::open_local(&from, false).unwrap();
        let target = File::open(&to).unwrap();
        fill(&source, &target, &IdMaps::default()).unwrap();
        assert_eq!(target.metadata().unwrap().mtime(), 0);
        let read_change_time = |path: &Path| {
            let metadata = fs::metadata(path).unwrap();
            (metadata.ctime(), metadata.ctime_nsec())
        };
        let filled = read_change_time(&to);
        // The clock of file systems advances in steps.
        let probe = dir.path().join("probe");
        while fs::write(&probe, "x").is_ok() && read_change_time(&probe) <= filled {}
        fill(&source, &target, &IdMaps::default()).unwrap();
        assert_eq!(read_change_time(&to), filled);
    }
}
