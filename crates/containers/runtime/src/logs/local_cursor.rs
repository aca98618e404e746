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
use super::cursor::{MAX_BYTES, MAX_ENTRIES, MAX_SKIPPED_BYTES, Start};
use super::frame::{self, CHUNK_SIZE, DecodeResult, Summary};
use super::{Entry, Prefilter, compressed_file_name, parse_file_name, plain_file_name};

/// Read position in the log.
pub(super) struct LocalCursor {
    dir: PathBuf,
    /// Number of the current file.
    file_number: u64,
    file: OpenFile,
    /// Index of the current part.
    part: usize,
    /// Number of lines beginning in the part that are still to be skipped.
    lines_to_skip: u64,
    /// The current line is being skipped. This is kept between entries, because a long line has several.
    is_skipping: bool,
    /// Content of the current part when it was last read.
    part_content: Vec<u8>,
    /// Position of the next entry in `part_content`.
    offset: usize,
}

/// Position at which reading starts. Positions are ordered as in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StartPosition {
    file_number: u64,
    /// Index of the part in the file.
    part: usize,
    /// Number of lines to skip that begin in the part.
    lines_to_skip: u64,
}

/// Open file of the log.
enum OpenFile {
    Plain(File),
    Compressed(File, Vec<Block>),
}

