//! Log file format of the log driver `local`: a file consists of chunks of [`CHUNK_SIZE`] bytes, and a chunk
//! of frames.
//!
//! | bytes | content |
//! |---|---|
//! | 4 | length of the rest of the frame, little-endian; 0 if the rest of the chunk is empty |
//! | 1 | bit 0: standard error; bit 1: continues in the next frame or has no line feed; bit 2: continues the previous frame |
//! | 8 | nanoseconds since 1970, little-endian |
//! | ... | the line without its line feed, or up to [`MAX_PIECE_SIZE`] bytes of it |
//!
//! A frame never crosses a chunk boundary, so each chunk can be read on its own.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::{Entry, MAX_PIECE_SIZE, Stream};

/// Length of a chunk in bytes.
pub const CHUNK_SIZE: usize = 64 << 10;
/// Length of a frame's header in bytes.
pub const HEADER_SIZE: usize = 4 + 1 + 8;

/// Length of the first field of a header in bytes. The length in that field does not count the field itself.
const LENGTH_FIELD_SIZE: usize = 4;

/// Flag of frames from standard error.
const STDERR: u8 = 1;
/// Flag of frames whose line continues in the next frame or ends without a line feed.
const PARTIAL: u8 = 2;
/// Flag of frames that continue the line of the previous frame.
const CONTINUES: u8 = 4;

/// Appends a line as one or more frames. Fills up the current chunk if a frame does not fit into it.
/// `file_offset` is the file position of the first appended byte, and `time` is in nanoseconds since 1970.
pub fn encode(out: &mut Vec<u8>, file_offset: u64, stream: Stream, line: &[u8], time: u64) {
    let length_before = out.len();
    let (mut rest, has_line_feed) = match line.strip_suffix(b"\n") {
        Some(content) => (content, true),
        None => (line, false),
    };
    let stream_flag = if stream == Stream::Stderr { STDERR } else { 0 };
    let mut continues_flag = 0;
    loop {
        let (piece, after) = rest.split_at(rest.len().min(MAX_PIECE_SIZE));
        let ends_line = after.is_empty() && has_line_feed;
        let partial_flag = if ends_line { 0 } else { PARTIAL };
        let frame_offset = file_offset + (out.len() - length_before) as u64;
        append_frame(out, frame_offset, stream_flag | partial_flag | continues_flag, piece, time);
        if after.is_empty() {
            return;
        }
        rest = after;
        continues_flag = CONTINUES;
    }
}

/// Appends a frame at the file position `file_offset`. If it does not fit into the current chunk, fills the
/// chunk with zeros first.
fn append_frame(out: &mut Vec<u8>, file_offset: u64, flags: u8, piece: &[u8], time: u64) {
    let used = usize::try_from(file_offset % CHUNK_SIZE as u64).unwrap_or(0);
    if used + HEADER_SIZE + piece.len() > CHUNK_SIZE {
        out.resize(out.len() + CHUNK_SIZE - used, 0);
    }
    let length = u32::try_from(HEADER_SIZE - LENGTH_FIELD_SIZE + piece.len()).unwrap_or(0);
    out.extend_from_slice(&length.to_le_bytes());
    out.push(flags);
    out.extend_from_slice(&time.to_le_bytes());
    out.extend_from_slice(piece);
}

/// Result of [`decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum DecodeResult {
    /// Entry and the position of the next frame.
    Entry(Entry, usize),
    /// End of the chunk, or invalid data up to it.
    End,
    /// The frame is missing or incomplete, because it is still being written.
    Incomplete,
}

/// Reads the frame at `position` in a chunk, which may be incomplete.
#[must_use]
pub fn decode(chunk: &[u8], position: usize) -> DecodeResult {
    if position + HEADER_SIZE > CHUNK_SIZE {
        return DecodeResult::End;
    }
    let Some(length) = read_array::<4>(chunk, position) else { return DecodeResult::Incomplete };
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    let min_length = HEADER_SIZE - LENGTH_FIELD_SIZE;
    // A length of 0 marks the end of the chunk. Invalid data is treated the same way, so that reading
    // continues at the next chunk, which always begins with a frame.
    if !(min_length..=min_length + MAX_PIECE_SIZE).contains(&length) {
        return DecodeResult::End;
    }
    let flags_position = position + LENGTH_FIELD_SIZE;
    let frame_end = flags_position + length;
    if frame_end > CHUNK_SIZE {
        return DecodeResult::End;
    }
    let (Some(flags), Some(time)) = (chunk.get(flags_position), read_array::<8>(chunk, flags_position + 1))
    else {
        return DecodeResult::Incomplete;
    };
    let Some(line) = chunk.get(position + HEADER_SIZE..frame_end) else {
        return DecodeResult::Incomplete;
    };
    let stream = if flags & STDERR != 0 { Stream::Stderr } else { Stream::Stdout };
    let entry = Entry {
        at: u64::from_le_bytes(time),
        stream,
        line: line.to_vec(),
        partial: flags & PARTIAL != 0,
        continues: flags & CONTINUES != 0,
    };
    DecodeResult::Entry(entry, frame_end)
}

