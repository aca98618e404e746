//! Tests of the encodings and the backup file, and of compatibility with data of earlier versions.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backup;
mod commands;
mod level1;
mod snapshot;
mod stored_levels;

use std::io::Read;
use wharf_codec::encode_snapshot;
use wharf_replicated::state::State;

fn encode(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_snapshot(state, &mut bytes).unwrap();
    bytes
}

/// Returns the feature level of a snapshot and its decompressed content.
fn decompress(snapshot: &[u8]) -> (u8, Vec<u8>) {
    let mut content = Vec::new();
    zstd::Decoder::new(&snapshot[1..]).unwrap().read_to_end(&mut content).unwrap();
    (snapshot[0], content)
}
