//! Compressed files of the log driver `local`. The blocks of a file are compressed separately. An index
//! contains the time and the number of lines of each block, so that readers decompress only the blocks that
//! they need. A block consists of chunks, which the module `frame` describes.
//!
//! The file ends with the index: for each block `first time (8 bytes), lines (4), compressed length (4),
//! length (4)`, then `number of blocks (4), "WLA1"`. All numbers are little-endian.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::frame::{self, CHUNK_SIZE};

/// Number of chunks in a block, which then has 256 KiB.
const CHUNKS_PER_BLOCK: usize = 4;
const MAGIC: &[u8; 4] = b"WLA1";
/// Length of a block's entry in the index, in bytes.
const INDEX_ENTRY_SIZE: usize = 20;
/// Length of the number of blocks and of `MAGIC` at the end of the file, in bytes.
const FOOTER_SIZE: usize = 8;
/// Compression level of zstd that uses little CPU time.
const COMPRESSION_LEVEL: i32 = 3;

/// Block of a compressed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    /// Time of the first entry, in nanoseconds since 1970.
    pub first_time: u64,
    /// Number of lines that begin in the block.
    pub lines: u64,
    /// Position of the block in the file.
    offset: u64,
    /// Length in the file in bytes.
    compressed_length: usize,
    /// Length after decompression in bytes.
    length: usize,
}

/// Compresses a log file. The target is written under a temporary name, so it appears only when it is
/// complete.
///
/// # Errors
/// If the source cannot be read or the target cannot be written.
pub fn compress(from: &Path, to: &Path) -> io::Result<()> {
    let temporary = to.with_extension("new");
    let mut source = File::open(from)?;
    let target = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    let mut target = BufWriter::new(target);
    let mut content = Vec::with_capacity(CHUNK_SIZE * CHUNKS_PER_BLOCK);
    let mut index = Vec::new();
    let mut blocks = 0u32;
    loop {
        content.clear();
        let length = (&mut source).take((CHUNK_SIZE * CHUNKS_PER_BLOCK) as u64).read_to_end(&mut content)?;
        if length == 0 {
            break;
        }
        let summaries: Vec<_> = content.chunks(CHUNK_SIZE).map(frame::summarize).collect();
        let lines: u64 = summaries.iter().map(|summary| summary.lines).sum();
        let first_time = summaries.iter().find_map(|summary| summary.first_time).unwrap_or(0);
        let compressed = zstd::bulk::compress(&content, COMPRESSION_LEVEL)?;
        target.write_all(&compressed)?;
        index.extend_from_slice(&first_time.to_le_bytes());
        for number in [usize::try_from(lines).unwrap_or(0), compressed.len(), length] {
            index.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
        }
        blocks += 1;
    }
    target.write_all(&index)?;
    target.write_all(&blocks.to_le_bytes())?;
    target.write_all(MAGIC)?;
    let target = target.into_inner().map_err(io::IntoInnerError::into_error)?;
    // The caller deletes the uncompressed file next, so this copy must be on the disk to survive a power
    // failure.
    target.sync_data()?;
    fs::rename(temporary, to)
}

/// Reads the index of a compressed file.
///
/// # Errors
/// If the file cannot be read or has another format.
pub fn read_index(file: &File) -> io::Result<Vec<Block>> {
    let file_length = file.metadata()?.len();
    let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "a compressed log file is corrupt");
    let mut footer = [0; FOOTER_SIZE];
    let index_end = file_length.checked_sub(FOOTER_SIZE as u64).ok_or_else(corrupt)?;
    file.read_exact_at(&mut footer, index_end)?;
    let count = decode_number(&footer[..4]);
    if &footer[4..] != MAGIC {
        return Err(corrupt());
    }
    // The file must be long enough for the index, so a wrong number of blocks cannot fill the memory.
    let index_size = count.saturating_mul(INDEX_ENTRY_SIZE);
    let index_start = index_end.checked_sub(index_size as u64).ok_or_else(corrupt)?;
    let mut index = vec![0; index_size];
    file.read_exact_at(&mut index, index_start)?;
    let mut blocks = Vec::with_capacity(count);
    // The blocks follow each other from the start of the file, so the index does not store their offsets.
    let mut offset = 0;
    for entry in index.chunks_exact(INDEX_ENTRY_SIZE) {
        let first_time = entry[..8].try_into().map(u64::from_le_bytes).unwrap_or(0);
        let lines = decode_number(&entry[8..12]);
        let compressed_length = decode_number(&entry[12..16]);
        let length = decode_number(&entry[16..]);
        let end = offset + compressed_length as u64;
        if end > index_start || length > CHUNK_SIZE * CHUNKS_PER_BLOCK {
            return Err(corrupt());
        }
        blocks.push(Block { first_time, lines: lines as u64, offset, compressed_length, length });
        offset = end;
    }
    Ok(blocks)
}

