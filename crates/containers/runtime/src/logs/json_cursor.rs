//! Reads a log of the driver `json-file`, also while the log is written and rotated.
//!
//! A rotation renames `json.log` to `json.log.1`, and so on, so a name does not identify a file. The cursor
//! keeps its files open. At the end of the last one, it compares inodes to find out whether the file was
//! rotated, and which files are newer.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::cursor::{MAX_BYTES, MAX_ENTRIES, MAX_SKIPPED_BYTES, Start};
use super::json::{find_last_lines, find_time, parse, read_first_time};
use super::{Entry, MAX_LINE, Prefilter};

/// Largest number of rotated files that are read.
const MAX_ROTATED: u32 = 1000;

/// Longest valid line of a log file in bytes: an escaped byte takes up to six bytes in JSON, and the other
/// fields need some space too. Longer lines are skipped.
const MAX_JSON_LINE: usize = MAX_LINE * 6 + (64 << 10);

/// Read position in the log.
pub(super) struct JsonCursor {
    /// Path of the file that is being written. Rotated files have the same path with a number.
    path: PathBuf,
    /// File that is being read. `None` while the log has no file.
    current: Option<BufReader<File>>,
    /// Files after the current one, oldest first.
    newer: VecDeque<File>,
    /// Start of a line that is not complete yet.
    partial: Vec<u8>,
}

impl JsonCursor {
    /// Opens the log at its beginning or at `start`.
    pub(super) fn open(path: PathBuf, start: Start) -> io::Result<Self> {
        let mut files = open_files(&path)?;
        if start.since > 0 {
            skip_to_time(&mut files, start.since)?;
        }
        if let Some(lines) = start.tail {
            files = skip_to_last_lines(files, lines)?;
        }
        let current = files.pop_front().map(add_buffer);
        Ok(JsonCursor { path, current, newer: files, partial: Vec::new() })
    }

    /// Returns the next entries, or none at the current end of the log.
    pub(super) fn read(&mut self, mut prefilter: Option<&mut Prefilter>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        // An empty result means the end of the log, so reading continues even if a long line takes several
        // iterations.
        while entries.is_empty()
            || (entries.len() < MAX_ENTRIES && bytes < MAX_BYTES && skipped < MAX_SKIPPED_BYTES)
        {
            let Some(current) = &mut self.current else {
                // The container has not written anything yet.
                self.newer = open_files(&self.path)?;
                match self.newer.pop_front() {
                    Some(file) => self.current = Some(add_buffer(file)),
                    None => break,
                }
                continue;
            };
            if !entries.is_empty()
                && self.partial.is_empty()
                && let Some(prefilter) = &prefilter
            {
                let length = prefilter.skip_json(current.fill_buf()?);
                current.consume(length);
                skipped += length;
            }
            let count = current.by_ref().take(MAX_BYTES as u64).read_until(b'\n', &mut self.partial)?;
            bytes += count;
            if self.partial.last() == Some(&b'\n') {
                if let Some(entry) = parse(&self.partial) {
                    if let Some(prefilter) = &mut prefilter {
                        prefilter.observe(&entry);
                    }
                    entries.push(entry);
                }
                self.partial.clear();
            } else if self.partial.len() > MAX_JSON_LINE {
                // The rest of this line is skipped too, because it is not valid JSON.
                self.partial.clear();
            } else if count == 0 {
                let may_have_more = self.continue_after_end()?;
                if !may_have_more {
                    break;
                }
            }
        }
        Ok(entries)
    }

    /// Decides where to continue at the end of the current file. Returns `false` if there is nothing more to
    /// read for now.
    ///
    /// | situation | reading continues |
    /// |---|---|
    /// | a newer file is open already | in that file |
    /// | the current file was truncated | at its start |
    /// | it is still the newest file | not now |
    /// | it was rotated, and has unread data | at the same position |
    /// | it was rotated, and is read completely | in the next newer file |
    fn continue_after_end(&mut self) -> io::Result<bool> {
        if let Some(next) = self.newer.pop_front() {
            self.current = Some(add_buffer(next));
            self.partial.clear();
            return Ok(true);
        }
        let Some(current) = &mut self.current else { return Ok(false) };
        let metadata = current.get_ref().metadata()?;
        if metadata.len() < current.stream_position()? {
            // The file was truncated and started again.
            current.rewind()?;
            self.partial.clear();
            return Ok(true);
        }
        let is_still_written = std::fs::metadata(&self.path).map_or(0, |live| live.ino()) == metadata.ino();
        if is_still_written {
            return Ok(false);
        }
        let mut files = open_files(&self.path)?;
        let inodes: Vec<u64> = files.iter().map(|f| f.metadata().map_or(0, |m| m.ino())).collect();
        if inodes.last().is_none_or(|newest| *newest == metadata.ino()) {
            // A rotation is in progress, or the log is being removed.
            return Ok(false);
        }
        // The file may have grown between the last read and its rotation, so that data is read first. It does
        // not change after the rotation.
        if metadata.len() > current.stream_position()? {
            return Ok(true);
        }
        // Skips the files that were read already.
        if let Some(position) = inodes.iter().position(|inode| *inode == metadata.ino()) {
            files.drain(..=position);
        }
        self.newer = files;
        self.current = self.newer.pop_front().map(add_buffer);
        self.partial.clear();
        Ok(self.current.is_some())
    }
}

/// Adds a buffer that is large enough for a fast search.
fn add_buffer(file: File) -> BufReader<File> {
    BufReader::with_capacity(64 << 10, file)
}

