//! Replicated and global services: scaling, changes of nodes, and removal. `World` is a simulated cluster,
//! here at feature level 1.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated},
};
use std::collections::BTreeMap;
use std::time::Duration;
use wharf_leader::orchestrator::{Limits, Scope, reconcile};
use wharf_model::{Availability, DesiredState, NodeState, Slot, ids::NodeId};
use wharf_replicated::command::Command;

fn scale(world: &mut World, replicas: u32) {
    let replicas = vec![("shop/web".parse().unwrap(), replicas)];
    world.request(Command::ScaleServices { replicas }).unwrap();
    world.run_until_idle();
}

/// Returns the number of running tasks on each node.
fn count_tasks_per_node(world: &World, service: &str) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = world.agents.keys().map(|node| (*node, 0)).collect();
    for task in world.running(service) {
        *counts.entry(task.node.unwrap()).or_default() += 1;
    }
    counts.into_values().collect()
}

fn set_availability(world: &mut World, node: NodeId, availability: Availability) {
    world.request(Command::SetAvailability { node, availability }).unwrap();
}

#[test]
fn replicas_are_spread_and_scaled_evenly() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 6))]).unwrap();
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [2, 2, 2]);
    scale(&mut world, 20);
    assert_eq!(world.running_slots("shop/web"), (1..=20).collect::<Vec<_>>());
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [7, 7, 6]);
    scale(&mut world, 3);
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [1, 1, 1]);
    assert_eq!(world.tasks("shop/web").len(), 3, "removed tasks are deleted");
    scale(&mut world, 0);
    assert_eq!(world.tasks("shop/web"), []);
}

#[test]
fn scaling_down_removes_unplaced_tasks_first() {
    let mut world = World::at_newest_level(2);
    let spec = modify(replicated("web:1", 4), |spec| spec.template.container.ports.push(host_port(80)));
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web");
    assert_eq!(before.len(), 2);
    assert_eq!(&*world.service("shop/web").unplaced[&1], "2 of 2 nodes: port 80/tcp is taken");
    scale(&mut world, 2);
    assert_eq!(world.running("shop/web"), before);
    assert!(world.service("shop/web").unplaced.is_empty(), "the reason is removed");
}

#[test]
fn scaling_down_removes_tasks_of_lost_nodes_first() {
    let mut world = World::at_newest_level(3);
    // Tasks of the lost node are not moved, so that they still exist when the service is scaled down.
    world.limits.max_moves = 0;
    world.apply("shop", vec![("web", replicated("web:1", 6))]).unwrap();
    world.run_until_idle();
    let lost = world.node(1);
    world.lose_node(lost);
    let replicas = vec![("shop/web".parse().unwrap(), 4)];
    world.request(Command::ScaleServices { replicas }).unwrap();
    while world.run_round() {}
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [2, 0, 2]);
}

#[test]
fn tasks_of_a_lost_node_move_and_surplus_tasks_stop_after_its_return() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 6)), ("agent", global("agent:1"))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    world.run_for(60_000);
    assert_eq!(world.running("shop/web").len(), 6);
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [0, 3, 3]);
    assert_eq!(world.running("shop/agent").len(), 3, "tasks of global services are not moved");
    assert_eq!(world.agents[&lost].tasks.len(), 3, "the lost node continues to run its tasks");

    world.return_node(lost);
    world.run_until_idle();
    // The returned tasks are spread better than their successors.
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [2, 2, 2]);
    assert_eq!(world.agents[&lost].tasks.len(), 3);
    assert_eq!(world.running("shop/web").len(), 6);
    assert_eq!(world.running("shop/agent").len(), 3);
}

#[test]
fn tasks_of_unknown_nodes_are_not_moved() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 6)), ("agent", global("agent:1"))]).unwrap();
    world.run_until_idle();
    let nodes = world.agents.keys().map(|id| (*id, NodeState::Unknown, String::new())).collect();
    world.propose(Command::SetNodeStates { nodes }).unwrap();
    assert!(!world.orchestrate(&Scope::All));
    assert!(!world.schedule());
}

#[test]
fn a_drained_node_loses_its_tasks_and_a_cordoned_node_keeps_them() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 6)), ("agent", global("agent:1"))]).unwrap();
    world.run_until_idle();
    let drained = world.node(0);
    let cordoned = world.node(1);
    set_availability(&mut world, cordoned, Availability::Cordoned);
    set_availability(&mut world, drained, Availability::Drained);
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [0, 2, 4]);
    assert_eq!(count_tasks_per_node(&world, "shop/agent"), [0, 1, 1]);
    set_availability(&mut world, drained, Availability::Active);
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world, "shop/agent"), [1, 1, 1]);
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [0, 2, 4], "tasks are not moved back");
}

