//! Fuzz target for archives of image layers and of copied files. Unpacking an archive must never change a
//! file outside the target directory.

use crate::{entries, sandbox};

/// Size of a tar header in bytes.
const BLOCK_SIZE: usize = 512;

/// Unpacks the bytes, and panics if a file outside the target directory has changed. The checksums of headers
/// are corrected first, because otherwise every change to a header would be rejected early.
pub fn check(data: &[u8]) {
    let mut tar = data.to_vec();
    // A header has the text "ustar" at offset 257.
    for block in tar.chunks_exact_mut(BLOCK_SIZE).filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    sandbox::unpack(&tar);
}

/// Returns small archives with every kind of entry, and a compressed one.
#[allow(clippy::expect_used, reason = "writing to memory cannot fail")]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds: Vec<Vec<u8>> = entries::seeds().iter().map(|seed| entries::build_archive(seed)).collect();
    seeds.push(zstd::encode_all(&*seeds[0], 1).expect("compress"));
    seeds
}
