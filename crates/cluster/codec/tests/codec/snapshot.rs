//! Encoding of the complete state.

use crate::encode;
use std::io::{self, Write};
use wharf_codec::{CodecError, decode_snapshot, encode_snapshot};
use wharf_model::{
    DesiredState, JoinRole, NodeDescription, ServiceSpec, Slot, StackSpec,
    ids::{RequestId, ServiceId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope, NewTask},
    state::State,
};

fn create_state() -> State {
    let mut state = State::default();
    let mut request = 0;
    let mut run = |command| {
        request += 1;
        let envelope = Envelope { at: Timestamp(7), request: Some(RequestId(request)), command, audit: None };
        state.execute(&envelope).0.unwrap();
    };
    let tokens = [(JoinRole::Agent, "secret".to_owned())].into();
    run(Command::InitCluster { id: "c".into(), ca_cert: "a".into(), ca_key: "b".into(), tokens });
    let description = NodeDescription { hostname: "one".to_owned(), ..NodeDescription::default() };
    run(Command::RegisterNode { description });
    let services = [("web".to_owned(), ServiceSpec::default())].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    run(Command::ApplyStack { spec, expected_version: None });
    let service = ServiceId(1);
    let task = |number| NewTask {
        service,
        slot: Slot::Replica(number),
        template_version: 1,
        desired: DesiredState::Running,
        hold_until: None,
    };
    run(Command::CreateTasks { tasks: (1..5000).map(task).collect() });
    assert_eq!(state.task_count(), 4999);
    state
}

const LEVELS: [Level; 2] = [Level::FIRST, Level::SECOND];

/// Returns `state` after the cluster was raised to `level`.
fn raise_level(level: Level, mut state: State) -> State {
    let raise =
        Envelope { at: Timestamp(7), request: None, command: Command::RaiseLevel { to: level }, audit: None };
    state.execute(&raise).0.unwrap();
    state
}

#[test]
fn states_of_all_levels_can_be_encoded_and_decoded() {
    for level in LEVELS {
        for state in [raise_level(level, create_state()), raise_level(level, State::default())] {
            let bytes = encode(&state);
            assert_eq!(decode_snapshot(&*bytes, level).unwrap(), state);
            // A program that supports a higher level can read the state as well.
            assert_eq!(decode_snapshot(&*bytes, Level(99)).unwrap(), state);
        }
    }
    let raised = encode(&raise_level(Level::SECOND, State::default()));
    assert!(matches!(decode_snapshot(&*raised, Level::FIRST), Err(CodecError::TooNew { .. })));
}

#[test]
fn corrupt_data_is_rejected() {
    let decode = |bytes: &[u8]| decode_snapshot(bytes, Level::NEWEST);
    assert!(matches!(decode(&b""[..]), Err(CodecError::Empty)));
    // The first byte is the feature level.
    assert!(matches!(decode(&[99, 1][..]), Err(CodecError::TooNew { needed: Level(99), .. })));
    assert!(decode(&[1, 2, 3][..]).is_err());
    for level in LEVELS {
        let whole = encode(&raise_level(level, create_state()));
        for length in [1, 2, 50, whole.len() / 2, whole.len() - 1] {
            assert!(decode(&whole[..length]).is_err(), "level {level} cut to {length}");
        }
        for place in (1..whole.len()).step_by(whole.len() / 40) {
            let mut damaged = whole.clone();
            damaged[place] ^= 0x10;
            assert!(decode(&damaged).is_err(), "level {level} with another byte {place}");
        }
    }
}

#[test]
fn the_error_of_the_writer_is_returned() {
    struct Full;
    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    for level in LEVELS {
        let error = encode_snapshot(&raise_level(level, create_state()), Full).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
