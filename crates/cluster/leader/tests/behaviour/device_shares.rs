//! Shares of devices, and the choice of nodes that leaves the free devices usable.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_model::{DeviceRequest, NodeDevice, ServiceSpec, Strategy, ids::NodeId, level::Level};
use wharf_replicated::command::Command;

const CPU: u64 = 1_000_000_000;

/// Returns a cluster whose nodes have these numbers of CPUs and GPUs.
fn start_with(nodes: &[(u64, u32)]) -> World {
    let mut world = World::at_newest_level(0);
    for (cpus, gpus) in nodes {
        let node = world.add_node(cpus * CPU, 1_000);
        let mut description = (*world.state.node(node).unwrap().description).clone();
        let create_gpu =
            |number| NodeDevice { name: format!("x.org/gpu={number}"), aliases: Vec::new(), tasks: 1 };
        description.devices = (0..*gpus).map(create_gpu).collect();
        world.propose(Command::DescribeNode { node, description }).unwrap();
    }
    world
}

/// Returns a service whose task reserves CPUs, and thousandths of `count` GPUs.
fn want(cpus: u64, count: u32, share: u16) -> ServiceSpec {
    modify(replicated("train:1", 1), |spec| {
        spec.template.resources.reservations.nano_cpus = cpus * CPU;
        let request = DeviceRequest::Any { kind: "gpu".to_owned(), count: Some(count) }.with_share(share);
        spec.template.container.devices.requests.extend((count > 0).then_some(request));
    })
}

/// Applies a stack with one service. Returns the node of its task, with the numbers of its GPUs.
fn place(world: &mut World, stack: &str, spec: ServiceSpec) -> Option<(NodeId, String)> {
    world.apply(stack, vec![("app", spec)]).unwrap();
    world.run_until_idle();
    let task = world.running(&format!("{stack}/app")).pop()?;
    let devices = task.allocation.iter().flat_map(|allocation| &allocation.devices);
    let numbers = Vec::from_iter(devices.map(|name| name.trim_start_matches("x.org/gpu="))).join(" ");
    Some((task.node?, numbers))
}

#[test]
fn shares_fill_the_fullest_device_and_never_exceed_it() {
    let mut world = start_with(&[(4, 3)]);
    let mut choose =
        |stack: &str, count, share| place(&mut world, stack, want(0, count, share)).map(|found| found.1);
    assert_eq!(choose("a", 1, 500).unwrap(), "0");
    assert_eq!(choose("b", 1, 700).unwrap(), "1");
    assert_eq!(choose("c", 1, 300).unwrap(), "1");
    // Two shares are on two devices, although the first one has room for both.
    assert_eq!(choose("d", 2, 200).unwrap(), "0 2");
    assert_eq!(choose("whole", 1, 1000), None);
    assert_eq!(choose("large", 1, 801), None);
    assert_eq!(world.unplaced_reason("large/app"), "1 of 1 node: not enough free devices gpu");
    world.recreate_replica();
    for stack in ["large", "d"] {
        world.request(Command::RemoveStack { stack: stack.to_owned() }).unwrap();
    }
    world.run_until_idle();
    assert_eq!(world.running("whole/app").len(), 1);
    assert_eq!(place(&mut world, "small", want(0, 1, 501)), None);
    world.recreate_replica();
}

#[test]
fn a_named_device_can_be_shared_and_an_update_gets_the_share_of_its_predecessor() {
    let mut world = start_with(&[(4, 2)]);
    let named = |image: &str, share| {
        modify(replicated(image, 1), |spec| {
            spec.template
                .container
                .devices
                .requests
                .push(DeviceRequest::Named("x.org/gpu=1".to_owned()).with_share(share));
        })
    };
    assert_eq!((named("a:1", 400).level(), named("a:1", 1000).level()), (Level::SIXTH, Level::FOURTH));
    assert_eq!(place(&mut world, "a", named("a:1", 400)).unwrap().1, "1");
    assert_eq!(place(&mut world, "b", named("b:1", 400)).unwrap().1, "1");
    assert_eq!(place(&mut world, "c", named("c:1", 400)), None);
    place(&mut world, "b", named("b:2", 600));
    assert_eq!(world.running_images("b/app"), ["b:2"]);
    assert_eq!(world.running("c/app"), []);
}

#[test]
fn tasks_go_where_they_leave_the_devices_usable() {
    for strategy in [Strategy::Spread, Strategy::Binpack] {
        let choose = |world: &mut World, stack: &str, mut spec: ServiceSpec| {
            spec.template.placement.strategy = strategy;
            place(world, stack, spec).map(|found| found.0)
        };
        // The rest of a device is used before another device is begun, and a node stays free for a task with
        // two.
        let mut world = start_with(&[(8, 2), (8, 2)]);
        let first = choose(&mut world, "a", want(1, 1, 500));
        assert_eq!(choose(&mut world, "b", want(1, 1, 500)), first);
        assert_eq!(choose(&mut world, "c", want(1, 1, 1000)), first);
        assert!(choose(&mut world, "d", want(1, 2, 1000)).is_some());

        // A task without devices does not take the CPUs that a free GPU needs, although that node is the
        // fullest and has the fewest tasks.
        let mut world = start_with(&[(8, 2), (64, 0)]);
        let with_gpus = world.node(0);
        let without = world.node(1);
        assert_eq!(choose(&mut world, "a", want(4, 1, 1000)), Some(with_gpus));
        for stack in ["b", "c", "d"] {
            assert_eq!(choose(&mut world, stack, want(1, 0, 0)), Some(without));
        }
        assert_eq!(choose(&mut world, "e", want(4, 1, 1000)), Some(with_gpus));

        // A task that runs anywhere leaves the GPUs to the tasks that accept no others.
        let mut world = start_with(&[(8, 2), (8, 2)]);
        let special = modify(want(1, 1, 1000), |spec| {
            spec.template.placement.constraints.push("node.hostname==node-1".parse().unwrap());
        });
        assert_eq!(choose(&mut world, "a", special), Some(world.node(0)));
        assert_eq!(choose(&mut world, "b", want(1, 1, 1000)), Some(world.node(1)));
    }
}

#[test]
fn the_replicas_of_a_service_are_still_spread() {
    let mut world = start_with(&[(8, 2), (8, 2)]);
    let service = ServiceSpec { mode: replicated("", 2).mode, ..want(1, 1, 250) };
    place(&mut world, "a", service);
    let tasks = world.running("a/app");
    assert_ne!(tasks[0].node, tasks[1].node);
}
