//! Reads a log of the driver `local`, also while the log is written, rotated and compressed. The log consists
//! of numbered files, and a file keeps its number when it is compressed. A plain file is a sequence of
//! chunks, each with some entries ([`super::frame`]). A compressed file is a sequence of blocks, each with
//! some chunks ([`super::archive`]). Here, a *part* is a chunk of a plain file or a block of a compressed
//! one.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use wharf_files::if_exists;

use super::archive::{self, Block};
use super::cursor::{MAX_BYTES, MAX_ENTRIES, Start};
use super::frame::{self, CHUNK_SIZE, DecodeResult};
use super::{Entry, compressed_file_name, parse_file_name, plain_file_name};

/// Read position in the log.
pub(super) struct LocalCursor {
    dir: PathBuf,
    /// Number of the current file.
    number: u64,
    file: OpenFile,
    /// Index of the current part.
    part: usize,
    /// Number of lines beginning in the part that are still to be skipped.
    skip: u64,
    /// The current line is skipped. A long line consists of several entries.
    is_skipping: bool,
    /// Content of the part when it was last read, and the position of the next entry in it.
    bytes: Vec<u8>,
    offset: usize,
}

/// Position at which reading starts. Positions are ordered as in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StartPosition {
    file_number: u64,
    /// Index of the part in the file.
    part: usize,
    /// Number of lines to skip that begin in the part.
    skip: u64,
}

/// Open file of the log.
enum OpenFile {
    Plain(File),
    Compressed(File, Vec<Block>),
}

impl OpenFile {
    fn open(dir: &Path, number: u64) -> io::Result<Self> {
        // The plain file is removed after the compressed file is complete.
        match File::open(dir.join(plain_file_name(number))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = File::open(dir.join(compressed_file_name(number)))?;
                let blocks = archive::read_index(&file)?;
                Ok(OpenFile::Compressed(file, blocks))
            }
            other => other.map(OpenFile::Plain),
        }
    }

    /// Returns the current number of parts.
    fn parts(&self) -> io::Result<usize> {
        Ok(match self {
            OpenFile::Plain(file) => {
                usize::try_from(file.metadata()?.len().div_ceil(CHUNK_SIZE as u64)).unwrap_or(usize::MAX)
            }
            OpenFile::Compressed(_, blocks) => blocks.len(),
        })
    }

    /// Returns the content of a part.
    fn read(&self, part: usize) -> io::Result<Vec<u8>> {
        match self {
            OpenFile::Plain(file) => {
                let mut chunk = vec![0; CHUNK_SIZE];
                let mut length = 0;
                while length < CHUNK_SIZE {
                    match file.read_at(&mut chunk[length..], (part * CHUNK_SIZE + length) as u64)? {
                        0 => break,
                        count => length += count,
                    }
                }
                chunk.truncate(length);
                Ok(chunk)
            }
            OpenFile::Compressed(file, blocks) => match blocks.get(part) {
                Some(block) => archive::read_block(file, block),
                None => Ok(Vec::new()),
            },
        }
    }

    /// Returns the number of lines that begin in a part, and the time of its first entry.
    fn summarize(&self, part: usize) -> io::Result<(u64, Option<u64>)> {
        match self {
            OpenFile::Compressed(_, blocks) => {
                Ok(blocks.get(part).map_or((0, None), |block| (block.lines, Some(block.first_time))))
            }
            OpenFile::Plain(_) => Ok(frame::summarize(&self.read(part)?)),
        }
    }

    /// Returns the last part that begins before `since`, or the first part if there is none. Uses binary
    /// search.
    fn find_part(&self, since: u64) -> io::Result<usize> {
        let mut low = 0;
        let mut high = self.parts()?;
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            match self.summarize(middle)?.1 {
                Some(first) if first < since => low = middle,
                _ => high = middle,
            }
        }
        Ok(low)
    }
}

