//! A cordon keeps away what could run elsewhere.

use crate::{
    scale_down::{deploy, list_nodes, scale, set_availability},
    world::{
        World,
        spec::{global, host_port, modify, replicated, with_volume},
    },
};
use wharf_model::{Availability, ServiceSpec, level::Level};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";

/// Deploys a service, cordons the first node, and lets the task there crash.
fn crash_on_cordoned_node(mut world: World, spec: ServiceSpec) -> World {
    deploy(&mut world, spec);
    set_availability(&mut world, 0, Availability::Cordoned);
    let (node, task) = (world.node(0), world.running(WEB).remove(0));
    assert_eq!(task.node, Some(node));
    world.agents.get_mut(&node).expect("the node exists").fail(task.id, world.now);
    world.run_for(60_000);
    world
}

#[test]
fn tasks_that_cannot_run_elsewhere_are_restarted_and_updated_there() {
    let pinned = modify(replicated("web:1", 1), |spec| {
        spec.template.placement.constraints.push("node.hostname==node-1".parse().unwrap());
    });
    let with_port = modify(replicated("web:1", 2), |spec| spec.template.container.ports.push(host_port(80)));
    for (spec, nodes) in [
        (global("web:1"), vec![0, 1]),
        (with_volume(replicated("web:1", 1)), vec![0]),
        (pinned, vec![0]),
        (with_port, vec![0, 1]),
    ] {
        let mut world = crash_on_cordoned_node(World::at_newest_level(2), spec.clone());
        assert_eq!(list_nodes(&world, WEB), nodes);
        deploy(&mut world, modify(spec, |spec| spec.template.container.image = "web:2".to_owned()));
        assert_eq!(list_nodes(&world, WEB), nodes);
        assert_eq!(world.running_images(WEB), vec!["web:2"; nodes.len()]);
    }
}

#[test]
fn other_tasks_go_elsewhere() {
    let mut world = crash_on_cordoned_node(World::at_newest_level(2), replicated("web:1", 2));
    scale(&mut world, 4);
    assert_eq!(list_nodes(&world, WEB), [1; 4]);
    world.apply("new", vec![("edge", global("edge:1"))]).unwrap();
    world.run_for(60_000);
    assert_eq!(list_nodes(&world, "new/edge"), [1]);
}

#[test]
fn a_service_returns_to_its_data_after_it_had_no_replicas() {
    let mut world = crash_on_cordoned_node(World::at_newest_level(2), with_volume(replicated("db:1", 1)));
    scale(&mut world, 0);
    scale(&mut world, 1);
    assert_eq!(list_nodes(&world, WEB), [0]);
}

#[test]
fn level_eight_and_swarm_restart_nothing_there() {
    let mut older = World::with_nodes(2);
    older.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    let of_swarm = modify(global("web:1"), |spec| spec.docker_settings = "{}".to_owned());
    for (world, spec) in [(older, global("web:1")), (World::at_newest_level(2), of_swarm)] {
        assert_eq!(list_nodes(&crash_on_cordoned_node(world, spec), WEB), [1]);
    }
}
