//! Tests of backup files, which contain a header, the state of a cluster and a checksum.

use crate::encode;
use std::io::{Cursor, Write};
use wharf_codec::{
    backup::{Backup, BackupError, BackupWriter, Header, SecretsKey, read_checksum},
    decode_snapshot, encode_snapshot,
};
use wharf_model::{JoinRole, NodeDescription, ids::Timestamp, level::Level};
use wharf_replicated::{
    command::{Command, Envelope},
    state::State,
};

fn create_state() -> State {
    let mut state = State::default();
    let command = Command::RegisterNode { description: NodeDescription::default() };
    state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap();
    state
}

fn create_header() -> Header {
    Header { cluster: "c".to_owned(), index: 7, term: 3, nodes: 1, ..Header::default() }
}

fn create_backup() -> Vec<u8> {
    let mut writer = BackupWriter::start(Vec::new(), &create_header()).unwrap();
    encode_snapshot(&create_state(), &mut writer).unwrap();
    writer.finish().unwrap()
}

fn open(bytes: &[u8]) -> Result<Backup<Cursor<&[u8]>>, BackupError> {
    Backup::open(Cursor::new(bytes))
}

#[test]
fn a_written_backup_can_be_read() {
    let bytes = create_backup();
    let mut read = open(&bytes).unwrap();
    assert_eq!((&read.header, read.size), (&create_header(), bytes.len() as u64));
    assert_eq!(read.state().unwrap(), create_state());
    assert_eq!(read.vault, SecretsKey::default());
    // The header of a backup can contain the key that encrypts the secrets. `open` takes the key out of the
    // header.
    let header = Header { vault: SecretsKey(vec![7; 32]), ..create_header() };
    let mut writer = BackupWriter::start(Vec::new(), &header).unwrap();
    encode_snapshot(&create_state(), &mut writer).unwrap();
    let bytes = writer.finish().unwrap();
    let read = open(&bytes).unwrap();
    assert_eq!((read.vault.0.len(), &read.header), (32, &self::create_header()));
    assert_eq!(read_checksum(Cursor::new(&bytes)).unwrap(), read.checksum);
}

#[test]
fn truncated_and_extended_files_are_rejected() {
    let bytes = create_backup();
    assert!(matches!(open(&[]), Err(BackupError::NotABackup)));
    for length in 1..bytes.len() {
        assert!(open(&bytes[..length]).is_err(), "{length} of {}", bytes.len());
    }
    assert!(open(&[&bytes[..], b"x"].concat()).is_err());
    assert!(open(&[&bytes[..], &bytes[..]].concat()).is_err());
}

#[test]
fn every_flipped_bit_is_detected() {
    let bytes = create_backup();
    for bit in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(open(&changed).is_err(), "bit {bit}");
    }
}

#[test]
fn other_files_and_newer_formats_have_different_errors() {
    assert!(matches!(open(b"PK\x03\x04"), Err(BackupError::NotABackup)));
    assert!(matches!(open(&[0; 4096]), Err(BackupError::NotABackup)));
    let mut newer = create_backup();
    // The format version starts at byte 8, and the length of the header at byte 12.
    newer[8] = 9;
    assert!(matches!(open(&newer), Err(BackupError::Format(9))));
    let mut long_header = create_backup();
    long_header[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(matches!(open(&long_header), Err(BackupError::Incomplete)));
    let mut writer = BackupWriter::start(Vec::new(), &create_header()).unwrap();
    writer.write_all(b"\x01nonsense").unwrap();
    let without_state = writer.finish().unwrap();
    assert!(matches!(open(&without_state).unwrap().state(), Err(BackupError::State(_))));
}

/// The limit for the decompressed size is 64 MiB, or more if the compressed state is large.
#[test]
fn states_with_a_large_decompressed_size_are_rejected() {
    // From the second feature level on, the state has another format.
    for level in [Level::FIRST, Level::SECOND] {
        let mut state = State::default();
        let mut execute = |command| {
            state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap();
        };
        execute(Command::RaiseLevel { to: level });
        // Three secrets of 25 MiB are more than the limit.
        for role in [JoinRole::Agent, JoinRole::Controller, JoinRole::Registry] {
            execute(Command::RotateToken { role, secret: "x".repeat(25 << 20), expires: None });
        }
        let snapshot = encode(&state);
        assert!(decode_snapshot(&*snapshot, level).is_ok(), "a snapshot has no such limit");
        let mut writer = BackupWriter::start(Vec::new(), &create_header()).unwrap();
        writer.write_all(&snapshot).unwrap();
        let bytes = writer.finish().unwrap();
        assert!(matches!(open(&bytes).unwrap().state(), Err(BackupError::State(_))), "level {level}");
    }
}
