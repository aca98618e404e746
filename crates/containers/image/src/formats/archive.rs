//! Reads tar archives as a stream, with size limits: the formats ustar, GNU and PAX, long names, binary
//! xattrs and sparse files.
//!
//! The `tar` crate decodes the header fields. Its entry iterator is not used, because it reads name
//! extensions of any size into memory and splits PAX records at newlines, which file capabilities may
//! contain.

mod pax;
pub(crate) mod sparse;
pub(crate) mod writer;

use std::io::{self, Read, Seek};
use std::ops::Range;
use wharf_units::text::escape_value;

use thiserror::Error;

use crate::formats::archive::pax::Pax;

/// Size of the blocks that an archive consists of, in bytes.
const BLOCK_SIZE: u64 = 512;
/// Maximum size of one extension header (long name, PAX records), in bytes.
const MAX_EXTENSION_SIZE: u64 = 1024 * 1024;
/// Byte ranges of the numeric fields in a header, except for the checksum: mode, owner, group, size, time,
/// and the device's major and minor number.
const NUMERIC_FIELDS: [Range<usize>; 7] =
    [100..108, 108..116, 116..124, 124..136, 136..148, 329..337, 337..345];
/// Maximum length of a name in bytes, the same as Linux's `PATH_MAX`.
const MAX_NAME_LENGTH: usize = 4096;

/// Type of an archive entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the terms of tar need no explanation")]
pub enum EntryKind {
    File,
    Directory,
    HardLink,
    Symlink,
    CharDevice,
    BlockDevice,
    Fifo,
}

/// Range of data in a file, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the terms of tar need no explanation")]
pub struct Segment {
    pub offset: u64,
    pub length: u64,
}

/// Header of one entry, with all its extensions applied.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the terms of tar need no explanation")]
pub struct Entry {
    /// Name in the archive. It is not checked yet, so it can contain `..`.
    pub path: Vec<u8>,
    /// Target of a hard or symbolic link.
    pub link: Vec<u8>,
    pub kind: EntryKind,
    /// Permission bits, including set-user-ID, set-group-ID and sticky.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time in seconds since 1970.
    pub mtime: i64,
    /// Nanoseconds after `mtime`.
    pub mtime_nanos: u32,
    /// Major and minor device numbers.
    pub device: (u32, u32),
    /// Names and values of the extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// File size, including holes.
    pub size: u64,
    /// Ranges that contain data; the rest of the file is holes.
    pub segments: Vec<Segment>,
}

/// Errors while reading an archive.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ArchiveError {
    #[error("{0}")]
    Read(io::Error),
    #[error("the archive is truncated{}", describe_position(.0))]
    Truncated(String),
    #[error("{what}{}", describe_position(last_name))]
    Malformed { last_name: String, what: String },
}

fn describe_position(entry: &str) -> String {
    if entry.is_empty() { String::new() } else { format!(" (at or after entry {entry})") }
}

/// Reads the entries of an archive in order.
pub struct ArchiveReader<R> {
    inner: R,
    /// Bytes of the current entry's data that are not yet read.
    unread_bytes: u64,
    /// Number of padding bytes after the current entry's data.
    padding: u64,
    /// Name of the last entry, for error messages.
    last_name: String,
    is_finished: bool,
}

/// Returns the start of a name, for messages.
pub(crate) fn shorten_name(name: &[u8]) -> String {
    escape_value(&String::from_utf8_lossy(&name[..name.len().min(200)]))
}

impl<R: Seek> ArchiveReader<R> {
    /// Moves past the data of the current entry without reading it, and so without noticing a truncation.
    pub(crate) fn seek_past_data(&mut self) -> Result<(), ArchiveError> {
        let distance = i64::try_from(self.unread_bytes).unwrap_or(i64::MAX);
        self.inner.seek_relative(distance).map_err(ArchiveError::Read)?;
        self.unread_bytes = 0;
        Ok(())
    }
}

