//! Root directory of a copy: a container's root, or a local directory. The paths of the copy are resolved in
//! it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

#[cfg(target_os = "linux")]
use rustix::fs::ResolveFlags;
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use wharf_files::if_exists;

use super::{CopyPath, FileHandle, IdMaps};
#[cfg(target_os = "linux")]
use crate::filesystem::root_path::open_resolved;

/// Maximum number of links to follow, the same as in the kernel.
const MAX_LINKS: usize = 40;

/// Flags for a directory that is only opened to reach its entries.
#[cfg(target_os = "linux")]
pub(super) const PARENT_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY);
#[cfg(not(target_os = "linux"))]
pub(super) const PARENT_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);

/// Directory that serves as `/` for paths and links.
#[derive(Debug)]
pub struct Root {
    fd: OwnedFd,
    /// Follow links as if this directory were `/`. Otherwise, a path that leads through a link is an error.
    follows_links: bool,
    ids: IdMaps,
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Root {
    /// Opens the root directory of a process, including everything mounted in it. Links are resolved as in
    /// that process.
    ///
    /// # Errors
    /// If the process does not exist.
    #[cfg(target_os = "linux")]
    pub fn open_process(pid: i32) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = open(format!("/proc/{pid}/root"), flags, Mode::empty())?;
        Ok(Root { fd, follows_links: true, ids: IdMaps::of_process(pid)? })
    }

    /// Uses an open directory as the root. Links are resolved as if it were `/`. `ids` maps the owners of its
    /// files.
    #[must_use]
    #[cfg(target_os = "linux")]
    pub fn from_directory(directory: OwnedFd, ids: IdMaps) -> Self {
        Root { fd: directory, follows_links: true, ids }
    }

    /// Opens a directory in which links are not followed.
    ///
    /// # Errors
    /// If the directory cannot be opened.
    pub fn open_directory(path: &Path) -> io::Result<Self> {
        let fd = open(path, PARENT_FLAGS | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Root { fd, follows_links: false, ids: IdMaps::default() })
    }

    /// Lets `ids` map the owners of its files.
    #[must_use]
    pub fn with_id_maps(self, ids: IdMaps) -> Self {
        Root { ids, ..self }
    }

    /// Returns the mapping of the process's user and group IDs.
    #[must_use]
    pub fn id_maps(&self) -> &IdMaps {
        &self.ids
    }

    pub(super) fn follows_links(&self) -> bool {
        self.follows_links
    }

    /// Opens a path inside the root. Neither `..` nor a link can lead out of it.
    #[cfg(target_os = "linux")]
    pub(super) fn open(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        // The path is made relative, because `BENEATH` refuses absolute ones: `/a` gives `a`, and `/` gives
        // `.`.
        let path = match path.iter().position(|b| *b != b'/') {
            Some(start) => &path[start..],
            None => b".",
        };
        let resolve = if self.follows_links {
            ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS
        } else {
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS
        };
        open_resolved(&self.fd, path, flags, resolve)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn open(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        crate::filesystem::beneath::open_directory_beneath(&self.fd, path, flags)
    }

    /// Opens the file at a path. A link at the end of the path is only followed if `follow` is set.
    ///
    /// # Errors
    /// If the file does not exist or cannot be inspected.
    #[cfg(target_os = "linux")]
    pub fn open_file(&self, path: &[u8], follow: bool) -> io::Result<FileHandle> {
        let flags = if follow { OFlags::PATH } else { OFlags::PATH | OFlags::NOFOLLOW };
        FileHandle::new(self.open(path, flags)?)
    }

    /// Follows links in the last component of a path. The target need not exist.
    ///
    /// # Errors
    /// If a link cannot be read, or links form a loop.
    #[cfg(target_os = "linux")]
    pub fn resolve_links(&self, path: CopyPath) -> io::Result<CopyPath> {
        let mut current = path;
        for _ in 0..MAX_LINKS {
            let Some(file) = if_exists(self.open_file(&current.path, /* follow */ false))? else {
                return Ok(current);
            };
            if !file.metadata().is_symlink() {
                return Ok(current);
            }
            let Some((directory, _)) = current.split() else { return Ok(current) };
            let target = file.read_link()?;
            let target = target.as_os_str().as_bytes();
            // A relative target starts at the link's directory, which is empty or ends with a slash.
            let mut resolved = if target.starts_with(b"/") { Vec::new() } else { directory.to_vec() };
            resolved.extend_from_slice(target);
            // Only the path is replaced. The other fields still say how the user has written it.
            current = CopyPath { path: CopyPath::new(&resolved).path, ..current };
        }
        Err(Errno::LOOP.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_cannot_leave_the_root() {
        let outer = tempfile::tempdir().unwrap();
        let inner = outer.path().join("inner");
        std::fs::create_dir(&inner).unwrap();
        std::fs::write(outer.path().join("secret"), "no").unwrap();
        symlink("../secret", inner.join("up")).unwrap();
        symlink("/etc/passwd", inner.join("away")).unwrap();
        symlink("loop", inner.join("loop")).unwrap();
        let own = Root::open_directory(&inner).unwrap();
        assert!(own.open_file(b"up", true).is_err() && own.open_file(b"../secret", true).is_err());
        let as_root = Root { follows_links: true, ..Root::open_directory(&inner).unwrap() };
        assert!(as_root.open_file(b"up", true).is_err(), "the root contains no such file");
        assert!(as_root.open_file(b"away", true).is_err());
        assert!(as_root.open_file(b"/up", false).unwrap().metadata().is_symlink());
        // The parent of the root is the root itself, so the link `../secret` refers to `secret` in the root.
        std::fs::write(inner.join("secret"), "its own").unwrap();
        assert_eq!(as_root.open_file(b"up", true).unwrap().metadata().len(), 7);
        let away = as_root.resolve_links(CopyPath::new(b"/away")).unwrap();
        assert_eq!(away.path, b"/etc/passwd");
        assert!(as_root.resolve_links(CopyPath::new(b"/loop")).is_err());
    }
}
