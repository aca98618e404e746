//! Lost nodes that return: their healthy tasks are kept. The tests run in a simulated cluster (`World`).
//! `request` executes a command of a client, and `propose` one of the leader. Times are in milliseconds.

use crate::world::{
    World,
    spec::{job, modify, replicated, with_volume},
};
use std::collections::BTreeSet;
use wharf_model::{
    DesiredState, Mount, MountKind, NodeState, Run, StackSpec, Submounts, TaskState, VolumeSpec,
    ids::{NodeId, TaskId, to_millis},
};
use wharf_replicated::command::{Command, TaskReport};

fn list_task_ids(world: &World, service: &str) -> BTreeSet<TaskId> {
    world.running(service).iter().map(|task| task.id).collect()
}

/// Lets lost nodes come back as with a real leader: they become unknown one after another, and then ready
/// together.
fn return_nodes(world: &mut World, nodes: &[NodeId]) {
    for node in nodes {
        world.agents.get_mut(node).unwrap().connected = true;
        world.set_node(*node, NodeState::Unknown);
        world.run_for(100);
    }
    let ready = nodes.iter().map(|node| (*node, NodeState::Ready, String::new())).collect();
    world.propose(Command::SetNodeStates { nodes: ready }).unwrap();
    world.run_for(1_000);
}

/// Returns all tasks that agents have reported as starting or running.
fn list_started_tasks(world: &World) -> BTreeSet<TaskId> {
    let reports = world.log.iter().filter_map(|envelope| match &envelope.command {
        Command::ReportTasks { reports } => Some(reports),
        _ => None,
    });
    let has_started = |report: &&TaskReport| matches!(report.state, TaskState::Starting | TaskState::Running);
    reports.flatten().filter(has_started).map(|report| report.task).collect()
}

#[test]
fn all_tasks_continue_after_all_nodes_return() {
    let mut world = World::at_newest_level(11);
    world
        .apply("shop", vec![("web", replicated("web:1", 15)), ("db", with_volume(replicated("db:1", 1)))])
        .unwrap();
    // A job of six tasks; 0 allows all of them to run at the same time.
    world.apply("batch", vec![("index", job("web:1", 6, 0))]).unwrap();
    world.run_for(1_000);
    let before = ["shop/web", "shop/db", "batch/index"].map(|service| list_task_ids(&world, service));
    assert_eq!(before.each_ref().map(BTreeSet::len), [15, 1, 6]);
    let nodes: Vec<NodeId> = world.agents.keys().copied().collect();
    nodes.iter().for_each(|node| world.lose_node(*node));
    world.run_for(20_000);
    assert_eq!(world.running("shop/web").len(), 0, "successors are created");
    let created = world.state.tasks().count();
    assert!(created > 22, "{created} tasks");
    return_nodes(&mut world, &nodes);
    let after = ["shop/web", "shop/db", "batch/index"].map(|service| list_task_ids(&world, service));
    assert_eq!(after, before);
    assert_eq!(
        list_started_tasks(&world),
        before.into_iter().flatten().collect(),
        "no successor has started"
    );
    assert_eq!(world.state.task_count(), 22, "the successors are removed");
}

#[test]
fn the_tasks_that_are_spread_better_are_kept() {
    let mut world = World::at_newest_level(4);
    world.apply("shop", vec![("web", replicated("web:1", 8))]).unwrap();
    world.run_until_idle();
    let before = list_task_ids(&world, "shop/web");
    let lost = [world.node(0), world.node(1)];
    lost.iter().for_each(|node| world.lose_node(*node));
    world.run_for(5_000);
    assert_eq!(world.running("shop/web").len(), 8, "all tasks run on the other two nodes");
    return_nodes(&mut world, &lost);
    let running = world.running("shop/web");
    assert_eq!(running.len(), 8);
    for node in world.agents.keys() {
        assert_eq!(running.iter().filter(|task| task.node == Some(*node)).count(), 2, "{running:#?}");
    }
    assert_eq!(list_task_ids(&world, "shop/web"), before, "the previous tasks were spread evenly");
    // If a single node is lost, its two tasks move. When it returns, at least the six tasks of other nodes
    // continue, although another service was added meanwhile.
    world.lose_node(lost[0]);
    world.run_for(5_000);
    world.apply("other", vec![("web", replicated("web:1", 1))]).unwrap();
    let moved = list_task_ids(&world, "shop/web");
    return_nodes(&mut world, &lost[..1]);
    let kept = list_task_ids(&world, "shop/web").intersection(&moved).count();
    assert!(kept >= 6, "{kept} tasks of other nodes continue");
}

#[test]
fn a_healthy_successor_is_kept_instead_of_a_returned_task_that_still_starts() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    while !world.tasks("shop/web").iter().any(|task| task.status.state == TaskState::Starting) {
        world.run_round();
    }
    let node = world.tasks("shop/web")[0].node.unwrap();
    world.lose_node(node);
    world.run_for(5_000);
    let successor = list_task_ids(&world, "shop/web");
    // The agent reports nothing new.
    world.set_node(node, NodeState::Ready);
    world.run_for(1_000);
    assert_eq!((successor.len(), list_task_ids(&world, "shop/web")), (1, successor));
}

