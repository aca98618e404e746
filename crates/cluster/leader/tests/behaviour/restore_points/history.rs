//! A point lives as long as it was promised, however many releases follow.

use super::*;
use wharf_model::{RUN_IMAGE_LABEL, level::Level};

fn create_pair(wiki: &str, web: &str) -> StackSpec {
    edit(create_wiki(wiki), "worker", |worker| {
        web.clone_into(&mut worker.template.container.image);
        worker.rollback_hints.is_built = true;
        worker.rollback_hints.is_default = true;
    })
}

#[test]
fn a_point_of_level_9_is_inspected_until_it_is_complete() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    let mut world = let_nodes_keep_points(world);
    apply(&mut world, create_wiki("wiki:1"));
    apply(&mut world, create_wiki("wiki:2"));
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    for is_incomplete in [true, false] {
        let chores = list_chores(&world.state, world.now);
        assert_eq!(Vec::from_iter(chores.iter().map(|chore| chore.kind)), [ChoreKind::Inspect]);
        world.propose(report("shop", &get_point(&world), PointNews::Inspected { is_incomplete })).unwrap();
        assert_eq!(get_point(&world).is_incomplete, Some(is_incomplete));
    }
    assert_eq!(list_chores(&world.state, world.now), []);
    assert_eq!(name_all(&return_to(&mut world, None).data), ["shop_db", "shop_uploads"]);
}

#[test]
fn the_way_back_is_the_point_before_the_first_run_with_a_new_image() {
    let mut world = start_wiki(1);
    for build in 2..7 {
        let label = (RUN_IMAGE_LABEL.to_owned(), format!("wiki:{build}"));
        apply(&mut world, edit(create_wiki("wiki:1"), "app", |app| app.labels.extend([label])));
    }
    apply(&mut world, create_wiki("wiki:6"));
    assert_eq!(get_point(&world).obstacle, Some(ReturnObstacle::EarlierRun));
    assert_eq!(return_to(&mut world, None).to, 1);
}

#[test]
fn a_point_keeps_its_release_in_a_full_history() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    let create = |round: u32| {
        let mut spec = edit(create_wiki("wiki:2"), "app", |app| {
            app.template.container.environment.insert("ROUND".to_owned(), round.to_string());
        });
        // The only changes of these services are in releases that the stack no longer lists.
        if round >= 3 {
            spec.services.get_mut("db").unwrap().template.container.user = Some("late".to_owned());
        }
        if round >= 5 {
            spec.services.insert("cache".to_owned(), replicated("cache:1", 1));
        }
        spec
    };
    for round in 0..40 {
        apply(&mut world, create(round));
        world.request(Command::RestartService { service: ServiceName::new("shop", "worker") }).unwrap();
        world.run_for(MINUTE);
    }
    let stack = get_stack(&world);
    assert!(stack.releases.len() <= 32, "{}", stack.releases.len());
    // Each listed release is still a way back.
    let oldest_merged = &stack.releases[2];
    let (_, undo) = plan_stack_undo(&world.state, "shop", Some(oldest_merged.number)).unwrap();
    let round = u32::try_from((oldest_merged.number - 3) / 2).unwrap();
    assert!(round > 5);
    assert_eq!(
        undo.spec.services["app"].template.container,
        create(round).services["app"].template.container
    );

    assert_eq!(return_to(&mut world, None).to, 1);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    assert!(world.service("shop/app").spec.template.container.environment.is_empty());
    assert_eq!(world.service("shop/db").spec.template.container.user, None);
    assert!(world.state.service_named(&ServiceName::new("shop", "cache")).is_none());
}

#[test]
fn frequent_builds_push_out_neither_a_failure_nor_the_update_of_another_service() {
    let mut world = create_world(1);
    apply(&mut world, create_pair("wiki:1", "web:1"));
    apply(&mut world, create_pair("wiki:2", "web:1"));
    apply(&mut world, create_pair("wiki:2", "web@failing"));
    assert_eq!(list_outcomes(&world)[2], ReleaseOutcome::RolledBack);
    for build in 2..45 {
        apply(&mut world, create_pair("wiki:2", &format!("web:{build}")));
    }
    let kept = get_stack(&world).list_points().filter(|(_, point)| point.is_kept());
    let kept = Vec::from_iter(kept.map(|(release, _)| release.number));
    assert_eq!(kept[KEPT_POINTS..], [3, 2]);
    return_to(&mut world, Some(1));
    assert_eq!(
        [world.running_images("shop/app"), world.running_images("shop/worker")],
        [["wiki:1"], ["web:1"]]
    );
}
