//! Memory and processor time that nodes keep for their systems.

use crate::{
    scale_down::set_availability,
    world::{
        World,
        spec::{global, modify, replicated},
    },
};
use wharf_model::{Availability, NodeDescription, Reservation, ServiceSpec, TaskState, level::Level};
use wharf_replicated::command::{Command, TaskReport};

/// Lets each node keep one of its four CPUs, and 200 of its 1,000 bytes.
fn keep_reserves(world: &mut World) {
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let system_reserve = Reservation { nano_cpus: 1_000_000_000, memory: 200 };
        let description = NodeDescription { system_reserve, ..NodeDescription::clone(&node.description) };
        assert_eq!(description.lowered_to(Level::PREVIOUS).system_reserve, Reservation::default());
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
    }
}

fn reserve(spec: ServiceSpec, memory: u64) -> ServiceSpec {
    modify(spec, |spec| spec.template.resources.reservations.memory = memory)
}

fn deploy(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(60_000);
}

#[test]
fn new_and_growing_reservations_leave_the_reserve_free() {
    let mut world = World::at_newest_level(1);
    keep_reserves(&mut world);
    deploy(&mut world, reserve(replicated("web:1", 5), 200));
    assert_eq!(world.running("shop/web").len(), 4);
    assert!(world.unplaced_reason("shop/web").contains("not enough memory"));

    deploy(&mut world, reserve(replicated("web:1", 1), 200));
    deploy(&mut world, reserve(replicated("web:2", 1), 900));
    assert_eq!(world.running_images("shop/web"), ["web:1"]);

    let busy =
        modify(global("busy:1"), |spec| spec.template.resources.reservations.nano_cpus = 3_500_000_000);
    world.apply("other", vec![("busy", busy)]).unwrap();
    world.run_for(60_000);
    assert!(world.unplaced_reason("other/busy").contains("not enough cpus"));
}

#[test]
fn services_that_fill_a_node_keep_their_place_after_an_update_a_crash_a_drain_and_a_reboot() {
    for (spec, tasks) in [(reserve(replicated("web:1", 2), 500), 2), (reserve(global("web:1"), 1_000), 1)] {
        let mut world = World::at_newest_level(1);
        let node = world.node(0);
        deploy(&mut world, spec.clone());
        keep_reserves(&mut world);
        let check = |world: &mut World, step: &str| {
            world.run_for(60_000);
            assert_eq!(world.running_images("shop/web"), vec!["web:2"; tasks], "after {step}");
        };

        deploy(&mut world, modify(spec, |spec| "web:2".clone_into(&mut spec.template.container.image)));
        check(&mut world, "an update");

        let task = world.running("shop/web")[0].id;
        world.agents.get_mut(&node).unwrap().tasks.insert(task, TaskState::Failed);
        let report =
            TaskReport { task, node, state: TaskState::Failed, at: world.now, ..TaskReport::default() };
        world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
        check(&mut world, "a crash");

        set_availability(&mut world, 0, Availability::Drained);
        world.run_for(60_000);
        assert!(world.running("shop/web").is_empty());
        set_availability(&mut world, 0, Availability::Active);
        check(&mut world, "a drain");

        for shutting_down in [true, false] {
            let known = NodeDescription::clone(&world.state.node(node).unwrap().description);
            let trouble = if shutting_down { "it shuts down" } else { "" }.to_owned();
            let description = NodeDescription { shutting_down, trouble, ..known };
            world.propose(Command::DescribeNode { node, description }).unwrap();
            world.run_for(60_000);
            assert_eq!(world.running("shop/web").is_empty(), shutting_down);
        }
        check(&mut world, "a reboot");
    }
}

#[test]
fn a_moved_replica_uses_a_reserve_only_if_no_node_has_other_room() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, reserve(replicated("web:1", 1), 900));
    let small = world.add_node(4_000_000_000, 1_000);
    let large = world.add_node(4_000_000_000, 1_200);
    keep_reserves(&mut world);
    // The small node has fewer tasks, so it would be the first choice.
    let pinned = modify(replicated("idle:1", 3), |spec| {
        spec.template.placement.constraints.push("node.hostname==node-3".parse().unwrap());
    });
    world.apply("other", vec![("idle", pinned)]).unwrap();
    world.run_for(60_000);
    for (drained, next) in [(0, large), (2, small)] {
        set_availability(&mut world, drained, Availability::Drained);
        world.run_for(60_000);
        assert_eq!(world.running("shop/web")[0].node, Some(next));
    }
}
