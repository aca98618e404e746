//! Placement of tasks, and reasons why tasks have no node. [`World`] is a simulated cluster. Applying a stack
//! without services removes the services that it had.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated},
};
use std::collections::BTreeMap;
use wharf_leader::{
    orchestrator::{Scope, reconcile},
    scheduler::schedule,
};
use wharf_model::{
    Availability, Condition, Dependency, Mode, NodeState, Platform, Preference, ServiceSpec, Strategy,
    ids::NodeId,
};
use wharf_replicated::command::Command;

pub fn set_label(world: &mut World, index: usize, key: &str, value: &str) {
    let node = world.node(index);
    let set = BTreeMap::from([(key.to_owned(), value.to_owned())]);
    world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
}

/// Returns the number of tasks on each node.
fn count_tasks_per_node(world: &World) -> Vec<usize> {
    let count_tasks = |node: &NodeId| {
        world.tasks("shop/web").iter().filter(|task| task.is_wanted() && task.node == Some(*node)).count()
    };
    world.agents.keys().map(count_tasks).collect()
}

/// Applies the service and returns the number of its tasks on each node.
fn apply(world: &mut World, spec: ServiceSpec) -> Vec<usize> {
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
    count_tasks_per_node(world)
}

fn find_reason(world: &World) -> String {
    world.unplaced_reason("shop/web")
}

#[test]
fn reasons_are_counted_by_filter() {
    let mut world = World::at_newest_level(6);
    set_label(&mut world, 3, "disk", "hdd");
    for index in [0, 1, 2, 5] {
        set_label(&mut world, index, "disk", "ssd");
    }
    let node = world.node(5);
    world.request(Command::SetAvailability { node, availability: Availability::Cordoned }).unwrap();
    let spec = modify(replicated("web:1", 1), |spec| {
        // Each node has 1,000 bytes of memory.
        spec.template.resources.reservations.memory = 2_000;
        spec.template.placement.constraints.push("node.labels.disk==ssd".parse().unwrap());
    });
    assert_eq!(apply(&mut world, spec), [0; 6]);
    assert_eq!(
        find_reason(&world),
        "3 of 6 nodes: not enough memory, 2: the placement constraint node.labels.disk==ssd is not met, \
         1: cordoned or drained"
    );
    assert!(schedule(&world.state, world.now).commands().is_empty(), "a known reason is not reported again");
}

#[test]
fn many_tasks_are_created_and_placed_in_portions() {
    let count_tasks = |commands: Vec<Command>| {
        Vec::from_iter(commands.iter().filter_map(|command| match command {
            Command::CreateTasks { tasks } => Some(tasks.len()),
            Command::PlaceTasks { placements } => Some(placements.len()),
            _ => None,
        }))
    };
    let mut world = World::at_newest_level(10);
    world.apply("shop", vec![("web", replicated("web:1", 1001))]).unwrap();
    let creations = reconcile(&world.state, &Scope::All, world.now, &world.limits).commands;
    assert_eq!(count_tasks(creations), [1000, 1]);
    world.orchestrate(&Scope::All);
    assert_eq!(count_tasks(schedule(&world.state, world.now).commands()), [1000, 1]);
}

#[test]
fn the_reason_of_a_global_task_refers_to_its_node() {
    let mut world = World::at_newest_level(3);
    let other = modify(replicated("web:1", 1), |spec| spec.template.container.ports.push(host_port(80)));
    world.apply("other", vec![("web", other)]).unwrap();
    world.run_until_idle();
    let spec = modify(global("web:1"), |spec| spec.template.container.ports.push(host_port(80)));
    assert_eq!(apply(&mut world, spec), [0, 1, 1]);
    assert_eq!(find_reason(&world), "node-1: port 80/tcp is taken");
}

#[test]
fn spread_balances_tasks_of_the_service_and_of_others() {
    let mut world = World::at_newest_level(3);
    let pinned = modify(replicated("web:1", 4), |spec| {
        let id = world.node(0);
        spec.template.placement.constraints.push(format!("node.id=={id}").parse().unwrap());
    });
    world.apply("other", vec![("web", pinned)]).unwrap();
    world.run_until_idle();
    // Each node gets one task. The fourth goes to a node without tasks of the other service.
    assert_eq!(apply(&mut world, replicated("web:1", 4)), [1, 2, 1]);
}

#[test]
fn preferences_take_precedence_over_balanced_nodes() {
    let mut world = World::at_newest_level(4);
    for (index, zone, rack) in [(0, "a", "1"), (1, "b", "1"), (2, "b", "2"), (3, "b", "2")] {
        set_label(&mut world, index, "zone", zone);
        set_label(&mut world, index, "rack", rack);
    }
    let spread_over = |keys: &[&str]| {
        let preference = |key: &&str| Preference { spread: format!("node.labels.{key}").parse().unwrap() };
        let preferences = keys.iter().map(preference).collect();
        modify(replicated("web:1", 8), |spec| spec.template.placement.preferences = preferences)
    };
    // Each zone gets four tasks. Zone `a` has only the first node.
    assert_eq!(apply(&mut world, spread_over(&["zone"])), [4, 2, 1, 1]);
    world.apply("shop", vec![]).unwrap();
    world.run_until_idle();
    assert_eq!(apply(&mut world, spread_over(&["zone", "rack"])), [4, 2, 1, 1]);
    world.apply("shop", vec![]).unwrap();
    world.run_until_idle();
    assert_eq!(apply(&mut world, spread_over(&["rack"])), [2, 2, 2, 2]);
}

