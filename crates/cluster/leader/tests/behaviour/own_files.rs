//! Which tasks continue with the root filesystem of an earlier task, and where they are placed.

use crate::world::{
    World,
    spec::{job, modify, replicated, restart_policy},
};
use wharf_leader::releases::plan_stack_undo;
use wharf_model::{RestartCondition, ServiceSpec, StopReason, Task, ids::TaskId};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";

/// Returns a service whose restarts wait for five seconds.
fn web(image: &str) -> ServiceSpec {
    modify(replicated(image, 1), |spec| {
        spec.template.restart = restart_policy(RestartCondition::Any, 5_000, None);
    })
}

/// Returns a cluster with a running task, and with an empty node that new tasks prefer.
fn start() -> (World, Task) {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", web("web:1")), ("other", replicated("other:1", 2))]).unwrap();
    world.run_until_idle();
    world.add_node(4_000_000_000, 1_000);
    world.run_until_idle();
    let task = world.running(WEB).remove(0);
    (world, task)
}

/// Lets a task fail, and returns the attempt that then waits for its start.
fn fail(world: &mut World, task: &Task) -> Task {
    let now = world.now;
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.deliver_reports();
    world.run_for(3_000);
    world.tasks(WEB).pop().unwrap()
}

fn list_predecessors(world: &World, task: &Task) -> Vec<TaskId> {
    world.state.list_predecessors(task).iter().map(|other| other.id).collect()
}

#[test]
fn a_task_that_has_crashed_is_restarted_on_its_node_with_its_files() {
    let (mut world, first) = start();
    let second = fail(&mut world, &first);
    assert_eq!((second.node, list_predecessors(&world, &second)), (first.node, vec![first.id]));
    // This attempt may have taken the files, although it never starts.
    let third = fail(&mut world, &second);
    assert_eq!((third.node, list_predecessors(&world, &third)), (first.node, vec![first.id, second.id]));
    world.run_until_idle();
    let kept = world.tasks(WEB).into_iter().filter(|task| world.state.keeps_files(task));
    assert_eq!(Vec::from_iter(kept.map(|task| task.id)), [third.id]);
}

#[test]
fn a_restart_stays_on_its_node_and_an_update_begins_anew() {
    let (mut world, first) = start();
    world.request(Command::RestartService { service: WEB.parse().unwrap() }).unwrap();
    world.run_leader();
    world.schedule();
    let second = world.tasks(WEB).pop().unwrap();
    assert_eq!((second.node, list_predecessors(&world, &second)), (first.node, vec![first.id]));
    world.run_until_idle();

    world.apply("shop", vec![("web", web("web:2")), ("other", replicated("other:1", 2))]).unwrap();
    world.run_leader();
    world.schedule();
    let third = world.tasks(WEB).pop().unwrap();
    assert!(third.node.is_some() && third.node != first.node, "{third:?}");
    assert!(list_predecessors(&world, &third).is_empty());
}

#[test]
fn a_service_of_swarm_loses_its_files_only_when_a_user_asks() {
    let mut world = World::at_newest_level(1);
    let spec = modify(web("web:1"), |spec| spec.docker_settings = "{}".to_owned());
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
    let first = world.running(WEB).remove(0);
    let second = fail(&mut world, &first);
    assert_eq!(list_predecessors(&world, &second), [first.id]);
    world.run_until_idle();

    world.request(Command::RestartService { service: WEB.parse().unwrap() }).unwrap();
    world.run_leader();
    world.schedule();
    let third = world.tasks(WEB).pop().unwrap();
    assert!(third.id > second.id && list_predecessors(&world, &third).is_empty());
}

#[test]
fn a_recreation_begins_anew_once() {
    let (mut world, first) = start();
    let apply = |world: &mut World, recreated| {
        let spec = modify(web("web:1"), |spec| spec.template.recreated = recreated);
        world.apply("shop", vec![("web", spec), ("other", replicated("other:1", 2))]).unwrap();
        world.run_leader();
        world.schedule();
        world.tasks(WEB).pop().unwrap()
    };
    let second = apply(&mut world, 1);
    assert_ne!(second.id, first.id);
    assert!(world.state.list_predecessors(&second).is_empty());
    world.run_until_idle();
    // Neither the same request nor the plain file changes anything.
    assert_eq!([apply(&mut world, 1).id, apply(&mut world, 0).id], [second.id; 2]);
    world.request(Command::RestartService { service: WEB.parse().unwrap() }).unwrap();
    world.run_leader();
    world.schedule();
    assert_eq!(list_predecessors(&world, &world.tasks(WEB).pop().unwrap()), [second.id]);
}

#[test]
fn unhealthy_and_preempted_tasks_keep_their_files_and_jobs_do_not() {
    let (mut world, first) = start();
    fail(&mut world, &first);
    let mut ended = world.tasks(WEB).remove(0);
    assert!(world.state.keeps_files(&ended));
    ended.status.unhealthy = true;
    assert!(world.state.keeps_files(&ended));
    ended.stop_reason = Some(StopReason::Preempted(first.service));
    assert!(world.state.keeps_files(&ended));

    world.apply("batch", vec![("job", job("web:1", 1, 1))]).unwrap();
    world.run_for(1_000);
    assert!(!world.state.keeps_files(&world.tasks("batch/job")[0]));
}

#[test]
fn adopted_files_outlast_a_failed_health_check_and_a_rollback_of_the_placement() {
    let (label, value) = ServiceSpec::create_adopted_files_label(&["/app".to_owned()]);
    let mut adopted = web("web:1");
    adopted.labels.insert(label, value);
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", adopted)]).unwrap();
    world.run_until_idle();
    let first = world.running(WEB).remove(0);
    fail(&mut world, &first);
    let mut ended = world.tasks(WEB).remove(0);
    ended.status.unhealthy = true;
    for reason in [None, Some(StopReason::Updated), Some(StopReason::RolledBack)] {
        ended.stop_reason = reason;
        assert!(world.state.keeps_files(&ended), "{reason:?}");
    }
}

#[test]
fn the_record_of_adopted_files_returns_with_the_earlier_settings() {
    let (label, value) = ServiceSpec::create_adopted_files_label(&["/app".to_owned()]);
    let mut adopted = web("web:1");
    adopted.labels.insert(label, value);
    let mut world = World::at_newest_level(1);
    for spec in [adopted, web("web:2")] {
        world.apply("shop", vec![("web", spec)]).unwrap();
        world.run_for(60_000);
    }
    assert!(!world.service(WEB).spec.has_adopted_files());
    let (_, rollback) = plan_stack_undo(&world.state, "shop", None).unwrap();
    world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
    assert_eq!(world.service(WEB).spec.list_adopted_files(), ["/app"]);
}
