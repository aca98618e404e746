//! Recovery with a single controller, after the loss of the others or from a backup.

use wharf_model::{
    NodeDescription,
    ids::{ControllerId, Timestamp},
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{RecoveryController, Reply, SnapshotItem, State},
};

/// A recovery skips at least this number of ids.
const ID_STEP: u64 = 1 << 32;
/// 2026-01-01T00:00:00Z in milliseconds since the Unix epoch. The later after this time a recovery happens,
/// the more ids it skips.
const ID_TIME_ORIGIN: u64 = 1_767_225_600_000;

const DAY: u64 = 24 * 3600 * 1000;

fn execute(state: &mut State, command: Command) -> Reply {
    state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0.unwrap()
}

fn create_cluster() -> State {
    let mut state = State::default();
    for id in 1..=3 {
        let controller = ControllerId(id);
        let name = format!("c{id}");
        let address = format!("c{id}:7400");
        execute(&mut state, Command::SetControllerAddress { controller, name, address });
    }
    state
}

fn next_id(state: &mut State) -> u64 {
    let register = Command::RegisterNode { description: NodeDescription::default() };
    match execute(state, register) {
        Reply::Node(id) => id.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_surviving_controller_keeps_its_id_and_others_are_removed() {
    let mut state = create_cluster();
    assert!(next_id(&mut state) < ID_STEP);
    let controller = RecoveryController::Survivor(ControllerId(2));
    assert_eq!(state.recover_with(&controller, Timestamp(5)), Some(ControllerId(2)));
    let names: Vec<&str> = state.controllers().map(|known| known.name.as_str()).collect();
    assert_eq!(names, ["c2"]);
    assert!(next_id(&mut state) >= ID_STEP);
    assert_eq!(state.now(), Timestamp(5));
    let actions: Vec<_> = state.history().iter().map(|record| record.action.to_string()).collect();
    assert_eq!(actions[actions.len() - 4..], ["removed", "removed", "recovered", "joined"]);
    let unknown = RecoveryController::Survivor(ControllerId(9));
    let untouched = state.clone();
    assert_eq!(state.recover_with(&unknown, Timestamp(6)), None);
    assert_eq!(state, untouched);
}

#[test]
fn restoring_a_backup_twice_does_not_reuse_ids() {
    let controller = RecoveryController::New { name: "n".to_owned(), address: "n:7400".to_owned() };
    let restore = |at| {
        let mut state = create_cluster();
        state.recover_with(&controller, Timestamp(ID_TIME_ORIGIN + at)).unwrap();
        state
    };
    let mut first = restore(100 * DAY);
    let used: Vec<u64> = (0..40).map(|_| next_id(&mut first)).collect();
    let mut second = restore(100 * DAY + 1);
    assert!(next_id(&mut second) > used[39]);
    // Ids are also skipped if the clock is wrong.
    let mut early = create_cluster();
    early.recover_with(&controller, Timestamp(0)).unwrap();
    assert!(next_id(&mut early) >= ID_STEP);
    // A recovery does not overflow if almost all ids are used.
    let mut full = State::default();
    for item in create_cluster().snapshot_items() {
        full.restore_item(match item {
            SnapshotItem::Counters { next_id: _, now, level, last_volume_id } => {
                SnapshotItem::Counters { next_id: u64::MAX - 1, now, level, last_volume_id }
            }
            other => other,
        });
    }
    full.recover_with(&controller, Timestamp(u64::MAX)).unwrap();
}

#[test]
fn a_restore_soon_after_two_recoveries_does_not_reuse_their_ids() {
    let after = |seconds: u64| Timestamp(ID_TIME_ORIGIN + 100 * DAY + seconds * 1000);
    let mut recovered = create_cluster();
    for seconds in [0, 5] {
        recovered.recover_with(&RecoveryController::Survivor(ControllerId(1)), after(seconds)).unwrap();
    }
    let mut restored = create_cluster();
    let controller = RecoveryController::New { name: "n".to_owned(), address: "n:7400".to_owned() };
    restored.recover_with(&controller, after(10)).unwrap();
    assert!(next_id(&mut restored) > next_id(&mut recovered));
}