/// Returns the position after the frames from `position` on that are whole lines, and end within `chunk`.
pub(super) fn skip_whole_lines(chunk: &[u8], mut position: usize) -> usize {
    let min_length = HEADER_SIZE - LENGTH_FIELD_SIZE;
    while let Some([length @ .., flags]) = read_array::<5>(chunk, position) {
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        let is_whole_line = flags & (PARTIAL | CONTINUES) == 0
            && (min_length..=min_length + MAX_PIECE_SIZE).contains(&length);
        if !is_whole_line || position + LENGTH_FIELD_SIZE + length > chunk.len() {
            break;
        }
        position += LENGTH_FIELD_SIZE + length;
    }
    position
}

fn read_array<const N: usize>(bytes: &[u8], position: usize) -> Option<[u8; N]> {
    bytes.get(position..position + N)?.try_into().ok()
}

/// Returns the length of a file up to the end of its last complete frame. `size` is the length of the whole
/// file.
///
/// # Errors
/// If the file cannot be read.
pub fn complete_length(file: &File, size: u64) -> io::Result<u64> {
    // Rounds the position of the last byte down to a chunk boundary. Only this chunk can be incomplete.
    let last_chunk_start = size.saturating_sub(1) / CHUNK_SIZE as u64 * CHUNK_SIZE as u64;
    let mut chunk = vec![0; usize::try_from(size - last_chunk_start).unwrap_or(CHUNK_SIZE)];
    file.read_exact_at(&mut chunk, last_chunk_start)?;
    let mut end = 0;
    while let DecodeResult::Entry(_, next) = decode(&chunk, end) {
        end = next;
    }
    Ok(last_chunk_start + end as u64)
}

/// What readers need to know about a range of frames to find a time or the last lines of a log.
#[derive(Debug, Clone, Copy, Default)]
pub struct Summary {
    /// Number of lines that begin in the range.
    pub lines: u64,
    /// Time of the first entry, in nanoseconds since 1970. `None` if the range has no entry.
    pub first_time: Option<u64>,
}

/// Returns the summary of a chunk.
#[must_use]
pub fn summarize(chunk: &[u8]) -> Summary {
    let mut position = 0;
    let mut summary = Summary::default();
    while let DecodeResult::Entry(entry, next) = decode(chunk, position) {
        if summary.first_time.is_none() {
            summary.first_time = Some(entry.at);
        }
        if !entry.continues {
            summary.lines += 1;
        }
        position = next;
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_never_cross_chunks_and_can_be_decoded() {
        let mut file = Vec::new();
        let lines: Vec<Vec<u8>> = (0..400usize).map(|n| vec![b'a'; (n * 97) % MAX_PIECE_SIZE]).collect();
        for (n, line) in lines.iter().enumerate() {
            let mut line = line.clone();
            if n % 3 > 0 {
                line.push(b'\n');
            }
            let stream = if n % 2 == 0 { Stream::Stdout } else { Stream::Stderr };
            let at = file.len() as u64;
            encode(&mut file, at, stream, &line, n as u64);
        }
        let mut back = Vec::new();
        for chunk in file.chunks(CHUNK_SIZE) {
            let mut at = 0;
            while let DecodeResult::Entry(entry, next) = decode(chunk, at) {
                back.push(entry);
                at = next;
            }
        }
        assert_eq!(back.len(), lines.len());
        for (n, entry) in back.iter().enumerate() {
            assert_eq!((entry.at, &entry.line, entry.partial), (n as u64, &lines[n], n % 3 == 0));
            assert_eq!(entry.stream == Stream::Stderr, n % 2 == 1);
        }
    }

    #[test]
    fn invalid_data_is_skipped() {
        for seed in 0..2000u32 {
            // Pseudorandom bytes.
            let chunk: Vec<u8> =
                (0..200u32).map(|n| (seed.wrapping_mul(2_654_435_761) >> (n % 24)) as u8).collect();
            let mut at = 0;
            while let DecodeResult::Entry(_, next) = decode(&chunk, at) {
                assert!(next > at && next <= chunk.len());
                at = next;
            }
        }
        assert_eq!(decode(&[], 0), DecodeResult::Incomplete);
        assert_eq!(decode(&[0; 4], 0), DecodeResult::End);
        assert_eq!(decode(&[0xff; 100], 0), DecodeResult::End);
    }
}