/// Decodes a little-endian number of four bytes.
fn decode_number(bytes: &[u8]) -> usize {
    bytes.try_into().map(u32::from_le_bytes).ok().and_then(|n| usize::try_from(n).ok()).unwrap_or(0)
}

/// Reads and decompresses the chunks of a block.
///
/// # Errors
/// If the block cannot be read or is corrupt.
pub fn read_block(file: &File, block: &Block) -> io::Result<Vec<u8>> {
    let mut compressed = vec![0; block.compressed_length];
    file.read_exact_at(&mut compressed, block.offset)?;
    zstd::bulk::decompress(&compressed, block.length)
}

#[cfg(test)]
mod tests {
    use super::super::Stream;
    use super::*;

    #[test]
    fn a_compressed_file_is_smaller_and_has_the_same_content() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("local.1.log");
        let compressed = dir.path().join("local.1.zst");
        let mut bytes = Vec::new();
        for n in 0..30_000u64 {
            let at = bytes.len() as u64;
            frame::encode(
                &mut bytes,
                at,
                Stream::Stdout,
                format!("request {n} took {} ms\n", n % 7).as_bytes(),
                n,
            );
        }
        fs::write(&plain, &bytes).unwrap();
        compress(&plain, &compressed).unwrap();
        let file = File::open(&compressed).unwrap();
        let blocks = read_index(&file).unwrap();
        assert!(blocks.len() > 2 && file.metadata().unwrap().len() < bytes.len() as u64 / 3);
        assert_eq!(blocks.iter().map(|block| block.lines).sum::<u64>(), 30_000);
        // Line n has the time n, so the second block starts at the number of lines in the first one.
        assert_eq!(blocks[1].first_time, blocks[0].lines);
        let back: Vec<u8> = blocks.iter().flat_map(|block| read_block(&file, block).unwrap()).collect();
        assert_eq!(back, bytes);
    }

    #[test]
    fn the_size_of_a_file_is_not_limited() {
        // More than 16 GiB, if the blocks were full.
        let count = 70_000u32;
        let block = zstd::bulk::compress(b"x", COMPRESSION_LEVEL).unwrap();
        let mut entry = [0u8; INDEX_ENTRY_SIZE];
        entry[12] = u8::try_from(block.len()).unwrap();
        entry[16] = 1;
        let blocks = block.repeat(count as usize);
        let index = entry.repeat(count as usize);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[&blocks[..], &index, &count.to_le_bytes(), MAGIC].concat()).unwrap();
        let blocks = read_index(&file).unwrap();
        assert_eq!(blocks.len(), 70_000);
        assert_eq!(read_block(&file, &blocks[69_999]).unwrap(), b"x");
    }

    #[test]
    fn other_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        // Two files without a whole footer, too many blocks, a missing index, and another format.
        for bytes in [&b""[..], b"WLA1", b"\xff\xff\xff\xffWLA1", b"\x01\0\0\0WLA1", &[0xff; 64]] {
            fs::write(&path, bytes).unwrap();
            assert!(read_index(&File::open(&path).unwrap()).is_err(), "{bytes:?}");
        }
    }
}
