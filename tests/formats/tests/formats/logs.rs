//! Replays logs that the simulation of a released version has written. A controller of that version and one
//! of ours can apply the same log, so they must reach the same state, bit for bit.
//!
//! `fixtures/logs/README.md` describes the logs, and `tests/sim/src/recording.rs` their format.

use crate::fixtures::locate;
use std::{collections::BTreeSet, fs::File, io::Read};
use wharf_codec::{decode_command, decode_snapshot, encode_command, encode_snapshot};
use wharf_model::level::Level;
use wharf_replicated::state::State;

/// Number of characters that a failure shows before and after the first difference.
const EXCERPT: usize = 300;

enum Frame<'a> {
    State(&'a [u8]),
    Command { bytes: &'a [u8], is_accepted: bool },
    Hash(&'a [u8]),
}

fn split_frames(mut log: &[u8]) -> Vec<Frame<'_>> {
    let mut frames = Vec::new();
    while let Some((kind, rest)) = log.split_first() {
        let (length, rest) = rest.split_first_chunk().expect("a frame has a length");
        let bytes;
        (bytes, log) = rest.split_at(u32::from_le_bytes(*length) as usize);
        frames.push(match kind {
            b'S' => Frame::State(bytes),
            b'A' | b'R' => Frame::Command { bytes, is_accepted: *kind == b'A' },
            b'H' => Frame::Hash(bytes),
            _ => panic!("a frame has the unknown kind {kind}"),
        });
    }
    frames
}

fn encode_state(state: &State) -> Vec<u8> {
    let mut snapshot = Vec::new();
    encode_snapshot(state, &mut snapshot).expect("encode the state");
    [&snapshot[..1], &zstd::decode_all(&snapshot[1..]).expect("unpack the snapshot")].concat()
}

fn decode_state(bytes: &[u8]) -> Result<State, String> {
    let snapshot = [&bytes[..1], &zstd::encode_all(&bytes[1..], 1).expect("compress the state")].concat();
    decode_snapshot(&snapshot[..], Level::NEWEST).map_err(|error| format!("a state is unreadable: {error:?}"))
}

/// Shows the first difference of two encodings, in which the names of fields are text.
fn show_difference(stored: &[u8], present: &[u8]) -> String {
    let equal = stored.iter().zip(present).take_while(|(stored, present)| stored == present).count();
    let [stored, present] = [stored, present].map(|bytes| {
        let (before, after) = bytes.split_at(equal);
        let (before, after) = (&before[equal.saturating_sub(EXCERPT)..], &after[..after.len().min(EXCERPT)]);
        format!("{} >>> {}", before.escape_ascii(), after.escape_ascii())
    });
    format!("\n  stored:  {stored}\n  present: {present}")
}

/// Returns the name of the variant of `Command`, which is the first key after that of the field.
fn name_command(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let (_, rest) = text.split_once("command").unwrap_or_default();
    let rest = rest.trim_start_matches(|letter: char| !letter.is_ascii_uppercase());
    rest.chars().take_while(char::is_ascii_alphabetic).collect()
}

/// Returns the number of commands, or the first difference.
fn replay(log: &[u8]) -> Result<usize, String> {
    let frames = split_frames(log);
    let [Frame::State(start), steps @ .., Frame::State(end)] = &frames[..] else {
        panic!("a log begins and ends with a state");
    };
    let mut state = decode_state(start)?;
    let mut number = 0;
    // Commands since the last equal hash, and the first later place at which a hash differs.
    let mut suspects = Vec::new();
    let mut divergence = None;
    for step in steps {
        match *step {
            Frame::Command { bytes, is_accepted } => {
                number += 1;
                let place = || format!("command {number} ({})", name_command(bytes));
                let envelope = decode_command(bytes, Level::NEWEST)
                    .map_err(|error| format!("{} is unreadable: {error:?}", place()))?;
                let encoded = encode_command(&envelope);
                if encoded != bytes {
                    return Err(format!(
                        "{} has another encoding{}",
                        place(),
                        show_difference(bytes, &encoded)
                    ));
                }
                let (outcome, _) = state.execute(&envelope);
                if outcome.is_ok() != is_accepted && divergence.is_none() {
                    let former = if is_accepted { "accepted" } else { "rejected" };
                    return Err(format!("{} was {former}, and now gives {outcome:?}", place()));
                }
                suspects.push(bytes);
            }
            Frame::Hash(hash) => {
                if divergence.is_none() && !blake3::hash(&encode_state(&state)).as_bytes().starts_with(hash) {
                    let kinds = BTreeSet::from_iter(suspects.iter().map(|bytes| name_command(bytes)));
                    let first = number + 1 - suspects.len();
                    divergence =
                        Some(format!("the state differs after commands {first} to {number} {kinds:?}"));
                }
                suspects.clear();
            }
            Frame::State(_) => panic!("a log has only two states"),
        }
    }
    let present = encode_state(&state);
    let last =
        (present != *end).then(|| format!("the final state differs{}", show_difference(end, &present)));
    let differences = Vec::from_iter(divergence.into_iter().chain(last));
    if differences.is_empty() { Ok(number) } else { Err(differences.join("; ")) }
}

fn check_archive(name: &str) {
    let file = File::open(locate(&format!("logs/{name}.tar.zst"))).expect("open the archive");
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).expect("read the archive"));
    let mut replayed = 0;
    let mut failures = Vec::new();
    for entry in archive.entries().expect("read the archive") {
        let (mut entry, mut log) = (entry.expect("read the archive"), Vec::new());
        entry.read_to_end(&mut log).expect("read a log");
        match replay(&log) {
            Ok(count) => replayed += count,
            Err(difference) => {
                failures.push((log.len(), format!("{}: {difference}", entry.path_bytes().escape_ascii())));
            }
        }
    }
    failures.sort();
    let shortest = Vec::from_iter(failures.iter().take(3).map(|(_, failure)| failure.as_str())).join("\n\n");
    assert!(
        failures.is_empty(),
        "{} logs of {name} differ; a changed rule or a new field needs a new feature level. The shortest:\n\n{shortest}",
        failures.len()
    );
    assert!(replayed > 1_000, "{name} has only {replayed} commands");
}

#[test]
fn logs_of_levels_3_to_6_give_their_states() {
    for name in ["level3", "level4", "level5", "level6"] {
        check_archive(name);
    }
}

#[test]
fn logs_of_levels_7_and_8_give_their_states() {
    check_archive("level7");
    check_archive("level8");
}

#[test]
fn simulations_of_level_9_give_their_states() {
    check_archive("level9-simulations");
}

#[test]
fn short_logs_of_level_9_give_their_states() {
    check_archive("level9");
}

#[test]
fn logs_that_raise_their_level_give_their_states() {
    check_archive("raised");
}
