//! Replacement of running tasks: a task stops only when its successor has a node, and only for changes that
//! affect it. `World` is a simulated cluster, whose nodes have 1,000 bytes of memory each.
//! `World::at_newest_level` takes the number of nodes.

use crate::world::{
    World,
    spec::{host_port, modify, replicated, update_config, volume_mount},
};
use std::collections::BTreeMap;
use wharf_leader::preview::{Preview, preview};
use wharf_model::{
    FailureAction, Mode, Order, RolloutState, ServiceSpec, StackSpec,
    ids::{NodeId, TaskId},
};
use wharf_replicated::command::Command;

fn apply(world: &mut World, spec: &ServiceSpec) {
    world.apply("shop", vec![("db", spec.clone())]).unwrap();
}

fn preview_update(world: &World, spec: &ServiceSpec) -> Preview {
    let services = [("db".to_owned(), spec.clone())].into();
    preview(&world.state, &StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() }).unwrap()
}

fn set_zone(world: &mut World, node: NodeId, zone: &str) {
    let set = BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
    world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
}

fn place_in_zone(spec: &ServiceSpec, zone: &str) -> ServiceSpec {
    modify(spec.clone(), |spec| {
        spec.template.placement.constraints = vec![format!("node.labels.zone=={zone}").parse().unwrap()];
    })
}

fn list_task_ids(world: &World) -> Vec<TaskId> {
    world.running("shop/db").iter().map(|task| task.id).collect()
}

fn list_notes(preview: &Preview) -> Vec<&str> {
    preview.notes.iter().map(|note| note.text.as_str()).collect()
}

#[test]
fn a_task_runs_until_its_successor_has_a_node() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = World::at_newest_level(2);
        let spec = modify(replicated("web:1", 1), |spec| {
            spec.template.container.mounts = vec![volume_mount("shop_db")];
            spec.update = update_config(1, order, FailureAction::Pause);
        });
        apply(&mut world, &spec);
        world.run_until_idle();
        let before = list_task_ids(&world);
        let unplaceable =
            modify(place_in_zone(&spec, "a"), |spec| spec.template.container.image = "web:2".to_owned());
        let preview = preview_update(&world, &unplaceable);
        assert_eq!(preview.unplaced[0].tasks, 1);
        assert_eq!(list_notes(&preview), ["1 task keeps running until there is a node for the new ones"]);
        apply(&mut world, &unplaceable);
        world.run_until_idle();
        assert_eq!(list_task_ids(&world), before, "{order:?}");
        // 2 is the template version of the update.
        assert!(world.service("shop/db").unplaced[&2].contains("constraint"));
        let node = world.running("shop/db")[0].node.unwrap();
        set_zone(&mut world, node, "a");
        world.run_until_idle();
        assert_eq!(world.running_images("shop/db"), ["web:2"], "{order:?}");
    }
}

