//! Unpacks the tar archive of an image layer into a directory that overlayfs can use as a lower layer. The
//! archive is untrusted: its size is limited, and nothing outside the target directory is written.

#[cfg(target_os = "linux")]
mod attributes;
#[cfg(target_os = "linux")]
mod directory;
mod name;
#[cfg(target_os = "linux")]
mod whiteout;

use std::io::Read;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::filesystem::fs_error::FsError;
use crate::formats::archive::{ArchiveError, ArchiveReader, shorten_name};
use crate::formats::compression::decompress;
use crate::formats::digest::{Digest, Hasher, Hashing};
#[cfg(target_os = "linux")]
use crate::rootfs::unpack::directory::LayerDirectory;

pub(crate) use crate::rootfs::unpack::name::{check_name, join_name, split_name};

/// Limits for unpacking a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnpackLimits {
    /// Maximum number of files, directories and links.
    pub entries: u64,
    /// Maximum size of the data, decompressed, in bytes.
    pub bytes: u64,
}

impl Default for UnpackLimits {
    fn default() -> Self {
        UnpackLimits { entries: 2_000_000, bytes: 64 << 30 }
    }
}

/// Result of unpacking a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnpackedLayer {
    /// Digest of the decompressed archive.
    pub diff_id: Digest,
    /// Number of entries.
    pub entries: u64,
    /// Size of the files' data, in bytes.
    pub bytes: u64,
}

/// Errors while unpacking a layer. The caller must remove the files written so far.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum UnpackError {
    /// A file operation failed, usually because the disk is full.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// An entry cannot be created, or its path is outside the root.
    #[error("invalid archive: entry {entry}: {reason}")]
    BadEntry { entry: String, reason: String },
    /// The archive is malformed.
    #[error("invalid archive: {0}")]
    BadArchive(String),
    /// A layer below could not be unpacked, or the pull was cancelled.
    #[error("unpacking was interrupted")]
    Stopped,
    /// A limit in [`UnpackLimits`] was exceeded.
    #[error("invalid archive: more than {limit} {what} in one layer")]
    Limit {
        /// Unit of the limit.
        what: &'static str,
        /// Maximum value.
        limit: u64,
    },
}

impl UnpackError {
    pub(crate) fn entry(entry: &[u8], reason: impl Into<String>) -> Self {
        UnpackError::BadEntry { entry: shorten_name(entry), reason: reason.into() }
    }
}

impl From<ArchiveError> for UnpackError {
    fn from(e: ArchiveError) -> Self {
        UnpackError::BadArchive(e.to_string())
    }
}

/// Returns whether a file is a tar archive, which can be compressed, by checking its first header.
///
/// # Errors
/// If the file cannot be read.
pub fn is_archive(source: impl Read + Send) -> std::io::Result<bool> {
    // Corrupt compressed data is not an archive either.
    let Ok(mut plain) = decompress(source) else { return Ok(false) };
    let mut header = tar::Header::new_old();
    Ok(plain.read_exact(header.as_mut_bytes()).is_ok()
        && header.as_bytes().iter().any(|b| *b != 0)
        && crate::formats::archive::has_valid_checksum(&header))
}

/// Unpacks the layer `source`, which can be compressed, into the empty directory `target`. `lowers` holds the
/// directories of the layers below, topmost first. They provide the attributes of directories without their
/// own entry, and the targets of hard links that are not in this layer.
///
/// Blocks until the layer is unpacked. Whiteouts, owners and devices require root.
#[cfg(target_os = "linux")]
pub fn unpack_layer(
    source: impl Read + Send,
    target: &Path,
    lowers: &[PathBuf],
    limits: UnpackLimits,
) -> Result<UnpackedLayer, UnpackError> {
    let below = LowerLayers { exist: !lowers.is_empty(), wait_for_directories: &|| Ok(lowers.to_vec()) };
    unpack_over(source, target, &below, limits)
}

/// Layers below a layer that is being unpacked. Few entries need them, so they are only requested on demand,
/// and may still be incomplete until then.
pub(crate) struct LowerLayers<'a> {
    /// Set if there are layers below.
    pub exist: bool,
    /// Waits for the layers below and returns their directories, topmost first.
    pub wait_for_directories: &'a dyn Fn() -> Result<Vec<PathBuf>, UnpackError>,
}

/// Like [`unpack_layer`], but the layers below may still be incomplete.
#[cfg(target_os = "linux")]
pub(crate) fn unpack_over(
    source: impl Read + Send,
    target: &Path,
    below: &LowerLayers<'_>,
    limits: UnpackLimits,
) -> Result<UnpackedLayer, UnpackError> {
    let uncompressed = decompress(source).map_err(ArchiveError::Read)?;
    // The loop below counts only the data of files. This limit on the whole stream also bounds the headers,
    // to an average of 4096 bytes per entry.
    let uncompressed = uncompressed.take(limits.bytes.saturating_add(limits.entries.saturating_mul(4096)));
    let mut archive = ArchiveReader::new(Hashing::new(uncompressed, Hasher::sha256()));
    let mut directory = LayerDirectory::open(target, below)?;
    let mut entries = 0;
    let mut bytes = 0;
    while let Some(entry) = archive.next_entry()? {
        entries += 1;
        if entries > limits.entries {
            return Err(UnpackError::Limit { what: "entries", limit: limits.entries });
        }
        bytes += entry.segments.iter().map(|s| s.length).sum::<u64>();
        if bytes > limits.bytes {
            return Err(UnpackError::Limit { what: "bytes", limit: limits.bytes });
        }
        directory.apply(&entry, &mut archive)?;
    }
    directory.finish()?;
    // The digest covers the whole stream, so the padding after the last entry has to be read too.
    let hashing_reader = archive.finish(limits.bytes)?;
    let (_, diff_id, _) = hashing_reader.finish();
    Ok(UnpackedLayer { diff_id, entries, bytes })
}