#[test]
fn binpack_fills_one_node_after_another() {
    let mut world = World::at_newest_level(3);
    let spec = modify(replicated("web:1", 5), |spec| {
        spec.template.resources.reservations.memory = 300;
        spec.template.placement.strategy = Strategy::Binpack;
    });
    // Each node has 1,000 bytes of memory, which is enough for three of these tasks.
    assert_eq!(apply(&mut world, spec), [3, 2, 0]);
}

#[test]
fn limits_hold_for_tasks_that_are_placed_together() {
    type Change = fn(&mut ServiceSpec);
    // Each node has 1,000 bytes of memory and four CPUs.
    let cases: [(&str, Change, [usize; 3], &str); 4] = [
        (
            "memory",
            |spec| spec.template.resources.reservations.memory = 400,
            [2, 2, 2],
            "3 of 3 nodes: not enough memory",
        ),
        (
            "cpus",
            |spec| spec.template.resources.reservations.nano_cpus = 4_000_000_000,
            [1, 1, 1],
            "3 of 3 nodes: not enough cpus",
        ),
        (
            "ports",
            |spec| spec.template.container.ports.push(host_port(80)),
            [1, 1, 1],
            "port 80/tcp is taken",
        ),
        (
            "replicas",
            |spec| spec.template.placement.max_replicas_per_node = 2,
            [2, 2, 2],
            "max_replicas_per_node reached",
        ),
    ];
    for (name, change, expected, expected_reason) in cases {
        let mut world = World::at_newest_level(3);
        assert_eq!(apply(&mut world, modify(replicated("web:1", 10), change)), expected, "{name}");
        assert!(find_reason(&world).contains(expected_reason), "{name}: {}", find_reason(&world));
    }
}

#[test]
fn nodes_without_the_runtime_or_platform_are_not_eligible() {
    let mut world = World::at_newest_level(2);
    let spec = modify(replicated("web:1", 1), |spec| {
        spec.template.container.runtime = Some("kata".to_owned());
    });
    assert_eq!(apply(&mut world, spec), [0, 0]);
    assert_eq!(find_reason(&world), "2 of 2 nodes: no runtime \"kata\"");
    world.apply("shop", vec![]).unwrap();
    let spec = modify(replicated("web:1", 1), |spec| {
        spec.template.placement.platforms.push(Platform { os: "linux".into(), architecture: "arm64".into() });
    });
    world.run_until_idle();
    assert_eq!(apply(&mut world, spec), [0, 0]);
    assert_eq!(find_reason(&world), "2 of 2 nodes: image is for another platform");
}

#[test]
fn an_unplaced_task_is_placed_when_a_node_is_ready() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    world.set_node(node, NodeState::Unknown);
    assert_eq!(apply(&mut world, replicated("web:1", 2)), [0]);
    assert_eq!(find_reason(&world), "1 of 1 node: not ready");
    world.set_node(node, NodeState::Ready);
    world.run_until_idle();
    assert_eq!(count_tasks_per_node(&world), [2]);
    assert_eq!(find_reason(&world), "");
}

/// Returns a service of which a node can run one task.
fn large(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| spec.template.resources.reservations.memory = 600)
}

fn on_first_node(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.placement.constraints.push("node.hostname==node-1".parse().unwrap()))
}

fn waiting_for(name: &str, spec: ServiceSpec) -> ServiceSpec {
    let dependency = Dependency { condition: Condition::Healthy, required: true, restart: false };
    modify(spec, |spec| spec.depends_on = [(name.to_owned(), dependency)].into())
}

#[test]
fn tasks_with_the_fewest_suitable_nodes_are_placed_first() {
    let bound = on_first_node(large("db:1", 1));
    let global = modify(bound.clone(), |spec| spec.mode = Mode::Global);
    for spec in [bound.clone(), global, waiting_for("any", bound)] {
        // The names decide which service is created first.
        for name in ["a-bound", "z-bound"] {
            let mut world = World::at_newest_level(3);
            world.apply("shop", vec![("any", large("web:1", 2)), (name, spec.clone())]).unwrap();
            world.run_until_idle();
            let running = [name, "any"].map(|name| world.running(&format!("shop/{name}")).len());
            assert_eq!(running, [1, 2], "{name} {spec:?}");
        }
    }
}

#[test]
fn without_room_for_all_the_task_with_one_suitable_node_gets_it() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("any", large("web:1", 3)), ("db", on_first_node(large("db:1", 1)))]).unwrap();
    world.run_until_idle();
    assert_eq!(["shop/any", "shop/db"].map(|name| world.running(name).len()), [2, 1]);
}

#[test]
fn a_waiting_task_does_not_keep_its_dependency_from_the_only_node() {
    let mut world = World::at_newest_level(1);
    world
        .apply("shop", vec![("app", waiting_for("db", large("web:1", 1))), ("db", large("db:1", 1))])
        .unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn an_update_leaves_the_only_node_of_a_new_service_free() {
    let mut world = World::at_newest_level(3);
    let elsewhere = |spec: &mut ServiceSpec| {
        spec.template.placement.constraints.push("node.hostname!=node-1".parse().unwrap());
    };
    world.apply("shop", vec![("any", modify(large("web:1", 1), elsewhere))]).unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("any", large("web:2", 1)), ("db", on_first_node(large("db:1", 1)))]).unwrap();
    world.run_until_idle();
    assert_eq!(
        (world.running_images("shop/any"), world.running("shop/db").len()),
        (vec!["web:2".to_owned()], 1)
    );
}