impl LocalCursor {
    /// Opens the log at its beginning or at `start`. The first entries may be older than `start.since`.
    pub(super) fn open(dir: &Path, start: Start) -> io::Result<Self> {
        let file_numbers = list_file_numbers(dir)?;
        let first = file_numbers.first().copied().unwrap_or(1);
        let mut position = StartPosition { file_number: first, part: 0, skip: 0 };
        if start.since > 0 {
            for number in file_numbers.iter().rev() {
                // If rotation has removed this file meanwhile, it has removed all older ones too.
                let Some(file) = if_exists(OpenFile::open(dir, *number))? else { break };
                let part = file.find_part(start.since)?;
                position = StartPosition { file_number: *number, part, skip: 0 };
                // Older files end before this one begins.
                if file.summarize(0)?.1.is_some_and(|at| at < start.since) {
                    break;
                }
            }
        }
        if let Some(tail) = start.tail {
            position = position.max(find_last_lines(dir, &file_numbers, tail)?.unwrap_or(position));
        }
        let StartPosition { file_number, part, skip } = position;
        let file = OpenFile::open(dir, file_number)?;
        // If the position is inside a line, the rest of that line is skipped.
        let is_skipping = true;
        Ok(LocalCursor {
            dir: dir.to_owned(),
            number: file_number,
            file,
            part,
            skip,
            is_skipping,
            bytes: Vec::new(),
            offset: 0,
        })
    }

    /// Returns the next entries, or none at the current end of the log.
    pub(super) fn read(&mut self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while entries.len() < MAX_ENTRIES && bytes < MAX_BYTES {
            // A part of a compressed file can contain several chunks.
            let chunk_start = self.offset / CHUNK_SIZE * CHUNK_SIZE;
            let chunk = self.bytes.get(chunk_start..).unwrap_or_default();
            let chunk = &chunk[..chunk.len().min(CHUNK_SIZE)];
            match frame::decode(chunk, self.offset - chunk_start) {
                DecodeResult::Entry(entry, next) => {
                    self.offset = chunk_start + next;
                    let is_new_line = !entry.continues;
                    if is_new_line {
                        self.is_skipping = self.skip > 0;
                        self.skip = self.skip.saturating_sub(1);
                    }
                    if self.is_skipping {
                        continue;
                    }
                    bytes += entry.line.len() + frame::HEADER_SIZE;
                    entries.push(entry);
                }
                DecodeResult::End => self.advance_chunk()?,
                // The data that was read ends here, and there may be more by now.
                DecodeResult::Incomplete if !self.read_new_data()? => break,
                DecodeResult::Incomplete => {}
            }
        }
        Ok(entries)
    }

    /// Continues with the next chunk of this part or with the next part.
    fn advance_chunk(&mut self) -> io::Result<()> {
        self.offset = (self.offset / CHUNK_SIZE + 1) * CHUNK_SIZE;
        if self.offset >= self.bytes.len() {
            self.part += 1;
            self.offset = 0;
            self.bytes = self.file.read(self.part)?;
        }
        Ok(())
    }

    /// Reads new data at the end of the part or continues with the next file. Returns `false` if there is no
    /// new data.
    fn read_new_data(&mut self) -> io::Result<bool> {
        // Looks for the next file before reading: the current file is complete only if the next one exists.
        let next = list_file_numbers(&self.dir)?.into_iter().find(|number| *number > self.number);
        let bytes = self.file.read(self.part)?;
        if bytes.len() > self.bytes.len() {
            self.bytes = bytes;
            return Ok(true);
        }
        if self.part + 1 < self.file.parts()? {
            self.part += 1;
            self.offset = 0;
            self.bytes = self.file.read(self.part)?;
            return Ok(true);
        }
        let Some(next) = next else { return Ok(false) };
        // If rotation has removed the file meanwhile, the next call continues with its successor.
        if let Some(file) = if_exists(OpenFile::open(&self.dir, next))? {
            self.file = file;
            self.part = 0;
            self.offset = 0;
            self.skip = 0;
            self.bytes = Vec::new();
        }
        self.number = next;
        Ok(true)
    }
}

/// Returns the position of the last `remaining` lines, or `None` if the log has fewer lines.
fn find_last_lines(
    dir: &Path,
    file_numbers: &[u64],
    mut remaining: u64,
) -> io::Result<Option<StartPosition>> {
    for number in file_numbers.iter().rev() {
        let Some(file) = if_exists(OpenFile::open(dir, *number))? else { break };
        for part in (0..file.parts()?).rev() {
            let (lines, _) = file.summarize(part)?;
            if lines >= remaining {
                return Ok(Some(StartPosition { file_number: *number, part, skip: lines - remaining }));
            }
            remaining -= lines;
        }
    }
    Ok(None)
}

/// Returns the numbers of the log's files, oldest first.
fn list_file_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut file_numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        file_numbers.extend(entry?.file_name().to_str().and_then(parse_file_name).map(|(number, _)| number));
    }
    file_numbers.sort_unstable();
    file_numbers.dedup();
    Ok(file_numbers)
}

#[cfg(test)]
mod tests {
    use super::super::Stream;
    use super::*;
    use std::io::Write;

