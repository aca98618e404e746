//! Sparse files in tar archives: files with holes, of which the archive contains only the data and a map of
//! its positions. Reads GNU's old header format and the three PAX formats of GNU tar (0.0, 0.1 and 1.0), and
//! writes format 1.0.

use std::fmt::Write;
use std::fs::{File, Metadata};
use std::io::{self, Cursor, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crate::formats::archive::{ArchiveError, ArchiveReader, BLOCK_SIZE, Segment};

/// Maximum number of data segments in a sparse file.
const MAX_SEGMENTS: usize = 65_536;

/// `GNU.sparse.*` records of a PAX header.
#[derive(Debug, Default)]
pub(super) struct PaxSparse {
    pub name: Option<Vec<u8>>,
    /// File size in bytes, including holes.
    pub size: Option<u64>,
    /// Major version of the format; absent or 0 in formats 0.0 and 0.1.
    pub major: Option<u64>,
    pub minor: Option<u64>,
    /// Segment map of formats 0.0 and 0.1, which store it in the header.
    pub map: Vec<Segment>,
}

impl PaxSparse {
    pub(super) fn is_sparse(&self) -> bool {
        self.major.is_some() || self.size.is_some() || !self.map.is_empty()
    }
}

impl<R: Read> ArchiveReader<R> {
    /// Reads the segment map in a GNU header and the extension blocks after it. Returns the file size,
    /// including holes, and the segments.
    pub(super) fn read_gnu_sparse_map(
        &mut self,
        header: &tar::GnuHeader,
    ) -> Result<(u64, Vec<Segment>), ArchiveError> {
        let mut segments = Vec::new();
        self.add_gnu_segments(&header.sparse, &mut segments)?;
        let mut has_extension = header.is_extended();
        while has_extension {
            let mut extension = tar::GnuExtSparseHeader::new();
            if !self.read_block(extension.as_mut_bytes())? {
                return Err(ArchiveError::Truncated(self.last_name.clone()));
            }
            self.add_gnu_segments(&extension.sparse, &mut segments)?;
            has_extension = extension.is_extended();
        }
        let size = self.parse_field(header.real_size(), "sparse size")?;
        self.check_map(size, segments)
    }

    fn add_gnu_segments(
        &self,
        blocks: &[tar::GnuSparseHeader],
        segments: &mut Vec<Segment>,
    ) -> Result<(), ArchiveError> {
        for block in blocks.iter().filter(|b| !b.is_empty()) {
            let offset = self.parse_field(block.offset(), "sparse map")?;
            let length = self.parse_field(block.length(), "sparse map")?;
            segments.push(Segment { offset, length });
        }
        if segments.len() > MAX_SEGMENTS {
            return Err(self.malformed("a sparse file has too many segments"));
        }
        Ok(())
    }

    /// Returns the file size, including holes, and the segment map of a PAX header. Format 1.0 stores the map
    /// before the data.
    pub(super) fn read_pax_sparse_map(
        &mut self,
        sparse: &PaxSparse,
    ) -> Result<(u64, Vec<Segment>), ArchiveError> {
        let size = sparse.size.ok_or_else(|| self.malformed("a sparse file without its size"))?;
        if sparse.map.len() > MAX_SEGMENTS {
            return Err(self.malformed("a sparse file has too many segments"));
        }
        let segments = match (sparse.major, sparse.minor) {
            (Some(1), Some(0)) => self.read_map_before_data()?,
            (None | Some(0), _) => sparse.map.clone(),
            _ => return Err(self.malformed("an unknown sparse format")),
        };
        self.check_map(size, segments)
    }

    /// Reads decimal numbers, one per line, padded to a block: the number of segments, then the offset and
    /// length of each.
    fn read_map_before_data(&mut self) -> Result<Vec<Segment>, ArchiveError> {
        // The empty block counts as used up, so the first number comes from the next block of the archive.
        let mut numbers = NumberReader { block: [0; BLOCK_SIZE as usize], next_byte: BLOCK_SIZE as usize };
        let count = numbers.next(self)?;
        if count > MAX_SEGMENTS as u64 {
            return Err(self.malformed("a sparse file has too many segments"));
        }
        let mut segments = Vec::new();
        for _ in 0..count {
            let offset = numbers.next(self)?;
            let length = numbers.next(self)?;
            segments.push(Segment { offset, length });
        }
        Ok(segments)
    }

    /// Checks that the segments are in order, do not overlap, and lie within the file's `size`. Their lengths
    /// must add up to the data that remains in the archive's current entry. Returns its arguments if all that
    /// holds.
    fn check_map(&self, size: u64, segments: Vec<Segment>) -> Result<(u64, Vec<Segment>), ArchiveError> {
        let mut end = 0u64;
        let mut stored_size = 0u64;
        for segment in &segments {
            if segment.offset < end {
                return Err(self.malformed("the segments of a sparse file overlap"));
            }
            end = segment
                .offset
                .checked_add(segment.length)
                .ok_or_else(|| self.malformed("a sparse file's map is out of range"))?;
            // Cannot overflow: the segments do not overlap, so their sum is at most `end`.
            stored_size += segment.length;
        }
        if end > size || size > i64::MAX as u64 {
            return Err(self.malformed("a sparse file's map is out of range"));
        }
        if stored_size != self.unread_bytes {
            return Err(self.malformed("a sparse file's map does not fit its data"));
        }
        Ok((size, segments))
    }
}

/// Returns the ranges of a file that contain data, or `None` if the file has no holes.
pub(crate) fn find_data_segments(path: &Path, metadata: &Metadata) -> io::Result<Option<Vec<Segment>>> {
    let size = metadata.len();
    // A file that occupies at least its size on disk is treated as having no holes. `blocks` counts units of
    // 512 bytes, like `BLOCK_SIZE`.
    if metadata.blocks().saturating_mul(BLOCK_SIZE) >= size {
        return Ok(None);
    }
    let file = File::open(path)?;
    let mut segments = Vec::new();
    let mut position = 0;
    while position < size {
        let start = match seek(&file, SeekFrom::Data(position)) {
            Ok(start) => start,
            // The rest of the file is a hole.
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        let end = seek(&file, SeekFrom::Hole(start))?.min(size);
        // The file has grown since `metadata` was read, and this data lies beyond `size`.
        if end <= start {
            break;
        }
        segments.push(Segment { offset: start, length: end - start });
        position = end;
    }
    // Readers accept at most `MAX_SEGMENTS` segments, including the end marker that is added below. While
    // there are too many, the smallest holes are given up, and stored as zeros.
    let mut max_hole = BLOCK_SIZE;
    while segments.len() >= MAX_SEGMENTS {
        segments = merge_small_holes(segments, max_hole);
        max_hole *= 2;
    }
    // This empty segment marks the end of the file, because readers may take the file size from the last
    // segment.
    segments.push(Segment { offset: size, length: 0 });
    Ok(Some(segments))
}

/// Merges segments that are separated by holes of at most `max_hole` bytes.
fn merge_small_holes(segments: Vec<Segment>, max_hole: u64) -> Vec<Segment> {
    let mut merged: Vec<Segment> = Vec::new();
    for segment in segments {
        match merged.last_mut() {
            Some(last) if segment.offset - (last.offset + last.length) <= max_hole => {
                last.length = segment.offset + segment.length - last.offset;
            }
            _ => merged.push(segment),
        }
    }
    merged
}

/// Returns the PAX records of a sparse file in format 1.0.
pub(crate) fn build_pax_records(name: &Path, size: u64) -> [(String, Vec<u8>); 4] {
    [
        ("GNU.sparse.major".to_owned(), b"1".to_vec()),
        ("GNU.sparse.minor".to_owned(), b"0".to_vec()),
        ("GNU.sparse.name".to_owned(), name.as_os_str().as_bytes().to_vec()),
        ("GNU.sparse.realsize".to_owned(), size.to_string().into_bytes()),
    ]
}

/// Returns the size and content of a sparse file's entry: the segment map, then the data of the segments.
pub(crate) fn encode_content(path: &Path, segments: Vec<Segment>) -> io::Result<(u64, impl Read)> {
    let mut map = format!("{}\n", segments.len());
    for Segment { offset, length } in &segments {
        // Writing to a string cannot fail.
        let _ = write!(map, "{offset}\n{length}\n");
    }
    let mut map = map.into_bytes();
    map.resize(map.len().next_multiple_of(BLOCK_SIZE as usize), 0);
    let size = map.len() as u64 + segments.iter().map(|segment| segment.length).sum::<u64>();
    let data = SegmentReader {
        file: File::open(path)?,
        remaining: segments.into_iter(),
        current: Segment { offset: 0, length: 0 },
    };
    Ok((size, Cursor::new(map).chain(data)))
}

/// Reads the segments of a file in order.
struct SegmentReader {
    file: File,
    /// Segments after the current one.
    remaining: std::vec::IntoIter<Segment>,
    /// Unread part of the current segment.
    current: Segment,
}

impl Read for SegmentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.length == 0 {
            match self.remaining.next() {
                Some(next) => self.current = next,
                None => return Ok(0),
            }
        }
        let want = buffer.len().min(usize::try_from(self.current.length).unwrap_or(usize::MAX));
        let count = self.file.read_at(&mut buffer[..want], self.current.offset)?;
        if count == 0 && want > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file became shorter while it was read",
            ));
        }
        self.current.offset += count as u64;
        self.current.length -= count as u64;
        Ok(count)
    }
}