impl<R: Read> ArchiveReader<R> {
    /// Creates a reader of an uncompressed archive.
    pub fn new(inner: R) -> Self {
        ArchiveReader { inner, unread_bytes: 0, padding: 0, last_name: String::new(), is_finished: false }
    }

    /// Returns the next entry, skipping unread data of the previous one. An entry's own header can be
    /// preceded by extension headers, which override its fields. The loop collects these until it reaches the
    /// entry's header.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, ArchiveError> {
        let mut pax = Pax::default();
        let mut long_name: Option<Vec<u8>> = None;
        let mut long_link: Option<Vec<u8>> = None;
        while !self.is_finished {
            self.skip_to_next_header()?;
            let mut header = tar::Header::new_old();
            // The archive ends with a block of zeros, or with the end of the input.
            if !self.read_block(header.as_mut_bytes())? || header.as_bytes().iter().all(|b| *b == 0) {
                self.is_finished = true;
                break;
            }
            if !has_valid_checksum(&header) {
                return Err(
                    self.malformed("a header has a wrong checksum; the file is corrupt or not a tar archive")
                );
            }
            fill_empty_numbers(&mut header);
            let size = self.parse_field(header.entry_size(), "size")?;
            match header.entry_type().as_byte() {
                // PAX records for the next entry.
                b'x' => {
                    pax = Pax::parse(&self.read_extension(size)?)
                        .map_err(|what| self.malformed(what.to_string()))?;
                }
                // Global PAX records, which set defaults for all entries. They are ignored.
                b'g' => drop(self.read_extension(size)?),
                // GNU's long name (`L`) and long link target (`K`) for the next entry.
                b'L' => long_name = Some(truncate_at_nul(self.read_extension(size)?)),
                b'K' => long_link = Some(truncate_at_nul(self.read_extension(size)?)),
                _ => return self.parse_entry(&header, size, pax, long_name, long_link).map(Some),
            }
        }
        Ok(None)
    }

    /// Skips the unread data of the current entry, and the padding after it.
    fn skip_to_next_header(&mut self) -> Result<(), ArchiveError> {
        self.skip(self.unread_bytes)?;
        // Some writers, such as the client of `docker build -f -`, omit the padding after the last entry. So
        // missing padding is not an error, unlike in `skip`.
        let mut padding = (&mut self.inner).take(self.padding);
        io::copy(&mut padding, &mut io::sink()).map_err(ArchiveError::Read)?;
        self.unread_bytes = 0;
        self.padding = 0;
        Ok(())
    }

    /// Creates an entry from its header and from the extension headers before it. For each field, a PAX
    /// record has priority over GNU's long names, and these have priority over the header.
    fn parse_entry(
        &mut self,
        header: &tar::Header,
        size_in_header: u64,
        mut pax: Pax,
        long_name: Option<Vec<u8>>,
        long_link: Option<Vec<u8>>,
    ) -> Result<Entry, ArchiveError> {
        // GNU tar stores the real name of a sparse file in `GNU.sparse.name`, and a placeholder in the other
        // fields.
        let path = pax
            .sparse
            .name
            .take()
            .or(pax.path.take())
            .or(long_name)
            .unwrap_or_else(|| header.path_bytes().into_owned());
        self.last_name = shorten_name(&path);
        let link = pax.link.take().or(long_link).unwrap_or_else(|| {
            header.link_name_bytes().map(std::borrow::Cow::into_owned).unwrap_or_default()
        });
        if path.len() > MAX_NAME_LENGTH || link.len() > MAX_NAME_LENGTH {
            return Err(self.malformed("a name is longer than 4096 bytes"));
        }
        let kind = self.parse_kind(header, &path)?;
        // Number of data bytes that follow in the archive. Only files have data, although some writers set a
        // size on other entries as well.
        let stored_size = if kind == EntryKind::File { pax.size.unwrap_or(size_in_header) } else { 0 };
        if stored_size > i64::MAX as u64 {
            return Err(self.malformed("a file's size is out of range"));
        }
        self.unread_bytes = stored_size;
        self.padding = stored_size.next_multiple_of(BLOCK_SIZE) - stored_size;
        // A sparse file is stored without its holes, so its real size and the positions of its data come from
        // a separate map. The map has GNU's old format (type `S`) or a PAX format.
        let (size, segments) = if header.entry_type().as_byte() == b'S' {
            let gnu = header.as_gnu().ok_or_else(|| self.malformed("a sparse file without a GNU header"))?;
            self.read_gnu_sparse_map(gnu)?
        } else if kind == EntryKind::File && pax.sparse.is_sparse() {
            self.read_pax_sparse_map(&pax.sparse)?
        } else {
            (stored_size, vec![Segment { offset: 0, length: stored_size }])
        };
        let uid = self.parse_id(pax.uid.map_or_else(|| header.uid(), Ok), "uid")?;
        let gid = self.parse_id(pax.gid.map_or_else(|| header.gid(), Ok), "gid")?;
        // The header has whole seconds only. If they are invalid, the time is 0.
        let (mtime, mtime_nanos) = pax
            .mtime
            .unwrap_or_else(|| (header.mtime().ok().and_then(|t| t.try_into().ok()).unwrap_or(0), 0));
        let device = if matches!(kind, EntryKind::CharDevice | EntryKind::BlockDevice) {
            (
                self.parse_field(header.device_major(), "device number")?.unwrap_or(0),
                self.parse_field(header.device_minor(), "device number")?.unwrap_or(0),
            )
        } else {
            (0, 0)
        };
        let mode = self.parse_field(header.mode(), "mode")? & 0o7777;
        let xattrs = pax.xattrs;
        Ok(Entry { path, link, kind, mode, uid, gid, mtime, mtime_nanos, device, xattrs, size, segments })
    }

    /// Returns the kind of the entry with this header and path.
    fn parse_kind(&self, header: &tar::Header, path: &[u8]) -> Result<EntryKind, ArchiveError> {
        // The types NUL and `0` are regular files, `7` is a contiguous file, and `S` a sparse file.
        match header.entry_type().as_byte() {
            // Old archives mark a directory only by a slash at the end of its name.
            0 | b'0' | b'7' if path.ends_with(b"/") => Ok(EntryKind::Directory),
            0 | b'0' | b'7' | b'S' => Ok(EntryKind::File),
            b'1' => Ok(EntryKind::HardLink),
            b'2' => Ok(EntryKind::Symlink),
            b'3' => Ok(EntryKind::CharDevice),
            b'4' => Ok(EntryKind::BlockDevice),
            b'5' => Ok(EntryKind::Directory),
            b'6' => Ok(EntryKind::Fifo),
            other => {
                Err(self.malformed(format!("entries of type {:?} are not supported", char::from(other))))
            }
        }
    }

    /// Passes the current entry's data to `sink` in pieces, each with its offset in the file. The inner
    /// result contains the error of `sink`, if it failed.
    pub fn copy_data<E>(
        &mut self,
        segments: &[Segment],
        buffer: &mut [u8],
        mut sink: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<Result<(), E>, ArchiveError> {
        for segment in segments {
            let mut offset = segment.offset;
            let mut remaining = segment.length;
            while remaining > 0 {
                let want = buffer.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
                let n = self.inner.read(&mut buffer[..want]).map_err(ArchiveError::Read)?;
                if n == 0 {
                    return Err(ArchiveError::Truncated(self.last_name.clone()));
                }
                self.unread_bytes -= n as u64;
                remaining -= n as u64;
                if let Err(e) = sink(offset, &buffer[..n]) {
                    return Ok(Err(e));
                }
                offset += n as u64;
            }
        }
        Ok(Ok(()))
    }

    /// Reads and skips the bytes after the end of the archive, so that an inner reader that hashes or copies
    /// the data has seen the complete file. Fails if there are more than `limit` bytes. Returns the inner
    /// reader.
    pub(crate) fn finish(mut self, limit: u64) -> Result<R, ArchiveError> {
        let mut rest = (&mut self.inner).take(limit.saturating_add(1));
        let trailing = io::copy(&mut rest, &mut io::sink()).map_err(ArchiveError::Read)?;
        if trailing > limit {
            return Err(self.malformed("too much data after the end of the archive"));
        }
        Ok(self.inner)
    }

    fn skip(&mut self, count: u64) -> Result<(), ArchiveError> {
        let skipped =
            io::copy(&mut (&mut self.inner).take(count), &mut io::sink()).map_err(ArchiveError::Read)?;
        if skipped < count { Err(ArchiveError::Truncated(self.last_name.clone())) } else { Ok(()) }
    }

    /// Fills one block. Returns false at the end of the input.
    fn read_block(&mut self, block: &mut [u8]) -> Result<bool, ArchiveError> {
        let mut filled = 0;
        while filled < block.len() {
            match self.inner.read(&mut block[filled..]) {
                Ok(0) if filled == 0 => return Ok(false),
                Ok(0) => return Err(ArchiveError::Truncated(self.last_name.clone())),
                Ok(n) => filled += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(ArchiveError::Read(e)),
            }
        }
        Ok(true)
    }

    /// Reads the data of an extension header and skips its padding.
    fn read_extension(&mut self, size: u64) -> Result<Vec<u8>, ArchiveError> {
        if size > MAX_EXTENSION_SIZE {
            return Err(self.malformed(format!(
                "a header extension has {size} bytes, the maximum is {MAX_EXTENSION_SIZE}"
            )));
        }
        let mut bytes = Vec::new();
        (&mut self.inner).take(size).read_to_end(&mut bytes).map_err(ArchiveError::Read)?;
        if (bytes.len() as u64) < size {
            return Err(ArchiveError::Truncated(self.last_name.clone()));
        }
        self.skip(size.next_multiple_of(BLOCK_SIZE) - size)?;
        Ok(bytes)
    }

    fn malformed(&self, what: impl Into<String>) -> ArchiveError {
        ArchiveError::Malformed { last_name: self.last_name.clone(), what: what.into() }
    }

    fn parse_field<T>(&self, value: io::Result<T>, name: &str) -> Result<T, ArchiveError> {
        value.map_err(|_| self.malformed(format!("an entry's {name} is not a number")))
    }

    /// Checks a user or group ID. The highest number means "none" to the kernel and is rejected.
    fn parse_id(&self, value: io::Result<u64>, name: &str) -> Result<u32, ArchiveError> {
        match u32::try_from(self.parse_field(value, name)?) {
            Ok(id) if id != u32::MAX => Ok(id),
            _ => Err(self.malformed(format!("an entry's {name} is out of range"))),
        }
    }
}

