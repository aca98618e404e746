//! Compression of image layers. The format is detected from the first bytes, because media types are not
//! always correct.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// Bytes 2 to 4 of a skippable frame, with which zstd data can begin. The first byte is from 0x50 to 0x5f.
const ZSTD_SKIPPABLE_MAGIC: [u8; 3] = [0x2a, 0x4d, 0x18];
const XZ_MAGIC: [u8; 6] = [0xfd, b'7', b'z', b'X', b'Z', 0];
const BZIP2_MAGIC: [u8; 3] = *b"BZh";
/// Bytes 5 to 10 of bzip2 data: the start of a block, or the end of empty data. The name of a file in an
/// uncompressed archive could begin with `BZh`, too.
const BZIP2_BLOCKS: [[u8; 6]; 2] =
    [[0x31, 0x41, 0x59, 0x26, 0x53, 0x59], [0x17, 0x72, 0x45, 0x38, 0x50, 0x90]];
/// Number of bytes from which a format is detected.
const START_LENGTH: usize = 10;
/// Maximum memory for decompressing xz, in KiB. The highest level of `xz` needs 65 MiB.
const MAX_XZ_MEMORY: u32 = 256 << 10;
const BUFFER_SIZE: usize = 128 * 1024;

/// Compression format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Uncompressed,
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

impl Format {
    /// Detects the format of the data at the start of `source`. Also returns the bytes that were read for
    /// this.
    fn detect(source: impl Read) -> io::Result<(Self, Vec<u8>)> {
        let mut start = Vec::with_capacity(START_LENGTH);
        source.take(START_LENGTH as u64).read_to_end(&mut start)?;
        let format = match start.as_slice() {
            bytes if bytes.starts_with(&GZIP_MAGIC) => Format::Gzip,
            bytes if bytes.starts_with(&ZSTD_MAGIC) => Format::Zstd,
            [0x50..=0x5f, rest @ ..] if rest.starts_with(&ZSTD_SKIPPABLE_MAGIC) => Format::Zstd,
            bytes if bytes.starts_with(&XZ_MAGIC) => Format::Xz,
            // `BZh`, a digit for the block size, and then one of `BZIP2_BLOCKS`.
            [magic @ .., b'1'..=b'9', _, _, _, _, _, _]
                if *magic == BZIP2_MAGIC && BZIP2_BLOCKS.iter().any(|block| start.ends_with(block)) =>
            {
                Format::Bzip2
            }
            _ => Format::Uncompressed,
        };
        Ok((format, start))
    }

    /// Detects a file's format and rewinds the file.
    pub(crate) fn detect_file(file: &mut File) -> io::Result<Self> {
        file.rewind()?;
        let (format, _) = Format::detect(&mut *file)?;
        file.rewind()?;
        Ok(format)
    }
}

/// Returns a reader of the decompressed bytes of `source`, which may be gzip, zstd, xz, bzip2 or
/// uncompressed.
pub(crate) fn decompress<'a, R: Read + Send + 'a>(mut source: R) -> io::Result<Box<dyn Read + Send + 'a>> {
    let (format, start) = Format::detect(&mut source)?;
    // The bytes that the detection has consumed are put back in front.
    let source = BufReader::with_capacity(BUFFER_SIZE, Cursor::new(start).chain(source));
    Ok(match format {
        // Some tools write a layer as several gzip streams.
        Format::Gzip => Box::new(MultiGzDecoder::new(source)),
        Format::Zstd => Box::new(zstd::stream::read::Decoder::with_buffer(source)?),
        // Parallel tools write several streams in these formats, too. `true` accepts them.
        Format::Xz => Box::new(XzReader::new_mem_limit(source, true, MAX_XZ_MEMORY)),
        Format::Bzip2 => Box::new(MultiBzDecoder::new(source)),
        Format::Uncompressed => Box::new(source),
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::formats::gzip::GzipWriter;

    /// Reader that returns one byte at a time, as a slow connection may do.
    struct SingleBytes<'a>(&'a [u8]);

    impl Read for SingleBytes<'_> {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            let length = buf.len().min(1);
            self.0.read(&mut buf[..length])
        }
    }

    fn read_decompressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        decompress(SingleBytes(bytes))?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn detects_formats() {
        let text = b"hello hello hello".repeat(100);
        let mut gzip = GzipWriter::start(Vec::new()).unwrap();
        gzip.write_all(&text).unwrap();
        let gzip = gzip.finish().unwrap();
        let zstd = zstd::encode_all(&text[..], 1).unwrap();
        assert_eq!(read_decompressed(&text).unwrap(), text);
        // Output of `xz` and `bzip2` for the same text.
        let xz = hex::decode(
            "fd377a585a000004e6d6b4460200210116000000742fe5a3e006a300185d00341949ee8de94f7fb8e9f25bd702cf20c5f1\
             52a137741a000033b0d0a3809ef69a000134a40d000000ed70732bb1c467fb020000000004595a",
        );
        let bzip2 = hex::decode(
            "425a68393141592653590704871d000112910040000244a00050668029518d116148f117c458523452385dc914e142401c12\
             1c74",
        );
        for compressed in [&gzip, &zstd, &xz.unwrap(), &bzip2.unwrap()] {
            assert_eq!(read_decompressed(compressed).unwrap(), text);
            let twice = [compressed.clone(), compressed.clone()].concat();
            assert_eq!(read_decompressed(&twice).unwrap(), [text.clone(), text.clone()].concat());
            assert!(read_decompressed(&compressed[..compressed.len() / 2]).is_err());
        }
        // Parallel compressors and lazy pulls use skippable frames for their metadata.
        let frame = [&[0x53, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"abc"].concat();
        assert_eq!(read_decompressed(&[&frame[..], &frame, &zstd, &frame].concat()).unwrap(), text);
        for plain in [&b""[..], b"BZh9", b"BZh9-notes/readme", b"\x50*M"] {
            assert_eq!(read_decompressed(plain).unwrap(), plain);
        }
    }
}
