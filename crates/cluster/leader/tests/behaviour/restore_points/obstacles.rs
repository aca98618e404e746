//! Obstacles that pass do not end the automatic return, and own builds hold no clients back.

use super::*;
use wharf_model::{TaskState, TroubleCause};
use wharf_replicated::command::TaskReport;

/// Returns a cluster in which a new version migrates, and does not become healthy.
fn start_migration() -> World {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("unhealthy:2"))).unwrap();
    run_to(&mut world, PointStep::Starting);
    world.run_for(5_000);
    world
}

fn crash(world: &mut World, node_trouble: bool) {
    let task = world.tasks("shop/app").into_iter().rfind(|task| task.status.state == TaskState::Starting);
    let (task, node) = (task.unwrap().id, world.node(0));
    let report = TaskReport {
        task,
        node,
        state: TaskState::Failed,
        at: world.now,
        node_trouble,
        ..TaskReport::default()
    };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    world.run_for(MINUTE);
}

#[track_caller]
fn expect_return(world: &World) {
    let point = get_point(world);
    assert!(point.is_automatic() && point.is_kept(), "{point:?}");
}

#[test]
fn a_stop_overnight_does_not_end_the_automatic_return() {
    let mut world = start_migration();
    for (switch, time) in [(Switch::Stop { timeout: None }, 600 * MINUTE), (Switch::Start, 5_000)] {
        world
            .request(Command::SwitchServices { stack: "shop".to_owned(), services: Vec::new(), switch })
            .unwrap();
        world.run_for(time);
        assert_eq!(get_point(&world).step, PointStep::Starting);
    }
    crash(&mut world, /* node_trouble */ false);
    expect_return(&world);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn an_absent_agent_does_not_end_the_automatic_return() {
    let mut world = start_migration();
    let node = world.node(0);
    world.lose_node(node);
    world.run_for(2 * MINUTE);
    world.return_node(node);
    world.run_for(5_000);
    assert_eq!(get_point(&world).step, PointStep::Starting);
    crash(&mut world, /* node_trouble */ false);
    expect_return(&world);
}

#[test]
fn a_migration_that_fills_the_disk_is_taken_back() {
    let mut world = start_migration();
    let node = world.node(0);
    let description = NodeDescription {
        trouble: "its disk is full".to_owned(),
        trouble_cause: Some(TroubleCause::Disk),
        ..(*world.state.node(node).unwrap().description).clone()
    };
    world.propose(Command::DescribeNode { node, description }).unwrap();
    crash(&mut world, /* node_trouble */ true);
    expect_return(&world);
}

#[test]
fn a_machine_that_shuts_down_fails_no_update() {
    let mut world = start_migration();
    crash(&mut world, /* node_trouble */ true);
    assert_eq!(list_outcomes(&world), [ReleaseOutcome::Good, ReleaseOutcome::Open]);
}

#[test]
fn an_own_build_holds_no_clients_and_its_data_returns_on_request() {
    let create = |image: &str| edit(create_wiki(image), "app", |app| app.rollback_hints.is_built = true);
    let mut world = create_world(1);
    apply(&mut world, create("wiki:1"));
    let worker = world.running("shop/worker")[0].id;
    apply(&mut world, create("wiki@failing"));
    assert_eq!(list_outcomes(&world)[1], ReleaseOutcome::RolledBack);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    assert_eq!(world.running("shop/worker")[0].id, worker);
    let offer = find_return_offer(&world.state, get_stack(&world)).unwrap();
    assert_eq!(offer.obstacle, Some(ReturnObstacle::OwnBuild));
    assert_eq!(name_all(&return_to(&mut world, None).data), ["shop_db", "shop_uploads"]);
}
