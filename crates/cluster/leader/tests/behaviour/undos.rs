//! The undo of one service: when it risks data, and what the releases say afterwards.

use crate::world::{
    World,
    spec::{modify, replicated, with_volume},
};
use wharf_leader::releases::{
    RiskKind, find_left_failure, find_undo_risk, plan_acceptance, plan_service_undo, plan_stack_acceptance,
    plan_stack_undo,
};
use wharf_model::{ReleaseOutcome, RolloutState, ServiceName, ServiceSpec, ids::Millis};
use wharf_replicated::command::Command;

const MINUTE: u64 = 60_000;

/// Returns a spec as a Compose file without `update_config` gives it.
fn create_server(image: &str) -> ServiceSpec {
    modify(replicated(image, 1), |spec| {
        spec.rollback_hints.is_default = true;
        spec.template.restart.delay = Millis(1_000);
    })
}

fn create_database(image: &str) -> ServiceSpec {
    with_volume(create_server(image))
}

fn apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) {
    world.apply("shop", services).unwrap();
    world.run_for(MINUTE);
}

fn find_converter(world: &World, to: Option<u64>) -> Option<String> {
    let rollback = plan_service_undo(&world.state, &ServiceName::new("shop", "db"), to).unwrap();
    match find_undo_risk(&world.state, &rollback)?.kind {
        RiskKind::EarlierImage { converter, .. } => Some(converter),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_an_outside_image_that_has_started_on_data_may_have_converted_it() {
    let find_after = |create: &dyn Fn(&str) -> ServiceSpec| {
        let mut world = World::at_newest_level(1);
        apply(&mut world, vec![("db", create("db@1"))]);
        apply(&mut world, vec![("db", create("db@2"))]);
        find_converter(&world, None)
    };
    assert_eq!(find_after(&create_database).as_deref(), Some("db"));
    assert_eq!(find_after(&create_server), None);
    let create_build =
        |image: &str| modify(create_database(image), |spec| spec.rollback_hints.is_built = true);
    assert_eq!(find_after(&create_build), None);
}

#[test]
fn an_image_that_has_not_started_does_not_hide_an_earlier_conversion() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("db", create_database("db:1"))]);
    let first = world.service("shop/db").template_version;
    apply(&mut world, vec![("db", create_database("db:2"))]);
    world.apply("shop", vec![("db", create_database("db:3"))]).unwrap();
    assert_eq!(find_converter(&world, None), None);
    assert_eq!(find_converter(&world, Some(first)).as_deref(), Some("db:2"));
}

#[test]
fn a_rollback_that_leaves_the_database_down_has_failed_until_that_is_repaired() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("db", create_database("db:1")), ("web", create_server("web:1"))]);
    apply(&mut world, vec![("db", create_database("failing:2")), ("web", create_server("web:2"))]);
    let find_failed = |world: &World| {
        let stack = world.state.stack("shop").unwrap();
        find_left_failure(&world.state, stack, stack.releases.last().unwrap())
            .map(|(name, _)| name.to_owned())
    };
    assert_eq!(find_failed(&world).as_deref(), Some("db"));
    let refusal = plan_stack_undo(&world.state, "shop", None).unwrap_err().to_string();
    assert!(refusal.contains("db still fails"), "{refusal}");
    world.failing = false;
    world.run_for(10 * MINUTE);
    assert_eq!(find_failed(&world), None);
}

#[test]
fn a_stopped_update_completes_once_it_is_repaired() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("db", create_database("db:1"))]);
    apply(&mut world, vec![("db", create_database("failing:2"))]);
    let read = |world: &World| {
        let outcome = world.state.stack("shop").unwrap().releases.last().unwrap().outcome;
        (world.service("shop/db").rollout.as_ref().unwrap().state, outcome)
    };
    assert_eq!(read(&world), (RolloutState::Paused, ReleaseOutcome::Failed));
    world.failing = false;
    world.run_for(10 * MINUTE);
    assert_eq!(read(&world), (RolloutState::Completed, ReleaseOutcome::Good));
}

#[test]
fn the_undo_of_a_service_that_was_rolled_back_changes_nothing() {
    let mut world = World::at_newest_level(1);
    let name = ServiceName::new("shop", "web");
    apply(&mut world, vec![("web", create_server("web:1"))]);
    apply(&mut world, vec![("web", create_server("web:2"))]);
    assert_eq!(plan_acceptance(&world.state, &name), None);
    apply(&mut world, vec![("web", create_server("failing:3"))]);
    let rollback = plan_acceptance(&world.state, &name).unwrap();
    let version = rollback.version;
    world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running_images("shop/web"), ["web:2"]);
    assert_eq!(world.state.stack("shop").unwrap().version, version);
}

#[test]
fn a_database_that_has_its_earlier_image_again_does_not_block_the_undo_of_its_stack() {
    let mut world = World::at_newest_level(1);
    for (db, web) in [("db:1", "web:1"), ("db:2", "web:2"), ("db:1", "web:2")] {
        apply(&mut world, vec![("db", create_database(db)), ("web", create_server(web))]);
    }
    let (_, rollback) = plan_stack_undo(&world.state, "shop", Some(1)).unwrap();
    assert!(rollback.kept.is_empty(), "{:?}", rollback.kept);
}

#[test]
fn the_undo_of_a_stack_that_was_rolled_back_changes_nothing() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("web", create_server("web:1"))]);
    assert_eq!(plan_stack_acceptance(&world.state, "shop", None), None);
    apply(&mut world, vec![("web", create_server("failing:2"))]);
    assert_eq!(plan_stack_acceptance(&world.state, "shop", Some(1)), None);
    let (number, rollback) = plan_stack_acceptance(&world.state, "shop", None).unwrap();
    assert!(plan_stack_acceptance(&world.state, "shop", Some(number)).is_some());
    world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
    assert_eq!(world.state.stack("shop").unwrap().version, number);
}
