//! Jobs: services whose tasks complete. In the simulated cluster, containers of `job` images complete, and
//! containers of `failing` images exit with an error.

use crate::world::{
    World,
    spec::{job, modify},
};
use wharf_model::{Mode, RestartCondition, ServiceSpec, TaskState};
use wharf_replicated::command::Command;

fn count_completed(world: &World) -> usize {
    world.tasks("shop/job").iter().filter(|task| task.status.state == TaskState::Complete).count()
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("job", spec)]).unwrap();
}

#[test]
fn a_job_runs_its_completions_with_limited_concurrency() {
    // The last value is the highest number of tasks that run at the same time. A limit of 0 means no limit.
    for (completions, concurrent, expected) in [(7, 2, 2), (3, 5, 3), (4, 0, 4)] {
        let mut world = World::at_newest_level(3);
        apply(&mut world, job("job:1", completions, concurrent));
        let mut max_active = 0;
        while world.run_round() {
            let active = world.tasks("shop/job").iter().filter(|task| task.is_wanted()).count();
            max_active = max_active.max(active);
        }
        assert_eq!(max_active, expected);
        assert_eq!(count_completed(&world), completions as usize);
        assert_eq!(world.tasks("shop/job").len(), completions as usize);
    }
}

#[test]
fn failed_attempts_are_repeated_up_to_the_maximum() {
    let mut world = World::at_newest_level(2);
    let spec = modify(job("failing:1", 2, 1), |spec| spec.template.restart.max_attempts = Some(2));
    apply(&mut world, spec.clone());
    world.run_until_idle();
    // Each of the two slots has its first task and two restarts.
    assert_eq!(world.tasks("shop/job").len(), 6);
    assert_eq!(count_completed(&world), 0);
    // An update of the job runs it again and removes the previous attempts.
    apply(&mut world, modify(spec, |spec| spec.template.container.image = "job:2".to_owned()));
    world.run_until_idle();
    assert_eq!(count_completed(&world), 2);
    assert_eq!(world.tasks("shop/job").len(), 2);
}

#[test]
fn a_global_job_completes_once_on_every_node() {
    let mut world = World::at_newest_level(3);
    let spec = modify(job("job:1", 0, 0), |spec| {
        spec.mode = Mode::GlobalJob;
        spec.template.restart.condition = RestartCondition::OnFailure;
    });
    apply(&mut world, spec);
    world.run_until_idle();
    assert_eq!(count_completed(&world), 3);
    // A node with one CPU and 1000 bytes of memory.
    world.add_node(1_000_000_000, 1_000);
    world.run_until_idle();
    assert_eq!(count_completed(&world), 4);
    // A restart runs the job again, with a new version of its template.
    world.request(Command::RestartService { service: "shop/job".parse().unwrap() }).unwrap();
    world.run_until_idle();
    assert_eq!(count_completed(&world), 4);
    assert!(world.tasks("shop/job").iter().all(|task| task.template_version == 2));
}

#[test]
fn new_placement_rules_do_not_run_a_completed_job_again() {
    let mut world = World::at_newest_level(2);
    let list_tasks = |world: &World| world.tasks("shop/job").iter().map(|task| task.id).collect::<Vec<_>>();
    apply(&mut world, job("job:1", 2, 0));
    world.run_until_idle();
    apply(&mut world, job("job:2", 2, 0));
    world.run_until_idle();
    // The job returns to its first version, and runs again.
    let before = list_tasks(&world);
    apply(&mut world, job("job:1", 2, 0));
    world.run_until_idle();
    let completed = list_tasks(&world);
    assert!(completed.len() == 2 && completed[0] > before[1], "{before:?} {completed:?}");
    let constrained = modify(job("job:1", 2, 0), |spec| {
        spec.template.placement.constraints.push("node.hostname!=other".parse().unwrap());
    });
    apply(&mut world, constrained);
    world.run_until_idle();
    assert_eq!(list_tasks(&world), completed);
    let rollout = world.service("shop/job").rollout.as_ref().unwrap();
    assert!(rollout.message.contains("only placement rules changed"), "{}", rollout.message);
}

#[test]
fn a_job_of_a_lost_node_runs_on_another_node() {
    let mut world = World::at_newest_level(2);
    // Containers of this image do not complete, so both tasks run when the node is lost.
    apply(&mut world, job("web:1", 2, 2));
    world.run_until_idle();
    let lost = world.node(0);
    world.lose_node(lost);
    world.run_for(1_000);
    assert_eq!(world.running("shop/job").len(), 2);
    assert!(world.running("shop/job").iter().all(|task| task.node != Some(lost)));
}
