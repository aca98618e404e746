//! Controllers, their votes, and the feature level of the cluster.

use wharf_model::{
    ids::{ControllerId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{Rejection, State},
};

/// Executes a command and returns the number of its events; 0 means that nothing has changed.
fn execute(state: &mut State, command: Command) -> Result<usize, Rejection> {
    let (outcome, events) =
        state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None });
    outcome.map(|_| events.len())
}

/// Creates a state at feature level 1, where `SetControllerAddress` adds every missing controller. From level
/// 4 on, it adds only the first one of a cluster.
fn create_two_controllers() -> State {
    let mut state = State::default();
    for id in [1, 2] {
        let name = format!("c{id}");
        let address = format!("c{id}:7400");
        let command = Command::SetControllerAddress { controller: ControllerId(id), name, address };
        execute(&mut state, command).unwrap();
    }
    state
}

fn create_votes_command(controller: u64, votes: bool) -> Command {
    Command::SetControllerVotes { controller: ControllerId(controller), votes }
}

#[test]
fn the_last_voter_cannot_be_demoted_or_removed() {
    let mut state = create_two_controllers();
    // Below this level, the last voter can be removed.
    execute(&mut state, Command::RaiseLevel { to: Level::SECOND }).unwrap();
    assert_eq!(execute(&mut state, create_votes_command(1, false)), Ok(1));
    assert_eq!(execute(&mut state, create_votes_command(1, false)), Ok(0));
    let rejection = execute(&mut state, create_votes_command(2, false)).unwrap_err();
    assert!(matches!(&rejection, Rejection::Precondition(message) if message.contains("c2")), "{rejection}");
    let remove = |id| Command::RemoveController { controller: ControllerId(id) };
    assert!(matches!(execute(&mut state, remove(2)), Err(Rejection::Precondition(_))));
    assert_eq!(execute(&mut state, remove(1)), Ok(1));
    assert!(matches!(execute(&mut state, create_votes_command(1, true)), Err(Rejection::NotFound(_))));
}

#[test]
fn a_new_address_keeps_the_vote() {
    let mut state = create_two_controllers();
    execute(&mut state, create_votes_command(1, false)).unwrap();
    let name = "c1".to_owned();
    let address = "elsewhere:7400".to_owned();
    let changed = Command::SetControllerAddress { controller: ControllerId(1), name, address };
    assert_eq!(execute(&mut state, changed), Ok(1));
    assert!(!state.controller(ControllerId(1)).unwrap().votes);
}

#[test]
fn a_removed_controller_does_not_return_with_its_address() {
    let mut state = create_two_controllers();
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    // The leader reads an address, and proposes it after another command has removed the controller.
    execute(&mut state, Command::RemoveController { controller: ControllerId(2) }).unwrap();
    let name = "c2".to_owned();
    let address = "elsewhere:7400".to_owned();
    let changed = Command::SetControllerAddress { controller: ControllerId(2), name, address };
    assert_eq!(execute(&mut state, changed), Ok(0));
    assert!(state.controller(ControllerId(2)).is_none());
}

#[test]
fn the_level_only_rises_and_older_controllers_cannot_join() {
    let mut state = create_two_controllers();
    let join = |level| Command::AddController {
        name: format!("of level {level}"),
        address: format!("level{level}:7400"),
        level,
    };
    assert_eq!(execute(&mut state, join(Level::FIRST)), Ok(1));
    assert_eq!(execute(&mut state, Command::RaiseLevel { to: Level(3) }), Ok(1));
    assert_eq!(execute(&mut state, Command::RaiseLevel { to: Level(2) }), Ok(0));
    assert_eq!(state.level(), Level(3));
    let rejection = execute(&mut state, join(Level(2))).unwrap_err();
    assert!(rejection.to_string().contains("upgrade it"), "{rejection}");
    assert_eq!(execute(&mut state, join(Level(3))), Ok(1));
}

#[test]
fn a_missing_object_is_stored_only_as_its_message() {
    let mut state = create_two_controllers();
    execute(&mut state, Command::RaiseLevel { to: Level::SECOND }).unwrap();
    let rejection = execute(&mut state, create_votes_command(7, true)).unwrap_err();
    assert!(matches!(&rejection, Rejection::NotFound(absence) if absence.object.is_some()));
    let stored = serde_json::to_string(&rejection).unwrap();
    assert_eq!(stored, r#"{"NotFound":"there is no controller 7"}"#);
    assert_eq!(serde_json::from_str::<Rejection>(&stored).unwrap(), rejection);
}
