//! Reasons why the cluster stops tasks, as users see them in events and in the messages of tasks.

use crate::world::{
    World,
    spec::{global, job, modify, replicated},
};
use wharf_model::{
    Availability, DesiredState, NodeState, Overlap, Schedule, ServiceName, ServiceSpec, Task, ids::Millis,
};
use wharf_replicated::command::Command;

fn web() -> ServiceName {
    ServiceName::new("shop", "web")
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
}

fn explain(world: &World, task: &Task) -> String {
    let task = world.state.task(task.id).expect("the cluster keeps some ended tasks");
    world.state.explain_end(task, &task.status.message)
}

/// Runs a service with two tasks on two nodes, and `change` while they run. Returns the reasons in the events
/// about stopped tasks, and checks that the tasks have the same reasons.
fn stop(change: impl FnOnce(&mut World, &[Task])) -> Vec<String> {
    let mut world = World::at_newest_level(2);
    apply(&mut world, replicated("web:1", 2));
    apply(&mut world, replicated("web:2", 2));
    let running = world.running("shop/web");
    let last = world.state.history().last().unwrap().sequence;
    change(&mut world, &running);
    world.run_for(1_000);
    let ends =
        world.state.history().iter().filter(|record| record.sequence > last && &*record.action == "shutdown");
    let reasons: Vec<String> = ends.map(|record| record.message.to_string()).collect();
    for task in running.iter().filter(|task| world.state.task(task.id).is_some_and(|task| task.is_final())) {
        assert!(reasons.contains(&explain(&world, task)), "{}", explain(&world, task));
    }
    reasons
}

#[test]
fn users_see_why_a_task_was_stopped() {
    let request = |command| {
        move |world: &mut World, _: &[Task]| {
            world.request(command).unwrap();
        }
    };
    assert_eq!(stop(|world, _| apply(world, replicated("web:3", 2))), ["replaced by an update"; 2]);
    assert_eq!(
        stop(request(Command::UndoRollout { service: web(), to: None })),
        ["replaced by a rollback"; 2]
    );
    assert_eq!(stop(request(Command::RestartService { service: web() })), ["replaced by a restart"; 2]);
    let restart_one = |world: &mut World, running: &[Task]| {
        let tasks = vec![(running[0].id, DesiredState::Shutdown)];
        world.request(Command::SetDesired { tasks }).unwrap();
    };
    assert_eq!(stop(restart_one), ["replaced by a restart"]);
    assert_eq!(
        stop(request(Command::ScaleServices { replicas: vec![(web(), 1)] })),
        ["the service was scaled down"]
    );
    assert_eq!(
        stop(request(Command::RemoveService { service: web(), volumes: false })),
        ["the service was removed"; 2]
    );
    let drain = |world: &mut World, running: &[Task]| {
        let node = running[0].node.unwrap();
        world.request(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
    };
    assert_eq!(stop(drain), ["node node-1 was drained"]);
    let constrain = |world: &mut World, _: &[Task]| {
        let node = world.node(0);
        let set = [("zone".to_owned(), "a".to_owned())].into();
        world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
        let constraint = "node.labels.zone==a".parse().unwrap();
        let spec =
            modify(replicated("web:2", 2), |spec| spec.template.placement.constraints = vec![constraint]);
        apply(world, spec);
    };
    assert_eq!(stop(constrain), ["node node-2 no longer meets the placement rules"]);
}

#[test]
fn users_see_why_a_task_was_lost() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, replicated("web:1", 2));
    let lost = world.running("shop/web").into_iter().find(|task| task.node == Some(world.node(0))).unwrap();
    world.lose_node(world.node(0));
    world.run_for(20_000);
    let message = |world: &World, action: &str| {
        let found = world.state.history().iter().filter(|record| &*record.action == action).last();
        found.map(|record| record.message.to_string()).unwrap_or_default()
    };
    assert_eq!(message(&world, "lost"), "node node-1 is down, and another task replaces this one");
    // Its successor also runs when the node returns, so one of the two has to stop.
    world
        .request(Command::SetAvailability { node: world.node(0), availability: Availability::Drained })
        .unwrap();
    world.return_node(world.node(0));
    world.run_for(1_000);
    assert_eq!(world.state.node(world.node(0)).unwrap().status.state, NodeState::Ready);
    assert_eq!(explain(&world, &lost), "node node-1 was lost, and another task has replaced this one");
}

#[test]
fn tasks_that_end_by_themselves_have_no_such_reason() {
    let mut world = World::at_newest_level(1);
    let spec = modify(global("failing:1"), |spec| spec.template.restart.delay = Millis(1_000));
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(5_000);
    let failed = world.tasks("shop/web").into_iter().find(Task::is_final).unwrap();
    assert_eq!(explain(&world, &failed), "exit code 1");
}

/// Returns the messages of the events about stopped tasks.
fn list_reasons(world: &World) -> Vec<String> {
    let ends = world.state.history().iter().filter(|record| &*record.action == "shutdown");
    ends.map(|record| record.message.to_string()).collect()
}

#[test]
fn a_replacement_is_withdrawn_when_the_lost_node_returns() {
    // The replacement has not started yet, or it runs.
    for has_started in [false, true] {
        let mut world = World::at_newest_level(2);
        apply(&mut world, replicated("web:1", 2));
        world.lose_node(world.node(0));
        while world.run_leader() {}
        if has_started {
            world.run_for(1_000);
        }
        world.return_node(world.node(0));
        while world.run_leader() {}
        world.run_for(1_000);
        assert_eq!(list_reasons(&world), ["the lost node has returned, and the previous task continues"]);
    }
}

#[test]
fn a_task_leaves_a_node_that_cannot_start_it() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_leader();
    let node = world.node(0);
    let mut description = (*world.state.node(node).unwrap().description).clone();
    "its disk is full".clone_into(&mut description.trouble);
    world.propose(Command::DescribeNode { node, description }).unwrap();
    world.run_until_idle();
    assert_eq!(list_reasons(&world), ["node node-1 could not start tasks"]);
}

#[test]
fn a_run_that_the_next_one_replaces_was_not_restarted() {
    let mut world = World::at_newest_level(1);
    let schedule =
        Schedule { cron: "* * * * *".to_owned(), overlap: Overlap::Replace, ..Schedule::default() };
    world
        .apply("shop", vec![("web", modify(job("web:1", 1, 1), |spec| spec.schedule = Some(schedule)))])
        .unwrap();
    world.run_for(150_000);
    assert_eq!(list_reasons(&world)[0], "its run was replaced, or no longer needs it");
}
