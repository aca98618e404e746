//! Reads the complete lines of a log. Log formats store a long line in several pieces, which are joined here.

use std::io;
use std::path::Path;

use super::{Cursor, Entry, MAX_LINE, Prefilter, Start, Stream};

/// Reads a log line by line, also while it is written and rotated.
pub struct LineReader {
    cursor: Cursor,
    line_joiner: LineJoiner,
    prefilter: Option<Prefilter>,
}

impl LineReader {
    /// Opens the log in a directory, which may still be empty.
    ///
    /// # Errors
    /// If the log is not stored on this node or cannot be read.
    pub fn open(dir: &Path, start: Start) -> io::Result<Self> {
        Ok(Self { cursor: Cursor::open(dir, start)?, line_joiner: LineJoiner::default(), prefilter: None })
    }

    /// Lets the reader leave out most lines that cannot match. The caller still has to check the others.
    #[must_use]
    pub fn with_prefilter(self, prefilter: Option<Prefilter>) -> Self {
        Self { prefilter, ..self }
    }

    /// Returns the next lines, or none at the current end of the log.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn read(&mut self) -> io::Result<Vec<Entry>> {
        loop {
            let entries = self.cursor.read_candidates(self.prefilter.as_mut())?;
            let is_end = entries.is_empty();
            let lines: Vec<Entry> =
                entries.into_iter().filter_map(|entry| self.line_joiner.add(entry)).collect();
            if is_end || !lines.is_empty() {
                return Ok(lines);
            }
        }
    }

    /// Returns the read parts of incomplete lines. Call it at the end of a log that is no longer written.
    pub fn take_incomplete_lines(&mut self) -> impl Iterator<Item = Entry> + use<> {
        let LineJoiner { stdout, stderr } = std::mem::take(&mut self.line_joiner);
        stdout.into_iter().chain(stderr)
    }
}

/// The incomplete line of each stream. The pieces of the two streams can alternate in a log.
#[derive(Default)]
struct LineJoiner {
    stdout: Option<Entry>,
    stderr: Option<Entry>,
}

impl LineJoiner {
    /// Adds a piece. Returns the line if it is complete or has the largest allowed length.
    fn add(&mut self, piece: Entry) -> Option<Entry> {
        let incomplete = match piece.stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        };
        let line = match incomplete.take() {
            None => piece,
            Some(mut line) => {
                line.line.extend_from_slice(&piece.line);
                // Uses the time of the last piece, so that lines stay ordered by time.
                Entry { at: piece.at, partial: piece.partial, ..line }
            }
        };
        if line.partial && line.line.len() < MAX_LINE {
            *incomplete = Some(line);
            return None;
        }
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{JSON_FILE, MAX_PIECE_SIZE, frame, json, plain_file_name};
    use super::*;
    use std::collections::BTreeMap;
    use std::fs;

    /// Returns the length and time of all lines, and whether each is complete.
    fn read(dir: &Path, tail: Option<u64>) -> Vec<(usize, u64, bool)> {
        let mut reader = LineReader::open(dir, Start { tail, since: 0 }).unwrap();
        let mut all = Vec::new();
        loop {
            let lines = reader.read().unwrap();
            if lines.is_empty() {
                all.extend(reader.take_incomplete_lines());
                return all.iter().map(|line| (line.line.len(), line.at, !line.partial)).collect();
            }
            all.extend(lines);
        }
    }

    #[test]
    fn long_lines_are_joined_in_both_formats() {
        let long = |length: usize| [vec![b'x'; length], vec![b'\n']].concat();
        let lengths = [3, 20_000, 5, MAX_LINE, 100_000, MAX_PIECE_SIZE, 0];
        // Directories with a log of the driver `local`, and of `json-file`.
        let local = tempfile::tempdir().unwrap();
        let json_file = tempfile::tempdir().unwrap();
        let mut frames = Vec::new();
        let mut lines = Vec::new();
        for (at, length) in (1..).zip(lengths) {
            let stream = if at % 2 == 0 { Stream::Stderr } else { Stream::Stdout };
            let file_offset = frames.len() as u64;
            frame::encode(&mut frames, file_offset, stream, &long(length), at);
            json::encode(&mut lines, stream, &long(length), &BTreeMap::new(), at);
        }
        fs::write(local.path().join(plain_file_name(1)), frames).unwrap();
        fs::write(json_file.path().join(JSON_FILE), lines).unwrap();
        let expected: Vec<_> = lengths.into_iter().zip(1..).map(|(length, at)| (length, at, true)).collect();
        for dir in [local.path(), json_file.path()] {
            assert_eq!(read(dir, None), expected);
            for tail in 0..=8 {
                let first = expected.len().saturating_sub(tail);
                assert_eq!(read(dir, Some(tail as u64)), expected[first..], "{tail} in {}", dir.display());
            }
        }
    }

    /// Earlier versions split output at arbitrary positions, so that pieces of both streams can alternate.
    #[test]
    fn pieces_of_earlier_versions_are_joined() {
        let dir = tempfile::tempdir().unwrap();
        let mut lines = Vec::new();
        let piece = vec![b'x'; MAX_PIECE_SIZE];
        let written: [(Stream, &[u8]); 5] = [
            (Stream::Stdout, &piece),
            (Stream::Stderr, b"between\n"),
            (Stream::Stdout, b"end\n"),
            (Stream::Stderr, &piece),
            (Stream::Stdout, b"no line feed"),
        ];
        for (at, (stream, text)) in (1..).zip(written) {
            json::encode(&mut lines, stream, text, &BTreeMap::new(), at);
        }
        fs::write(dir.path().join(JSON_FILE), lines).unwrap();
        // The incomplete lines come last, the line of stdout first.
        let expected =
            [(7, 2, true), (MAX_PIECE_SIZE + 3, 3, true), (12, 5, false), (MAX_PIECE_SIZE, 4, false)];
        assert_eq!(read(dir.path(), None), expected);
    }
}
