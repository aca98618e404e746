//! Opens and creates files in a container's root filesystem. Symbolic links cannot lead out of it.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};
use nix::sys::statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, fstatfs};
use nix::unistd::{Gid, Uid, fchownat};

use super::error::SpecError;

/// Calls `openat2(2)`, and repeats it after EAGAIN. The kernel returns that error if any file was moved or
/// mounted on the host during the call.
pub(crate) fn openat2_with_retry(root: &File, path: impl AsRef<Path>, how: OpenHow) -> nix::Result<OwnedFd> {
    loop {
        match openat2(root, path.as_ref(), how) {
            Err(nix::Error::EAGAIN) => {}
            opened => return opened,
        }
    }
}

/// Opens a regular file below `rootfs`, with `rootfs` as the root for symbolic links. Returns `None` if the
/// file does not exist.
pub(super) fn open_in_root(rootfs: &Path, path: &str) -> Result<Option<File>, SpecError> {
    let file_error = |reason: String| SpecError::File {
        path: rootfs.join(path).display().to_string(),
        reason: reason.into(),
    };
    let root = File::open(rootfs)
        .map_err(|e| SpecError::File { path: rootfs.display().to_string(), reason: e.into() })?;
    // With `O_PATH`, no driver is called if the image has a device or a FIFO with this name.
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .mode(Mode::empty())
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let fd = match openat2_with_retry(&root, path, how) {
        Ok(fd) => fd,
        Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => return Ok(None),
        Err(error) => return Err(file_error(error.to_string())),
    };
    let file = File::from(fd);
    let kind = file.metadata().map_err(|e| file_error(e.to_string()))?;
    // In a running container, a link can lead into `/proc` or `/sys`. Their files look regular, but the agent
    // would read them with its own privileges, so they are refused.
    let file_system = fstatfs(&file).map_err(|e| file_error(e.to_string()))?.filesystem_type();
    if !kind.is_file() || [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&file_system) {
        return Err(file_error("is not a regular file".into()));
    }
    // An `O_PATH` descriptor cannot be read. Reopening it through `/proc` gives exactly the file that was
    // checked.
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd())).map(Some).map_err(|e| file_error(e.to_string()))
}

/// Creates the directory `path` and its parents below `rootfs`, with `rootfs` as the root for symbolic links.
/// Created directories belong to `root_id`, the host id of the container's root user and group.
///
/// # Errors
/// If a part of the path is not a directory or cannot be created.
pub(crate) fn make_dir_in_root(rootfs: &Path, path: &Path, root_id: u32) -> Result<(), SpecError> {
    let file_error = |reason| SpecError::File { path: path.display().to_string(), reason };
    let root = File::open(rootfs).map_err(|e| file_error(e.into()))?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC | OFlag::O_DIRECTORY)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let mut path_so_far = PathBuf::from(".");
    let mut parent = openat2_with_retry(&root, &path_so_far, how).map_err(|e| file_error(e.into()))?;
    for component in path.components() {
        // Skips `/` and `.`. `..` is left for the kernel to resolve, and not removed from the text. If the
        // path is the container's working directory, the kernel resolves it again later, and must find the
        // same directory.
        if !matches!(component, Component::Normal(_) | Component::ParentDir) {
            continue;
        }
        let name = component.as_os_str();
        path_so_far.push(name);
        parent = match openat2_with_retry(&root, &path_so_far, how) {
            Ok(fd) => fd,
            Err(nix::Error::ENOENT) => {
                mkdirat(&parent, name, Mode::from_bits_truncate(0o755)).map_err(|e| file_error(e.into()))?;
                let created =
                    openat2_with_retry(&root, &path_so_far, how).map_err(|e| file_error(e.into()))?;
                let uid = Uid::from_raw(root_id);
                let gid = Gid::from_raw(root_id);
                fchownat(&created, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH)
                    .map_err(|e| file_error(e.into()))?;
                created
            }
            Err(error) => return Err(file_error(error.into())),
        };
    }
    Ok(())
}

/// Creates the mount point `path` below `rootfs` unless it exists: a directory, or an empty file. Symbolic
/// links cannot lead out of `rootfs`. Created files and directories belong to `root_id`, the host id of the
/// container's root user and group.
///
/// # Errors
/// If a part of the path is not a directory or cannot be created.
pub fn create_mount_point(
    rootfs: &Path,
    path: &Path,
    is_directory: bool,
    root_id: u32,
) -> Result<(), SpecError> {
    if is_directory {
        return make_dir_in_root(rootfs, path, root_id);
    }
    make_dir_in_root(rootfs, path.parent().unwrap_or(Path::new("/")), root_id)?;
    let file_error = |reason| SpecError::File { path: path.display().to_string(), reason };
    let root = File::open(rootfs).map_err(|e| file_error(e.into()))?;
    let how = OpenHow::new().resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let existing = how.flags(OFlag::O_PATH | OFlag::O_CLOEXEC);
    match openat2_with_retry(&root, path, existing) {
        Ok(_) => return Ok(()),
        Err(nix::Error::ENOENT) => {}
        Err(error) => return Err(file_error(error.into())),
    }
    // A container may put a FIFO there meanwhile. `O_NONBLOCK` keeps that from blocking the caller.
    let flags = OFlag::O_CREAT | OFlag::O_WRONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let new = how.flags(flags).mode(Mode::from_bits_truncate(0o644));
    let created = openat2_with_retry(&root, path, new).map_err(|e| file_error(e.into()))?;
    let uid = Uid::from_raw(root_id);
    let gid = Gid::from_raw(root_id);
    fchownat(&created, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH).map_err(|e| file_error(e.into()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn directories_are_created_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("real")).unwrap();
        symlink("/real", dir.path().join("link")).unwrap();
        make_dir_in_root(dir.path(), Path::new("/link/a/b"), 0).unwrap();
        assert!(dir.path().join("real/a/b").is_dir());
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(make_dir_in_root(dir.path(), Path::new("/file/x"), 0).is_err());
        make_dir_in_root(dir.path(), Path::new("/srv/../../data/x"), 0).unwrap();
        assert!(dir.path().join("data/x").is_dir() && !dir.path().join("srv/data").exists());
    }

    #[test]
    fn mount_points_are_created_and_existing_files_stay() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("real")).unwrap();
        symlink("/real", dir.path().join("link")).unwrap();
        fs::write(dir.path().join("real/old"), "kept").unwrap();
        for (path, is_directory) in [("/link/a/file", false), ("/link/b", true), ("/link/old", false)] {
            create_mount_point(dir.path(), Path::new(path), is_directory, 0).unwrap();
        }
        assert!(dir.path().join("real/a/file").is_file() && dir.path().join("real/b").is_dir());
        assert_eq!(fs::read_to_string(dir.path().join("real/old")).unwrap(), "kept");
        assert!(create_mount_point(dir.path(), Path::new("/link/old/x"), false, 0).is_err());
    }
}
