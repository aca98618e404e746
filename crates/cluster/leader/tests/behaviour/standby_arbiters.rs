//! The third node that renews the lease of a writer in a cluster with few controllers.

use crate::{
    standbys::{DATA, LOGS, create_stack, lead, read_record, start},
    world::World,
};
use std::time::Duration;
use wharf_leader::standby::Planner;
use wharf_model::{
    StandbyOrder, StandbyPhase,
    fencing::{FENCE_TIME, Report},
    ids::NodeId,
};
use wharf_replicated::command::Command;
use wharf_standby::Arbitration;

/// Lets a new leader decide once, after these nodes have reported that they have done their part.
fn decide(world: &mut World, able: Option<NodeId>, reporting: &[NodeId]) {
    let order = read_record(world).order;
    let mut planner = Planner::new(world.now);
    if let Some(node) = able {
        planner.note_able_arbiter(node, true);
    }
    for node in reporting {
        let report = Report {
            version: order.version,
            epoch: order.epoch,
            has_fenced: order.phase == StandbyPhase::Takeover,
            copy_age: Some(Duration::ZERO),
            ..Report::default()
        };
        planner.receive(&world.state, *node, &order.unit, report, world.now);
    }
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).expect("the state accepts the step");
    }
}

/// Returns a world with its writer, its standby and its arbiter.
fn start_with_arbiter() -> (World, [NodeId; 3]) {
    let (mut world, writer, standby) = start();
    let third = world.state.nodes().map(|node| node.id).find(|id| ![writer, standby].contains(id));
    let third = third.expect("there are three nodes");
    assert_eq!(read_record(&world).arbiter, None, "an older agent cannot be the arbiter");
    decide(&mut world, Some(third), &[writer, standby]);
    let record = read_record(&world);
    assert!(record.has_copy && record.arbiter.is_some_and(|arbiter| arbiter.node == third), "{record:?}");
    (world, [writer, standby, third])
}

#[test]
fn a_takeover_waits_for_the_arbiter() {
    let (mut world, [writer, standby, arbiter]) = start_with_arbiter();
    world.lose_node(writer);
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    assert_eq!(read_record(&world).order.phase, StandbyPhase::Takeover);
    decide(&mut world, None, &[standby, arbiter]);
    let record = read_record(&world);
    assert_eq!((record.order.writer, record.arbiter), (standby, None));
}

#[test]
fn a_lost_arbiter_counts_until_the_writer_knows_of_its_dismissal() {
    let (mut world, [writer, standby, arbiter]) = start_with_arbiter();
    world.lose_node(arbiter);
    (0..2).for_each(|_| decide(&mut world, None, &[standby]));
    assert!(read_record(&world).arbiter.is_some_and(|arbiter| arbiter.is_dismissed));
    let refusal = world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap_err();
    assert!(refusal.to_string().contains("may still renew the lease"), "{refusal}");
    decide(&mut world, None, &[writer, standby]);
    let record = read_record(&world);
    assert!(record.arbiter.is_none() && record.has_copy, "{record:?}");
}

#[test]
fn an_arbiter_stays_while_it_and_the_writer_may_only_be_cut_off() {
    let (mut world, [writer, standby, arbiter]) = start_with_arbiter();
    let remove = |node| Command::RemoveNode { node, force: true };
    world.lose_node(writer);
    world.lose_node(arbiter);
    let advice = format!("wharf node rm {}", world.state.node_name(writer));
    for command in [remove(arbiter), Command::UseVolume { name: DATA.to_owned(), node: standby }] {
        let refusal = world.request(command).unwrap_err().to_string();
        assert!(refusal.contains(&advice), "{refusal}");
    }
    world.request(remove(writer)).unwrap();
    world.request(remove(arbiter)).unwrap();

    let (mut world, [.., arbiter]) = start_with_arbiter();
    world.lose_node(arbiter);
    world.request(remove(arbiter)).expect("a writer that answers learns of the removal");
}

#[test]
fn no_takeover_begins_while_the_writer_may_not_know_that_its_arbiter_was_removed() {
    let (mut world, [writer, standby, arbiter]) = start_with_arbiter();
    world.request(Command::RemoveNode { node: arbiter, force: true }).unwrap();
    world.lose_node(writer);
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    assert_eq!(read_record(&world).order.writer, writer);
    let take_over = || Command::UseVolume { name: DATA.to_owned(), node: standby };
    let refusal = world.request(take_over()).unwrap_err().to_string();
    assert!(refusal.contains(&format!("wharf node rm {}", world.state.node_name(writer))), "{refusal}");
    world.request(Command::RemoveNode { node: writer, force: true }).unwrap();
    world.request(take_over()).unwrap();
    (0..2).for_each(|_| decide(&mut world, None, &[standby]));
    assert_eq!(read_record(&world).order.writer, standby);
}

