//! What plans and the state record about standbys and their copies.

use crate::standbys::{DATA, LOGS, create_stack, lead, read_record, start};
use crate::world::World;
use std::time::Duration;
use wharf_cluster::{command::Command, preview::preview, standby::format_kept_snapshot_name};

#[test]
fn the_plan_names_the_services_that_restart_for_a_standby() {
    let (world, ..) = start();
    let list = |copied: &[&str]| {
        let planned = preview(&world.state, &create_stack(copied)).unwrap();
        Vec::from_iter(planned.standby_restarts.iter().map(ToString::to_string))
    };
    assert_eq!(list(&[]), ["shop/db"]);
    assert!(list(&[DATA, LOGS]).is_empty());
}

#[test]
fn the_state_records_which_data_was_left_last() {
    let (mut world, writer, standby) = start();
    let read = |world: &World| {
        let left = world.state.volume(DATA).unwrap().standby_history.left_last.clone();
        left.map(|left| (left.node, left.snapshot.clone()))
    };
    let name_snapshot = |world: &World| format_kept_snapshot_name(read_record(world).order.epoch);
    assert_eq!(read(&world), None);
    let first = name_snapshot(&world);
    world.lose_node(writer);
    (0..6).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    assert_eq!(read(&world), Some((writer, first)));

    let second = name_snapshot(&world);
    world.propose(Command::SwitchVolume { name: DATA.to_owned(), node: writer }).unwrap();
    assert_eq!(read(&world), Some((standby, second)));
    world.recreate_replica();
}
