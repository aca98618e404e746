//! Volumes and the nodes of the tasks that use them. `with_volume` mounts the volume `shop_data` in a
//! service's tasks. The tests run in a simulated cluster (`World`). `request` executes a command of a client,
//! and `propose` one of the leader.

use crate::world::{
    World,
    spec::{global, replicated, with_volume},
};
use wharf_model::{Availability, StackSpec, Task, VolumeSpec, level::Level, mask_mount_options};
use wharf_replicated::command::Command;

#[test]
fn replicas_run_only_on_the_node_of_their_volume() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 3)))]).unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    assert!(world.running("shop/db").iter().all(|task| task.node == Some(node)));
    assert_eq!(world.state.volume("shop_data").unwrap().data.list_homes().collect::<Vec<_>>(), [node]);
    world.lose_node(node);
    world.run_until_idle();
    let name = world.state.node(node).unwrap().name.clone();
    // The two remaining nodes reject the tasks for this reason, and the lost node for another.
    let reason = world.unplaced_reason("shop/db");
    assert!(
        reason.contains(&format!("2: volume shop_data is on {name}"))
            || reason.contains(&format!("2 of 3 nodes: volume shop_data is on {name}")),
        "{reason}"
    );
    world.return_node(node);
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 3);

    // If the node is removed, tasks do not start with an empty volume.
    world.lose_node(node);
    world.request(Command::RemoveNode { node, force: true }).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("left the cluster"), "{reason}");
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.request(Command::RemoveVolume { name: "shop_data".to_owned(), force: false }).unwrap();
    assert!(world.state.volume("shop_data").is_none());
}

#[test]
fn a_global_service_has_a_volume_on_every_node() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("agent", with_volume(global("agent:1")))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/agent").len(), 3);
    assert_eq!(world.state.volume("shop_data").unwrap().data.count_homes(), 3);
}

#[test]
fn a_volume_is_removed_when_it_is_unused_and_its_node_has_deleted_it() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    let remove = || Command::RemoveVolume { name: "shop_data".to_owned(), force: false };
    let force_remove = || Command::RemoveVolume { name: "shop_data".to_owned(), force: true };
    let rejected = world.request(remove()).unwrap_err();
    assert!(rejected.to_string().contains("in use by shop/db"), "{rejected}");
    assert!(world.request(force_remove()).is_err());
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.request(remove()).unwrap();
    assert!(world.state.volume("shop_data").unwrap().removing);
    // A service that uses the name again waits until the previous volume is deleted.
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
    assert!(world.unplaced_reason("shop/db").contains("is being removed"));
    world.delete_volumes(node);
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

/// Below feature level 3, only the agents manage volumes, and the state does not contain them.
#[test]
fn volumes_of_the_first_level_are_recorded_when_the_level_is_raised() {
    let mut world = World::with_nodes(3);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    assert!(world.state.volume("shop_data").is_none());
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    assert!(world.state.volume("shop_data").unwrap().data.is_on(node));
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn an_external_volume_must_exist() {
    let mut world = World::at_newest_level(1);
    let external = VolumeSpec { external: true, ..VolumeSpec::default() };
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
        volumes: [("shop_data".to_owned(), external)].into(),
        ..StackSpec::default()
    };
    let apply = Command::ApplyStack { spec, expected_version: None };
    let rejected = world.request(apply.clone()).unwrap_err();
    assert!(rejected.to_string().contains("wharf volume create shop_data"), "{rejected}");
    let create =
        Command::CreateVolume { name: "shop_data".to_owned(), spec: VolumeSpec::default(), node: None };
    world.request(create).unwrap();
    world.request(apply).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn a_volume_leaves_the_node_where_its_first_task_did_not_start() {
    let mut world = World::at_newest_level(3);
    // Tasks with this image fail before they start.
    world.apply("shop", vec![("db", with_volume(replicated("missing:1", 1)))]).unwrap();
    let is_failed = |world: &World| world.tasks("shop/db").iter().any(Task::is_final);
    while !is_failed(&world) {
        world.run_round();
    }
    assert!(!world.state.volume("shop_data").unwrap().data.has_home());
    let failed_on = world.tasks("shop/db")[0].node.unwrap();
    world.failing = false;
    world
        .request(Command::SetAvailability { node: failed_on, availability: Availability::Cordoned })
        .unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    assert_ne!(node, failed_on);

    // Once a task has started, the volume stays, also if later ones do not start.
    world.failing = true;
    world.apply("shop", vec![("db", with_volume(replicated("missing:2", 1)))]).unwrap();
    world.run_for(60_000);
    assert!(world.tasks("shop/db").iter().any(|task| task.is_final() && task.template_version == 2));
    assert!(world.state.volume("shop_data").unwrap().data.list_homes().eq([node]));
}

#[test]
fn a_volume_stays_while_another_task_on_the_node_may_use_it() {
    let mut world = World::at_newest_level(3);
    let services =
        vec![("bad", with_volume(replicated("missing:1", 1))), ("good", with_volume(replicated("web:1", 1)))];
    world.apply("shop", services).unwrap();
    world.run_for(10_000);
    let node = world.running("shop/good")[0].node.unwrap();
    assert!(world.state.volume("shop_data").unwrap().data.list_homes().eq([node]));
    assert!(world.tasks("shop/bad").iter().all(|task| task.node.is_none_or(|other| other == node)));
}

#[test]
fn passwords_in_mount_options_are_masked() {
    for (list, shown) in [
        ("username=a,password=hunter2,uid=1", "username=a,password=********,uid=1"),
        // Two commas belong to the password, and the third one ends it.
        ("password=a,,b,uid=1", "password=********,uid=1"),
        ("password=a,,,uid=1", "password=********,uid=1"),
        ("password=a,,", "password=********"),
        (" PASS=a , ro", "PASS=********, ro"),
        ("name=admin,secret=key==", "name=admin,secret=********"),
        ("addr=nas,,soft", "addr=nas,,soft"),
        ("", ""),
    ] {
        assert_eq!(mask_mount_options(list), shown, "{list}");
    }
}
