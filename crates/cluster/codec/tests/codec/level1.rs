//! Compatibility with feature level 1, the first version of the commands and stored data: its log and
//! snapshot can be read, and the current program writes the same bytes while a cluster has this level.
//!
//! An old program (commit 6e2e0c5) has written `fixtures/level1`; see the README there. These tests fail if a
//! new field of a command or of the state is written while it has its default value. Such a field may only be
//! used at a higher feature level (`wharf_model::level`).
//!
//! The second argument of `decode_command` and `decode_snapshot` is the highest level that the reader
//! supports.

mod log;

use crate::{decompress, encode};
use wharf_codec::{decode_command, decode_snapshot, encode_command};
use wharf_model::{
    ids::{ControllerId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::State,
};

const LOG: &str = include_str!("../fixtures/level1/log.txt");
const SNAPSHOT: &[u8] = include_bytes!("../fixtures/level1/snapshot");

fn read_fixture_entries() -> Vec<Vec<u8>> {
    let byte = |digits: &[u8]| u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap();
    LOG.lines().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

#[test]
fn log_entries_are_decoded_and_encoded_as_before() {
    let (entries, envelopes) = (read_fixture_entries(), log::entries());
    assert_eq!(entries.len(), envelopes.len());
    for (entry, envelope) in entries.iter().zip(envelopes) {
        assert_eq!(decode_command(entry, Level::FIRST).unwrap(), envelope);
        assert_eq!(encode_command(&envelope), *entry, "the encoding has changed: {:?}", envelope.command);
    }
}

#[test]
fn the_log_results_in_the_same_state() {
    let mut state = State::default();
    for entry in read_fixture_entries() {
        // The log also contains commands that are rejected.
        let _ = state.execute(&decode_command(&entry, Level::FIRST).unwrap());
    }
    assert_eq!(decode_snapshot(SNAPSHOT, Level::FIRST).unwrap(), state);
    // The bytes must be equal as well, because the previous version reads them.
    assert!(decompress(&encode(&state)) == decompress(SNAPSHOT), "the encoding of the state has changed");
    assert_eq!(state.level(), Level::FIRST);
    assert!(state.controllers().all(|controller| controller.votes));
}

#[test]
fn the_fixture_contains_all_commands_of_its_level() {
    let mut missing: Vec<&str> = COMMANDS.to_vec();
    for envelope in log::entries() {
        assert_eq!(envelope.command.level(), Level::FIRST);
        let debug = format!("{:?}", envelope.command);
        missing.retain(|name| !debug.starts_with(&format!("{name} ")));
    }
    assert_eq!(missing, [""; 0]);
}

/// Names of the commands of feature level 1.
const COMMANDS: [&str; 26] = [
    "InitCluster",
    "RotateToken",
    "AddController",
    "SetControllerAddress",
    "RemoveController",
    "ApplyStack",
    "RemoveStack",
    "RemoveService",
    "ScaleServices",
    "RestartService",
    "UndoRollout",
    "RegisterNode",
    "RemoveNode",
    "SetAvailability",
    "SetNodeLabels",
    "DescribeNode",
    "SetNodeStates",
    "ReportTasks",
    "CreateTasks",
    "PlaceTasks",
    "ExplainUnplaced",
    "SetDesired",
    "RemoveTasks",
    "OrphanTasks",
    "SetRollout",
    "ForgetService",
];

#[test]
fn a_state_of_level_1_can_be_raised_to_level_2() {
    let mut state = decode_snapshot(SNAPSHOT, Level::NEWEST).unwrap();
    let mut execute = |command| {
        let envelope = Envelope { at: Timestamp(1), request: None, command, audit: None };
        state.execute(&decode_command(&encode_command(&envelope), Level::NEWEST).unwrap()).0.unwrap();
    };
    execute(Command::RaiseLevel { to: Level::SECOND });
    execute(Command::SetControllerAddress {
        controller: ControllerId(2),
        name: "c2".to_owned(),
        address: "10.0.0.2:7400".to_owned(),
    });
    execute(Command::SetControllerVotes { controller: ControllerId(2), votes: false });
    let bytes = encode(&state);
    assert!(decode_snapshot(&*bytes, Level::FIRST).is_err());
    let decoded = decode_snapshot(&*bytes, Level::SECOND).unwrap();
    assert_eq!(decoded, state);
    assert_eq!(decoded.level(), Level::SECOND);
    assert!(!decoded.controller(ControllerId(2)).unwrap().votes);
}
