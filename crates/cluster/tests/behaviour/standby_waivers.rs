//! A writer on the machine of a needed controller, which runs without a lease.

use crate::{
    standbys::{DATA, lead, read_record, start},
    world::World,
};
use std::{collections::BTreeSet, time::Duration};
use wharf_cluster::{
    command::Command, ids::NodeId, level::Level, preview::describe_standby_losses, standby::list_limits,
};

fn settle(world: &mut World) {
    (0..5).for_each(|_| lead(world, Duration::ZERO));
}

fn add_controller(world: &mut World, node: NodeId) {
    let name = world.state.node(node).unwrap().description.hostname.clone();
    let address = format!("{name}:7400");
    world.propose(Command::AddController { name, address, level: Level::NEWEST }).unwrap();
}

/// Returns a world with its writer, which has the only controller, and its standby.
fn start_with_waiver() -> (World, NodeId, NodeId) {
    let (mut world, writer, standby) = start();
    add_controller(&mut world, writer);
    settle(&mut world);
    assert!(read_record(&world).order.waives_lease);
    (world, writer, standby)
}

#[test]
fn only_a_writer_whose_loss_leaves_no_leader_needs_no_lease() {
    let (mut world, _, standby) = start_with_waiver();
    let limits = list_limits(&world.state, world.state.volume(DATA).unwrap()).concat();
    let loss = describe_standby_losses(&world.state, &BTreeSet::from([standby])).concat();
    assert!(limits.contains("without a lease") && !(limits + &loss).contains("killed"), "{loss}");
    world.request(Command::MoveVolume { name: DATA.to_owned(), to: standby }).unwrap();
    settle(&mut world);
    let record = read_record(&world);
    assert!(
        record.order.writer == standby && !record.order.waives_lease && !record.may_lack_lease,
        "{record:?}"
    );
}

#[test]
fn a_silent_writer_without_a_lease_is_replaced_only_after_its_removal() {
    let (mut world, writer, standby) = start_with_waiver();
    world.lose_node(writer);
    settle(&mut world);
    assert_eq!(read_record(&world).order.writer, writer);
    let refusal = world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap_err();
    let advice = format!("wharf node rm {}", world.state.node_name(writer));
    assert!(refusal.to_string().contains(&advice), "{refusal}");
    world.request(Command::RemoveNode { node: writer, force: true }).unwrap();
    settle(&mut world);
    assert_eq!(read_record(&world).order.writer, writer, "the containers of a removed node may still run");
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    settle(&mut world);
    assert_eq!(read_record(&world).order.writer, standby);
}

#[test]
fn a_forced_takeover_waits_until_the_writer_has_given_up_its_waiver() {
    let (mut world, writer, standby) = start_with_waiver();
    world.request(Command::UseVolume { name: DATA.to_owned(), node: standby }).unwrap();
    world.lose_node(writer);
    settle(&mut world);
    assert_eq!(read_record(&world).order.writer, writer);
    world.return_node(writer);
    settle(&mut world);
    assert_eq!(read_record(&world).order.writer, standby);
}
