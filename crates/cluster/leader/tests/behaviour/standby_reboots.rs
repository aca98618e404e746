//! Standbys whose nodes `wharf machine reboot` drains.

use crate::{
    standbys::{find_third_node, lead, list_wanted_nodes, read_record, start},
    world::World,
};
use std::time::Duration;
use wharf_model::{Availability, REBOOT_LABEL, ids::NodeId};
use wharf_replicated::command::Command;

const MINUTE: u64 = 60_000;

fn label(world: &mut World, node: NodeId) {
    let set = [(REBOOT_LABEL.to_owned(), "active".to_owned())].into();
    world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
}

/// Lets the leader take all steps that are due, and returns the writer and the standby.
fn settle(world: &mut World) -> (NodeId, Option<NodeId>) {
    world.run_for(1_000);
    (0..5).for_each(|_| lead(world, Duration::ZERO));
    let order = read_record(world).order;
    (order.writer, order.standby)
}

#[test]
fn a_database_changes_its_node_once_while_its_standby_and_then_its_writer_reboot() {
    let (mut world, writer, standby) = start();
    for (node, roles) in [(standby, (writer, Some(standby))), (writer, (standby, Some(writer)))] {
        label(&mut world, node);
        world.request(Command::DrainNode { node }).unwrap();
        assert_eq!(settle(&mut world), roles);
        // A large server takes this long to boot.
        world.lose_node(node);
        world.run_for(10 * MINUTE);
        assert_eq!(settle(&mut world), roles);
        world.return_node(node);
        world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
        assert_eq!(settle(&mut world), roles);
        assert_eq!(list_wanted_nodes(&world), [Some(roles.0)]);
    }
}

#[test]
fn a_standby_that_does_not_return_from_its_reboot_is_replaced_after_an_hour() {
    let (mut world, writer, standby) = start();
    label(&mut world, standby);
    world.request(Command::DrainNode { node: standby }).unwrap();
    world.run_for(59 * MINUTE);
    assert_eq!(settle(&mut world), (writer, Some(standby)));
    world.run_for(MINUTE);
    let third = find_third_node(&world, [writer, standby]);
    assert_eq!(settle(&mut world), (writer, Some(third)));
}

#[test]
fn only_the_drain_of_a_reboot_keeps_a_standby() {
    for has_label in [false, true] {
        let (mut world, writer, node) = start();
        let command = if has_label {
            label(&mut world, node);
            Command::SetAvailability { node, availability: Availability::Cordoned }
        } else {
            Command::DrainNode { node }
        };
        world.request(command).unwrap();
        let third = find_third_node(&world, [writer, node]);
        assert_eq!(settle(&mut world), (writer, Some(third)));
    }
}

#[test]
fn a_drain_after_an_abandoned_reboot_replaces_the_standby() {
    let (mut world, writer, node) = start();
    label(&mut world, node);
    world.request(Command::DrainNode { node }).unwrap();
    world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
    world.request(Command::DrainNode { node }).unwrap();
    let third = find_third_node(&world, [writer, node]);
    assert_eq!(settle(&mut world), (writer, Some(third)));
}
