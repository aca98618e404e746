//! Encoding of commands in the log.

use wharf_codec::{CodecError, decode_command, encode_command};
use wharf_model::{
    NodeDescription, ServiceSpec, StackSpec,
    ids::{RequestId, Timestamp},
    level::Level,
};
use wharf_replicated::command::{Command, Envelope};

fn create_envelope(request: u128, command: Command) -> Envelope {
    Envelope { at: Timestamp(7), request: Some(RequestId(request)), command, audit: None }
}

#[test]
fn commands_can_be_encoded_and_decoded() {
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), ServiceSpec::default())].into(),
        ..StackSpec::default()
    };
    for command in [
        Command::ApplyStack { spec, expected_version: Some(3) },
        Command::RegisterNode { description: NodeDescription::default() },
        Command::RemoveTasks { tasks: vec![] },
    ] {
        let envelope = create_envelope(u128::MAX - 5, command);
        assert_eq!(decode_command(&encode_command(&envelope), Level::FIRST).unwrap(), envelope);
    }
}

#[test]
fn a_command_needs_a_reader_that_supports_its_level() {
    let bytes = encode_command(&create_envelope(1, Command::RaiseLevel { to: Level(2) }));
    assert!(decode_command(&bytes, Level(2)).is_ok());
    assert!(decode_command(&bytes, Level(3)).is_ok());
    let error = decode_command(&bytes, Level(1)).unwrap_err();
    assert!(matches!(error, CodecError::TooNew { needed: Level(2), known: Level(1) }), "{error}");
}

#[test]
fn corrupt_data_is_rejected() {
    let decode = |bytes| decode_command(bytes, Level::NEWEST);
    assert!(matches!(decode(&[]), Err(CodecError::Empty)));
    // The first byte is the feature level that a reader must support.
    assert!(matches!(decode(&[99, 1]), Err(CodecError::TooNew { needed: Level(99), .. })));
    // `MessagePack` never uses the byte 0xc1.
    assert!(matches!(decode(&[1, 0xc1]), Err(CodecError::Damaged(_))));
}
