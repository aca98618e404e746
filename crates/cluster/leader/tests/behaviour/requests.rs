//! Responses to clients' requests are stored, so that a request that is sent twice is executed once.

use wharf_model::{
    ids::{RequestId, Timestamp},
    level::Level,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{SnapshotItem, State},
};

/// Largest number of stored responses.
const MAX_RESPONSES: usize = 16_384;
/// Number of latest responses that are stored regardless of their age.
const ALWAYS_KEPT_RESPONSES: usize = 4_096;
/// Time of the first requests.
const START: Timestamp = Timestamp(1);
/// Time at which responses from [`START`] are older than 15 minutes, the time for which they are stored.
const AFTER_JUMP: Timestamp = Timestamp(15 * 60 * 1000 + 2);

/// Executes `old` requests, and one more after the clock has jumped forward by more than 15 minutes.
fn execute_requests(level: Level, old: usize) -> State {
    let mut state = State::default();
    let mut execute = |at, request, to| {
        let envelope = Envelope { at, request, command: Command::RaiseLevel { to }, audit: None };
        state.execute(&envelope).0.unwrap();
    };
    execute(START, None, level);
    // Raising the level to the first one changes nothing. The requests could contain any command.
    for request in 0..old {
        execute(START, Some(RequestId(request as u128)), Level::FIRST);
    }
    execute(AFTER_JUMP, Some(RequestId(u128::MAX)), Level::FIRST);
    state
}

/// Returns the requests whose responses are stored, oldest first.
fn list_requests_with_responses(state: &State) -> Vec<RequestId> {
    let request = |item| match item {
        SnapshotItem::Response(request, ..) => Some(request),
        _ => None,
    };
    state.snapshot_items().filter_map(request).collect()
}

#[test]
fn a_clock_jump_does_not_drop_recent_responses() {
    let count = |level, old| list_requests_with_responses(&execute_requests(level, old)).len();
    let requests = list_requests_with_responses(&execute_requests(Level::THIRD, 100));
    assert_eq!((requests.len(), requests[0]), (101, RequestId(0)));
    // Of more old responses, only the latest are kept: with the last request there are ten too many. Below
    // feature level 3, all old responses are deleted.
    let requests = list_requests_with_responses(&execute_requests(Level::THIRD, ALWAYS_KEPT_RESPONSES + 9));
    assert_eq!((requests.len(), requests[0]), (ALWAYS_KEPT_RESPONSES, RequestId(10)));
    assert_eq!(count(Level::SECOND, 100), 1);
    assert_eq!(count(Level::THIRD, MAX_RESPONSES + 9), ALWAYS_KEPT_RESPONSES);
}

#[test]
fn a_snapshot_restores_all_responses() {
    let state = execute_requests(Level::THIRD, 100);
    let mut restored = State::default();
    state.snapshot_items().for_each(|item| restored.restore_item(item));
    assert_eq!(list_requests_with_responses(&restored).len(), 101);
    assert_eq!(restored, state);
}
