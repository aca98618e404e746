//! The order of starts after a reboot, and restarts on a full disk.

use crate::{
    budgets::{drain, set_availability},
    dependencies::add_dependency,
    world::{
        World,
        spec::{job, modify, replicated, restart_policy},
    },
};
use wharf_leader::orchestrator::list_awaited_services;
use wharf_model::{
    Availability, Condition, Hindrances, NodeDescription, RestartCondition, ServiceName, TaskState,
    TroubleCause,
};
use wharf_replicated::command::{Command, TaskReport};

/// Ends the running task of `shop/web`, and returns what its successor waits for.
fn end_web(world: &mut World, ended_with_machine: bool) -> Vec<(String, bool)> {
    let task = world.running("shop/web").remove(0);
    let report = TaskReport {
        task: task.id,
        node: task.node.unwrap(),
        state: TaskState::Failed,
        node_trouble: ended_with_machine,
        hindrances: Hindrances { ended_with_machine, ..Hindrances::default() },
        ..TaskReport::default()
    };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    world.run_leader();
    world.run_leader();
    let successor = world.tasks("shop/web").into_iter().max_by_key(|task| task.id).unwrap();
    // Only a user's restart may delete files on a full disk.
    assert!(!world.state.task(task.id).unwrap().ends_by_restart());
    assert!(!world.state.frees_disk_at_start(&successor));
    assert!(successor.id > task.id && successor.node.is_some(), "{successor:?}");
    let awaited = list_awaited_services(&world.state, &successor).into_iter();
    awaited.map(|(name, needs_health)| (name.to_string(), needs_health)).collect()
}

#[test]
fn only_after_a_reboot_does_a_task_wait_for_the_dependencies_that_should_run() {
    for ended_with_machine in [false, true] {
        let mut world = World::at_newest_level(1);
        let once = modify(job("job", 1, 1), |spec| {
            spec.template.restart = restart_policy(RestartCondition::OnFailure, 0, None);
        });
        let web = add_dependency(replicated("web:1", 1), "migrate", Condition::Completed);
        let web = add_dependency(add_dependency(web, "cache", Condition::Started), "off", Condition::Healthy);
        let services = vec![
            ("db", replicated("db:1", 1)),
            ("cache", replicated("cache:1", 1)),
            ("off", replicated("off:1", 0)),
            ("migrate", add_dependency(once, "db", Condition::Healthy)),
            ("web", web),
        ];
        world.apply("shop", services).unwrap();
        world.run_until_idle();
        let expected = [("shop/cache".to_owned(), false), ("shop/db".to_owned(), true)];
        assert_eq!(
            end_web(&mut world, ended_with_machine),
            if ended_with_machine { &expected[..] } else { &[] }
        );
    }
}

#[test]
fn tasks_that_return_after_a_drain_keep_their_order_and_their_files() {
    let mut world = World::at_newest_level(1);
    let web = add_dependency(replicated("web:1", 1), "db", Condition::Healthy);
    world.apply("shop", vec![("db", replicated("db:1", 1)), ("web", web)]).unwrap();
    world.run_until_idle();
    let first = world.running("shop/web").remove(0).id;
    drain(&mut world, 0);
    world.run_for(120_000);
    assert!(world.running("shop/web").is_empty());
    set_availability(&mut world, 0, Availability::Active);
    world.run_leader();
    world.schedule();
    let successor = world.tasks("shop/web").into_iter().max_by_key(|task| task.id).unwrap();
    let awaited = list_awaited_services(&world.state, &successor);
    assert_eq!(awaited.get(&ServiceName::new("shop", "db")), Some(&true), "{successor:?}");
    assert!(world.state.list_predecessors(&successor).iter().any(|task| task.id == first));
    assert!(!world.state.frees_disk_at_start(&successor));
}

#[test]
fn the_only_node_restarts_a_service_although_its_disk_is_full() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web").remove(0).id;
    let node = world.node(0);
    let description = NodeDescription {
        trouble: "its disk is full".to_owned(),
        trouble_cause: Some(TroubleCause::Disk),
        ..(*world.state.node(node).unwrap().description).clone()
    };
    world.propose(Command::DescribeNode { node, description }).unwrap();
    world.request(Command::RestartService { service: ServiceName::new("shop", "web") }).unwrap();
    world.run_for(60_000);
    let restarted = world.running("shop/web").remove(0).id;
    assert_ne!(restarted, before);
    assert!(world.state.frees_disk_at_end(world.state.task(before).unwrap()));
    // Nobody has agreed to the loss of the files if only a task is restarted.
    let tasks = vec![(restarted, wharf_model::DesiredState::Shutdown)];
    world.request(Command::SetDesired { tasks }).unwrap();
    assert!(!world.state.frees_disk_at_end(world.state.task(restarted).unwrap()));
    world.run_for(60_000);
    let restarted = world.running("shop/web").remove(0).id;
    // An update needs space for its image, so it waits.
    world.apply("shop", vec![("web", replicated("web:2", 1))]).unwrap();
    world.run_for(10_000);
    assert_eq!(world.running("shop/web")[0].id, restarted);
}
