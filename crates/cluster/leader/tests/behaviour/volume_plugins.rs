//! Volumes of plugins: their tasks run on nodes with the plugin, and its scope decides whether they stay
//! there.

use crate::world::{
    World,
    spec::{replicated, with_volume},
};
use std::collections::BTreeSet;
use wharf_model::{NodeDescription, PluginScope, StackSpec, VolumeSpec, ids::NodeId};
use wharf_replicated::{command::Command, state::Outcome};

const VOLUME: &str = "shop_data";

fn add_plugin(world: &mut World, node: NodeId, scope: PluginScope) {
    let known = &world.state.node(node).unwrap().description;
    let description =
        NodeDescription { volume_plugins: [("disks".to_owned(), scope)].into(), ..(**known).clone() };
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

fn apply(world: &mut World, driver: &str) -> Outcome {
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), with_volume(replicated("db:1", 2)))].into(),
        volumes: [(VOLUME.to_owned(), VolumeSpec { driver: driver.to_owned(), ..VolumeSpec::default() })]
            .into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None })
}

/// Returns a cluster with the stack, in which the last two of three nodes have got the plugin, and the nodes
/// with tasks.
fn start(scope: PluginScope) -> (World, BTreeSet<NodeId>) {
    let mut world = World::at_newest_level(3);
    apply(&mut world, "disks").unwrap();
    world.run_until_idle();
    assert!(world.unplaced_reason("shop/db").contains("3 of 3 nodes: no volume plugin disks"));
    for node in [world.node(1), world.node(2)] {
        add_plugin(&mut world, node, scope);
    }
    world.run_until_idle();
    world.recreate_replica();
    let running = world.running("shop/db");
    assert!(running.len() == 2 && running.iter().all(|task| task.node != Some(world.node(0))));
    let nodes = running.iter().filter_map(|task| task.node).collect();
    (world, nodes)
}

#[test]
fn only_a_plugin_with_the_global_scope_lets_tasks_run_on_several_nodes() {
    assert_eq!(start(PluginScope::Local).1.len(), 1);
    assert_eq!(start(PluginScope::Global).1.len(), 2);
}

#[test]
fn a_volume_with_data_keeps_its_driver() {
    let (mut world, _) = start(PluginScope::Local);
    assert!(apply(&mut world, "").unwrap_err().to_string().contains("exists with another driver"));
}

#[test]
fn a_name_is_not_used_again_while_a_node_could_remove_the_new_volume() {
    let (mut world, nodes) = start(PluginScope::Global);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force: true }).unwrap();
    for node in nodes {
        assert!(apply(&mut world, "disks").unwrap_err().to_string().contains("is still deleting older data"));
        world.propose(Command::ForgetVolumes { node, names: vec![VOLUME.to_owned()] }).unwrap();
    }
    apply(&mut world, "disks").unwrap();
}

#[test]
fn a_global_volume_is_not_used_where_its_plugin_is_local() {
    let (mut world, nodes) = start(PluginScope::Global);
    let local = world.node(0);
    add_plugin(&mut world, local, PluginScope::Local);
    world.request(Command::ScaleServices { replicas: vec![("shop/db".parse().unwrap(), 3)] }).unwrap();
    world.run_until_idle();
    let running = world.running("shop/db");
    assert!(running.len() == 3 && running.iter().all(|task| nodes.contains(&task.node.unwrap())));
}

#[test]
fn a_volume_that_a_plugin_has_created_keeps_its_driver_without_a_task() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "disks").unwrap();
    world
        .propose(Command::ReportVolumes { node: world.node(0), held: Some(vec![VOLUME.to_owned()]) })
        .unwrap();
    assert!(apply(&mut world, "other").unwrap_err().to_string().contains("exists with another driver"));
}