/// Fills numeric fields that are blank with zeros, as Docker does. Some writers set only the fields that they
/// need.
fn fill_empty_numbers(header: &mut tar::Header) {
    let bytes = header.as_mut_bytes();
    for position in NUMERIC_FIELDS {
        let number = &mut bytes[position];
        if number.iter().all(|byte| matches!(byte, 0 | b' ')) {
            number.fill(b'0');
        }
    }
}

fn truncate_at_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(end) = bytes.iter().position(|b| *b == 0) {
        bytes.truncate(end);
    }
    bytes
}

/// Checks a header's checksum. Historic tools summed signed bytes, so both sums are accepted. The checksum
/// field itself (bytes 148 to 155) counts as eight spaces.
pub(crate) fn has_valid_checksum(header: &tar::Header) -> bool {
    let bytes = header.as_bytes();
    let counted = || bytes[..148].iter().chain(&bytes[156..]);
    let eight_spaces = 8 * u16::from(b' ');
    let unsigned = counted().map(|b| u32::from(*b)).sum::<u32>() + u32::from(eight_spaces);
    let signed = counted().map(|b| i32::from(*b as i8)).sum::<i32>() + i32::from(eight_spaces);
    header.cksum().is_ok_and(|sum| sum == unsigned || i64::from(sum) == i64::from(signed))
}