/// Reads decimal numbers, one per line. The archive is read in whole blocks.
struct NumberReader {
    block: [u8; BLOCK_SIZE as usize],
    /// Position of the next byte in the block. At its end, the next block is read.
    next_byte: usize,
}

impl NumberReader {
    /// Reads the digits up to the next newline, and returns their value.
    fn next<R: Read>(&mut self, archive: &mut ArchiveReader<R>) -> Result<u64, ArchiveError> {
        // `None` until the first digit, so that an empty line is an error.
        let mut value: Option<u64> = None;
        loop {
            let byte = self.read_byte(archive)?;
            let number_error = || archive.malformed("a sparse file's map contains an invalid number");
            match byte {
                b'\n' => return value.ok_or_else(number_error),
                b'0'..=b'9' => {
                    let digit = u64::from(byte - b'0');
                    let extended = value.unwrap_or(0).checked_mul(10).and_then(|n| n.checked_add(digit));
                    value = Some(extended.ok_or_else(number_error)?);
                }
                _ => return Err(number_error()),
            }
        }
    }

    /// Returns the next byte of the map. The map is part of the entry's data, so each block that is read is
    /// subtracted from the entry's unread bytes.
    fn read_byte<R: Read>(&mut self, archive: &mut ArchiveReader<R>) -> Result<u8, ArchiveError> {
        if self.next_byte == self.block.len() {
            let remaining = archive
                .unread_bytes
                .checked_sub(BLOCK_SIZE)
                .ok_or_else(|| archive.malformed("a sparse file's map is truncated"))?;
            if !archive.read_block(&mut self.block)? {
                return Err(ArchiveError::Truncated(archive.last_name.clone()));
            }
            archive.unread_bytes = remaining;
            self.next_byte = 0;
        }
        let byte = self.block[self.next_byte];
        self.next_byte += 1;
        Ok(byte)
    }
}
