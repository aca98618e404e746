//! What plans and the state record about standbys and their copies.

use crate::standbys::{DATA, LOGS, create_stack, lead, read_record, start};
use crate::world::World;
use std::{sync::Arc, time::Duration};
use wharf_cluster::{
    command::Command,
    ids::{NodeId, Timestamp},
    model::{Availability, CopyRole, VolumeCopy},
    preview::preview,
    standby::{
        Planner, Report, format_kept_snapshot_name, format_standby_snapshot_name, lacks_round, name_round,
    },
};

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

const ROUND: Timestamp = Timestamp(5_000);

/// Lets a new leader decide once, after these nodes have reported. The standby has `ROUND`.
fn lead_with_round(world: &mut World, nodes: &[NodeId]) {
    let order = read_record(world).order;
    let mut planner = Planner::new(world.now);
    let report = Report {
        version: order.version,
        epoch: order.epoch,
        copy_age: Some(Duration::ZERO),
        round_time: Some(ROUND),
        ..Report::default()
    };
    for node in nodes {
        planner.receive(&world.state, *node, &order.unit, report.clone(), world.now);
    }
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).expect("the state accepts the leader's commands");
    }
}

/// Returns the round that a leader without any report requires of the writer.
fn find_required_round(world: &World) -> Option<Timestamp> {
    Planner::new(world.now).find_required_round(&world.state, &world.state.list_standby_units()[0])
}

#[test]
fn only_a_writer_with_an_older_disk_lacks_the_known_round() {
    let [early, known, late] = [4_000, ROUND.0, 6_000].map(|time| [name_round(Timestamp(time), &[], 1)]);
    assert!(lacks_round(&early, &early, ROUND) && lacks_round(&[], &[], ROUND));
    assert!(!lacks_round(&known, &[], ROUND) && !lacks_round(&late, &[], ROUND));
    assert!(!lacks_round(&early, &known, ROUND));
    assert!(!lacks_round(&["a".repeat(32)], &[], ROUND), "an older agent has named the round");
}

#[test]
fn the_last_round_is_recorded_when_a_node_is_silent() {
    let (mut world, writer, standby) = start();
    lead_with_round(&mut world, &[writer, standby]);
    assert_eq!(read_record(&world).known_round, None, "a healthy unit writes to the log");
    lead_with_round(&mut world, &[standby]);
    assert_eq!(find_required_round(&world), Some(ROUND));
    world.propose(Command::RemoveNode { node: standby, force: true }).unwrap();
    assert_eq!(find_required_round(&world), None, "no copy is left to choose");
}

#[test]
fn an_older_disk_waits_for_a_choice_while_its_new_standby_has_no_copy() {
    let (mut world, writer, former) = start();
    let epoch = read_record(&world).order.epoch;
    world.request(Command::SetAvailability { node: former, availability: Availability::Cordoned }).unwrap();
    lead_with_round(&mut world, &[writer, former]);
    let record = read_record(&world);
    assert!(!record.has_copy && record.order.standby != Some(former), "{record:?}");
    let snapshot = format_standby_snapshot_name(epoch, &"a".repeat(32));
    let kept =
        VolumeCopy { role: CopyRole::Former, snapshot: snapshot.clone(), epoch, ..VolumeCopy::default() };
    let live = VolumeCopy { epoch: record.order.epoch, is_outdated: true, ..VolumeCopy::default() };
    let held = Some(vec![DATA.to_owned(), LOGS.to_owned()]);
    world.propose(Command::ReportVolumes { node: writer, held }).unwrap();
    for (node, copy) in [(former, kept), (writer, live)] {
        let copies = [DATA, LOGS].map(|name| (Arc::from(name), vec![copy.clone()])).into();
        world.propose(Command::ReportVolumeCopies { node, copies }).unwrap();
    }
    assert_eq!(find_required_round(&world), Some(ROUND));

    let (state, now) = (&world.state, world.now);
    let volume = state.volume(DATA).unwrap();
    assert_eq!(state.find_newer_copy(volume).map(|copy| copy.node.id), Some(former));
    assert!(state.check_copy_choice(volume, writer, "", false, now).unwrap_err().0.contains("older data"));
    assert_eq!(state.check_copy_choice(volume, former, &snapshot, false, now), Ok(()));
    world.request(Command::UseVolume { name: DATA.to_owned(), node: writer }).unwrap();
    assert_eq!(find_required_round(&world), None);
    world.recreate_replica();
}
