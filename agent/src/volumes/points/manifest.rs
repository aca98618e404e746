//! The stored form of a point: a `Header` and an `Entry` for each file, as length-delimited Protocol Buffers.
//! Nodes have such files, so the numbers of the fields stay the same in all versions.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use prost::Message;
use tonic::codegen::Bytes;
use wharf_files::{Durability, write_atomically};
use wharf_proto::v1::{FileAttributes, FileType, StoredPoint};

use crate::volumes::mirror::Version;

/// Largest size of a header that is read without its entries.
const MAX_HEADER_SIZE: u64 = 256 << 10;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    #[prost(message, required, tag = "1")]
    pub(super) summary: StoredPoint,
    /// See `Live::location`.
    #[prost(string, tag = "2")]
    pub(super) location: String,
    // Feature level 9 has used the number 3.
    /// Name of the point for whose return this data was set aside; otherwise empty.
    #[prost(string, tag = "4")]
    pub(super) set_aside_for: String,
    /// Number of entries. A file that lacks some must not pass for a point with fewer files.
    #[prost(uint64, tag = "5")]
    pub(super) entries: u64,
    /// See `Live::is_in_place`. Feature level 9 has not stored this.
    #[prost(bool, tag = "10")]
    pub(super) is_in_place: bool,
    /// True if each content [is kept](Content::is_kept). Feature level 9 has not stored this.
    #[prost(bool, tag = "20")]
    pub(super) is_complete: bool,
    /// Start of the draft's last round, in milliseconds since the Unix epoch; 0 if it is unknown.
    #[prost(uint64, tag = "21")]
    pub(super) examined: u64,
    /// See `Live::owner`. Feature level 9 has not stored this.
    #[prost(string, tag = "22")]
    pub(super) owner: String,
}

/// File of any type. A directory precedes its files.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) path: Bytes,
    #[prost(message, required, tag = "2")]
    pub(super) file_type: FileType,
    #[prost(message, required, tag = "3")]
    pub(super) attributes: FileAttributes,
    /// Only for a regular file, and only at the first of its hard links.
    #[prost(message, optional, tag = "4")]
    pub(super) content: Option<Content>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Content {
    #[prost(uint64, tag = "1")]
    pub(super) size: u64,
    /// Disk space of the file.
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
    /// Empty for a reflink, which is made without reading the file.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) hash: Bytes,
    /// A file with this version is certain to have this content.
    #[prost(message, optional, tag = "4")]
    pub(super) original: Option<Version>,
    /// Number of the file in the store; 0 if it has none.
    #[prost(uint64, tag = "5")]
    pub(super) file: u64,
    /// True if that file is a hard link of feature level 9, so that programs may have written to it.
    #[prost(bool, tag = "6")]
    pub(super) is_link: bool,
    /// True if the content takes space on the node.
    #[prost(bool, tag = "7")]
    pub(super) is_copy: bool,
    /// Path at which the point's backup is certain to have a file with this hash; otherwise empty.
    #[prost(bytes = "bytes", tag = "8")]
    pub(super) backup_path: Bytes,
}

impl Content {
    /// Returns whether no change of the live data can destroy the content.
    pub(super) fn is_kept(&self) -> bool {
        self.size == 0 || (self.file != 0 && !self.is_link) || !self.backup_path.is_empty()
    }

    pub(super) fn is_sparse(&self) -> bool {
        self.bytes < self.size
    }
}

impl Header {
    pub(super) fn summarize(self) -> StoredPoint {
        StoredPoint { is_incomplete: !self.is_complete && self.summary.shared_bytes > 0, ..self.summary }
    }
}

#[derive(PartialEq)]
pub(super) struct Manifest {
    pub(super) header: Header,
    pub(super) entries: Vec<Entry>,
}

impl Manifest {
    /// Completes `header` with the sizes of the entries.
    pub(super) fn new(header: Header, entries: Vec<Entry>) -> Self {
        let mut manifest = Manifest { header, entries };
        let bytes = manifest.contents().map(|content| content.bytes).sum();
        let shared =
            manifest.contents().filter(|content| !content.is_copy).map(|content| content.bytes).sum();
        manifest.header.summary.bytes = bytes;
        manifest.header.summary.shared_bytes = shared;
        let is_complete = manifest.contents().all(Content::is_kept);
        manifest.header.is_complete = is_complete;
        manifest.header.entries = manifest.entries.len() as u64;
        manifest
    }

    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.entries.iter().filter_map(|entry| entry.content.as_ref())
    }

    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut entries = Vec::new();
        let header = decode(path, &mut |entry| entries.push(entry))?;
        Ok(Manifest { header, entries })
    }

    /// Returns the numbers of the files of the contents that `is_chosen` accepts. Keeps no entry in memory.
    pub(super) fn read_numbers(path: &Path, is_chosen: fn(&Content) -> bool) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        decode(path, &mut |entry| {
            numbers.extend(entry.content.filter(is_chosen).map(|content| content.file));
        })?;
        Ok(numbers)
    }

    pub(super) fn read_header(path: &Path) -> io::Result<Header> {
        let mut data = Vec::new();
        File::open(path)?.take(MAX_HEADER_SIZE).read_to_end(&mut data)?;
        Header::decode_length_delimited(&data[..]).map_err(|_| describe_damage(path))
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let mut data = self.header.encode_length_delimited_to_vec();
        for entry in &self.entries {
            entry.encode_length_delimited(&mut data).map_err(io::Error::other)?;
        }
        write_atomically(path, &data, 0o600, Durability::Full)
    }
}

/// Calls `visit` for each entry of a stored manifest, and returns its header.
fn decode(path: &Path, visit: &mut dyn FnMut(Entry)) -> io::Result<Header> {
    let mut data = Bytes::from(fs::read(path)?);
    let header = Header::decode_length_delimited(&mut data).map_err(|_| describe_damage(path))?;
    for _ in 0..header.entries {
        visit(Entry::decode_length_delimited(&mut data).map_err(|_| describe_damage(path))?);
    }
    Ok(header)
}

fn describe_damage(path: &Path) -> io::Error {
    let text = format!("the restore point {} is damaged: delete this file on the node", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}
