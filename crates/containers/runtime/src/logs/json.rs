//! Encodes and parses log entries in the format of Docker's `json-file` driver, a JSON object per line, and
//! finds lines by number or time in such a file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::Deserialize;

use super::{Entry, Stream, time};

/// Number of bytes read at a time when searching for line feeds.
const BLOCK_SIZE: usize = 32 << 10;
/// Length in bytes of the remaining range at which the binary search for a time ends. Reading then starts at
/// the beginning of that range.
const MIN_SEARCH_RANGE: u64 = 64 << 10;

#[derive(Deserialize)]
struct RawEntry {
    log: String,
    stream: String,
    time: String,
}

/// Parses a line of the file. Returns `None` if it is invalid, for example incomplete after a crash.
#[must_use]
pub fn parse(line: &[u8]) -> Option<Entry> {
    let entry: RawEntry = serde_json::from_slice(line).ok()?;
    let mut line = entry.log.into_bytes();
    // Long lines are stored in pieces, of which only the last one ends with a line feed.
    let partial = line.pop_if(|last| *last == b'\n').is_none();
    let stream = if entry.stream == "stderr" { Stream::Stderr } else { Stream::Stdout };
    // Only the driver `local` stores whether an entry continues the previous one.
    Some(Entry { at: time::parse(&entry.time)?, stream, line, partial, continues: false })
}

/// Appends `{"log":"...","stream":"stdout","attrs":{...},"time":"..."}` and a line feed. `at` is the time in
/// nanoseconds since 1970.
pub fn encode(out: &mut Vec<u8>, stream: Stream, line: &[u8], attrs: &BTreeMap<String, String>, at: u64) {
    out.extend_from_slice(b"{\"log\":\"");
    escape(out, line);
    out.extend_from_slice(b"\",\"stream\":\"");
    out.extend_from_slice(stream.as_str().as_bytes());
    if !attrs.is_empty() {
        out.extend_from_slice(b"\",\"attrs\":{");
        for (index, (name, value)) in attrs.iter().enumerate() {
            out.extend_from_slice(if index > 0 { b",\"" } else { b"\"" });
            escape(out, name.as_bytes());
            out.extend_from_slice(b"\":\"");
            escape(out, value.as_bytes());
            out.push(b'"');
        }
        out.extend_from_slice(b"},\"time\":\"");
    } else {
        out.extend_from_slice(b"\",\"time\":\"");
    }
    time::format(out, at);
    out.extend_from_slice(b"\"}\n");
}

/// Appends escaped text. Invalid UTF-8 becomes the replacement character.
fn escape(out: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        escape_text(out, chunk.valid());
        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
}

fn escape_text(out: &mut Vec<u8>, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0..0x20 | 0x7f => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                out.extend_from_slice(b"\\u00");
                out.push(HEX[usize::from(byte >> 4)]);
                out.push(HEX[usize::from(byte & 15)]);
            }
            _ => out.push(byte),
        }
    }
}

/// Returns the length of a file up to its last line feed. `size` is the length of the whole file.
///
/// # Errors
/// If the file cannot be read.
pub fn complete_length(file: &File, size: u64) -> io::Result<u64> {
    let mut block = vec![0; BLOCK_SIZE];
    let mut position = size;
    while position > 0 {
        let count = usize::try_from(position).unwrap_or(BLOCK_SIZE).min(BLOCK_SIZE);
        position -= count as u64;
        let bytes = &mut block[..count];
        file.read_exact_at(bytes, position)?;
        if let Some(index) = bytes.iter().rposition(|byte| *byte == b'\n') {
            return Ok(position + index as u64 + 1);
        }
    }
    Ok(0)
}

/// Result of [`find_last_lines`].
pub struct LastLines {
    /// File position at which the first of these lines begins.
    pub start: u64,
    /// Number of lines. It is lower than requested if the file has fewer lines.
    pub count: u64,
}

/// Finds the last `lines` lines of a file. Reads the file backwards, block by block, and counts line feeds.
///
/// # Errors
/// If the file cannot be read.
pub fn find_last_lines(file: &File, lines: u64) -> io::Result<LastLines> {
    let end = file.metadata()?.len();
    if lines == 0 {
        return Ok(LastLines { start: end, count: 0 });
    }
    let mut block = vec![0; BLOCK_SIZE];
    let mut position = end;
    let mut found = 0;
    while position > 0 {
        let size = usize::try_from(position).unwrap_or(BLOCK_SIZE).min(BLOCK_SIZE);
        position -= size as u64;
        let bytes = &mut block[..size];
        file.read_exact_at(bytes, position)?;
        for (index, _) in bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
            let line_start = position + index as u64 + 1;
            // No line begins after the last line feed of the file.
            if line_start == end {
                continue;
            }
            found += 1;
            if found == lines {
                return Ok(LastLines { start: line_start, count: lines });
            }
        }
    }
    // The first line has no line feed before it, so it was not counted.
    Ok(LastLines { start: 0, count: if end > 0 { found + 1 } else { 0 } })
}