    struct Log(tempfile::TempDir);

    impl Log {
        fn new() -> Self {
            Log(tempfile::tempdir().unwrap())
        }

        fn plain_path(&self, number: u64) -> PathBuf {
            self.0.path().join(plain_file_name(number))
        }

        fn compressed_path(&self, number: u64) -> PathBuf {
            self.0.path().join(compressed_file_name(number))
        }

        /// Writes entry n with a time of n thousand nanoseconds.
        fn write(&self, number: u64, entries: std::ops::Range<u64>) {
            let mut file = File::options().append(true).create(true).open(self.plain_path(number)).unwrap();
            for n in entries {
                let at = file.metadata().unwrap().len();
                let mut frame = Vec::new();
                let line = format!("{n} {}\n", "x".repeat(usize::try_from(n % 90).unwrap()));
                frame::encode(&mut frame, at, Stream::Stdout, line.as_bytes(), n * 1000);
                file.write_all(&frame).unwrap();
            }
        }

        fn compress(&self, number: u64) {
            archive::compress(&self.plain_path(number), &self.compressed_path(number)).unwrap();
            fs::remove_file(self.plain_path(number)).unwrap();
        }

        fn open(&self, start: Start) -> LocalCursor {
            LocalCursor::open(self.0.path(), start).unwrap()
        }
    }

    fn read(cursor: &mut LocalCursor) -> Vec<u64> {
        let mut all = Vec::new();
        loop {
            let entries = cursor.read().unwrap();
            if entries.is_empty() {
                return all;
            }
            all.extend(entries.iter().map(|entry| entry.at / 1000));
        }
    }

    #[test]
    fn all_files_are_read_in_order_from_any_start() {
        let log = Log::new();
        log.write(1, 0..10_000);
        log.compress(1);
        log.write(2, 10_000..15_000);
        log.write(3, 15_000..15_010);
        assert_eq!(read(&mut log.open(Start::default())), (0..15_010).collect::<Vec<_>>());
        for tail in [0, 1, 10, 11, 5_010, 5_011, 9_000, 99_999] {
            let mut cursor = log.open(Start { tail: Some(tail), since: 0 });
            assert_eq!(
                read(&mut cursor),
                (15_010u64.saturating_sub(tail)..15_010).collect::<Vec<_>>(),
                "{tail}"
            );
        }
        for since in [1, 500, 9_999, 10_000, 12_345, 15_000, 15_009, 20_000] {
            let seen = read(&mut log.open(Start { tail: None, since: since * 1000 }));
            assert_eq!(seen.last(), Some(&15_009));
            // Reading starts at the beginning of a part, which holds fewer than 7,000 of these entries.
            assert!(seen[0] <= since && seen[0] + 7_000 > since.min(15_009), "{since}: from {}", seen[0]);
        }
        let combined = read(&mut log.open(Start { tail: Some(100), since: 15_005_000 }));
        assert!(combined.len() <= 100 && combined[0] >= 14_910);
    }

    #[test]
    fn a_log_is_followed_while_it_is_rotated_and_compressed() {
        let log = Log::new();
        log.write(1, 0..3);
        let mut cursor = log.open(Start { tail: Some(1), since: 0 });
        assert_eq!(read(&mut cursor), [2]);
        log.write(1, 3..2_000);
        assert_eq!(read(&mut cursor), (3..2_000).collect::<Vec<_>>());
        log.write(1, 2_000..2_001);
        log.write(2, 2_001..2_003);
        log.compress(1);
        assert_eq!(read(&mut cursor), [2_000, 2_001, 2_002]);
        log.write(2, 2_003..2_004);
        log.compress(2);
        log.write(3, 2_004..2_005);
        fs::remove_file(log.compressed_path(2)).unwrap();
        assert_eq!(read(&mut cursor), [2_003, 2_004]);
    }

    #[test]
    fn a_frame_is_returned_when_it_is_complete() {
        let log = Log::new();
        log.write(1, 0..2);
        let mut frame = Vec::new();
        let at = fs::metadata(log.plain_path(1)).unwrap().len();
        frame::encode(&mut frame, at, Stream::Stdout, b"halves\n", 2000);
        let mut file = File::options().append(true).open(log.plain_path(1)).unwrap();
        file.write_all(&frame[..15]).unwrap();
        let mut cursor = log.open(Start::default());
        assert_eq!(read(&mut cursor), [0, 1]);
        file.write_all(&frame[15..]).unwrap();
        assert_eq!(read(&mut cursor), [2]);
    }
}
