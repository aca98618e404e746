//! Trees of files, and the resolution of links within them.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};
use wharf_proto::{project::is_git_directory, v1::ProjectOwner};

/// Largest number of links in one path, as in Linux.
const MAX_LINKS: usize = 40;
/// Largest number of bytes that are reserved for a file before it is read.
const MAX_FIRST_READ: u64 = 128 << 10;
/// Git's own directory, or the file that points to it. It has the history, and often credentials.
pub(super) const GIT_DIRECTORY: &str = ".git";

/// Source of a project's files. Paths are relative to the tree, whose root is the empty path. They contain no
/// `..`, and only their last part can be a link.
pub trait FileTree {
    /// Describes an entry, without following a link.
    ///
    /// # Errors
    /// If it does not exist.
    fn describe(&self, path: &Path) -> io::Result<TreeEntry>;

    /// Returns the names in a directory.
    ///
    /// # Errors
    /// If it cannot be read.
    fn list(&self, path: &Path) -> io::Result<Vec<OsString>>;

    /// Returns the first `limit` bytes of a file.
    ///
    /// # Errors
    /// If it cannot be read.
    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>>;

    /// Returns the owner of an entry, if the tree has owners.
    fn find_owner(&self, _path: &Path) -> Option<ProjectOwner> {
        None
    }
}

/// Entry of a [`FileTree`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeEntry {
    /// Regular file.
    File {
        /// Unix permission bits.
        mode: u32,
        /// Size in bytes.
        size: u64,
    },
    /// The entry is a directory.
    Directory {
        /// Unix permission bits.
        mode: u32,
    },
    /// Symbolic link, with its target.
    Link(PathBuf),
    /// Socket, pipe or device.
    Other,
}

/// Directory of this machine, such as a checkout. Nobody else may change it while it is read.
#[derive(Clone, Debug)]
pub struct Directory(pub PathBuf);

impl FileTree for Directory {
    fn describe(&self, path: &Path) -> io::Result<TreeEntry> {
        let path = self.0.join(path);
        let found = fs::symlink_metadata(&path)?;
        let mode = found.permissions().mode();
        Ok(match found.file_type() {
            kind if kind.is_file() => TreeEntry::File { mode, size: found.len() },
            kind if kind.is_dir() => TreeEntry::Directory { mode },
            kind if kind.is_symlink() => TreeEntry::Link(fs::read_link(path)?),
            _ => TreeEntry::Other,
        })
    }

    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(self.0.join(path))?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        read_up_to(File::open(self.0.join(path))?, limit)
    }

    fn find_owner(&self, path: &Path) -> Option<ProjectOwner> {
        let found = fs::symlink_metadata(self.0.join(path)).ok()?;
        Some(ProjectOwner { user: found.uid(), group: found.gid() })
    }
}

pub(super) fn read_up_to(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    // An empty buffer would grow in many small reads.
    let mut bytes = Vec::with_capacity(limit.min(MAX_FIRST_READ) as usize);
    source.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Entry of a tree to which a path leads.
pub(super) struct ResolvedEntry {
    /// Its path in the tree, without links.
    pub(super) path: PathBuf,
    /// Links on the way, with their targets.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
}

/// Resolves an absolute path like `realpath`, in a tree that is treated as if it were at `root`. Fails if any
/// step leaves the tree or enters `.git`.
pub(super) fn resolve(tree: &dyn FileTree, root: &Path, path: &Path) -> io::Result<ResolvedEntry> {
    let outside = || io::Error::new(io::ErrorKind::PermissionDenied, "it is not part of the project");
    // `rest` is a stack of the components that remain, so they are stored in reverse order.
    let split_reversed = |path: &Path| -> Vec<OsString> {
        let parts = path.components().rev().filter(|part| *part != Component::CurDir);
        parts.map(|part| part.as_os_str().to_owned()).collect()
    };
    let mut rest = split_reversed(path.strip_prefix(root).map_err(|_| outside())?);
    let mut found = ResolvedEntry { path: PathBuf::new(), links: Vec::new() };
    while let Some(name) = rest.pop() {
        if name == ".." {
            let was_at_root = !found.path.pop();
            // `..` at the root leaves the tree, unless the root is `/`, which is its own parent.
            if was_at_root && root.parent().is_some() {
                return Err(outside());
            }
            continue;
        }
        if name.to_str().is_some_and(is_git_directory) {
            return Err(outside());
        }
        found.path.push(name);
        match tree.describe(&found.path)? {
            TreeEntry::Link(_) if found.links.len() == MAX_LINKS => {
                return Err(io::Error::other("too many levels of symbolic links"));
            }
            TreeEntry::Link(target) => {
                // Continue with the components of the target: from the root if it is absolute, otherwise from
                // the directory of the link.
                let link = found.path.clone();
                if target.is_absolute() {
                    rest.extend(split_reversed(target.strip_prefix(root).map_err(|_| outside())?));
                    found.path = PathBuf::new();
                } else {
                    rest.extend(split_reversed(&target));
                    found.path.pop();
                }
                found.links.push((link, target));
            }
            TreeEntry::File { .. } | TreeEntry::Other if !rest.is_empty() => {
                return Err(io::ErrorKind::NotADirectory.into());
            }
            TreeEntry::File { .. } | TreeEntry::Directory { .. } | TreeEntry::Other => {}
        }
    }
    Ok(found)
}
