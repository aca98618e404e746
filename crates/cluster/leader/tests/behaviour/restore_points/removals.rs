//! A stack that is removed without its volumes keeps its points, and its next image gets one.

use super::*;

fn remove(world: &mut World) {
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
    assert!(world.state.stack("shop").is_none());
}

#[test]
fn a_failed_update_after_a_removal_returns_to_the_version_before_it() {
    let mut world = start_wiki(1);
    remove(&mut world);
    apply(&mut world, create_wiki("failing:2"));
    world.run_for(5 * MINUTE);
    assert!(get_point(&world).is_automatic());
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    assert_eq!(world.running("shop/worker").len(), 1);
}

#[test]
fn an_application_without_a_volume_gets_the_point_of_its_database() {
    let create = |image: &str| edit(create_wiki(image), "app", |app| app.template.container.mounts.clear());
    let mut world = create_world(1);
    apply(&mut world, create("wiki:1"));
    remove(&mut world);
    apply(&mut world, create("wiki:2"));
    assert_eq!(name_all(&return_to(&mut world, None).data), ["shop_db"]);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn a_failure_without_a_new_image_does_not_remove_the_stack_again() {
    let mut world = start_wiki(1);
    remove(&mut world);
    let mut spec = create_wiki("wiki:1");
    let extra = modify(replicated("failing:1", 1), |own| own.rollback_hints.is_default = true);
    spec.services.insert("extra".to_owned(), extra);
    apply(&mut world, spec);
    world.run_for(5 * MINUTE);
    assert_eq!(list_outcomes(&world).last(), Some(&ReleaseOutcome::Failed));
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn a_point_outlasts_a_removal_until_it_expires() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    remove(&mut world);
    assert!(world.state.images_in_use().contains("wiki:1"));
    let chores = list_chores(&world.state, world.now.plus(POINT_LIFETIME));
    assert_eq!(Vec::from_iter(chores.iter().map(|chore| chore.kind)), [ChoreKind::Expire]);
    apply(&mut world, create_wiki("wiki:2"));
    assert_eq!(return_to(&mut world, None).to, 1);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn an_update_that_the_removal_has_interrupted_gets_its_point_afterwards() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("wiki:2"))).unwrap();
    remove(&mut world);
    apply(&mut world, create_wiki("wiki:2"));
    assert_eq!(return_to(&mut world, None).to, 1);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn the_releases_go_with_the_data() {
    let mut world = start_wiki(1);
    remove(&mut world);
    for name in ["shop_db", "shop_uploads"] {
        assert!(world.state.find_point_owner("shop").is_some());
        world.request(Command::RemoveVolume { name: name.to_owned(), force: true }).unwrap();
    }
    assert!(world.state.find_point_owner("shop").is_none());

    let mut world = start_wiki(1);
    world.request(Command::RemoveStackWithData { stack: "shop".to_owned() }).unwrap();
    assert!(world.state.find_point_owner("shop").is_none());
}

#[test]
fn a_renamed_stack_gets_a_point_that_leads_to_the_time_before_it() {
    let mut world = create_world(1);
    world.apply("old", vec![("db", create_writer("db:1", "/srv/db"))]).unwrap();
    world.run_for(MINUTE);
    world.request(Command::RemoveStack { stack: "old".to_owned() }).unwrap();
    world.run_for(MINUTE);
    world.apply("shop", vec![("db", create_writer("db:2", "/srv/db"))]).unwrap();
    world.run_for(MINUTE);
    assert_eq!(get_point(&world).obstacle, Some(ReturnObstacle::NoEarlierVersion));
    assert_eq!(return_to(&mut world, None).to, 0);
    assert_eq!(world.state.services_of("shop").count(), 0);
}
