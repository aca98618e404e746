//! Encoding of the complete state, for snapshots and backups: one byte with the feature level that a reader
//! must support, which is the state's, then a zstd stream. The stream is written and read in pieces, with a
//! memory use that does not depend on the size of the state. Only feature level 1 is read at once.
//!
//! * feature level 1: one structure of lists
//! * from feature level 2 on: a [`Header`], then the items, each after its length (four bytes, little endian)

use super::{CodecError, check_level};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read, Write};
use wharf_model::level::Level;
use wharf_replicated::state::{SnapshotItem, State};

/// Compression level of zstd. This level is fast and reduces the size to a third.
const COMPRESSION_LEVEL: i32 = 1;
/// Size of the read buffer in bytes.
const READ_AHEAD: usize = 128 << 10;
/// Largest accepted item in bytes.
const MAX_ITEM_SIZE: usize = 64 << 20;

/// Header of a snapshot, which comes before the items.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    /// Number of items that follow. Stored as `facts`.
    #[serde(rename = "facts")]
    item_count: u64,
}

/// Writes the complete state to `to`, for readers that support its level.
///
/// # Errors
/// When writing fails.
pub fn encode_snapshot(state: &State, mut to: impl Write) -> io::Result<()> {
    encode(state, &mut to)
}

/// Writes the state. This large function is not generic, so that it is compiled only once. It writes large
/// pieces, so dynamic dispatch does not matter.
fn encode(state: &State, to: &mut dyn Write) -> io::Result<()> {
    to.write_all(&[state.level().0])?;
    let mut stream = zstd::Encoder::new(to, COMPRESSION_LEVEL)?;
    stream.include_checksum(true)?;
    if state.level().is_first() {
        rmp_serde::encode::write_named(&mut stream, state).map_err(encoding_failed)?;
    } else {
        let mut buffer = Vec::new();
        write_item(&mut stream, &mut buffer, &Header { item_count: state.snapshot_item_count() as u64 })?;
        for item in state.snapshot_items() {
            write_item(&mut stream, &mut buffer, &item)?;
        }
    }
    stream.finish()?.flush()
}

fn write_item(to: &mut impl Write, buffer: &mut Vec<u8>, item: &impl Serialize) -> io::Result<()> {
    buffer.clear();
    rmp_serde::encode::write_named(buffer, item).map_err(encoding_failed)?;
    let length = u32::try_from(buffer.len()).map_err(|_| io::Error::other("an item is larger than 4 GiB"))?;
    to.write_all(&length.to_le_bytes())?;
    to.write_all(buffer)
}

/// Returns the error of the underlying writer if that caused the failure, else the encoding error.
fn encoding_failed(error: rmp_serde::encode::Error) -> io::Error {
    use rmp_serde::encode::Error;
    match error {
        Error::InvalidValueWrite(source) => source.into(),
        other => io::Error::other(other),
    }
}

/// Reads the output of [`encode_snapshot`] to its end. `known` is the highest level that the reader supports.
///
/// # Errors
/// When the data cannot be read, is corrupt, too short or too long, or has a higher level.
pub fn decode_snapshot(mut from: impl Read, known: Level) -> Result<State, CodecError> {
    decode_limited(&mut from, known, u64::MAX)
}

/// Reads a snapshot from an untrusted source. Data that unpacks to more than `max_size` bytes counts as
/// corrupt.
pub(crate) fn decode_limited(from: &mut dyn Read, known: Level, max_size: u64) -> Result<State, CodecError> {
    let mut level = [0];
    if from.read(&mut level).map_err(CodecError::Compression)? == 0 {
        return Err(CodecError::Empty);
    }
    let level = Level(level[0]);
    check_level(level, known)?;
    let stream = zstd::Decoder::new(from).map_err(CodecError::Compression)?;
    let mut stream = BufReader::with_capacity(READ_AHEAD, stream.take(max_size));
    let state = if level <= Level::FIRST { read_lists(&mut stream)? } else { read_items(&mut stream)? };
    // Read to the end, because the stream's checksum is there.
    if !stream.fill_buf().map_err(CodecError::Compression)?.is_empty() {
        return Err(CodecError::Compression(io::Error::other("the stream has more data than expected")));
    }
    Ok(state)
}

/// Reads the format of feature level 1 from memory. Decoding it from the stream would compile the decoder of
/// the whole model a second time.
fn read_lists(from: &mut impl Read) -> Result<State, CodecError> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).map_err(CodecError::Compression)?;
    rmp_serde::from_slice(&bytes).map_err(CodecError::Damaged)
}

fn read_items(from: &mut impl Read) -> Result<State, CodecError> {
    let mut buffer = Vec::new();
    let header: Header = read_item(from, &mut buffer)?;
    let mut state = State::default();
    for _ in 0..header.item_count {
        state.restore_item(read_item::<SnapshotItem>(from, &mut buffer)?);
    }
    Ok(state)
}

fn read_item<T: for<'de> Deserialize<'de>>(
    from: &mut impl Read,
    buffer: &mut Vec<u8>,
) -> Result<T, CodecError> {
    let mut length = [0; 4];
    from.read_exact(&mut length).map_err(CodecError::Compression)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_ITEM_SIZE {
        let message = format!("an item claims to have {length} bytes, which is too large");
        return Err(CodecError::Compression(io::Error::new(io::ErrorKind::InvalidData, message)));
    }
    buffer.clear();
    let read = from.take(length as u64).read_to_end(buffer).map_err(CodecError::Compression)?;
    if read < length {
        return Err(CodecError::Compression(io::ErrorKind::UnexpectedEof.into()));
    }
    rmp_serde::from_slice(buffer).map_err(CodecError::Damaged)
}