#[test]
fn a_task_that_ended_on_a_lost_node_is_replaced() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web");
    let node = world.node(0);
    world.lose_node(node);
    world.run_for(5_000);
    let now = world.now;
    world.agents.get_mut(&node).unwrap().fail(before[0].id, now);
    world.agents.get_mut(&node).unwrap().connected = true;
    world.set_node(node, NodeState::Unknown);
    // The agent reports the end before the node is ready, so that the successor is not delayed.
    world.run_for(100);
    world.set_node(node, NodeState::Ready);
    world.run_for(100);
    let after = world.running("shop/web");
    assert_eq!(after.len(), 2);
    assert!(after.iter().any(|task| task.id == before[1].id), "{after:#?}");
    assert!(after.iter().all(|task| task.id != before[0].id), "{after:#?}");
}

#[test]
fn a_successor_with_a_shared_volume_does_not_start_beside_a_returned_task() {
    // The node returns after each number of steps, before and after the start of the successor. Only one task
    // is kept.
    for steps in 0..12 {
        let mut world = World::at_newest_level(2);
        let shared =
            VolumeSpec { options: [("type".to_owned(), "nfs4".to_owned())].into(), ..VolumeSpec::default() };
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
            volumes: [("shop_data".to_owned(), shared)].into(),
            ..StackSpec::default()
        };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        world.run_until_idle();
        let previous = world.running("shop/db").remove(0);
        let node = previous.node.unwrap();
        world.lose_node(node);
        for _ in 0..steps {
            world.run_round();
        }
        let started_before = list_started_tasks(&world);
        // These tasks were told to run before the node returned, so they may still start.
        let allowed: BTreeSet<TaskId> = world
            .tasks("shop/db")
            .iter()
            .filter(|task| task.desired == DesiredState::Running)
            .map(|task| task.id)
            .collect();
        return_nodes(&mut world, &[node]);
        assert_eq!(
            list_task_ids(&world, "shop/db"),
            [previous.id].into(),
            "after {steps} steps: the task with the data is kept"
        );
        let others: BTreeSet<TaskId> =
            list_started_tasks(&world).difference(&started_before).copied().collect();
        assert!(others.is_subset(&allowed), "after {steps} steps {others:?} started at the same time");
    }
}

#[test]
fn an_unstarted_task_of_a_lost_node_does_not_start_when_the_node_returns() {
    let mut world = World::at_newest_level(2);
    let kind = MountKind::Bind {
        // Each task has a directory of its own, so the next one may start on the other node.
        source: "/srv/{{.Task.ID}}".to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    let spec = modify(replicated("db:1", 1), |spec| {
        spec.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    });
    world.apply("shop", vec![("db", spec)]).unwrap();
    while world.tasks("shop/db").iter().all(|task| task.status.state != TaskState::Ready) {
        world.run_round();
    }
    let task = world.tasks("shop/db").remove(0);
    let lost = task.node.unwrap();
    let other = world.agents.keys().copied().find(|id| Some(*id) != task.node);
    // The agent of the lost node makes no progress until the successor runs.
    world.set_node(lost, NodeState::Down);
    while world.running("shop/db").is_empty() {
        world.run_leader();
        let World { agents, state, now, .. } = &mut world;
        let agent = agents.get_mut(&other.unwrap()).unwrap();
        agent.receive_assignment(state);
        let failing = false;
        agent.step(*now, failing);
        world.deliver_reports();
    }
    // `world::single_writer` checks after every step that the two tasks do not run at the same time.
    world.set_node(lost, NodeState::Ready);
    world.run_until_idle();
    let running = world.running("shop/db");
    assert!(running.len() == 1 && running[0].id != task.id, "{running:#?}");
}

#[test]
fn an_update_during_the_loss_of_a_node_is_kept() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 3))]).unwrap();
    world.run_until_idle();
    let lost = world.node(2);
    world.lose_node(lost);
    world.run_for(5_000);
    world.apply("shop", vec![("web", replicated("web:2", 3))]).unwrap();
    world.run_for(60_000);
    return_nodes(&mut world, &[lost]);
    assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
    assert!(world.agents[&lost].tasks.values().all(|state| *state != TaskState::Running));
}

#[test]
fn a_run_continues_when_its_node_returns() {
    let mut world = World::at_newest_level(2);
    let spec = modify(job("web:1", 1, 1), |spec| spec.run = Some(Run { remove: true, ..Run::default() }));
    let run = Command::Run { name: "once".to_owned(), spec: spec.into(), node: None };
    world.request(run).unwrap();
    world.run_for(1_000);
    let task = world.running("run/once").remove(0);
    let node = task.node.unwrap();
    world.lose_node(node);
    world.run_for(60_000);
    assert_eq!(world.running("run/once").len(), 0);
    return_nodes(&mut world, &[node]);
    assert_eq!(list_task_ids(&world, "run/once"), [task.id].into());
}

#[test]
fn tasks_of_a_node_that_stays_lost_are_removed() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    world.run_for(to_millis(world.limits.orphan_after) + 1_000);
    assert!(world.tasks("shop/web").iter().all(|task| task.is_final() || task.is_wanted()));
    // If the node returns later, its tasks are stopped.
    return_nodes(&mut world, &[lost]);
    assert_eq!(world.running("shop/web").len(), 2);
    assert!(world.agents[&lost].tasks.values().all(|state| *state != TaskState::Running));
}

#[test]
fn a_removed_slot_on_a_node_that_stays_lost_is_deleted() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 2)))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    let replicas = vec![("shop/db".parse().unwrap(), 0)];
    world.request(Command::ScaleServices { replicas }).unwrap();
    world.run_for(2 * to_millis(world.limits.orphan_after));
    assert_eq!(world.tasks("shop/db"), []);
}
