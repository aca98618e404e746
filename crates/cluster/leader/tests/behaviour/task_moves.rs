//! Moves of running tasks: the task and its volumes change their node in one step, or not at all.

use crate::world::{
    World,
    spec::{global, modify, replicated, with_volume},
};
use wharf_model::{
    Availability, DesiredState, NetworkMode, ServiceSpec,
    ids::{NodeId, TaskId},
};
use wharf_replicated::command::Command;

/// Returns a cluster of two nodes with the service `shop/db`, a task of it, the task's node and the other
/// node.
fn start(spec: ServiceSpec) -> (World, TaskId, NodeId, NodeId) {
    let mut world = World::at_newest_level(2);
    for node in [world.node(0), world.node(1)] {
        world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    world.apply("shop", vec![("db", spec)]).unwrap();
    world.run_until_idle();
    let task = world.running("shop/db").remove(0);
    let other = if task.node == Some(world.node(0)) { world.node(1) } else { world.node(0) };
    (world, task.id, task.node.unwrap(), other)
}

fn begin_move(world: &mut World, task: TaskId, to: NodeId) -> impl Fn(bool) -> Command + use<> {
    world.request(Command::MoveTask { task, to }).unwrap();
    let number = world.state.task(task).unwrap().moving.as_ref().unwrap().number;
    world.run_until_idle();
    world.recreate_replica();
    move |complete| Command::EndTaskMove { task, number, complete }
}

fn list_volume_nodes(world: &World) -> Vec<NodeId> {
    let volume = world.state.volumes().next().unwrap();
    assert!(volume.moving.is_none());
    volume.data.list_homes().collect()
}

#[test]
fn a_task_moves_with_its_volume_only_when_the_move_is_complete() {
    for complete in [false, true] {
        let (mut world, task, from, to) = start(with_volume(replicated("db:1", 1)));
        let end = begin_move(&mut world, task, to);
        assert_eq!(world.running("shop/db")[0].node, Some(from));
        assert!(
            world.request(Command::MoveTask { task, to }).unwrap_err().to_string().contains("is being moved")
        );
        world.request(end(complete)).unwrap();
        world.run_until_idle();
        world.recreate_replica();
        let (node, surplus) = if complete { (to, from) } else { (from, to) };
        let tasks = world.tasks("shop/db");
        assert_eq!(
            (tasks.len(), tasks[0].id, tasks[0].node, tasks[0].is_wanted()),
            (1, task, Some(node), true)
        );
        assert_eq!(list_volume_nodes(&world), [node]);
        assert!(world.state.load(surplus).tasks.is_empty());
        // A former leader cannot change the result.
        assert!(world.request(end(true)).is_err());
    }
}

#[test]
fn a_move_cannot_complete_if_the_task_or_the_new_node_has_changed() {
    type Change = fn(TaskId, NodeId) -> Command;
    let changes: [(Change, &str); 2] = [
        (|task, _| Command::SetDesired { tasks: vec![(task, DesiredState::Shutdown)] }, "is not running"),
        (|_, node| Command::SetAvailability { node, availability: Availability::Cordoned }, "cordoned"),
    ];
    for (change, reason) in changes {
        let (mut world, task, from, to) = start(with_volume(replicated("db:1", 1)));
        let end = begin_move(&mut world, task, to);
        world.request(change(task, to)).unwrap();
        let error = world.request(end(true)).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        world.request(end(false)).unwrap();
        world.run_until_idle();
        assert_eq!((list_volume_nodes(&world), world.running("shop/db")[0].node), (vec![from], Some(from)));
    }
}

#[test]
fn an_impossible_move_is_rejected_with_its_reason() {
    let change = |change: fn(&mut ServiceSpec)| modify(replicated("db:1", 1), change);
    for (spec, reason) in [
        (global("db:1"), "global service"),
        (with_volume(replicated("db:1", 2)), "uses volume shop_data too"),
        (change(|spec| spec.template.container.terminal.tty = true), "it has a terminal"),
        (change(|spec| spec.template.container.network_mode = NetworkMode::Host), "the network of its node"),
        (
            modify(replicated("db:1", 2), |spec| spec.template.placement.max_replicas_per_node = 1),
            "max_replicas_per_node",
        ),
    ] {
        let (mut world, task, _, to) = start(spec);
        let error = world.request(Command::MoveTask { task, to }).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_task_is_restarted_on_the_requested_node() {
    let (mut world, task, _, node) = start(replicated("db:1", 1));
    world.request(Command::RestartTaskOn { task, node }).unwrap();
    world.run_until_idle();
    let running = world.running("shop/db");
    assert!(running.len() == 1 && running[0].id != task && running[0].node == Some(node), "{running:?}");
    assert_eq!(world.tasks("shop/db").len(), 2);
}