#[test]
fn a_task_stops_for_a_successor_that_needs_its_resources() {
    let mut world = World::at_newest_level(1);
    let web = |image, memory| {
        modify(replicated(image, 1), |spec| {
            spec.template.container.ports.push(host_port(80));
            spec.template.resources.reservations.memory = memory;
        })
    };
    apply(&mut world, &web("web:1", 600));
    world.run_until_idle();
    apply(&mut world, &web("web:2", 700));
    world.run_until_idle();
    assert_eq!(world.running_images("shop/db"), ["web:2"]);
    // This update needs more memory than the node has.
    let before = list_task_ids(&world);
    apply(&mut world, &web("web:3", 1_100));
    world.run_until_idle();
    assert_eq!(list_task_ids(&world), before);
    // Another service cannot use memory that the waiting successor needs.
    let other = modify(replicated("web:1", 1), |spec| spec.template.resources.reservations.memory = 300);
    world.apply("other", vec![("web", other)]).unwrap();
    apply(&mut world, &web("web:4", 900));
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn resources_of_a_stopping_task_are_not_assigned_early() {
    let mut world = World::at_newest_level(1);
    let web = |image, memory| {
        modify(replicated(image, 1), |spec| {
            spec.template.container.ports.push(host_port(80));
            spec.template.resources.reservations.memory = memory;
        })
    };
    apply(&mut world, &web("web:1", 600));
    world.run_until_idle();
    apply(&mut world, &web("web:2", 300));
    let other = modify(replicated("web:1", 1), |spec| spec.template.resources.reservations.memory = 500);
    world.apply("other", vec![("web", other)]).unwrap();
    // `World::schedule` checks that each placement is accepted.
    world.run_until_idle();
    assert_eq!(world.running_images("shop/db"), ["web:2"]);
    assert_eq!(world.running("other/web").len(), 1);
}

#[test]
fn a_change_of_constraints_replaces_only_tasks_on_unsuitable_nodes() {
    let mut world = World::at_newest_level(3);
    let spec = replicated("web:1", 3);
    apply(&mut world, &spec);
    world.run_until_idle();
    let before = world.running("shop/db");
    for index in 0..2 {
        let node = world.node(index);
        set_zone(&mut world, node, "a");
    }
    let constrained = place_in_zone(&spec, "a");
    let preview = preview_update(&world, &constrained);
    assert_eq!(preview.placements.len(), 1);
    assert_eq!(list_notes(&preview)[0], "2 tasks keep running: only the placement rules have changed");
    apply(&mut world, &constrained);
    world.run_until_idle();
    let after = world.running("shop/db");
    let kept = before.iter().filter(|task| after.iter().any(|other| other.id == task.id));
    assert!(kept.clone().all(|task| task.node != Some(world.node(2))));
    assert_eq!((kept.count(), after.len()), (2, 3));
    assert_eq!(world.service("shop/db").rollout.as_ref().unwrap().state, RolloutState::Completed);

    // The rollback replaces no tasks.
    let before = list_task_ids(&world);
    world.request(Command::UndoRollout { service: "shop/db".parse().unwrap(), to: None }).unwrap();
    world.run_until_idle();
    assert_eq!(list_task_ids(&world), before);
    // A lower maximum per node moves only the surplus tasks.
    let one_per_node = modify(spec, |spec| spec.template.placement.max_replicas_per_node = 1);
    apply(&mut world, &one_per_node);
    world.run_until_idle();
    let nodes: std::collections::BTreeSet<_> =
        world.running("shop/db").iter().map(|task| task.node).collect();
    assert_eq!(nodes.len(), 3);
    assert!(list_task_ids(&world).iter().filter(|id| before.contains(id)).count() >= 2);
}

#[test]
fn a_change_of_constraints_does_not_repeat_a_job() {
    let mut world = World::at_newest_level(2);
    let job = modify(replicated("job:1", 0), |spec| {
        spec.mode = Mode::ReplicatedJob { completions: 2, concurrent: 1 };
    });
    apply(&mut world, &job);
    world.run_until_idle();
    let before = world.tasks("shop/db").len();
    let node = world.node(0);
    set_zone(&mut world, node, "a");
    apply(&mut world, &place_in_zone(&job, "a"));
    world.run_until_idle();
    assert_eq!(world.tasks("shop/db").len(), before);
}

#[test]
fn a_task_on_an_unsuitable_node_runs_until_another_node_is_available() {
    let mut world = World::at_newest_level(2);
    let first = world.node(0);
    let second = world.node(1);
    set_zone(&mut world, first, "a");
    apply(&mut world, &place_in_zone(&replicated("web:1", 2), "a"));
    world.run_until_idle();
    let before = list_task_ids(&world);
    set_zone(&mut world, first, "b");
    world.run_until_idle();
    assert_eq!(list_task_ids(&world), before, "there is no other node");
    set_zone(&mut world, second, "a");
    world.run_until_idle();
    let after = world.running("shop/db");
    assert_eq!(after.len(), 2);
    assert!(after.iter().all(|task| task.node == Some(second)));
}

#[test]
fn a_preview_explains_shared_nodes_and_stop_first() {
    let mut world = World::at_newest_level(3);
    let service = |image| {
        modify(replicated(image, 3), |spec| {
            spec.template.container.mounts = vec![volume_mount("shop_db")];
            spec.update = update_config(1, Order::StartFirst, FailureAction::Pause);
        })
    };
    let shared_node = "all 3 tasks go to node-1; rejected by 2 of 3 nodes: volume shop_db is on node-1";
    assert_eq!(list_notes(&preview_update(&world, &service("web:1"))), [shared_node]);
    apply(&mut world, &service("web:1"));
    world.run_until_idle();
    let stop_first = "each task stops before its successor starts, although the order is start-first: both write to shop_db";
    assert_eq!(list_notes(&preview_update(&world, &service("web:2"))), [stop_first]);
}

/// Returns a service of which each node can run one task, so that a previous task has to stop for its
/// successor.
fn filling_nodes(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.template.resources.reservations.memory = 800;
        spec.update = update_config(1, Order::StopFirst, FailureAction::Pause);
    })
}

#[test]
fn slots_without_a_node_do_not_hold_up_the_update_of_running_tasks() {
    let mut world = World::at_newest_level(3);
    apply(&mut world, &filling_nodes("db:1", 5));
    world.run_until_idle();
    let slots = world.running_slots("shop/db");
    apply(&mut world, &filling_nodes("db:2", 5));
    for _ in 0..300 {
        world.now = world.now.plus_millis(u64::from(!world.run_round()) * 1_000);
        assert!(world.running("shop/db").len() >= 2, "one task is replaced at a time");
    }
    assert_eq!(world.running_images("shop/db"), ["db:2"; 3]);
    assert_eq!(world.running_slots("shop/db"), slots);
    world.add_node(4_000_000_000, 2_000);
    world.run_until_idle();
    assert_eq!(world.running_images("shop/db"), ["db:2"; 5]);
    assert_eq!(world.service("shop/db").rollout.as_ref().unwrap().state, RolloutState::Completed);
}

#[test]
fn a_slot_whose_volume_is_on_a_lost_node_does_not_hold_up_the_update() {
    let spec = |image| {
        modify(replicated(image, 3), |spec| {
            spec.template.container.mounts = vec![volume_mount("data-{{.Task.Slot}}")];
        })
    };
    let mut world = World::at_newest_level(3);
    apply(&mut world, &spec("db:1"));
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    world.lose_node(node);
    world.run_for(1_000);
    apply(&mut world, &spec("db:2"));
    world.run_for(60_000);
    assert_eq!(world.running_images("shop/db"), ["db:2"; 2]);
}

#[test]
fn a_version_that_fits_nowhere_stops_no_task_although_a_slot_is_empty() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, &filling_nodes("db:1", 3));
    world.run_until_idle();
    apply(
        &mut world,
        &modify(filling_nodes("db:2", 3), |spec| spec.template.resources.reservations.memory = 2_000),
    );
    world.run_until_idle();
    assert_eq!(world.running_images("shop/db"), ["db:1"; 2]);
}