/// Drops the files that end before `since`, and seeks the first remaining file to shortly before that time.
fn skip_to_time(files: &mut VecDeque<File>, since: u64) -> io::Result<()> {
    // If the second file begins before `since`, all entries of the first file are too old.
    while let Some(second) = files.get(1)
        && read_first_time(second)?.is_some_and(|at| at < since)
    {
        files.pop_front();
    }
    if let Some(first) = files.front_mut() {
        let from = find_time(first, since)?;
        first.seek(SeekFrom::Start(from))?;
    }
    Ok(())
}

/// Returns the files that contain the last `lines` lines, oldest first, each at the position at which reading
/// starts.
fn skip_to_last_lines(mut files: VecDeque<File>, lines: u64) -> io::Result<VecDeque<File>> {
    let mut remaining = lines;
    let mut selected = VecDeque::new();
    while let Some(mut file) = files.pop_back() {
        let found = find_last_lines(&file, remaining)?;
        // `skip_to_time` may have chosen a later position in this file.
        let from = found.start.max(file.stream_position()?);
        file.seek(SeekFrom::Start(from))?;
        remaining -= found.count;
        selected.push_front(file);
        if remaining == 0 {
            break;
        }
    }
    Ok(selected)
}

/// Opens the files of the log and returns them oldest first. The newest is opened first, so that a concurrent
/// rotation can at worst make a file appear twice. The inode reveals that, and the file is returned once.
fn open_files(path: &Path) -> io::Result<VecDeque<File>> {
    let mut files = VecDeque::new();
    let mut inodes = Vec::new();
    for number in 0..MAX_ROTATED {
        let mut name = path.as_os_str().to_owned();
        if number > 0 {
            name.push(format!(".{number}"));
        }
        match File::open(&name) {
            Ok(file) => {
                let inode = file.metadata()?.ino();
                if !inodes.contains(&inode) {
                    inodes.push(inode);
                    files.push_front(file);
                }
            }
            // The newest file may be missing during a rotation.
            Err(error) if error.kind() == io::ErrorKind::NotFound && number == 0 => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::super::JSON_FILE;
    use super::*;
    use std::fs;
    use std::io::Write;

    struct Log(tempfile::TempDir);

    impl Log {
        fn path(&self) -> PathBuf {
            self.0.path().join(JSON_FILE)
        }

        fn write(&self, lines: std::ops::Range<u32>) {
            let mut file = File::options().append(true).create(true).open(self.path()).unwrap();
            for n in lines {
                let time = "2026-01-02T03:04:05.000000006Z";
                writeln!(file, "{{\"log\":\"{n}\\n\",\"stream\":\"stdout\",\"time\":\"{time}\"}}").unwrap();
            }
        }

        fn rotate(&self) {
            let numbered = |n: u32| self.0.path().join(format!("json.log.{n}"));
            for n in (1..5).rev() {
                let _ = fs::rename(numbered(n), numbered(n + 1));
            }
            fs::rename(self.path(), numbered(1)).unwrap();
        }
    }

    fn read(cursor: &mut JsonCursor) -> Vec<u32> {
        let mut all = Vec::new();
        loop {
            let entries = cursor.read(None).unwrap();
            if entries.is_empty() {
                return all;
            }
            all.extend(entries.iter().map(|e| String::from_utf8_lossy(&e.line).parse::<u32>().unwrap()));
        }
    }

    fn last(tail: u64) -> Start {
        Start { tail: Some(tail), since: 0 }
    }

    fn log() -> Log {
        Log(tempfile::tempdir().unwrap())
    }

    #[test]
    fn all_files_are_read_in_order_and_the_tail_can_start_in_older_ones() {
        let log = log();
        log.write(0..1000);
        log.rotate();
        log.write(1000..1500);
        log.rotate();
        log.write(1500..1510);
        let mut all = JsonCursor::open(log.path(), Start::default()).unwrap();
        assert_eq!(read(&mut all), (0..1510).collect::<Vec<_>>());
        for tail in [0, 1, 10, 11, 510, 600, 9999] {
            let mut cursor = JsonCursor::open(log.path(), last(tail)).unwrap();
            let from = 1510u64.saturating_sub(tail) as u32;
            assert_eq!(read(&mut cursor), (from..1510).collect::<Vec<_>>(), "{tail}");
        }
    }

    #[test]
    fn an_empty_log_can_be_followed_through_rotations() {
        let log = log();
        let mut cursor = JsonCursor::open(log.path(), last(5)).unwrap();
        assert!(read(&mut cursor).is_empty());
        log.write(0..3);
        assert_eq!(read(&mut cursor), [0, 1, 2]);
        log.write(3..5);
        log.rotate();
        log.write(5..7);
        log.rotate();
        log.write(7..8);
        assert_eq!(read(&mut cursor), [3, 4, 5, 6, 7]);
        log.rotate();
        assert!(read(&mut cursor).is_empty());
        log.write(8..9);
        assert_eq!(read(&mut cursor), [8]);
    }

    #[test]
    fn lines_are_returned_when_complete_and_truncated_files_are_read_again() {
        let log = log();
        log.write(0..2);
        let mut cursor = JsonCursor::open(log.path(), Start::default()).unwrap();
        let half = "{\"log\":\"7\\n\",\"stream\":\"stdout\",";
        let mut file = File::options().append(true).open(log.path()).unwrap();
        write!(file, "{half}").unwrap();
        assert_eq!(read(&mut cursor), [0, 1]);
        writeln!(file, "\"time\":\"2026-01-02T03:04:05Z\"}}").unwrap();
        assert_eq!(read(&mut cursor), [7]);
        file.set_len(0).unwrap();
        log.write(9..10);
        assert_eq!(read(&mut cursor), [9]);
    }
}