#[test]
fn a_task_moves_when_its_node_no_longer_satisfies_a_constraint() {
    let mut world = World::at_newest_level(2);
    for index in 0..2 {
        let label = Command::SetNodeLabels {
            node: world.node(index),
            set: BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]),
            remove: Vec::new(),
        };
        world.request(label).unwrap();
    }
    let on_ssd = |spec| {
        modify(spec, |spec| {
            spec.template.placement.constraints.push("node.labels.disk==ssd".parse().unwrap());
        })
    };
    let services = vec![("web", on_ssd(replicated("web:1", 2))), ("agent", on_ssd(global("agent:1")))];
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [1, 1]);
    let node = world.node(0);
    let unlabel = Command::SetNodeLabels { node, set: BTreeMap::new(), remove: vec!["disk".to_owned()] };
    world.request(unlabel).unwrap();
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world, "shop/web"), [0, 2]);
    assert_eq!(count_tasks_per_node(&world, "shop/agent"), [0, 1]);
}

#[test]
fn global_services_follow_added_and_removed_nodes() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("agent", global("agent:1"))]).unwrap();
    world.run_until_idle();
    let new = world.add_node(4_000_000_000, 1_000);
    world.run_until_idle();
    assert_eq!(world.running("shop/agent").len(), 3);
    world.request(Command::RemoveNode { node: new, force: true }).unwrap();
    world.run_until_idle();
    assert_eq!(world.tasks("shop/agent").len(), 2);
    assert!(world.tasks("shop/agent").iter().all(|task| task.slot != Slot::Node(new)));
}

#[test]
fn moves_after_a_loss_are_limited() {
    let mut world = World::at_newest_level(2);
    world.limits = Limits { max_moves: 3, move_interval: Duration::from_secs(1), ..Limits::default() };
    world.apply("shop", vec![("web", replicated("web:1", 20))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    let mut max_created = 0;
    let mut moved = 0;
    // The lost node had 10 of the 20 tasks. Each iteration covers at most one interval.
    while moved < 10 {
        let start = world.now;
        let before = world.tasks("shop/web").len();
        while world.run_round() {}
        let created = world.tasks("shop/web").len() - before;
        max_created = max_created.max(created);
        moved += created;
        world.now = world.queue.next_wake().expect("more tasks are to move").min(start.plus_millis(1_000));
    }
    assert_eq!((max_created, moved), (3, 10));
}

#[test]
fn tasks_of_a_node_are_removed_a_day_after_its_loss() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2)), ("agent", global("agent:1"))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    world.run_for(23 * 60 * 60 * 1000);
    assert!(world.state.find_load(lost).is_some());
    world.run_for(2 * 60 * 60 * 1000);
    assert!(world.state.find_load(lost).is_none());
    world.return_node(lost);
    world.run_until_idle();
    assert_eq!(world.running("shop/agent").len(), 2);
}

#[test]
fn the_name_of_a_removed_stack_can_be_reused_at_once() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 4))]).unwrap();
    world.run_until_idle();
    let removed = world.service("shop/web").id;
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.apply("shop", vec![("web", replicated("web:2", 4))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"; 4]);
    assert!(world.state.service(removed).is_none());
    assert_eq!(world.state.tasks().filter(|task| task.service == removed).count(), 0);
}

#[test]
fn unplaced_tasks_of_a_removed_service_are_removed() {
    let mut world = World::at_newest_level(0);
    world.apply("shop", vec![("web", replicated("web:1", 4))]).unwrap();
    world.run_until_idle();
    assert_eq!(&*world.service("shop/web").unplaced[&1], "the cluster has no nodes yet");
    world.request(Command::RemoveService { service: "shop/web".parse().unwrap(), volumes: false }).unwrap();
    world.run_until_idle();
    assert_eq!(world.state.services().count(), 0);
    assert_eq!(world.state.task_count(), 0);
}

#[test]
fn repeated_commands_of_a_reconciliation_have_no_effect() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 6)), ("agent", global("agent:1"))]).unwrap();
    let mut rounds = 0;
    loop {
        let changes = reconcile(&world.state, &Scope::All, world.now, &world.limits);
        // The commands are executed twice. After that, none of them changes the state.
        for command in changes.commands.iter().chain(&changes.commands) {
            world.propose(command.clone()).unwrap();
        }
        for command in changes.commands {
            let before = world.state.clone();
            world.propose(command).unwrap();
            assert_eq!(world.state, before);
        }
        world.schedule();
        let has_changed = world.run_agents();
        if !world.deliver_reports() && !has_changed {
            break;
        }
        rounds += 1;
        assert!(rounds < 50);
    }
    assert_eq!(world.running("shop/web").len(), 6);
    assert_eq!(world.tasks("shop/web").len(), 6);
}

#[test]
fn a_slot_waits_for_the_end_of_its_previous_task() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let node = world.node(0);
    // The node stays ready, but its agent does not stop the task yet.
    world.agents.get_mut(&node).unwrap().connected = false;
    set_availability(&mut world, node, Availability::Drained);
    world.run_for(60_000);
    let waiting = |world: &World| {
        let tasks = world.tasks("shop/web");
        tasks.into_iter().filter(|task| task.desired == DesiredState::Ready).count()
    };
    assert_eq!(waiting(&world), 1);
    world.agents.get_mut(&node).unwrap().connected = true;
    world.run_until_idle();
    assert_eq!(waiting(&world), 0);
    assert_eq!(world.running("shop/web").len(), 2);
}
