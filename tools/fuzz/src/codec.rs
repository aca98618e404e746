//! Fuzz target for log entries, snapshots and backups, which controllers store and send to each other. The
//! first byte selects the format of the remaining bytes.

use std::io::{Cursor, Read};

use wharf_codec::backup::Backup;
use wharf_codec::{decode_command, decode_snapshot, encode_command, encode_snapshot};
use wharf_model::{ids::Timestamp, level::Level};
use wharf_replicated::{
    command::{Command, Envelope},
    state::State,
};

/// Log entries that an older version encoded, one per line in hexadecimal.
const LOG: &str = include_str!("../../../crates/cluster/codec/tests/fixtures/level1/log.txt");

/// Decodes the bytes. Decoded commands and snapshots must stay the same when they are encoded and decoded
/// again. `Level::NEWEST` means that the decoder accepts all feature levels.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
pub fn check(data: &[u8]) {
    match data {
        [0, entry @ ..] => {
            if let Ok(envelope) = decode_command(entry, Level::NEWEST) {
                let decoded = decode_command(&encode_command(&envelope), Level::NEWEST);
                assert_eq!(decoded.expect("an encoded command can be decoded"), envelope);
            }
        }
        // A snapshot is a byte with its feature level, followed by a zstd stream. The fuzzer changes the
        // uncompressed data, because the checksum of a compressed stream would reject every change.
        [1, level, plain @ ..] => {
            const FASTEST_COMPRESSION: i32 = 1;
            let snapshot =
                [vec![*level], zstd::encode_all(plain, FASTEST_COMPRESSION).expect("compress")].concat();
            if let Ok(state) = decode_snapshot(&*snapshot, Level::NEWEST) {
                let decoded = decode_snapshot(&*encode(&state), Level::NEWEST);
                assert_eq!(decoded.expect("an encoded snapshot can be decoded"), state);
            }
        }
        [_, backup @ ..] => drop(Backup::open(Cursor::new(backup)).map(|mut backup| backup.state())),
        [] => {}
    }
}

#[allow(clippy::expect_used, reason = "writing to memory cannot fail")]
fn encode(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_snapshot(state, &mut bytes).expect("a state can be encoded");
    bytes
}

/// Returns the entries of a log that an older version wrote.
#[allow(clippy::expect_used, reason = "the log is part of the repository and valid")]
pub(crate) fn log_entries() -> Vec<Vec<u8>> {
    let byte =
        |index: usize, line: &str| u8::from_str_radix(&line[index..index + 2], 16).expect("two digits");
    LOG.lines().map(|line| (0..line.len()).step_by(2).map(|index| byte(index, line)).collect()).collect()
}

/// Returns the entries of an older version's log, and snapshots of the resulting state at the first and the
/// newest feature level.
#[allow(clippy::expect_used, reason = "the log is part of the repository and valid")]
pub fn seeds() -> Vec<Vec<u8>> {
    let mut state = State::default();
    let mut seeds = Vec::new();
    for entry in log_entries() {
        // The result does not matter: a log also contains commands that the state rejects.
        let _ = state.execute(&decode_command(&entry, Level::NEWEST).expect("the entry is valid"));
        seeds.push([vec![0], entry].concat());
    }
    for to in [Level::FIRST, Level::NEWEST] {
        let _ = state.execute(&Envelope {
            at: Timestamp(1),
            request: None,
            command: Command::RaiseLevel { to },
            audit: None,
        });
        let snapshot = encode(&state);
        // The seed contains the format, the feature level and the uncompressed data: see `check`.
        let mut seed = vec![1, snapshot[0]];
        let mut plain = zstd::Decoder::new(&snapshot[1..]).expect("the stream is valid");
        plain.read_to_end(&mut seed).expect("the stream is valid");
        seeds.push(seed);
    }
    seeds
}
