//! How long new tasks have to stay up: a new version for `monitor`, and one that has worked for a moment.

use crate::{
    dependencies::add_dependency,
    world::{
        World,
        spec::{modify, replicated},
    },
};
use wharf_leader::orchestrator::find_monitored_task;
use wharf_model::{
    Condition, HealthCheck, HealthTest, ReleaseOutcome, ServiceName, ServiceSpec, UpdateConfig, ids::Millis,
};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";
/// Milliseconds for which a version that has worked is monitored.
const SHORT: u64 = 500;
/// Default of `monitor`, in milliseconds.
const FULL: u64 = 5_000;

fn create_server(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.update = UpdateConfig::default();
        spec.rollback = UpdateConfig::default();
        // Simulated tasks pass through `starting`, which otherwise counts as a passed check of the image.
        spec.template.container.healthcheck = Some(HealthCheck {
            test: HealthTest::Disabled,
            interval: Millis::ZERO,
            timeout: Millis::ZERO,
            retries: 0,
            start_period: Millis::ZERO,
            start_interval: Millis::ZERO,
        });
    })
}

fn get_name() -> ServiceName {
    ServiceName::new("shop", "web")
}

fn read_outcome(world: &World) -> ReleaseOutcome {
    world.state.stack("shop").unwrap().releases.last().unwrap().outcome
}

/// Returns the milliseconds until the last release is good. Tasks start without taking any time.
fn measure_release(world: &mut World) -> u64 {
    let start = world.now;
    world.run_for(0);
    while read_outcome(world) == ReleaseOutcome::Open && world.now.millis_since(start) < 60_000 {
        world.run_for(100);
    }
    assert_eq!(read_outcome(world), ReleaseOutcome::Good);
    let time = world.now.millis_since(start);
    world.run_for(60_000);
    time
}

fn measure_apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) -> u64 {
    world.apply("shop", services).unwrap();
    measure_release(world)
}

fn measure_restart(world: &mut World) -> u64 {
    world.request(Command::RestartService { service: get_name() }).unwrap();
    measure_release(world)
}

/// Returns the milliseconds for which a client waits after it has scaled the service up.
fn measure_scaling(world: &mut World, replicas: u32) -> u64 {
    world.request(Command::ScaleServices { replicas: vec![(get_name(), replicas)] }).unwrap();
    world.run_for(0);
    let (_, end) = find_monitored_task(&world.state, world.service(WEB)).unwrap();
    let time = end.millis_since(world.now);
    world.run_for(60_000);
    time
}

#[test]
fn only_a_new_version_is_monitored_for_the_default_time() {
    let mut world = World::at_newest_level(2);
    assert_eq!(measure_apply(&mut world, vec![("web", create_server("web:1", 1))]), FULL);
    assert_eq!(measure_scaling(&mut world, 2), SHORT);
    // The release that has brought the version leaves the list.
    for _ in 0..12 {
        assert_eq!(measure_restart(&mut world), SHORT);
    }
    assert_eq!(measure_apply(&mut world, vec![("web", create_server("web:2", 2))]), FULL);
    // The later version may have changed the data.
    assert_eq!(measure_apply(&mut world, vec![("web", create_server("web:1", 2))]), FULL);

    world.apply("shop", vec![("web", create_server("web:3", 2))]).unwrap();
    world.run_for(1_000);
    assert_eq!(measure_restart(&mut world), FULL, "a restart does not cut the time of a new version short");
}

#[test]
fn a_version_that_has_never_had_a_replica_is_new() {
    let mut world = World::at_newest_level(1);
    measure_apply(&mut world, vec![("web", create_server("web:1", 0))]);
    assert_eq!(measure_scaling(&mut world, 1), FULL);
}

#[test]
fn a_chosen_time_also_applies_to_a_version_that_has_worked() {
    let mut world = World::at_newest_level(2);
    let web = modify(create_server("web:1", 2), |spec| spec.update.choose_monitor(Millis(FULL)));
    measure_apply(&mut world, vec![("web", web)]);
    assert_eq!(measure_restart(&mut world), 2 * FULL, "each batch waits");
    assert_eq!(measure_scaling(&mut world, 3), FULL);
}

#[test]
fn a_restart_fails_if_its_task_crashes_at_once_and_the_next_one_is_monitored_in_full() {
    let mut world = World::at_newest_level(1);
    measure_apply(&mut world, vec![("web", create_server("web:1", 1))]);
    world.request(Command::RestartService { service: get_name() }).unwrap();
    world.run_for(SHORT - 100);
    let (task, now) = (world.running(WEB).remove(0), world.now);
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.run_for(0);
    assert_eq!(read_outcome(&world), ReleaseOutcome::Failed);
    assert!(measure_restart(&mut world) >= FULL);
}

#[test]
fn a_service_that_comes_back_is_new_only_if_it_or_its_dependency_has_changed() {
    let create_stack = |api: &str| {
        let web = add_dependency(create_server("web:1", 1), "api", Condition::Started);
        vec![("api", create_server(api, 1)), ("other", create_server("other:1", 1)), ("web", web)]
    };
    let mut world = World::at_newest_level(1);
    measure_apply(&mut world, create_stack("api:1"));
    for (api, expected) in [("api:1", SHORT), ("api:2", FULL)] {
        measure_apply(&mut world, vec![("other", create_server("other:1", 1))]);
        world.apply("shop", create_stack(api)).unwrap();
        world.run_for(0);
        let (_, end) = find_monitored_task(&world.state, world.service(WEB)).unwrap();
        assert_eq!(end.millis_since(world.now), expected, "{api}");
        assert_eq!(measure_release(&mut world), expected, "{api}");
    }
}
