//! Tests which records a full history drops.

use crate::world::World;
use wharf_model::{ids::Timestamp, level::Level};
use wharf_replicated::{
    command::{Command, Envelope},
    event::Event,
    state::{State, apply},
};

const MAX_RECORDS: usize = 4096;
/// Milliseconds after which a record is dropped first.
const WEEK: u64 = 7 * 24 * 3_600_000;

fn add_records(state: &mut State, stack: &str, count: usize) {
    for _ in 0..count {
        apply(state, &Event::StackRemoved { stack: stack.into() });
    }
}

/// Returns the numbers of records of a node, a quiet stack, and a busy stack that came `later`.
fn count_after_flood(level: Level, later: u64) -> [usize; 3] {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    let node = world.state.node(world.node(0)).unwrap().name.clone();
    let mut state = world.state;
    add_records(&mut state, "blog", 100);
    // This command only advances the time.
    let command = Command::SetNodeStates { nodes: Vec::new() };
    let at = Timestamp(world.now.0 + later);
    state.execute(&Envelope { at, request: None, command, audit: None }).0.unwrap();
    let first = state.history().last().unwrap().sequence + 1;
    add_records(&mut state, "shop", 3 * MAX_RECORDS);
    let records = state.history();
    assert!((MAX_RECORDS / 8 * 7..=MAX_RECORDS).contains(&records.len()));
    assert_eq!(records.last().unwrap().sequence + 1 - first, 3 * MAX_RECORDS as u64);
    [node.as_str(), "blog", "shop"].map(|name| records.iter().filter(|record| &*record.name == name).count())
}

#[test]
fn a_busy_stack_pushes_out_only_its_own_and_old_records() {
    // The node has joined, and has become ready.
    assert_eq!(count_after_flood(Level::NEWEST, WEEK)[..2], [2, 100]);
    assert_eq!(count_after_flood(Level::NEWEST, WEEK + 1)[..2], [0, 0]);
    assert_eq!(count_after_flood(Level::NINTH, 0), [0, 0, MAX_RECORDS]);
}
