//! Context of a build: a list of files that is sent to the node, with the digests of their contents.
//!
//! The client creates the list (module `scan`). The node validates it, and keeps the contents by digest
//! (module `store`), so the client uploads only the contents that the node does not have yet.

pub mod archive;
pub mod scan;
pub mod store;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use wharf_image::Digest;

/// Largest number of files in a context.
pub const MAX_FILES: usize = 1_000_000;
/// Longest path in bytes.
const MAX_PATH_LENGTH: usize = 4096;

/// File of a context.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Path in the context, separated by `/`, without a leading `/`.
    pub path: String,
    /// File type.
    pub kind: EntryKind,
    /// Permission bits.
    pub mode: u32,
    /// Modification time in seconds since 1970.
    pub mtime: i64,
    /// ID that all hard links to the same file share. `None` for a file with a single name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hard_link: Option<u64>,
}

/// Type of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// Regular file.
    File {
        /// Digest of the content.
        digest: Digest,
        /// Size in bytes.
        size: u64,
    },
    /// Directory.
    // Sent under its earlier name.
    #[serde(rename = "Folder")]
    Directory,
    /// Symbolic link with its target.
    Link(String),
}

/// Error in a received file list.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ManifestError {
    /// Too many files.
    #[error("the context has more than {MAX_FILES} files: exclude some with .dockerignore")]
    TooManyFiles,
    /// The path is too long, or could refer to a file outside the context.
    #[error("the context contains the invalid path {0:.100?}")]
    InvalidPath(String),
    /// The parent of a file is not a directory of the context.
    #[error("the context contains {0:.100?} without its parent directory")]
    MissingDirectory(String),
}

/// Files of a context by path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContextManifest {
    entries: BTreeMap<String, Entry>,
}

impl ContextManifest {
    /// Checks a file list from a client. Each path must be relative and without empty, `.` or `..`
    /// components, so that it stays inside the context. The parent of each path must be listed as a
    /// directory, so it cannot be a symbolic link.
    ///
    /// Also reduces each mode to its permission bits, and drops `hard_link` from entries that cannot be the
    /// same file.
    ///
    /// # Errors
    /// If the list is invalid.
    pub fn new(entries: impl IntoIterator<Item = Entry>) -> Result<Self, ManifestError> {
        let mut all = BTreeMap::new();
        // Digest and mode of the first file that was listed with each hard link ID.
        let mut linked_files: BTreeMap<u64, (Digest, u32)> = BTreeMap::new();
        for entry in entries {
            let is_valid = !entry.path.is_empty()
                && entry.path.len() <= MAX_PATH_LENGTH
                && !entry.path.contains('\0')
                && entry.path.split('/').all(|part| !matches!(part, "" | "." | ".."));
            if !is_valid {
                return Err(ManifestError::InvalidPath(entry.path));
            }
            if all.len() == MAX_FILES {
                return Err(ManifestError::TooManyFiles);
            }
            // If a file changed during the scan, its names can have different contents. Such names are not
            // linked to each other.
            let mut hard_link = None;
            if let Some(link_id) = entry.hard_link
                && let EntryKind::File { digest, .. } = &entry.kind
            {
                let this_file = (*digest, entry.mode);
                let first_file = *linked_files.entry(link_id).or_insert(this_file);
                if this_file == first_file {
                    hard_link = Some(link_id);
                }
            }
            all.insert(entry.path.clone(), Entry { mode: entry.mode & 0o7777, hard_link, ..entry });
        }
        for path in all.keys() {
            if let Some((directory, _)) = path.rsplit_once('/') {
                let is_directory = |entry: &Entry| entry.kind == EntryKind::Directory;
                if !all.get(directory).is_some_and(is_directory) {
                    return Err(ManifestError::MissingDirectory(path.clone()));
                }
            }
        }
        Ok(ContextManifest { entries: all })
    }

    /// Returns the file with this path.
    pub fn get(&self, path: &str) -> Option<&Entry> {
        self.entries.get(path)
    }

    /// Returns all files, sorted by path.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Returns the digest and the size of each distinct content of the regular files.
    pub fn contents(&self) -> BTreeMap<Digest, u64> {
        let files = self.entries.values().filter_map(|entry| match &entry.kind {
            EntryKind::File { digest, size } => Some((*digest, *size)),
            EntryKind::Directory | EntryKind::Link(_) => None,
        });
        files.collect()
    }

    /// Returns the names directly in a directory, without their path. `""` is the root of the context.
    pub fn child_names(&self, directory: &str) -> Vec<String> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let mut names: Vec<String> = Vec::new();
        // The paths are sorted, so all paths below the directory follow each other. Those with a further `/`
        // are deeper down.
        for path in self.entries.range(prefix.clone()..).map(|(path, _)| path) {
            let Some(rest) = path.strip_prefix(&prefix) else { break };
            if !rest.contains('/') {
                names.push(rest.to_owned());
            }
        }
        names
    }
}
