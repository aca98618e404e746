//! Slots that have only one possible node, on nodes that are full.

use crate::{
    scale_down::{list_nodes, set_availability, with_own_volumes},
    world::{
        World,
        spec::{global, modify, replicated},
    },
};
use wharf_model::{Availability, ServiceSpec};

fn reserve(spec: ServiceSpec, memory: u64) -> ServiceSpec {
    modify(spec, |spec| spec.template.resources.reservations.memory = memory)
}

fn pin(spec: ServiceSpec) -> ServiceSpec {
    let constraint = "node.hostname==node-1".parse().expect("it is valid");
    modify(spec, |spec| spec.template.placement.constraints.push(constraint))
}

#[test]
fn a_node_that_returns_gets_its_global_task_before_waiting_replicas_of_the_same_priority() {
    for (priority, has_monitor) in [(0, true), (1, false)] {
        for is_scheduler_first in [false, true] {
            let mut world = World::at_newest_level(2);
            let monitor = ("monitor", reserve(global("monitor:1"), 200));
            let web = |replicas| {
                let spec = reserve(replicated("web:1", replicas), 300);
                ("app", modify(spec, |spec| spec.template.placement.priority = priority))
            };
            world.apply("shop", vec![monitor.clone(), web(4)]).unwrap();
            world.run_for(60_000);
            set_availability(&mut world, 1, Availability::Drained);
            world.apply("shop", vec![monitor, web(7)]).unwrap();
            world.run_for(60_000);
            set_availability(&mut world, 1, Availability::Active);
            if is_scheduler_first {
                world.schedule();
            }
            world.run_for(60_000);
            let nodes = list_nodes(&world, "shop/monitor");
            assert_eq!(nodes.contains(&1), has_monitor, "{priority} {is_scheduler_first}");
        }
    }
}

#[test]
fn a_slot_without_room_on_its_only_node_does_not_hold_up_the_others() {
    for spec in [global("web:1"), with_own_volumes(replicated("web:1", 3))] {
        let mut world = World::at_newest_level(3);
        world.apply("shop", vec![("web", reserve(spec.clone(), 100))]).unwrap();
        world.run_for(60_000);
        world.apply("other", vec![("big", pin(reserve(replicated("big:1", 1), 800)))]).unwrap();
        world.run_for(60_000);
        let next = modify(reserve(spec, 300), |spec| spec.template.container.image = "web:2".to_owned());
        world.apply("shop", vec![("web", next)]).unwrap();
        while world.run_round() {
            assert!(world.running("shop/web").len() >= 2);
        }
        world.run_for(60_000);
        assert_eq!(world.running_images("shop/web"), ["web:1", "web:2", "web:2"]);
        let reason = world.unplaced_reason("shop/web");
        assert!(reason.contains("node-1") && reason.contains("not enough memory"), "{reason}");

        world.apply("other", Vec::new()).unwrap();
        world.run_for(60_000);
        assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
    }
}

#[test]
fn the_reason_names_the_only_node_that_matches() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("big", pin(reserve(replicated("big:1", 2), 800)))]).unwrap();
    world.run_for(60_000);
    assert!(world.unplaced_reason("shop/big").starts_with("no room on node-1; "));
}
