//! Replacement of nodes, and status messages of nodes. `World` simulates a cluster: `request` executes a
//! command of a client, `propose` one of the leader.

use crate::world::{
    World,
    spec::{replicated, with_volume},
};
use std::collections::BTreeMap;
use wharf_model::{NodeState, ids::NodeId};
use wharf_replicated::{command::Command, state::Rejection};

/// Replaces a lost node that had a volume. `has_volume_data` is true if its data was copied to the new node.
/// Returns the cluster, the previous node and the new one.
fn replace_lost_node(has_volume_data: bool) -> (World, NodeId, NodeId) {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
    let previous = world.running("shop/db")[0].node.unwrap();
    let set = BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
    world.request(Command::SetNodeLabels { node: previous, set, remove: Vec::new() }).unwrap();
    let name = world.state.node(previous).unwrap().name.clone();
    // The new node has the same resources as the others: four CPUs and 1,000 bytes of memory.
    let new = world.add_node(4_000_000_000, 1_000);
    let command = Command::ReplaceNode { node: previous, by: new, volumes: has_volume_data };
    assert!(
        matches!(world.request(command.clone()), Err(Rejection::Precondition(_))),
        "the node is not down"
    );
    world.lose_node(previous);
    world.request(command).unwrap();
    world.run_until_idle();
    assert!(world.state.node(previous).is_none());
    let replacement = world.state.node_named(&name).unwrap();
    assert_eq!((replacement.id, replacement.labels["disk"].as_str()), (new, "ssd"));
    assert_eq!(world.state.nodes().count(), 2);
    (world, previous, new)
}

#[test]
fn a_replacement_node_gets_name_labels_and_volumes_of_the_previous_node() {
    let has_volume_data = true;
    let (world, _, new) = replace_lost_node(has_volume_data);
    assert_eq!(world.running("shop/db")[0].node, Some(new));
    assert_eq!(world.state.volume("shop_data").unwrap().data.list_homes().collect::<Vec<_>>(), [new]);
}

#[test]
fn tasks_do_not_start_if_volumes_were_not_copied() {
    let has_volume_data = false;
    let (world, previous, _) = replace_lost_node(has_volume_data);
    assert!(world.running("shop/db").is_empty());
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("volume shop_data") && reason.contains("left the cluster"), "{reason}");
    assert_eq!(world.state.volume("shop_data").unwrap().data.list_homes().collect::<Vec<_>>(), [previous]);
}

#[test]
fn a_ready_node_can_have_a_status_message() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let since = world.state.node(node).unwrap().status.since;
    world.now = world.now.plus_millis(60_000);
    let nodes = vec![(node, NodeState::Ready, "its disk is a copy".to_owned())];
    world.propose(Command::SetNodeStates { nodes: nodes.clone() }).unwrap();
    let status = &world.state.node(node).unwrap().status;
    assert_eq!((status.since, status.message.as_str()), (since, "its disk is a copy"));

    // Below feature level 4, the message of a node that stays ready is ignored.
    let mut first_level = World::with_nodes(1);
    first_level.propose(Command::SetNodeStates { nodes }).unwrap();
    assert_eq!(first_level.state.node(first_level.node(0)).unwrap().status.message, "");
}
