//! Which services without a restart policy start again after their program has ended.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_leader::orchestrator::find_unreplaced_tasks;
use wharf_model::{Condition, Dependency, RestartOrigin, RestartPolicy, ServiceSpec, StackSpec, Task};

const IMPORT: &str = "shop/import";

fn without_policy(replicas: u32) -> ServiceSpec {
    modify(replicated("import:1", replicas), |spec| {
        spec.template.restart = RestartPolicy::without_key();
        spec.restart_origin = RestartOrigin::Default;
    })
}

fn start(services: Vec<(&str, ServiceSpec)>) -> (World, Task) {
    let mut world = World::at_newest_level(1);
    world.apply("shop", services).unwrap();
    world.run_for(60_000);
    let task = world.running(IMPORT).remove(0);
    (world, task)
}

/// Lets a task fail, and returns whether its slot gets another one.
fn is_restarted(world: &mut World, task: &Task) -> bool {
    let now = world.now;
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.deliver_reports();
    world.run_for(60_000);
    world.running(IMPORT).iter().any(|other| other.slot == task.slot && other.id > task.id)
}

#[test]
fn a_single_program_runs_once_and_its_failure_is_reported() {
    let (mut world, task) = start(vec![("import", without_policy(1))]);
    assert!(!is_restarted(&mut world, &task));
    assert_eq!(find_unreplaced_tasks(&world.state, world.service(IMPORT)), [task.id]);
}

#[test]
fn further_replicas_replace_no_task_and_let_it_restart() {
    let (mut world, task) = start(vec![("import", without_policy(1))]);
    world.apply("shop", vec![("import", without_policy(2))]).unwrap();
    world.run_for(60_000);
    assert!(world.running(IMPORT).iter().any(|other| other.id == task.id));
    assert!(is_restarted(&mut world, &task));
}

#[test]
fn a_service_with_a_dependent_restarts() {
    let needed = Dependency { condition: Condition::Started, required: true, restart: false };
    let web = modify(replicated("web:1", 1), |spec| spec.depends_on = [("import".to_owned(), needed)].into());
    let (mut world, task) = start(vec![("import", without_policy(1)), ("web", web)]);
    assert!(is_restarted(&mut world, &task));
}

#[test]
fn an_exposed_port_counts_only_for_the_command_of_the_image() {
    for command in [None, Some(vec!["import".to_owned()])] {
        let runs_once = command.is_some();
        let spec = modify(without_policy(1), |spec| spec.template.container.command = command);
        let (world, mut task) = start(vec![("import", spec)]);
        task.status.exposed_port = Some(80);
        assert_eq!(world.state.runs_once(&task), runs_once);
    }
}

#[test]
fn a_service_from_before_the_default_keeps_its_policy() {
    let earlier = modify(without_policy(1), |spec| spec.restart_origin = RestartOrigin::Unknown);
    let (mut world, task) = start(vec![("import", earlier.clone())]);
    let services = [("import".to_owned(), without_policy(1))].into();
    let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    world.state.keep_restart_origins(&mut spec);
    assert_eq!(spec.services["import"], earlier);
    assert!(is_restarted(&mut world, &task));
}
