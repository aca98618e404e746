//! Common view of the files that a build step copies from: a build context or a mounted root file system.
//!
//! Both are untrusted, so this module resolves symbolic links itself, as if the tree were the root directory:
//! neither an absolute link nor `..` can lead out of it.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use wharf_image::Digest;

use crate::context::store::FileStore;
use crate::context::{ContextManifest, EntryKind};

/// Largest number of symbolic links that are followed for one path, as in Linux.
const MAX_LINKS: usize = 40;

/// File with its attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileNode {
    /// File type.
    pub kind: NodeKind,
    /// Permission bits.
    pub mode: u32,
    /// User ID of the owner.
    pub uid: u32,
    /// Group ID.
    pub gid: u32,
    /// Modification time in seconds since 1970. If absent, the current time is used.
    pub mtime: Option<i64>,
    /// Identifies a regular file with several names (hard links) within its tree. In a directory, the pair is
    /// the device and the inode. In a build context, it is 0 and the number that the context's manifest has
    /// for the file. `None` for other files.
    pub hard_link: Option<(u64, u64)>,
}

/// Type of a [`FileNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeKind {
    /// Regular file with its content.
    File(Content),
    /// The node is a directory.
    Directory,
    /// Symbolic link with its target.
    Link(String),
    /// Character or block device: type bits of its mode (`S_IFMT`), and device number.
    Device(u32, u64),
    /// Named pipe.
    Fifo,
}

/// Content of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// Path on this machine, with the digest if it is known.
    File(PathBuf, Option<Digest>),
    /// Text that is not stored in a file.
    Text(String),
}

/// Files to copy from.
pub enum FileTree<'a> {
    /// Files of a build context.
    Context(&'a ContextManifest, &'a FileStore),
    /// Directory that does not change while it is in use.
    Directory(PathBuf),
}

fn new_directory(mode: u32) -> FileNode {
    FileNode { kind: NodeKind::Directory, mode, uid: 0, gid: 0, mtime: None, hard_link: None }
}

impl FileTree<'_> {
    /// Returns the file at a path whose parents are not symbolic links. `""` is the root.
    fn read_node(&self, path: &str) -> io::Result<Option<FileNode>> {
        match self {
            FileTree::Context(manifest, store) => {
                if path.is_empty() {
                    return Ok(Some(new_directory(0o755)));
                }
                let Some(entry) = manifest.get(path) else { return Ok(None) };
                let kind = match &entry.kind {
                    EntryKind::File { digest, .. } => {
                        NodeKind::File(Content::File(store.path(digest), Some(*digest)))
                    }
                    EntryKind::Directory => NodeKind::Directory,
                    EntryKind::Link(target) => NodeKind::Link(target.clone()),
                };
                let hard_link = entry.hard_link.map(|number| (0, number));
                let mtime = Some(entry.mtime);
                Ok(Some(FileNode { kind, mode: entry.mode, uid: 0, gid: 0, mtime, hard_link }))
            }
            FileTree::Directory(root) => inspect_file(&root.join(path)),
        }
    }

    /// Returns the sorted names in a directory.
    pub fn child_names(&self, path: &str) -> io::Result<Vec<String>> {
        match self {
            FileTree::Context(manifest, _) => Ok(manifest.child_names(path)),
            FileTree::Directory(root) => {
                let mut names = Vec::new();
                for entry in fs::read_dir(root.join(path))? {
                    let name = entry?.file_name().into_string();
                    names.push(name.map_err(|name| {
                        io::Error::other(format!("the file name {name:?} is not valid UTF-8"))
                    })?);
                }
                names.sort();
                Ok(names)
            }
        }
    }

    /// Finds a file, and returns its resolved path. All symbolic links are followed, but cannot lead out of
    /// the tree.
    pub fn resolve(&self, path: &str) -> io::Result<Option<(String, FileNode)>> {
        self.resolve_links(path, /* follow_last */ true)
    }

    /// Like [`Self::resolve`], but if the path itself is a symbolic link, returns this link instead of its
    /// target.
    pub fn resolve_parents(&self, path: &str) -> io::Result<Option<(String, FileNode)>> {
        self.resolve_links(path, /* follow_last */ false)
    }

    /// Returns the path at which a new file with this path would be created: symbolic links are followed,
    /// also if their target does not exist.
    pub fn resolve_new(&self, path: &str) -> io::Result<String> {
        Ok(self.follow_links(path, /* follow_last */ true, OnMissing::Accept)?.unwrap_or_default())
    }

    fn resolve_links(&self, path: &str, follow_last: bool) -> io::Result<Option<(String, FileNode)>> {
        let Some(path) = self.follow_links(path, follow_last, OnMissing::Stop)? else { return Ok(None) };
        Ok(self.read_node(&path)?.map(|node| (path, node)))
    }

    /// Resolves `..` and the symbolic links in `path`, part by part. The result is relative to the root of
    /// the tree: with a link `bin -> /usr/bin`, `/bin/sh` becomes `usr/bin/sh`.
    ///
    /// A link in the last part is only followed if `follow_last` is set. Returns `None` only with
    /// [`OnMissing::Stop`], if the path does not exist.
    fn follow_links(&self, path: &str, follow_last: bool, missing: OnMissing) -> io::Result<Option<String>> {
        // Parts that are not resolved yet. They are reversed, so that the next part is the last element.
        let mut rest: Vec<String> = split_path(path);
        rest.reverse();
        let mut resolved: Vec<String> = Vec::new();
        let mut links = 0;
        while let Some(part) = rest.pop() {
            if part == ".." {
                resolved.pop();
                continue;
            }
            resolved.push(part);
            let current_path = resolved.join("/");
            match self.read_node(&current_path)? {
                None if missing == OnMissing::Stop => return Ok(None),
                None => {}
                Some(FileNode { kind: NodeKind::Link(target), .. }) if follow_last || !rest.is_empty() => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(io::Error::other(format!("{path} is a loop of symbolic links")));
                    }
                    // The link is replaced by the parts of its target. An absolute target starts at the root
                    // of the tree.
                    resolved.pop();
                    if target.starts_with('/') {
                        resolved.clear();
                    }
                    rest.extend(split_path(&target).into_iter().rev());
                }
                // More parts follow, but only a directory can contain them, so the path does not exist.
                Some(node)
                    if missing == OnMissing::Stop && !rest.is_empty() && node.kind != NodeKind::Directory =>
                {
                    return Ok(None);
                }
                Some(_) => {}
            }
        }
        Ok(Some(resolved.join("/")))
    }
}

