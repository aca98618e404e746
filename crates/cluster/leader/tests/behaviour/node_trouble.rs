//! Nodes with a full disk, and nodes that shut down. The tests run in a simulated cluster (`World`).

use crate::world::{
    World,
    spec::{global, modify, replicated, restart_policy, update_config, with_volume},
};
use wharf_model::{FailureAction, NodeState, Order, RestartCondition, RolloutState, TaskState, ids::NodeId};
use wharf_replicated::command::Command;

const DISK_FULL: &str = "its disk is full";

/// Lets a node report a reason why it cannot start new tasks. An empty string reports that it can.
fn set_trouble(world: &mut World, node: NodeId, trouble: &str) {
    let mut description = (*world.state.node(node).unwrap().description).clone();
    trouble.clone_into(&mut description.trouble);
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[test]
fn a_node_with_a_full_disk_keeps_its_tasks_and_gets_no_new_ones() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web");
    let full = world.node(0);
    let other = world.node(1);
    set_trouble(&mut world, full, DISK_FULL);
    world.apply("more", vec![("web", replicated("web:1", 4))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web"), before);
    assert!(world.running("more/web").iter().all(|task| task.node == Some(other)));
    set_trouble(&mut world, other, DISK_FULL);
    world.apply("last", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_for(1_000);
    assert_eq!(world.unplaced_reason("last/web"), "2 of 2 nodes: its disk is full");
    set_trouble(&mut world, full, "");
    world.run_until_idle();
    assert_eq!(world.running("last/web")[0].node, Some(full));
}

#[test]
fn unprepared_tasks_move_to_another_node_unless_they_need_a_volume() {
    let mut world = World::at_newest_level(2);
    let db = with_volume(replicated("web:1", 1));
    world.apply("shop", vec![("web", replicated("web:1", 4)), ("db", db)]).unwrap();
    // The tasks have nodes, but the agents have not started to prepare them.
    world.run_leader();
    let full_node = world.tasks("shop/db")[0].node.unwrap();
    set_trouble(&mut world, full_node, DISK_FULL);
    world.run_until_idle();
    let running = world.running("shop/web");
    assert_eq!(running.len(), 4);
    assert!(running.iter().all(|task| task.node != Some(full_node)), "{running:#?}");
    assert_eq!(world.running("shop/db")[0].node, Some(full_node));
}

#[test]
fn a_task_that_failed_on_a_full_node_is_replaced_despite_its_restart_policy() {
    let mut world = World::at_newest_level(2);
    let spec = modify(replicated("missing:1", 1), |spec| {
        spec.template.restart = restart_policy(RestartCondition::None, 0, None);
    });
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(1_000);
    let task = world.tasks("shop/web").remove(0);
    assert_eq!((world.tasks("shop/web").len(), task.status.state), (1, TaskState::Failed));
    // From now on, the image can be pulled. The node reports the full disk after the failure.
    world.failing = false;
    set_trouble(&mut world, task.node.unwrap(), DISK_FULL);
    world.run_until_idle();
    let running = world.running("shop/web");
    assert!(running.len() == 1 && running[0].node != task.node, "{running:#?}");
}

/// Lets a node report that its machine shuts down.
fn shut_down(world: &mut World, node: NodeId) {
    let mut description = (*world.state.node(node).unwrap().description).clone();
    description.shutting_down = true;
    description.trouble = "its machine shuts down".to_owned();
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[test]
fn the_tasks_of_a_node_that_shuts_down_are_replaced_at_once() {
    let mut world = World::at_newest_level(3);
    let db = with_volume(replicated("db:1", 1));
    world
        .apply("shop", vec![("web", replicated("web:1", 3)), ("db", db), ("agent", global("web:1"))])
        .unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    let before = world.state.load(node).tasks;
    shut_down(&mut world, node);
    // No time passes.
    while world.run_round() {}
    let running = world.running("shop/web");
    assert!(running.len() == 3 && running.iter().all(|task| task.node != Some(node)), "{running:#?}");
    assert_eq!((world.running("shop/db").len(), world.running("shop/agent").len()), (0, 2));
    assert!(world.unplaced_reason("shop/db").contains("its machine shuts down"));

    world.lose_node(node);
    world.run_for(60_000);
    world.return_node(node);
    let mut description = (*world.state.node(node).unwrap().description).clone();
    description.shutting_down = false;
    description.trouble = String::new();
    world.propose(Command::DescribeNode { node, description }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web"), running, "the node does not get these tasks back");
    assert_eq!(world.running("shop/db")[0].node, Some(node), "the volume is there");
    assert_eq!(world.running("shop/agent").len(), 3);
    let after = world.state.load(node).tasks;
    assert!(after.iter().all(|task| !before.contains(task)), "{after:?} has tasks of {before:?}");
    let events = world.state.history().iter().filter(|record| &*record.kind == "node");
    let events: Vec<String> = events.map(|record| format!("{} {}", record.action, record.message)).collect();
    assert!(events.contains(&"shutting down its machine shuts down".to_owned()), "{events:?}");
    assert!(events.contains(&"recovered ".to_owned()), "{events:?}");
}

#[test]
fn failures_because_of_a_node_do_not_stop_an_update() {
    let mut world = World::at_newest_level(2);
    let spec = |image| {
        modify(replicated(image, 2), |spec| {
            spec.update = update_config(0, Order::StopFirst, FailureAction::Pause);
            // The restart policy does not apply to these failures either.
            spec.template.restart = restart_policy(RestartCondition::OnFailure, 0, Some(0));
        })
    };
    world.apply("shop", vec![("web", spec("web:1"))]).unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("web", spec("web:2"))]).unwrap();
    while world.running_images("shop/web") != ["web:2"; 2] {
        world.run_round();
    }
    // The disk of the node becomes full. Its program fails within the `monitor` time of the update.
    let task = world.running("shop/web").remove(0);
    let node = task.node.unwrap();
    let now = world.now;
    let agent = world.agents.get_mut(&node).unwrap();
    agent.in_trouble = true;
    agent.fail(task.id, now);
    world.deliver_reports();
    set_trouble(&mut world, node, DISK_FULL);
    world.run_for(3_000);
    // The failure does not count later either, when the disk has free space again.
    set_trouble(&mut world, node, "");
    world.run_until_idle();
    let rollout = world.service("shop/web").rollout.clone().unwrap();
    assert_eq!(rollout.state, RolloutState::Completed, "{rollout:?}");
    assert_eq!(world.running_images("shop/web"), ["web:2"; 2]);
    assert_eq!(world.state.node(node).unwrap().status.state, NodeState::Ready);
}

#[test]
fn the_third_attempt_goes_to_another_node_if_the_first_two_could_not_start() {
    let mut world = World::at_newest_level(2);
    // The load of one node makes the scheduler prefer the other.
    world.apply("other", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("web", replicated("missing:1", 1))]).unwrap();
    let list_nodes =
        |world: &World| Vec::from_iter(world.tasks("shop/web").iter().filter_map(|task| task.node));
    for _ in 0..300 {
        if list_nodes(&world).len() < 3 {
            world.run_for(100);
        }
    }
    let nodes = list_nodes(&world);
    assert!(nodes[0] == nodes[1] && nodes[1] != nodes[2], "{nodes:?}");
}
