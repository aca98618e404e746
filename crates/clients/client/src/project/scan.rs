//! Lists and reads the files of one mount.

use super::tree::{FileTree, TreeEntry};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_proto::{
    project::{
        CHUNK_BYTES, MAX_MOUNT_BYTES, MAX_MOUNT_ENTRIES, MODE_MASK, digest_chunk, is_git_directory,
        join_paths,
    },
    v1::{ProjectEntry, ProjectListing, project_entry::Kind},
};

/// Contents of files, by digest.
pub(super) type Chunks = BTreeMap<String, Bytes>;

/// Reason why the files of a mount cannot be uploaded, as a clause for users.
#[derive(Debug, thiserror::Error)]
pub(super) enum UploadBlocker {
    #[error("{subject} more than {limit}")]
    Size { subject: &'static str, limit: String },
    #[error("{0}")]
    Other(String),
}

impl UploadBlocker {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        UploadBlocker::Other(reason.into())
    }
}

/// Lists a file or a directory of a tree without reading its files. Leaves out `.git` and the paths in
/// `excluded`.
pub(super) fn list_entries(
    tree: &dyn FileTree,
    root: &Path,
    excluded: &BTreeSet<PathBuf>,
) -> Result<ProjectListing, UploadBlocker> {
    let mut entries = Vec::new();
    // Entries that are still to be visited, each with its location in the tree and its path below `root`.
    let mut waiting = vec![(root.to_owned(), String::new())];
    let mut bytes = 0_u64;
    while let Some((location, path)) = waiting.pop() {
        let entry = match tree.describe(&location).map_err(|error| explain_failure(&path, &error))? {
            TreeEntry::File { mode, size } => {
                bytes = bytes.saturating_add(size);
                ProjectEntry { path, mode: mode & MODE_MASK, size, ..ProjectEntry::default() }
            }
            TreeEntry::Directory { mode } => {
                for name in tree.list(&location).map_err(|error| explain_failure(&path, &error))? {
                    let inner = location.join(&name);
                    if !name.to_str().is_some_and(is_git_directory) && !excluded.contains(&inner) {
                        let name = name
                            .to_str()
                            .ok_or_else(|| UploadBlocker::new("it contains a name that is not UTF-8"))?;
                        waiting.push((inner, join_paths(&path, name)));
                    }
                }
                ProjectEntry::directory(path, mode)
            }
            TreeEntry::Link(target) => create_link(path, &target)
                .ok_or_else(|| UploadBlocker::new("it contains a link that is not UTF-8"))?,
            TreeEntry::Other => {
                return Err(UploadBlocker::new(format!(
                    "{} is a socket, a pipe or a device",
                    describe_entry_path(&path)
                )));
            }
        };
        entries.push(entry);
        if bytes > MAX_MOUNT_BYTES {
            return Err(UploadBlocker::Size {
                subject: "it has",
                limit: format!("{} MiB", MAX_MOUNT_BYTES >> 20),
            });
        }
        if entries.len() + waiting.len() > MAX_MOUNT_ENTRIES {
            return Err(UploadBlocker::Size {
                subject: "it has",
                limit: format!("{MAX_MOUNT_ENTRIES} entries"),
            });
        }
    }
    entries.sort_by(|first, second| first.path.cmp(&second.path));
    Ok(ProjectListing { entries, layout: None })
}

/// Reads the files of a listing, and sets their digests.
pub(super) fn read_files(
    tree: &dyn FileTree,
    root: &Path,
    listing: &mut ProjectListing,
) -> Result<Chunks, UploadBlocker> {
    let mut chunks = Chunks::new();
    for entry in listing.entries.iter_mut().filter(|entry| entry.kind() == Kind::File) {
        // Reading one byte more than the listed size reveals a file that has grown.
        let content = tree.read(&entry.locate(root), entry.size + 1);
        let content = content.map_err(|error| explain_failure(&entry.path, &error))?;
        if content.len() as u64 != entry.size {
            return Err(UploadBlocker::new(format!(
                "{} has changed while it was read",
                describe_entry_path(&entry.path)
            )));
        }
        *entry = create_file(std::mem::take(&mut entry.path), entry.mode, &content, &mut chunks);
    }
    Ok(chunks)
}

/// Returns the entry of a file, and adds its content to `chunks`.
pub(super) fn create_file(path: String, mode: u32, content: &[u8], chunks: &mut Chunks) -> ProjectEntry {
    let digests = content.chunks(CHUNK_BYTES).map(|chunk| {
        let digest = digest_chunk(chunk);
        chunks.insert(digest.clone(), Bytes::copy_from_slice(chunk));
        digest
    });
    let size = content.len() as u64;
    ProjectEntry { path, mode: mode & MODE_MASK, size, chunks: digests.collect(), ..ProjectEntry::default() }
}

pub(super) fn create_link(path: String, target: &Path) -> Option<ProjectEntry> {
    Some(ProjectEntry {
        path,
        kind: Kind::Link.into(),
        link: target.to_str()?.to_owned(),
        ..ProjectEntry::default()
    })
}

/// Returns the name of an entry in messages. The empty path is the mount's source itself.
fn describe_entry_path(path: &str) -> &str {
    if path.is_empty() { "it" } else { path }
}

fn explain_failure(path: &str, error: &std::io::Error) -> UploadBlocker {
    UploadBlocker::new(format!("{} cannot be read: {error}", describe_entry_path(path)))
}
