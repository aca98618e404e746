//! Storage of a stack's project: the files next to the Compose file, which containers can mount.
//!
//! The files are stored by content. A `ProjectContent` is either a chunk of a file, or a listing of files
//! that refers to chunks. Both are encrypted, including the file names. The state only sees the references,
//! which it needs to delete unused chunks.

use super::{Blob, ContainerSpec, MountKind, is_default};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Estimate of the memory that the state needs for a stored entry or a reference besides its data, in bytes.
const OVERHEAD_BYTES: u64 = 64;

/// Chunk of a file, or listing of files. Its id is a keyed digest, and the id of a listing is the version of
/// its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectContent {
    /// Encrypted bytes.
    pub data: Blob,
    /// Size of the plain bytes.
    pub size: u64,
    /// Ids of the chunks of a listing's files, sorted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub parts: Vec<Arc<str>>,
    /// For the listing of a whole project: an encrypted listing of only its Compose files and env files. The
    /// records of the stack's data keep it when the stack is removed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outline: Blob,
}

impl ProjectContent {
    /// Returns the bytes that count towards the storage limits: the plain size, and an overhead for the entry
    /// itself and for each reference to a chunk.
    #[must_use]
    pub fn measure(&self) -> u64 {
        self.size.saturating_add(OVERHEAD_BYTES * (2 + self.parts.len() as u64))
    }
}

/// Record of a stack that has stored contents. It is separate from the stack, because files are uploaded
/// before the stack exists, and tasks may still run after its removal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectRecord {
    /// Version of the project as it was last applied; empty if there is none.
    pub version: String,
    /// Sum of [`ProjectContent::measure`] of all contents of the stack.
    pub bytes: u64,
    /// Time of the last upload, if the stack was not applied since.
    pub uploaded: Option<Timestamp>,
}

impl ContainerSpec {
    /// Returns the versions of the project's files that a node needs for this container.
    pub fn project_versions(&self) -> impl Iterator<Item = &str> {
        let mounted = self.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Project { version, .. } => Some(version),
            MountKind::Directory(directory) => Some(&directory.version).filter(|version| !version.is_empty()),
            MountKind::Bind { .. } | MountKind::Volume { .. } | MountKind::Tmpfs { .. } => None,
        });
        mounted.chain(self.initial_files.values()).map(String::as_str)
    }

    /// Returns whether the container needs files of its stack's project.
    #[must_use]
    pub fn uses_project_files(&self) -> bool {
        self.project_versions().next().is_some()
    }
}
