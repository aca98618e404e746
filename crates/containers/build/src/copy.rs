//! Selects the files of `COPY` and `ADD`, computes their part of the cache key, and writes them.
//!
//! The module `select` turns the sources of an instruction into [`TargetFiles`], and the module `root` writes
//! these into the image. The target of a file is its path below the instruction's destination: for `COPY src
//! /app`, the file `src/lib/a.rs` has the target `lib/a.rs`.

pub(crate) mod root;
mod select;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;

use wharf_image::Digest;

use crate::context::scan::hash_content;
use crate::graph::evaluate::Chmod;
use crate::keys::CacheKey;
use crate::tree::{Content, FileNode, NodeKind};

pub(crate) use select::{Selection, add_source};

/// Version of the rules for unpacking archives. This version must change when the same archive results in
/// other files than before, so that cached results of the previous rules are not used.
const ARCHIVE_VERSION: u64 = 2;

/// File to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TargetFile {
    /// Path relative to the destination of the step. Empty for the destination itself.
    pub target: String,
    /// Type, content, permissions and owner of the source file.
    pub node: FileNode,
    /// Set for a source directory whose content is copied. The destination keeps its owner and permissions if
    /// it exists already, and otherwise gets the defaults of a new directory.
    pub is_source_root: bool,
    /// Target of an earlier file that this file is a hard link to.
    pub link_to: Option<String>,
}

/// First target of each copied file that has several names (hard links). The key identifies the file within
/// its source tree (see [`FileNode::hard_link`]).
#[derive(Debug, Default)]
pub(crate) struct HardLinks(BTreeMap<(u64, u64), String>);

impl HardLinks {
    /// Returns a file to write. It is a hard link if the same file was written before.
    pub(crate) fn new_file(&mut self, target: String, node: FileNode) -> TargetFile {
        let mut link_to = None;
        if let Some(file_id) = node.hard_link {
            match self.0.entry(file_id) {
                Entry::Occupied(first) => link_to = Some(first.get().clone()),
                Entry::Vacant(entry) => {
                    entry.insert(target.clone());
                }
            }
        }
        TargetFile { target, node, is_source_root: false, link_to }
    }
}

/// Files to write, collected from the sources of a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TargetFiles {
    /// Files to write. Directories come before their content.
    pub files: Vec<TargetFile>,
    /// Archives to unpack into the destination.
    pub archives: Vec<Content>,
}

impl TargetFiles {
    /// Adds everything that affects the result to a cache key: names, types, permissions, owners and
    /// contents, but not times. `keep_owner` is false if the step replaces the owners of the source files,
    /// which are then left out.
    pub(crate) fn add_to_key(
        &self,
        key: &mut CacheKey,
        keep_owner: bool,
        chmod: Option<&Chmod>,
    ) -> io::Result<()> {
        for target_file in &self.files {
            let node = &target_file.node;
            key.add_text("file").add_text(&target_file.target);
            // The attributes of a source directory itself are not copied, so they are not part of the key.
            if target_file.is_source_root {
                continue;
            }
            if let Some(first) = &target_file.link_to {
                key.add_text("hard link").add_text(first);
                continue;
            }
            key.add_number(node.mode_after(chmod).into());
            if keep_owner {
                key.add_number(node.uid.into()).add_number(node.gid.into());
            }
            match &node.kind {
                NodeKind::File(content) => key.add_text("content").add_digest(&content.digest()?),
                // The text remains "folder", because changing it would invalidate all cached results.
                NodeKind::Directory => key.add_text("folder"),
                NodeKind::Link(target) => key.add_text("link").add_text(target),
                NodeKind::Device(kind, number) => {
                    key.add_text("device").add_number((*kind).into()).add_number(*number)
                }
                NodeKind::Fifo => key.add_text("fifo"),
            };
        }
        for archive in &self.archives {
            key.add_text("archive").add_number(ARCHIVE_VERSION).add_digest(&archive.digest()?);
        }
        Ok(())
    }
}

impl FileNode {
    /// Returns the permission bits after `--chmod`.
    pub(crate) fn mode_after(&self, chmod: Option<&Chmod>) -> u32 {
        let is_directory = self.kind == NodeKind::Directory;
        chmod.map_or(self.mode, |chmod| chmod.apply(self.mode, is_directory))
    }
}

impl Content {
    /// Returns the digest of the content, and computes it if it is unknown.
    pub(crate) fn digest(&self) -> io::Result<Digest> {
        match self {
            Content::File(_, Some(digest)) => Ok(*digest),
            Content::File(path, None) => Ok(hash_content(File::open(path)?)?.0),
            Content::Text(text) => Ok(Digest::of(text.as_bytes())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use super::root::{TargetRoot, WriteOptions};
    use super::*;
    use crate::ignore::IgnorePatterns;
    use crate::tree::FileTree;

    fn select(root: &Path, sources: &[&str]) -> TargetFiles {
        let tree = FileTree::Directory(root.to_owned());
        let exclude = IgnorePatterns::default();
        let selection = Selection {
            tree: &tree,
            exclude: &exclude,
            keep_parents: false,
            into_directory: true,
            unpack_archives: false,
        };
        let mut target_files = TargetFiles::default();
        for source in sources {
            add_source(&selection, source, &mut target_files).unwrap();
        }
        target_files
    }

    /// Writes the files twice, so that the second time replaces existing files, and returns the inode of each
    /// path.
    fn write(target_files: &TargetFiles, paths: [&str; 3]) -> [u64; 3] {
        let directory = tempfile::tempdir().unwrap();
        let root = TargetRoot::open(directory.path()).unwrap();
        let owner = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
        for _ in 0..2 {
            let options = WriteOptions { destination: "/to", owner: Some(owner), chmod: None };
            root.write(target_files, &options).unwrap();
        }
        paths.map(|path| {
            let path = directory.path().join("to").join(path);
            assert_eq!(fs::read_to_string(&path).unwrap(), "text");
            path.metadata().unwrap().ino()
        })
    }

    #[test]
    fn hard_links_are_preserved_within_a_source() {
        let linked = tempfile::tempdir().unwrap();
        let copied = tempfile::tempdir().unwrap();
        for root in [linked.path(), copied.path()] {
            fs::create_dir(root.join("a")).unwrap();
            fs::create_dir(root.join("b")).unwrap();
            fs::write(root.join("a/1"), "text").unwrap();
        }
        for name in ["a/2", "b/3"] {
            fs::hard_link(linked.path().join("a/1"), linked.path().join(name)).unwrap();
            fs::copy(copied.path().join("a/1"), copied.path().join(name)).unwrap();
        }
        let whole = select(linked.path(), &["."]);
        let inodes = write(&whole, ["a/1", "a/2", "b/3"]);
        assert!(inodes[0] == inodes[1] && inodes[1] == inodes[2]);
        // Files of different sources are not linked to each other.
        let inodes = write(&select(linked.path(), &["a", "b"]), ["1", "2", "3"]);
        assert!(inodes[0] == inodes[1] && inodes[1] != inodes[2]);
        // Separate copies of a file result in another cache key than hard links.
        let key = |target_files: &TargetFiles| {
            let mut key = CacheKey::new("test");
            // `false, None`: without owners, and without `--chmod`.
            target_files.add_to_key(&mut key, false, None).unwrap();
            key.finish()
        };
        assert_ne!(key(&whole), key(&select(copied.path(), &["."])));
    }
}