#[test]
fn the_key_of_a_standby_cannot_be_removed_at_the_cost_of_the_failover() {
    let apply = |copied: &[&str]| Command::ApplyStack { spec: create_stack(copied), expected_version: None };
    let (mut world, writer, standby) = start();
    world.lose_node(writer);
    let refusal = world.request(apply(&[LOGS])).unwrap_err().to_string();
    assert!(refusal.contains("wharf volume use shop_data --node"), "{refusal}");
    world.request(apply(&[DATA, LOGS])).unwrap();
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    world.request(apply(&[LOGS])).expect("the advice has ended the refusal");

    // The cluster has not noticed the loss yet.
    let (mut world, writer, standby) = start();
    world.request(apply(&[])).unwrap();
    world.lose_node(writer);
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    assert!(world.state.volume(DATA).unwrap().data.is_on(standby));
}

#[test]
fn a_restore_ends_a_unit_only_if_the_writer_has_reported_the_loss_of_its_store() {
    for (held, is_lost) in [(vec![DATA.to_owned(), LOGS.to_owned()], false), (Vec::new(), true)] {
        let (mut world, writer, standby) = start();
        world.request(Command::RemoveNode { node: standby, force: true }).unwrap();
        world.propose(Command::ReportVolumes { node: writer, held: Some(held) }).unwrap();
        world.propose(Command::AcceptVolumeData { name: DATA.to_owned(), node: writer }).unwrap();
        assert_eq!(world.state.volume(DATA).unwrap().standby.is_none(), is_lost);
    }
}

#[test]
fn an_arbiter_grants_nothing_during_a_takeover() {
    let writer = NodeId(1);
    let steady = StandbyOrder { version: 1, writer, ..StandbyOrder::default() };
    let mut arbitration = Arbitration::new(steady.clone(), Duration::ZERO);
    assert!(arbitration.grant(writer, FENCE_TIME) && !arbitration.grant(NodeId(2), FENCE_TIME));
    let takeover = StandbyOrder { version: 2, phase: StandbyPhase::Takeover, ..steady.clone() };
    arbitration.follow(&takeover, FENCE_TIME * 2);
    arbitration.follow(&steady, FENCE_TIME * 2);
    assert!(!arbitration.grant(writer, FENCE_TIME * 2) && !arbitration.report(FENCE_TIME * 2).has_fenced);
    assert!(arbitration.report(FENCE_TIME * 2).has_outlasted_grants);
    assert!(!arbitration.report(FENCE_TIME * 3 / 2).has_outlasted_grants);
    let report = arbitration.report(FENCE_TIME * 3);
    assert_eq!((report.has_fenced, report.silence), (true, Some(FENCE_TIME * 2)));
}

#[test]
fn a_takeover_counts_from_the_last_grant_of_each_source() {
    let second = Duration::from_secs(1);
    let cases = [
        ("all have waited", Some(second), FENCE_TIME + second, [true, true], true),
        ("the leader has not", Some(second * 2), FENCE_TIME + second, [true, true], false),
        ("the leader is new", None, FENCE_TIME / 2, [true, true], false),
        ("a new leader has waited since its election", None, FENCE_TIME, [true, true], true),
        ("the standby has not", None, FENCE_TIME, [false, true], false),
        ("the arbiter has not", None, FENCE_TIME, [true, false], false),
    ];
    for (case, request, term_age, have_waited, is_promoted) in cases {
        let (mut world, [writer, standby, arbiter]) = start_with_arbiter();
        world.lose_node(writer);
        (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
        let order = read_record(&world).order;
        let mut planner = Planner::new(world.now);
        planner.note_term_age(Duration::ZERO);
        planner.decide(&world.state, world.now);
        if let Some(time) = request {
            planner.note_request(writer, time);
        }
        planner.note_term_age(term_age);
        for (node, has_outlasted_grants) in [standby, arbiter].into_iter().zip(have_waited) {
            let report = Report {
                version: order.version,
                epoch: order.epoch,
                has_outlasted_grants,
                copy_age: Some(Duration::ZERO),
                ..Report::default()
            };
            planner.receive(&world.state, node, &order.unit, report, world.now);
        }
        for command in planner.decide(&world.state, world.now) {
            world.propose(command).unwrap();
        }
        assert_eq!(read_record(&world).order.writer == standby, is_promoted, "{case}");
    }
}
