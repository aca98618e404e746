//! The problems of standbys end with their causes.

use crate::{HOUR, MINUTE, NOW, list_commands};
use wharf_diagnosis::{find_standby_problems, list_notices};
use wharf_model::{
    Availability, DelayCause, NodeDescription, NodeState, REBOOT_LABEL, StackSpec, StandbyChange,
    StandbyDelay, StandbyPolicy, StandbyStep, VolumeSpec,
    ids::{Millis, NodeId, Timestamp},
    level::Level,
};
use wharf_problems::OPEN_REBOOT_NOTICE;
use wharf_proto::v1::Problem;
use wharf_replicated::{
    access::Rights,
    command::{Command, Envelope},
    state::State,
};

const VOLUME: &str = "shop_data";

fn execute(state: &mut State, command: Command) {
    let envelope = Envelope { at: Timestamp(NOW), request: None, command, audit: None };
    state.execute(&envelope).0.expect("the command is valid");
}

fn add_node(state: &mut State, name: &str) -> NodeId {
    let description =
        NodeDescription { hostname: name.to_owned(), keeps_standbys: true, ..NodeDescription::default() };
    execute(state, Command::RegisterNode { description });
    let node = state.node_named(name).expect("it has joined").id;
    execute(state, Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
    node
}

fn declare(state: &mut State, policy: StandbyPolicy) {
    let volumes = [(VOLUME.to_owned(), VolumeSpec { standby: Some(policy), ..VolumeSpec::default() })].into();
    let spec = StackSpec { name: "shop".to_owned(), volumes, ..StackSpec::default() };
    execute(state, Command::ApplyStack { spec, expected_version: None });
}

fn take_step(state: &mut State, step: StandbyStep) {
    let record = state.volume(VOLUME).and_then(|volume| volume.standby.clone()).expect("it is in a unit");
    let change = StandbyChange::Step { unit: record.order.unit.clone(), version: record.order.version, step };
    execute(state, Command::Standby { change });
}

fn find(state: &State, elapsed: u64) -> Vec<Problem> {
    find_standby_problems(state, state.volume(VOLUME).expect("it is declared"), Timestamp(NOW + elapsed))
}

fn list_kinds(state: &State, elapsed: u64) -> Vec<String> {
    find(state, elapsed).into_iter().map(|problem| problem.kind).collect()
}

#[test]
fn each_problem_of_a_standby_ends_with_its_cause() {
    let mut state = State::default();
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });
    let writer = add_node(&mut state, "a1");
    declare(&mut state, StandbyPolicy::default());
    execute(&mut state, Command::UseVolume { name: VOLUME.to_owned(), node: writer });
    assert_eq!(list_kinds(&state, 0), ["standby-behind"]);
    let standby = add_node(&mut state, "a2");
    execute(&mut state, Command::Standby { change: StandbyChange::Group { volumes: vec![VOLUME.into()] } });
    take_step(&mut state, StandbyStep::Choose(standby));
    take_step(&mut state, StandbyStep::ConfirmCopy);
    assert_eq!(find(&state, 0), []);

    let (reason, cause) = ("it differs".to_owned(), Some(DelayCause::BadCopy));
    let delay = StandbyDelay { recorded: Timestamp(NOW), copied: None, loss: None, reason, cause };
    take_step(&mut state, StandbyStep::RecordDelay(Some(delay)));
    assert_eq!(list_commands(&find(&state, 0)[0]), ["wharf volume ls", "journalctl -k -p err"]);
    take_step(&mut state, StandbyStep::RecordDelay(None));
    assert_eq!(find(&state, 0), []);

    declare(&mut state, StandbyPolicy { max_loss: StandbyPolicy::MIN_LOSS });
    assert_eq!(list_kinds(&state, 0), ["standby-limited"]);
    declare(&mut state, StandbyPolicy::default());
    assert_eq!(find(&state, 0), []);

    take_step(&mut state, StandbyStep::TakeOver);
    take_step(&mut state, StandbyStep::Promote { copied: Timestamp(NOW), loss: Millis(15_000) });
    assert!(list_kinds(&state, HOUR - MINUTE).contains(&"failed-over".to_owned()));
    assert!(!list_kinds(&state, HOUR).contains(&"failed-over".to_owned()));
}

#[test]
fn an_unfinished_reboot_is_named_and_its_standby_is_only_away() {
    let mut state = State::default();
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });
    let writer = add_node(&mut state, "a1");
    declare(&mut state, StandbyPolicy::default());
    execute(&mut state, Command::UseVolume { name: VOLUME.to_owned(), node: writer });
    let node = add_node(&mut state, "a2");
    execute(&mut state, Command::Standby { change: StandbyChange::Group { volumes: vec![VOLUME.into()] } });
    take_step(&mut state, StandbyStep::Choose(node));
    take_step(&mut state, StandbyStep::ConfirmCopy);
    let find_reboot = |state: &State| {
        list_notices(state, &Rights::ADMIN, "").into_iter().find(|notice| notice.kind == OPEN_REBOOT_NOTICE)
    };

    let set = [(REBOOT_LABEL.to_owned(), "active".to_owned())].into();
    execute(&mut state, Command::SetNodeLabels { node, set, remove: Vec::new() });
    execute(&mut state, Command::DrainNode { node });
    assert_eq!(find_reboot(&state).unwrap().remedies[0].command, "wharf machine reboot a2");
    let problems = find(&state, 0);
    assert_eq!(problems[0].title, "The standby of shop_data is away");
    assert_eq!(problems[0].planned, "drain");

    execute(&mut state, Command::SetAvailability { node, availability: Availability::Active });
    assert_eq!(find_reboot(&state), None);
    assert_eq!(find(&state, 0), []);
}