impl OpenFile {
    fn open(dir: &Path, number: u64) -> io::Result<Self> {
        // The plain file is removed only after the compressed file is complete. So in this order, a
        // concurrent compression cannot make both attempts fail.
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
    fn count_parts(&self) -> io::Result<usize> {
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
    fn summarize(&self, part: usize) -> io::Result<Summary> {
        match self {
            OpenFile::Compressed(_, blocks) => Ok(match blocks.get(part) {
                Some(block) => Summary { lines: block.lines, first_time: Some(block.first_time) },
                None => Summary::default(),
            }),
            OpenFile::Plain(_) => Ok(frame::summarize(&self.read(part)?)),
        }
    }

    /// Returns the last part that begins before `since`, or the first part if there is none. Uses binary
    /// search.
    fn find_part(&self, since: u64) -> io::Result<usize> {
        let mut low = 0;
        let mut high = self.count_parts()?;
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            match self.summarize(middle)?.first_time {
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
        // Files are numbered from 1.
        let oldest = file_numbers.first().copied().unwrap_or(1);
        let mut position = StartPosition { file_number: oldest, part: 0, lines_to_skip: 0 };
        if start.since > 0
            && let Some(by_time) = find_time(dir, &file_numbers, start.since)?
        {
            position = by_time;
        }
        if let Some(tail) = start.tail
            && let Some(by_lines) = find_last_lines(dir, &file_numbers, tail)?
        {
            position = position.max(by_lines);
        }
        let StartPosition { file_number, part, lines_to_skip } = position;
        let file = OpenFile::open(dir, file_number)?;
        // If the position is inside a line, the rest of that line is skipped.
        let is_skipping = true;
        Ok(LocalCursor {
            dir: dir.to_owned(),
            file_number,
            file,
            part,
            lines_to_skip,
            is_skipping,
            part_content: Vec::new(),
            offset: 0,
        })
    }

    /// Returns the next entries, or none at the current end of the log.
    pub(super) fn read(&mut self, mut prefilter: Option<&mut Prefilter>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        while entries.len() < MAX_ENTRIES && bytes < MAX_BYTES && skipped < MAX_SKIPPED_BYTES {
            // Frames are decoded within their chunk, and a part of a compressed file can contain several
            // chunks. So the chunk that contains `offset` is cut out first.
            let chunk_start = self.offset / CHUNK_SIZE * CHUNK_SIZE;
            let chunk = self.part_content.get(chunk_start..).unwrap_or_default();
            let chunk = &chunk[..chunk.len().min(CHUNK_SIZE)];
            if !entries.is_empty()
                && let Some(prefilter) = &prefilter
            {
                let next = chunk_start + prefilter.skip_frames(chunk, self.offset - chunk_start);
                skipped += next - self.offset;
                self.offset = next;
                // The offset has left `chunk` if the last frame fills it.
                if next == chunk_start + CHUNK_SIZE {
                    continue;
                }
            }
            match frame::decode(chunk, self.offset - chunk_start) {
                DecodeResult::Entry(entry, next) => {
                    self.offset = chunk_start + next;
                    let is_new_line = !entry.continues;
                    if is_new_line {
                        self.is_skipping = self.lines_to_skip > 0;
                        self.lines_to_skip = self.lines_to_skip.saturating_sub(1);
                    }
                    if self.is_skipping {
                        continue;
                    }
                    bytes += entry.line.len() + frame::HEADER_SIZE;
                    if let Some(prefilter) = &mut prefilter {
                        prefilter.observe(&entry);
                    }
                    entries.push(entry);
                }
                DecodeResult::End => self.advance_chunk()?,
                // `part_content` ends here, but the log may have grown since it was read.
                DecodeResult::Incomplete => {
                    let may_have_more = self.read_new_data()?;
                    if !may_have_more {
                        break;
                    }
                }
            }
        }
        Ok(entries)
    }

    /// Continues with the next chunk of this part or with the next part.
    fn advance_chunk(&mut self) -> io::Result<()> {
        self.offset = (self.offset / CHUNK_SIZE + 1) * CHUNK_SIZE;
        if self.offset >= self.part_content.len() {
            self.advance_part()?;
        }
        Ok(())
    }

    /// Continues with the next part of the current file.
    fn advance_part(&mut self) -> io::Result<()> {
        self.part += 1;
        self.offset = 0;
        self.part_content = self.file.read(self.part)?;
        Ok(())
    }

    /// Looks for more data, in this order: at the end of the current part, in the next part, in the next
    /// file. Returns `false` if there is none.
    fn read_new_data(&mut self) -> io::Result<bool> {
        // The next file is looked up before the current file is read. If it exists by then, the current file
        // is complete, so the read below misses nothing.
        let next_number = list_file_numbers(&self.dir)?.into_iter().find(|number| *number > self.file_number);
        let content = self.file.read(self.part)?;
        if content.len() > self.part_content.len() {
            self.part_content = content;
            return Ok(true);
        }
        if self.part + 1 < self.file.count_parts()? {
            self.advance_part()?;
            return Ok(true);
        }
        let Some(next_number) = next_number else { return Ok(false) };
        // If rotation has removed the next file meanwhile, only the number advances. The next call then
        // continues with the file after it.
        if let Some(file) = if_exists(OpenFile::open(&self.dir, next_number))? {
            self.file = file;
            self.part = 0;
            self.offset = 0;
            self.lines_to_skip = 0;
            self.part_content = Vec::new();
        }
        self.file_number = next_number;
        Ok(true)
    }
}

/// Returns the last part that begins before `since`, or the start of the oldest file if all parts are newer.
/// Returns `None` if no file can be opened.
fn find_time(dir: &Path, file_numbers: &[u64], since: u64) -> io::Result<Option<StartPosition>> {
    let mut position = None;
    for number in file_numbers.iter().rev() {
        // If rotation has removed this file meanwhile, it has removed all older ones too.
        let Some(file) = if_exists(OpenFile::open(dir, *number))? else { break };
        let part = file.find_part(since)?;
        position = Some(StartPosition { file_number: *number, part, lines_to_skip: 0 });
        // If this file begins before `since`, all entries of the older files are too old.
        if file.summarize(0)?.first_time.is_some_and(|at| at < since) {
            break;
        }
    }
    Ok(position)
}

/// Returns the position of the last `remaining` lines, or `None` if the log has fewer lines.
fn find_last_lines(
    dir: &Path,
    file_numbers: &[u64],
    mut remaining: u64,
) -> io::Result<Option<StartPosition>> {
    for number in file_numbers.iter().rev() {
        let Some(file) = if_exists(OpenFile::open(dir, *number))? else { break };
        for part in (0..file.count_parts()?).rev() {
            let lines = file.summarize(part)?.lines;
            if lines >= remaining {
                return Ok(Some(StartPosition {
                    file_number: *number,
                    part,
                    lines_to_skip: lines - remaining,
                }));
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
        if let Some((number, _is_compressed)) = entry?.file_name().to_str().and_then(parse_file_name) {
            file_numbers.push(number);
        }
    }
    file_numbers.sort_unstable();
    // While a file is being compressed, it can exist in both forms.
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
            let entries = cursor.read(None).unwrap();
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
