//! Devices that tasks reserve, such as GPUs. The tests run in a simulated cluster (`World`).

use crate::world::{
    World,
    spec::{modify, replicated},
};
use std::sync::Arc;
use wharf_model::{
    DeviceRequest, NodeDevice, Task, choose_devices,
    ids::{NodeId, TaskId},
};
use wharf_replicated::command::Command;

/// Changes the devices that a node reports, given as names and maximum numbers of tasks.
fn set_devices(world: &mut World, node: NodeId, devices: &[(&str, u32)]) {
    let mut description = (*world.state.node(node).unwrap().description).clone();
    let device = |(name, tasks): &(&str, u32)| NodeDevice {
        name: format!("example.com/{name}"),
        aliases: Vec::new(),
        tasks: *tasks,
    };
    description.devices = devices.iter().map(device).collect();
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

fn list_allocated_devices(world: &World, service: &str) -> Vec<String> {
    let task_devices = |task: Task| {
        task.allocation.map(|allocation| Arc::unwrap_or_clone(allocation).devices).unwrap_or_default()
    };
    let mut devices: Vec<String> = world.running(service).into_iter().flat_map(task_devices).collect();
    devices.sort();
    devices
}

#[test]
fn a_device_is_assigned_to_one_task_at_a_time() {
    let mut world = World::at_newest_level(3);
    // The third node has no GPU.
    let first = world.node(0);
    let second = world.node(1);
    set_devices(&mut world, first, &[("gpu=0", 1), ("gpu=1", 1)]);
    set_devices(&mut world, second, &[("gpu=0", 1)]);
    let service = |image: &str, replicas, count| {
        modify(replicated(image, replicas), |spec| {
            let request = DeviceRequest::Any { kind: "gpu".to_owned(), count: Some(count) };
            spec.template.container.devices.requests.push(request);
        })
    };
    world.apply("shop", vec![("train", service("train:1", 4, 1))]).unwrap();
    world.run_until_idle();
    assert_eq!(
        list_allocated_devices(&world, "shop/train"),
        ["example.com/gpu=0", "example.com/gpu=0", "example.com/gpu=1"]
    );
    assert_eq!(
        world.unplaced_reason("shop/train"),
        "2 of 3 nodes: not enough free devices gpu, 1: no device gpu"
    );
    // Successors use the devices of the tasks that they replace.
    world.apply("shop", vec![("train", service("train:2", 3, 1))]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/train"), ["train:2"; 3]);
    assert_eq!(list_allocated_devices(&world, "shop/train").len(), 3);
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();

    // Tasks keep their devices while the node reports none.
    let ids =
        |world: &World| -> Vec<TaskId> { world.running("shop/train").iter().map(|task| task.id).collect() };
    let before = ids(&world);
    set_devices(&mut world, first, &[]);
    world.run_until_idle();
    set_devices(&mut world, first, &[("gpu=0", 1), ("gpu=1", 1)]);
    world.run_until_idle();
    assert_eq!(ids(&world), before);

    world.apply("shop", vec![("train", service("train:3", 1, 2))]).unwrap();
    world.run_until_idle();
    assert_eq!(list_allocated_devices(&world, "shop/train"), ["example.com/gpu=0", "example.com/gpu=1"]);
}

#[test]
fn a_device_can_be_shared_by_several_tasks() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    set_devices(&mut world, node, &[("slice=0", 2)]);
    let spec = modify(replicated("web:1", 3), |spec| {
        let request = DeviceRequest::Named("example.com/slice=0".to_owned());
        spec.template.container.devices.requests.push(request);
    });
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
    assert_eq!(list_allocated_devices(&world, "shop/web"), ["example.com/slice=0"; 2]);
    assert_eq!(world.unplaced_reason("shop/web"), "1 of 1 node: device example.com/slice=0 is taken");
}

fn create_device(name: &str, aliases: &[&str], tasks: u32) -> NodeDevice {
    let aliases = aliases.iter().map(|alias| (*alias).to_owned()).collect();
    NodeDevice { name: name.to_owned(), aliases, tasks }
}

#[test]
fn free_devices_are_chosen() {
    let devices = [
        create_device("amd.com/gpu=0", &[], 1),
        create_device("nvidia.com/gpu=0", &["nvidia.com/gpu=GPU-a"], 1),
        create_device("nvidia.com/gpu=1", &[], 1),
        create_device("x.org/slice=0", &[], 2),
    ];
    let any = |kind: &str, count| DeviceRequest::Any { kind: kind.to_owned(), count };
    let named = |name: &str| DeviceRequest::Named(name.to_owned());
    // Requests, name of a device that one other task uses, and the chosen devices or the error.
    let cases = [
        (vec![any("nvidia.com/gpu", Some(1))], "", "nvidia.com/gpu=0"),
        (vec![any("nvidia.com/gpu", Some(1))], "nvidia.com/gpu=0", "nvidia.com/gpu=1"),
        // The request for a vendor's device is met first. `gpu` accepts all vendors and gets the others.
        (
            vec![any("gpu", Some(2)), any("amd.com/gpu", Some(1))],
            "",
            "amd.com/gpu=0 nvidia.com/gpu=0 nvidia.com/gpu=1",
        ),
        // Without a count, a task requests all devices of the kind. If another task uses one of them, it gets
        // none.
        (vec![any("nvidia.com/gpu", None)], "", "nvidia.com/gpu=0 nvidia.com/gpu=1"),
        (vec![any("nvidia.com/gpu", None)], "nvidia.com/gpu=1", "not enough free devices nvidia.com/gpu"),
        // `GPU-a` is an alias of `gpu=0`. Named devices are chosen first, so the other request gets `gpu=1`.
        (
            vec![any("nvidia.com/gpu", Some(1)), named("nvidia.com/gpu=GPU-a")],
            "",
            "nvidia.com/gpu=0 nvidia.com/gpu=1",
        ),
        (vec![named("nvidia.com/gpu=GPU-a")], "nvidia.com/gpu=0", "device nvidia.com/gpu=GPU-a is taken"),
        (vec![named("nvidia.com/gpu=7")], "", "no device nvidia.com/gpu=7"),
        (vec![any("tpu", None)], "", "no device tpu"),
        // Two tasks can use this device, so the second one gets it too.
        (vec![any("x.org/slice", Some(1))], "x.org/slice=0", "x.org/slice=0"),
        (vec![], "", ""),
    ];
    for (requests, taken, expected) in cases {
        let requests: Vec<&DeviceRequest> = requests.iter().collect();
        let used = |device: &NodeDevice| if device.name == taken { 1000 } else { 0 };
        let chosen = choose_devices(&requests, &devices, |at| devices[at].find_free_part(used(&devices[at])));
        let result = match chosen {
            Ok(chosen) => Vec::from_iter(chosen.iter().map(|(at, _)| devices[*at].name.as_str())).join(" "),
            Err(reason) => reason.0,
        };
        assert_eq!(result, expected, "{requests:?}");
    }
}
