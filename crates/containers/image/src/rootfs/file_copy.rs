//! Copies files out of and into a root directory, as archives. Other processes may change the directory at
//! the same time, so every step uses file descriptors, and no link can lead out of the root.

#[cfg(target_os = "linux")]
mod duplicate;
#[cfg(target_os = "linux")]
mod fill;
#[cfg(target_os = "linux")]
mod fingerprint;
#[cfg(target_os = "linux")]
mod handle;
mod id_maps;
mod measure;
mod pack;
#[cfg(any(test, not(target_os = "linux")))]
mod path_handle;
mod pipe;
mod root;
mod target;
mod unpack;

use std::io;
use std::sync::Arc;

use thiserror::Error;

use crate::formats::archive::{ArchiveError, shorten_name};

#[cfg(target_os = "linux")]
pub use fill::fill_if_empty;
#[cfg(target_os = "linux")]
pub use fingerprint::fingerprint_tree;
#[cfg(target_os = "linux")]
pub use handle::FileHandle;
pub use id_maps::IdMaps;
pub use measure::{TreeSize, measure_tree};
pub use pack::{MountedContent, pack, pack_exactly, visit_tree, visit_tree_except};
#[cfg(not(target_os = "linux"))]
pub use path_handle::FileHandle;
pub use pipe::{ChunkReader, ChunkWriter, chunk_reader, chunk_writer};
pub use root::Root;
pub use target::{CopyPath, CopySource, NameMapping, TargetError, TargetKind, resolve_target};
pub use unpack::{Ownership, unpack};

/// Errors while copying files.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum CopyError {
    /// A file could not be copied.
    #[error("{name}: {reason}")]
    File { name: String, reason: String },
    /// The archive cannot be read.
    #[error("{0}")]
    Archive(String),
    /// The archive cannot be written, usually because the reader has closed the connection.
    #[error("cannot write the archive: {0}")]
    Write(Arc<io::Error>),
}

impl CopyError {
    #[allow(clippy::needless_pass_by_value, reason = "used with map_err")]
    pub(crate) fn file(name: &[u8], reason: impl ToString) -> Self {
        CopyError::File {
            name: if name.is_empty() { "/".to_owned() } else { shorten_name(name) },
            reason: reason.to_string(),
        }
    }
}

impl From<ArchiveError> for CopyError {
    fn from(error: ArchiveError) -> Self {
        CopyError::Archive(error.to_string())
    }
}
