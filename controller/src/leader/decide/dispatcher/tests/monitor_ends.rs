//! Tests that an update completes only after the nodes of its tasks have been heard from.

use std::time::Duration;

use crate::leader::decide::{
    Orchestrator,
    dispatcher::fixture::{Fixture, report},
};
use wharf_model::{RolloutState, TaskState};
use wharf_replicated::command::Command;

#[test]
fn an_update_does_not_complete_while_a_node_is_silent_since_before_the_end_of_monitor() {
    let mut fixture = Fixture::new();
    let id = fixture.place();
    fixture.report(report(id, fixture.node, TaskState::Running));
    let state = &fixture.state;
    let task = state.task(id).unwrap();
    let monitor = state.service(task.service).unwrap().spec.update.monitor;
    let now = task.status.running.unwrap().plus(monitor).plus(Duration::from_secs(1));
    let is_proposed = |next: RolloutState, silent_millis: u64| {
        let mut commands =
            vec![Command::SetRollout { service: task.service, to: 1, state: next, message: "".into() }];
        let find_silence = |_| Some(Duration::from_millis(silent_millis));
        Orchestrator::default().postpone_unconfirmed(state, now, &mut commands, find_silence);
        !commands.is_empty()
    };
    assert!(!is_proposed(RolloutState::Completed, 1_500));
    assert!(is_proposed(RolloutState::Completed, 500));
    assert!(is_proposed(RolloutState::Paused, 1_500));
}
