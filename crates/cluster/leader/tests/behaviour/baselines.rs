//! What follows from the releases of a stack for one service: its baseline, and the verdict on its slots. In
//! the simulated cluster, containers of `job` images complete, and those of `failing` images exit with an
//! error.

use crate::{
    changes::{list_migrations, list_started_images},
    dependencies::add_dependency,
    world::{
        World,
        spec::{modify, replicated},
    },
};
use wharf_leader::orchestrator::list_repeated_failures;
use wharf_model::{
    Acceptance, Baseline, ChangeRecord, Condition, FailureAction, ReleaseOutcome, RolloutState, ServiceSpec,
    ids::Millis, level::Level,
};
use wharf_replicated::{LastChanges, command::Command};

const MINUTE: u64 = 60_000;

fn apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) {
    world.apply("shop", services).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

fn create_world(level: Level) -> World {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    world
}

fn find_changes(world: &World, name: &str) -> LastChanges {
    world.state.find_last_changes(world.service(name))
}

/// Returns a migration, and a web server that waits for it and takes ten minutes for each of its two slots.
fn create_shop(version: u32) -> Vec<(&'static str, ServiceSpec)> {
    let [migration, _] = list_migrations(&format!("job:{version}"));
    let web =
        modify(replicated(&format!("web:{version}"), 2), |spec| spec.update.delay = Millis(10 * MINUTE));
    vec![("migrate", migration), ("web", add_dependency(web, "migrate", Condition::Completed))]
}

#[test]
fn the_baseline_follows_from_releases_alone() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_shop(1));
    assert_eq!(find_changes(&world, "shop/web").baseline, Baseline::Absent);
    apply(&mut world, create_shop(2));
    assert_eq!(find_changes(&world, "shop/migrate").baseline, Baseline::Completed(1));
    // The update to version 2 has not ended.
    apply(&mut world, create_shop(3));
    let expected = LastChanges { baseline: Baseline::Running(1), releases: Some(2..=3) };
    assert_eq!(find_changes(&world, "shop/web"), expected);
    assert_eq!(world.service("shop/web").rollout.as_ref().unwrap().from, 1);
    world.run_for(60 * MINUTE);
    apply(&mut world, create_shop(4));
    let expected = LastChanges { baseline: Baseline::Running(3), releases: Some(4..=4) };
    assert_eq!(find_changes(&world, "shop/web"), expected);
    assert!(world.state.services().all(|service| service.change == ChangeRecord::default()));
}

#[test]
fn a_rollout_continues_when_the_level_rises_from_8() {
    let mut world = create_world(Level::EIGHTH);
    apply(&mut world, create_shop(1));
    apply(&mut world, create_shop(2));
    let observe = |world: &World| {
        let changes = ["shop/migrate", "shop/web"].map(|name| find_changes(world, name));
        (changes, world.running("shop/web"))
    };
    let before = observe(&world);
    assert_eq!(world.service("shop/web").rollout.as_ref().unwrap().state, RolloutState::Updating);
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(observe(&world), before);
    world.run_for(60 * MINUTE);
    assert_eq!(world.state.stack("shop").unwrap().release(2).unwrap().outcome, ReleaseOutcome::Good);
    assert_eq!(list_started_images(&world, "shop/web"), ["web:1", "web:1", "web:2", "web:2"]);
    assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2"]);
}

#[test]
fn the_previous_file_skips_the_migration_at_both_levels_and_across_the_rise() {
    for levels in [[Level::EIGHTH; 2], [Level::EIGHTH, Level::NEWEST], [Level::NEWEST; 2]] {
        let mut world = create_world(levels[0]);
        for version in 1..=3 {
            apply(&mut world, create_shop(version));
        }
        world.propose(Command::RaiseLevel { to: levels[1] }).unwrap();
        apply(&mut world, create_shop(1));
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2", "job:3"], "{levels:?}");
    }
}

#[test]
fn a_paused_update_keeps_its_baseline_while_other_services_change() {
    let mut world = World::at_newest_level(1);
    let create_stack = |web: &str, api: u32| {
        vec![("api", replicated(&format!("api:{api}"), 1)), ("web", replicated(web, 1))]
    };
    apply(&mut world, create_stack("web:1", 0));
    for api in 0..15 {
        apply(&mut world, create_stack("failing:2", api));
    }
    assert!(world.service("shop/web").is_paused());
    assert_eq!(find_changes(&world, "shop/web").baseline, Baseline::Running(1));
}

#[test]
fn only_the_release_records_that_the_rollback_of_an_update_is_accepted() {
    for level in [Level::EIGHTH, Level::NEWEST] {
        let mut world = create_world(level);
        let create = |image| {
            vec![(
                "web",
                modify(replicated(image, 1), |spec| spec.update.failure_action = FailureAction::Rollback),
            )]
        };
        apply(&mut world, create("web:1"));
        apply(&mut world, create("failing:1"));
        world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
        assert!(world.state.awaits_acceptance(world.service("shop/web")));
        apply(&mut world, create("web:1"));
        let service = world.service("shop/web");
        assert!(!world.state.awaits_acceptance(service));
        assert_eq!(service.rollout.as_ref().unwrap().is_accepted, level == Level::EIGHTH);
    }
}

#[test]
fn the_acceptance_of_a_rollback_is_stored_also_for_one_of_level_8() {
    for level in [Level::EIGHTH, Level::NEWEST] {
        let mut world = create_world(level);
        let web = || ("web", replicated("web:1", 1));
        let mail =
            modify(replicated("failing:1", 1), |spec| spec.update.failure_action = FailureAction::Rollback);
        apply(&mut world, vec![web()]);
        apply(&mut world, vec![("mail", mail), web()]);
        world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
        assert!(world.state.stack("shop").unwrap().find_rolled_back_creation().is_some());
        apply(&mut world, vec![web()]);
        let stack = world.state.stack("shop").unwrap();
        assert_eq!(stack.releases.last().unwrap().acceptance, Some(Acceptance::Given));
        assert!(stack.find_rolled_back_creation().is_none());
    }
}

#[test]
fn a_slot_that_keeps_failing_after_scaling_gets_a_verdict() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("web", replicated("failing:1", 0))]);
    assert_eq!(list_repeated_failures(&world.state, world.service("shop/web")), []);
    world.request(Command::ScaleServices { replicas: vec![("shop/web".parse().unwrap(), 1)] }).unwrap();
    world.run_for(5 * MINUTE);
    let failures = list_repeated_failures(&world.state, world.service("shop/web"));
    assert!(failures.len() == 3 && failures.is_sorted(), "{failures:?}");
}

#[test]
fn a_change_of_only_the_placement_does_not_make_a_failed_version_good() {
    for max_attempts in [None, Some(1)] {
        let create_stack = |image: &str, max_per_node: u32| {
            let web = modify(replicated(image, 1), |spec| {
                spec.update.monitor = Millis(5_000);
                spec.template.restart.max_attempts = max_attempts;
                spec.template.placement.max_replicas_per_node = max_per_node;
            });
            vec![("web", web)]
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_stack("web:1", 0));
        apply(&mut world, create_stack("failing:2", 0));
        apply(&mut world, create_stack("failing:2", 5));
        world.run_for(10 * MINUTE);
        let outcome = world.state.stack("shop").unwrap().release(3).unwrap().outcome;
        assert_eq!(outcome, ReleaseOutcome::Failed, "{max_attempts:?}");
        assert!(world.service("shop/web").is_paused());
    }
}
