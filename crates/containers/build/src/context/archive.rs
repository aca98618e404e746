//! Reads a context from a plain tar archive straight into the file store, without unpacking it.
//!
//! A *plain* archive is uncompressed, has paths such as `a/b`, and contains the directory of each file. A
//! hard link to `/sha256:HEX` stands for a file whose content the store has already.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};

use thiserror::Error;
use wharf_image::Digest;
use wharf_image::formats::archive::{self, ArchiveError, ArchiveReader};

use super::store::{FileStore, MAX_SMALL_SIZE};
use super::{ContextManifest, Entry, EntryKind, MAX_FILES, ManifestError};

const BUFFER_SIZE: usize = 128 << 10;
/// Permission bits of each symbolic link on Linux.
const LINK_MODE: u32 = 0o777;

/// Error while reading the archive of a context.
#[derive(Debug, Error)]
pub enum PlainArchiveError {
    /// The data is no tar archive.
    #[error("cannot read the build context: {0}")]
    Archive(#[from] ArchiveError),
    /// The file with this path has holes.
    #[error("{0:.100?} is a sparse file, which a plain archive cannot contain")]
    Sparse(String),
    /// The list of files is invalid.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The name of a file or the target of a link is not UTF-8.
    #[error("the name {0:.100?} in the build context is not valid UTF-8: rename the file")]
    InvalidName(String),
    /// A hard link names neither an earlier file nor a stored content.
    #[error("{0:.100?} in the build context is a hard link to an unknown file")]
    UnknownLink(String),
    /// The file with this path cannot be written to the store.
    #[error("cannot store {0} of the build context: {1}")]
    Store(String, io::Error),
}

/// Stores the files of an archive, and returns their list. `stored` has the sizes of the contents to which
/// the archive may refer.
///
/// # Errors
/// If the archive is invalid, or a file cannot be stored.
pub fn store_archive(
    source: impl Read,
    stored: &BTreeMap<Digest, u64>,
    store: &FileStore,
) -> Result<ContextManifest, PlainArchiveError> {
    let mut reader = ArchiveReader::new(source);
    let mut buffer = vec![0; BUFFER_SIZE];
    let mut entries: Vec<Entry> = Vec::new();
    // Positions in `entries` by path, for hard links.
    let mut positions: HashMap<String, usize> = HashMap::new();
    while let Some(header) = reader.next_entry()? {
        if entries.len() == MAX_FILES {
            return Err(ManifestError::TooManyFiles.into());
        }
        let path = decode_name(&header.path)?.trim_end_matches('/').to_owned();
        let link = decode_name(&header.link)?;
        let mut mode = header.mode;
        let mut hard_link = None;
        let kind = match header.kind {
            archive::EntryKind::File => store_content(&mut reader, &header, &path, &mut buffer, store)?,
            archive::EntryKind::Directory => EntryKind::Directory,
            archive::EntryKind::Symlink => {
                mode = LINK_MODE;
                EntryKind::Link(link.to_owned())
            }
            archive::EntryKind::HardLink => {
                let unknown = || PlainArchiveError::UnknownLink(path.clone());
                if let Some(digest) = link.strip_prefix('/') {
                    let digest: Digest = digest.parse().map_err(|_| unknown())?;
                    EntryKind::File { digest, size: *stored.get(&digest).ok_or_else(unknown)? }
                } else {
                    let position = *positions.get(link).ok_or_else(unknown)?;
                    let first = entries.get_mut(position).ok_or_else(unknown)?;
                    hard_link = Some(*first.hard_link.get_or_insert(position as u64));
                    first.kind.clone()
                }
            }
            // As in a scanned directory, special files are left out.
            archive::EntryKind::CharDevice | archive::EntryKind::BlockDevice | archive::EntryKind::Fifo => {
                continue;
            }
        };
        if matches!(kind, EntryKind::File { .. }) {
            positions.insert(path.clone(), entries.len());
        }
        entries.push(Entry { path, kind, mode, mtime: header.mtime, hard_link });
    }
    Ok(ContextManifest::new(entries)?)
}

fn decode_name(name: &[u8]) -> Result<&str, PlainArchiveError> {
    std::str::from_utf8(name)
        .map_err(|_| PlainArchiveError::InvalidName(String::from_utf8_lossy(name).into_owned()))
}

/// Stores the content of the current entry.
fn store_content(
    reader: &mut ArchiveReader<impl Read>,
    header: &archive::Entry,
    path: &str,
    buffer: &mut [u8],
    store: &FileStore,
) -> Result<EntryKind, PlainArchiveError> {
    if header.segments.iter().map(|segment| segment.length).sum::<u64>() != header.size {
        return Err(PlainArchiveError::Sparse(path.to_owned()));
    }
    let failed = |error: io::Error| PlainArchiveError::Store(path.to_owned(), error);
    if header.size > MAX_SMALL_SIZE {
        let mut incoming = store.create_file().map_err(failed)?;
        reader.copy_data(&header.segments, buffer, |_, bytes| incoming.write_all(bytes))?.map_err(failed)?;
        let (digest, size) = incoming.commit(/* expected */ None).map_err(failed)?;
        return Ok(EntryKind::File { digest, size });
    }
    // The digest of a small file is known before it is written, so a stored content is not written again.
    let mut content: Vec<u8> = Vec::new();
    reader.copy_data(&header.segments, buffer, |_, bytes| content.write_all(bytes))?.map_err(failed)?;
    let digest = Digest::of(&content);
    if !store.contains(&digest, header.size) {
        store.insert(&digest, &content).map_err(failed)?;
    }
    Ok(EntryKind::File { digest, size: header.size })
}
