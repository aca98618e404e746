//! Tests of the records of standbys and their copies, in plans and in the state.

use crate::standbys::{
    DATA, LOGS, check_choice, create_live_copy, create_stack, create_world, find_third_node, lead,
    read_record, recover, report_copy, report_no_volumes, report_volumes, start,
};
use crate::world::{World, spec::replicated};
use std::{sync::Arc, time::Duration};
use wharf_leader::{preview::preview, standby::Planner};
use wharf_model::{
    Availability, CopyRole, DesiredState, NodeDescription, StandbyPhase, TaskState, VolumeCopy,
    fencing::Report,
    format_kept_snapshot_name, format_standby_snapshot_name,
    ids::{NodeId, Timestamp},
    level::Level,
};
use wharf_replicated::command::Command;
use wharf_standby::{lacks_round, name_round};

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
    world.propose(Command::HoldVolumes { names: vec![DATA.to_owned()], number: 1 }).unwrap();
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
    assert!(
        state
            .check_copy_choice(volume, writer, "", false, now)
            .unwrap_err()
            .to_string()
            .contains("older data")
    );
    assert_eq!(state.check_copy_choice(volume, former, &snapshot, false, now), Ok(()));
    world.request(Command::UseVolume { name: DATA.to_owned(), node: writer }).unwrap();
    assert_eq!(find_required_round(&world), None);
    world.recreate_replica();
}

#[test]
fn an_older_disk_keeps_its_age_after_the_later_data_is_chosen() {
    let (mut world, writer, standby) = start();
    let record = read_record(&world);
    let (epoch, time) = (record.order.epoch, Some(ROUND));
    report_copy(&mut world, writer, &VolumeCopy { time, is_outdated: true, ..create_live_copy(&record) });
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    (0..4).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    let snapshot = format_kept_snapshot_name(epoch);
    let kept = VolumeCopy { role: CopyRole::Former, snapshot, time, epoch, ..VolumeCopy::default() };
    report_copy(&mut world, writer, &kept);

    let volume = world.state.volume(DATA).unwrap();
    assert!(volume.standby_history.failovers.last().is_some_and(|last| last.was_outdated), "{volume:?}");
    let copies = world.state.list_copies(volume);
    assert_eq!(copies.iter().find(|copy| copy.snapshot == kept.snapshot).unwrap().time, time);
}

#[test]
fn the_choice_of_a_lost_standby_says_to_bring_it_back() {
    let (mut world, _, standby) = start();
    world.lose_node(standby);
    let refusal = world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap_err();
    assert!(refusal.to_string().contains("back first"), "{refusal}");
}

#[test]
fn a_standby_without_a_copy_replaces_no_writer_whose_tasks_may_run() {
    let mut world = create_world();
    world.request(Command::ApplyStack { spec: create_stack(&[DATA, LOGS]), expected_version: None }).unwrap();
    world.run_for(1_000);
    (0..2).for_each(|_| lead(&mut world, Duration::ZERO));
    let record = read_record(&world);
    assert!(!record.has_copy, "{record:?}");
    let (writer, standby) = (record.order.writer, record.order.standby.unwrap());
    let choose = || Command::UseVolume { name: DATA.to_owned(), node: standby };
    assert!(world.request(choose()).unwrap_err().to_string().contains("uses volume"));
    world.lose_node(writer);
    for held in [&[][..], &[DATA, LOGS][..]] {
        report_volumes(&mut world, standby, held);
        assert!(world.request(choose()).unwrap_err().to_string().contains("uses volume"));
    }
}

#[test]
fn a_writer_on_the_machine_of_the_only_controller_fails_over_without_its_agent() {
    let (mut world, writer, standby) = start();
    let name = world.state.node(writer).unwrap().description.hostname.clone();
    let address = format!("{name}:7400");
    world.propose(Command::AddController { name, address, level: Level::NEWEST }).unwrap();
    (0..4).for_each(|_| lead(&mut world, Duration::ZERO));
    world.lose_node(writer);
    (0..4).for_each(|_| lead(&mut world, Duration::from_secs(3)));
    assert_eq!(read_record(&world).order.writer, standby);
}