/// Reaction to a part of a path that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnMissing {
    /// Report that the path does not exist.
    Stop,
    /// Keep the part, and continue with the next one.
    Accept,
}

fn split_path(path: &str) -> Vec<String> {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(str::to_owned).collect()
}

/// Reads the attributes of a file without following links. Returns `None` if the file does not exist or is a
/// socket.
pub(crate) fn inspect_file(path: &Path) -> io::Result<Option<FileNode>> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(e) if e.kind() == io::ErrorKind::NotFound || e.kind() == io::ErrorKind::NotADirectory => {
            return Ok(None);
        }
        Err(e) => return Err(e),
    };
    let file_type = metadata.file_type();
    let hard_link = (file_type.is_file() && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()));
    let kind = if file_type.is_file() {
        NodeKind::File(Content::File(path.to_owned(), None))
    } else if file_type.is_dir() {
        NodeKind::Directory
    } else if file_type.is_symlink() {
        let target = fs::read_link(path)?.into_os_string().into_string();
        NodeKind::Link(target.map_err(|target| {
            io::Error::other(format!("{} links to {target:?}, which is not valid UTF-8", path.display()))
        })?)
    } else if file_type.is_fifo() {
        NodeKind::Fifo
    } else if file_type.is_char_device() || file_type.is_block_device() {
        // The mask (`S_IFMT`) selects the bits of the file type.
        NodeKind::Device(metadata.mode() & 0o170_000, metadata.rdev())
    } else {
        return Ok(None);
    };
    let mode = metadata.mode() & 0o7777;
    let uid = metadata.uid();
    let gid = metadata.gid();
    Ok(Some(FileNode { kind, mode, uid, gid, mtime: Some(metadata.mtime()), hard_link }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_are_resolved_within_the_root() {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir_all(root.join("dir/sub")).unwrap();
        fs::write(outer.path().join("secret"), "s").unwrap();
        fs::write(root.join("dir/file"), "f").unwrap();
        symlink("../../../secret", root.join("dir/up")).unwrap();
        symlink("/dir", root.join("abs")).unwrap();
        symlink("b", root.join("a")).unwrap();
        symlink("a", root.join("b")).unwrap();
        let tree = FileTree::Directory(root);
        assert_eq!(tree.resolve("dir/up").unwrap(), None);
        assert_eq!(tree.resolve("../../secret").unwrap(), None);
        assert_eq!(tree.resolve("abs/file").unwrap().unwrap().0, "dir/file");
        assert_eq!(tree.resolve("abs/sub/../file").unwrap().unwrap().0, "dir/file");
        assert!(matches!(tree.resolve_parents("abs").unwrap().unwrap().1.kind, NodeKind::Link(_)));
        assert!(tree.resolve("a").unwrap_err().to_string().contains("loop"));
        assert_eq!(tree.resolve("dir/file/x").unwrap(), None);
        assert_eq!(tree.resolve_new("dir/up/new").unwrap(), "secret/new");
        assert_eq!(tree.resolve_new("/abs/none/../new").unwrap(), "dir/new");
        assert!(tree.resolve_new("a").is_err());
        assert_eq!(tree.resolve("").unwrap().unwrap().1.kind, NodeKind::Directory);
    }
}
