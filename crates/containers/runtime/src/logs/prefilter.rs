//! Skips the lines of a log that cannot match a pattern, without decoding them.
//!
//! The pattern itself cannot run on the bytes of a file, because headers and escapes would disturb it. But
//! most patterns have a few texts of which each match contains one, and those are found at the speed of
//! `memchr`. A line that is stored in pieces is never skipped, because a match can span them.

use std::fmt::Write;

use memchr::{memchr_iter, memmem};
use regex::bytes::Regex;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind, literal::Extractor};

use super::{Entry, Stream, frame};

/// Number of positions in a pattern at which its texts are searched.
const MAX_STARTS: usize = 16;
/// Bytes in a line of a JSON file that show that the line of the log ends there.
const JSON_LINE_END: &[u8] = br#"\n","stream":""#;

/// Filter for one reader of a log.
#[derive(Debug, Clone)]
pub struct Prefilter {
    texts: Regex,
    json_line_end: memmem::Finder<'static>,
    /// For standard output and standard error: true if the last entry has not ended its line.
    is_within_line: [bool; 2],
}

impl Prefilter {
    /// Returns the filter for a regular expression, or `None` if its matches need not contain any fixed text.
    #[must_use]
    pub fn new(pattern: &str) -> Option<Self> {
        let whole = ParserBuilder::new().utf8(false).build().parse(pattern).ok()?;
        let parts = match whole.kind() {
            HirKind::Concat(parts) => parts.as_slice(),
            _ => std::slice::from_ref(&whole),
        };
        let choices = (0..parts.len().min(MAX_STARTS)).filter_map(|start| list_texts(&parts[start..]));
        // Long texts are the rarest.
        let texts = choices.max_by_key(|texts| texts.iter().map(Vec::len).min())?;
        let mut alternatives = String::from("(?-u)");
        for (index, text) in texts.iter().enumerate() {
            if index > 0 {
                alternatives.push('|');
            }
            for byte in text {
                write!(alternatives, r"\x{byte:02x}").ok()?;
            }
        }
        let texts = Regex::new(&alternatives).ok()?;
        let json_line_end = memmem::Finder::new(JSON_LINE_END);
        Some(Prefilter { texts, json_line_end, is_within_line: [false; 2] })
    }

    /// Notes an entry that was decoded.
    pub(super) fn observe(&mut self, entry: &Entry) {
        self.is_within_line[usize::from(entry.stream == Stream::Stderr)] = entry.partial;
    }

    /// Returns the number of bytes before the first one that may belong to a match.
    fn measure_gap(&self, bytes: &[u8]) -> usize {
        if self.is_within_line.contains(&true) {
            return 0;
        }
        self.texts.find(bytes).map_or(bytes.len(), |found| found.start())
    }

    /// Returns the position of the first frame from `position` on that has to be decoded.
    pub(super) fn skip_frames(&self, chunk: &[u8], position: usize) -> usize {
        let Some(rest) = chunk.get(position..) else { return position };
        frame::skip_whole_lines(&chunk[..position + self.measure_gap(rest)], position)
    }

    /// Returns the length of the first lines of JSON in `bytes` that need not be decoded.
    pub(super) fn skip_json(&self, bytes: &[u8]) -> usize {
        let gap = &bytes[..self.measure_gap(bytes)];
        let lines = memchr_iter(b'\n', gap).zip(self.json_line_end.find_iter(gap));
        let whole_lines = lines.take_while(|(line_feed, marker)| marker < line_feed);
        whole_lines.last().map_or(0, |(line_feed, _)| line_feed + 1)
    }
}

/// Returns texts of which each match of this sequence contains one, in all formats of files.
fn list_texts(parts: &[Hir]) -> Option<Vec<Vec<u8>>> {
    let prefixes = Extractor::new().extract(&Hir::concat(parts.to_vec()));
    let may_be_escaped = |byte: &u8| byte.is_ascii_control() || b"\"\\<>&".contains(byte);
    let find_plain_part = |text: &[u8]| {
        let longest = text.split(may_be_escaped).max_by_key(|part| part.len())?;
        (!longest.is_empty()).then(|| longest.to_vec())
    };
    prefixes.literals()?.iter().map(|prefix| find_plain_part(prefix.as_bytes())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{JSON_FILE, LineReader, MAX_PIECE_SIZE, Start, archive, json};
    use super::*;
    use std::{collections::BTreeMap, fs, path::Path};

    fn read(dir: &Path, prefilter: Option<Prefilter>) -> Vec<Entry> {
        let mut reader = LineReader::open(dir, Start::default()).unwrap().with_prefilter(prefilter);
        std::iter::from_fn(|| Some(reader.read().unwrap()).filter(|lines| !lines.is_empty()))
            .flatten()
            .collect()
    }

    #[test]
    fn no_match_is_skipped_but_most_other_lines_are() {
        let long = format!("{}needle\n", "x".repeat(MAX_PIECE_SIZE - 3));
        let special = ["needle\n", "a \"Needle\"\tb\n", &long, "nee", "dle 7\n", "größe 12ms\n"];
        let (mut frames, mut lines) = (Vec::new(), Vec::new());
        for at in 0..30_000usize {
            let line = special.get((at + 1000) % 5000).copied().unwrap_or("an ordinary request\n");
            let offset = frames.len() as u64;
            frame::encode(&mut frames, offset, Stream::Stdout, line.as_bytes(), at as u64);
            json::encode(&mut lines, Stream::Stdout, line.as_bytes(), &BTreeMap::new(), at as u64);
        }
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let plain = dirs[0].path().join("local.1.log");
        fs::write(&plain, frames).unwrap();
        archive::compress(&plain, &dirs[1].path().join("local.1.zst")).unwrap();
        fs::write(dirs[2].path().join(JSON_FILE), lines).unwrap();
        for dir in &dirs {
            let all = read(dir.path(), None);
            for pattern in ["needle", "^needle$", "(?i)NEEDLE", "\"Needle\"\tb", r"\d+ms", "größe|dle 7"] {
                let regex = Regex::new(pattern).unwrap();
                let select = |lines: &[Entry]| {
                    Vec::from_iter(lines.iter().filter(|line| regex.is_match(&line.line)).cloned())
                };
                let candidates = read(dir.path(), Prefilter::new(pattern));
                assert!(!select(&all).is_empty() && select(&candidates) == select(&all), "{pattern}");
                assert!(candidates.len() < 1000, "{pattern}: {}", candidates.len());
            }
        }
        assert!(Prefilter::new("needle|^$").is_none());
    }
}