#[test]
fn a_takeover_ends_if_its_standby_is_removed() {
    let (mut world, writer, standby) = start();
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    world.lose_node(writer);
    world.request(Command::RemoveNode { node: standby, force: true }).unwrap();
    lead_with_round(&mut world, &[]);
    assert_eq!(read_record(&world).order.phase, StandbyPhase::Steady);
}

#[test]
fn a_volume_without_any_copy_can_leave_a_writer_that_has_lost_its_store() {
    let (mut world, writer, standby) = start();
    let third = find_third_node(&world, [writer, standby]);
    let choose_third = || Command::UseVolume { name: DATA.to_owned(), node: third };
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    world.request(Command::RemoveNode { node: standby, force: true }).unwrap();
    assert!(world.request(choose_third()).is_err(), "the writer still has the data");
    report_volumes(&mut world, writer, &[]);
    world.request(choose_third()).unwrap();
    assert!(world.state.volume(DATA).unwrap().data.is_on(third));
}

#[test]
fn data_outside_of_the_store_is_used_on_request_and_is_of_unknown_age() {
    let (mut world, writer, standby) = start();
    let choose_writer = || Command::UseVolume { name: DATA.to_owned(), node: writer };
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_copy(&mut world, writer, &VolumeCopy::outside_store());
    assert!(check_choice(&world, writer, "").unwrap_err().contains("may be older"));
    assert!(world.request(choose_writer()).unwrap_err().to_string().contains("use that copy first"));
    world.request(Command::RemoveNode { node: standby, force: true }).unwrap();
    world.request(choose_writer()).unwrap();
    assert_eq!(world.state.volume(DATA).unwrap().standby, None, "its agent would wait for the lost data");
}

/// Sets the number of the database's replicas.
fn scale(world: &mut World, replicas: u32) {
    let mut spec = create_stack(&[DATA, LOGS]);
    spec.services.get_mut("db").expect("the stack has a database").mode = replicated("db:1", replicas).mode;
    world.request(Command::ApplyStack { spec, expected_version: None }).expect("the stack is valid");
    world.run_for(1_000);
}

#[test]
fn an_idle_volume_starts_from_data_of_unknown_age_only_with_force() {
    let (mut world, writer, standby) = start();
    let third = find_third_node(&world, [writer, standby]);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_volumes(&mut world, third, &[DATA]);
    scale(&mut world, 0);
    assert!(check_choice(&world, third, "").unwrap_err().contains("may be older"));
    world.propose(Command::RemoveNode { node: writer, force: true }).unwrap();
    assert!(check_choice(&world, third, "").unwrap_err().contains("(standby"));
    let volume = world.state.volume(DATA).unwrap();
    assert_eq!(world.state.check_copy_choice(volume, third, "", true, world.now), Ok(()));
}

#[test]
fn a_choice_after_a_recovery_skips_the_comparison_only_with_force() {
    let (mut world, writer, standby) = start();
    let before = read_record(&world);
    recover(&mut world);
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    report_no_volumes(&mut world, &[writer]);
    report_copy(&mut world, writer, &create_live_copy(&before));
    assert_eq!(check_choice(&world, writer, ""), Ok(()), "there is no copy to compare");
    let copy = VolumeCopy { role: CopyRole::Standby, epoch: before.order.epoch, ..VolumeCopy::default() };
    report_copy(&mut world, standby, &copy);
    assert!(check_choice(&world, writer, "").unwrap_err().contains("goes on by itself"));
}

#[test]
fn a_downgraded_writer_starts_no_task_after_a_recovery() {
    let (mut world, writer, _) = start();
    world.agents.get_mut(&writer).unwrap().connected = false;
    scale(&mut world, 2);
    let waiting =
        world.tasks("shop/db").into_iter().find(|task| task.status.state < TaskState::Running).unwrap();
    assert_eq!(waiting.node, Some(writer));
    recover(&mut world);
    let decide = |world: &World| Planner::new(world.now).decide(&world.state, world.now);
    assert!(decide(&world).is_empty());

    let present = NodeDescription::clone(&world.state.node(writer).unwrap().description);
    let description = NodeDescription { keeps_standbys: false, has_directories: false, ..present };
    world.propose(Command::DescribeNode { node: writer, description }).unwrap();
    let commands = decide(&world);
    let [Command::SetDesired { tasks }] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(*tasks, [(waiting.id, DesiredState::Shutdown)]);
}