/// Returns the start of a line shortly before the first line that is not older than `since`. Uses binary
/// search.
///
/// # Errors
/// If the file cannot be read.
pub fn find_time(file: &File, since: u64) -> io::Result<u64> {
    // Invariant: `low` is the start of the file or of a line that is older than `since`. The search never
    // moves past the wanted line, because only such a line raises `low`.
    let mut low = 0;
    let mut high = file.metadata()?.len();
    while high - low > MIN_SEARCH_RANGE {
        let middle = low + (high - low) / 2;
        match read_line_after(file, middle, high)? {
            Some((start, line)) if parse(&line).is_some_and(|entry| entry.at < since) => low = start,
            // A line that cannot be parsed counts as new: reading then starts earlier, and misses nothing.
            _ => high = middle,
        }
    }
    Ok(low)
}

/// Returns the time of the first line of a file.
///
/// # Errors
/// If the file cannot be read.
pub fn read_first_time(file: &File) -> io::Result<Option<u64>> {
    let mut line = Vec::new();
    read_line_at(file, 0, &mut line)?;
    Ok(parse(&line).map(|entry| entry.at))
}

/// Returns the position and the content of the first line that begins after `from` and before `to`.
fn read_line_after(file: &File, from: u64, to: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
    let mut rest = Vec::new();
    read_line_at(file, from, &mut rest)?;
    let line_start = from + rest.len() as u64;
    if rest.last() != Some(&b'\n') || line_start >= to {
        return Ok(None);
    }
    let mut line = Vec::new();
    read_line_at(file, line_start, &mut line)?;
    Ok(Some((line_start, line)))
}

/// Appends the bytes from `offset` up to and including the next line feed to `line`. Stops earlier at the
/// end of the file, or if the line is longer than a valid one can be.
fn read_line_at(file: &File, mut offset: u64, line: &mut Vec<u8>) -> io::Result<()> {
    // An escaped byte takes up to six bytes in JSON, and the other fields fit into one more block.
    let max_length = super::MAX_LINE * 6 + BLOCK_SIZE;
    let mut block = vec![0; 4096];
    while line.len() < max_length {
        let count = file.read_at(&mut block, offset)?;
        let content = &block[..count];
        if let Some(end) = content.iter().position(|byte| *byte == b'\n') {
            line.extend_from_slice(&content[..=end]);
            return Ok(());
        }
        if count == 0 {
            return Ok(());
        }
        line.extend_from_slice(content);
        offset += count as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn file(text: &str) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn last(text: &str, lines: u64) -> (String, u64) {
        let LastLines { start, count: found } = find_last_lines(&file(text), lines).unwrap();
        (text[usize::try_from(start).unwrap()..].to_owned(), found)
    }

    #[test]
    fn the_last_lines_are_found() {
        assert_eq!(last("a\nb\nc\n", 2), ("b\nc\n".into(), 2));
        assert_eq!(last("a\nb\nc", 1), ("c".into(), 1));
        assert_eq!(last("a\nb\n", 9), ("a\nb\n".into(), 2));
        assert_eq!(last("a\nb\n", 0), (String::new(), 0));
        assert_eq!(last("", 3), (String::new(), 0));
        let long = format!("{}\n", "x".repeat(100_000)).repeat(5);
        assert_eq!(last(&long, 2).0.len(), 200_002);
    }

    #[test]
    fn a_time_is_found_by_binary_search() {
        let mut text = Vec::new();
        for n in 0..20_000u64 {
            let line = format!("{n} {}\n", "x".repeat(usize::try_from(n % 150).unwrap()));
            encode(&mut text, Stream::Stdout, line.as_bytes(), &BTreeMap::new(), n * 1000);
        }
        let text = String::from_utf8(text).unwrap();
        let file = file(&text);
        assert_eq!(read_first_time(&file).unwrap(), Some(0));
        for since in [0, 1, 999, 1000, 5_000_500, 19_999_000, 99_999_999] {
            let start = usize::try_from(find_time(&file, since).unwrap()).unwrap();
            let rest: Vec<u64> =
                text[start..].lines().map(|line| parse(line.as_bytes()).unwrap().at).collect();
            let expected = (0..20_000u64).filter(|n| n * 1000 >= since).count();
            assert!(rest.len() >= expected, "{since}: {} of {expected}", rest.len());
            assert!(rest.len() < expected + 2000, "{since}: too early");
        }
    }

    #[test]
    fn entries_with_any_bytes_are_valid_json() {
        let mut out = Vec::new();
        let attrs = BTreeMap::from([("tag".to_owned(), "a\"b".to_owned())]);
        let at = 1_709_251_199_000_000_005;
        encode(&mut out, Stream::Stderr, b"a\"\\\t\x01\xff\xe4\xb8\xad\n", &attrs, at);
        let value: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(value["log"], "a\"\\\t\u{1}\u{fffd}\u{4e2d}\n");
        assert_eq!(value["stream"], "stderr");
        assert_eq!(value["attrs"]["tag"], "a\"b");
        assert_eq!(value["time"], "2024-02-29T23:59:59.000000005Z");
        let entry = parse(&out).unwrap();
        assert_eq!((entry.at, entry.stream, entry.partial), (at, Stream::Stderr, false));
        assert_eq!(parse(b"{\"log\":\"x\",\"stream\":\"stdo"), None);
    }
}
