//! Compresses layers with gzip, on several cores.
//!
//! The data is cut into blocks, which are compressed independently and joined to one gzip stream. A block
//! whose samples do not shrink, such as a part of a video or of a JAR file, is stored as it is. The result
//! depends only on the data, so the same files give the same digest on each machine.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::mem;
use std::num::NonZero;
use std::thread::{self, JoinHandle};

use flate2::{Compress, Compression, Crc, FlushCompress};

/// Header of a gzip stream without a name or a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const LEVEL: u32 = 6;
/// Size of a block in bytes. A block cannot refer to the previous one, so smaller ones compress worse.
const BLOCK_SIZE: usize = 512 << 10;
/// Distance between the starts of two samples of a block, in bytes.
const SAMPLE_DISTANCE: usize = 64 << 10;
/// Size of a sample in bytes.
const SAMPLE_SIZE: usize = 2 << 10;
/// A block is compressed if its samples shrink by at least this percentage.
const MIN_SAVING_PERCENT: usize = 2;
/// Largest number of blocks that are compressed at the same time.
const MAX_THREADS: usize = 8;

/// Writer that compresses its data. The stream is incomplete until [`GzipWriter::finish`].
pub(crate) struct GzipWriter<W> {
    out: W,
    /// Data that does not fill a block yet.
    block: Vec<u8>,
    /// Threads that compress blocks, in the order of the blocks.
    running: VecDeque<JoinHandle<io::Result<Vec<u8>>>>,
    max_threads: usize,
    crc: Crc,
}

impl<W: Write> GzipWriter<W> {
    /// Begins a gzip stream in `out`.
    pub(crate) fn start(mut out: W) -> io::Result<Self> {
        out.write_all(&HEADER)?;
        let max_threads = thread::available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
        Ok(GzipWriter { out, block: Vec::new(), running: VecDeque::new(), max_threads, crc: Crc::new() })
    }

    /// Writes the rest of the stream, and returns its writer.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        let last = encode_block(&self.block, FlushCompress::Finish)?;
        self.write_blocks(/* left_running */ 0)?;
        self.out.write_all(&last)?;
        self.out.write_all(&self.crc.sum().to_le_bytes())?;
        self.out.write_all(&self.crc.amount().to_le_bytes())?;
        Ok(self.out)
    }

    /// Waits for the oldest blocks and writes them.
    fn write_blocks(&mut self, left_running: usize) -> io::Result<()> {
        while self.running.len() > left_running
            && let Some(oldest) = self.running.pop_front()
        {
            let compressed = oldest.join().map_err(|_| io::Error::other("the compression has crashed"))??;
            self.out.write_all(&compressed)?;
        }
        Ok(())
    }
}

impl<W: Write> Write for GzipWriter<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_SIZE {
            self.write_blocks(self.max_threads - 1)?;
            let block = mem::replace(&mut self.block, Vec::with_capacity(BLOCK_SIZE));
            // `Sync` ends the block at a whole byte without ending the stream, so the next one can follow.
            let encode = move || encode_block(&block, FlushCompress::Sync);
            self.running.push_back(thread::Builder::new().spawn(encode)?);
        }
        let accepted = &data[..data.len().min(BLOCK_SIZE - self.block.len())];
        self.block.extend_from_slice(accepted);
        self.crc.update(accepted);
        Ok(accepted.len())
    }

    /// Leaves the current block open, because the result must not depend on the calls of the writer.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn encode_block(block: &[u8], end: FlushCompress) -> io::Result<Vec<u8>> {
    let level = if is_worth_compressing(block)? { Compression::new(LEVEL) } else { Compression::none() };
    deflate(block, level, end)
}

fn deflate(data: &[u8], level: Compression, end: FlushCompress) -> io::Result<Vec<u8>> {
    // Deflate never grows data by this much, so one call completes the output.
    let mut output = Vec::with_capacity(data.len() + data.len() / 4 + 1024);
    let mut compress = Compress::new(level, /* zlib_header */ false);
    compress.compress_vec(data, &mut output, end).map_err(io::Error::other)?;
    if compress.total_in() != data.len() as u64 || output.len() == output.capacity() {
        return Err(io::Error::other("the compression of a block is incomplete"));
    }
    Ok(output)
}

/// Compresses samples of a block, and returns whether they have shrunk.
fn is_worth_compressing(block: &[u8]) -> io::Result<bool> {
    // The last block has too few samples, and costs little.
    if block.len() < BLOCK_SIZE {
        return Ok(true);
    }
    let samples: Vec<&[u8]> =
        block.chunks(SAMPLE_DISTANCE).filter_map(|part| part.get(..SAMPLE_SIZE)).collect();
    let samples = samples.concat();
    let compressed = deflate(&samples, Compression::new(LEVEL), FlushCompress::Finish)?;
    Ok(compressed.len() * 100 <= samples.len() * (100 - MIN_SAVING_PERCENT))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn compress(data: &[u8], write_size: usize, max_threads: usize) -> Vec<u8> {
        let mut writer = GzipWriter { max_threads, ..GzipWriter::start(Vec::new()).unwrap() };
        for part in data.chunks(write_size) {
            writer.write_all(part).unwrap();
            writer.flush().unwrap();
        }
        writer.finish().unwrap()
    }

    #[test]
    fn blocks_form_one_stream_that_depends_only_on_the_data() {
        let mut noise = vec![0; 2 * BLOCK_SIZE];
        fastrand::Rng::with_seed(1).fill(&mut noise);
        let text = b"some words ".repeat(BLOCK_SIZE / 4);
        assert!(!is_worth_compressing(&noise[..BLOCK_SIZE]).unwrap());
        let mixed = [&noise[..], &text[..], &noise[..]].concat();
        let cases: [&[u8]; 4] = [&[], b"a", &text[..BLOCK_SIZE], &mixed];
        for data in cases {
            let compressed = compress(data, 1000, 1);
            assert!(compressed == compress(data, 3 * BLOCK_SIZE, 4));
            // This decoder reads only the first stream, and checks its sum and length.
            let mut read = Vec::new();
            flate2::read::GzDecoder::new(compressed.as_slice()).read_to_end(&mut read).unwrap();
            assert!(read == data);
        }
        assert!(compress(&mixed, 1000, 2).len() < 2 * noise.len() + text.len() / 20);
    }
}
