//! Settings with which a task cannot move with its memory or a volume cannot move, as the manual lists them.

use crate::world::{
    World,
    spec::{global, job, modify, replicated, with_volume},
};
use std::sync::Arc;
use wharf_model::{
    Condition, ContainerSpec, Dependency, DeviceNode, IpcMode, Mount, MountKind, NetworkDriver, NetworkSpec,
    NetworkUse, PluginScope, Run, ServiceSpec, StackSpec, Submounts, VolumeSpec,
};
use wharf_replicated::command::{Command, TaskReport};

fn create_service(change: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
    modify(replicated("db:1", 1), |spec| change(&mut spec.template.container))
}

fn mount_directory(read_only: bool) -> ServiceSpec {
    let kind = MountKind::Bind {
        source: "/srv/db".to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    create_service(|container| container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only }])
}

/// Starts to move the task of a service to the other of two nodes, and returns the reason of a refusal.
fn find_obstacle(world: &mut World, service: &str) -> Option<String> {
    world.run_until_idle();
    let task = world.running(service).remove(0);
    let to = if task.node == Some(world.node(0)) { world.node(1) } else { world.node(0) };
    world.request(Command::MoveTask { task: task.id, to }).err().map(|rejection| rejection.to_string())
}

#[test]
fn a_task_that_uses_parts_of_its_node_cannot_move() {
    let device = DeviceNode {
        source: "/dev/fuse".to_owned(),
        target: "/dev/fuse".to_owned(),
        permissions: "rwm".to_owned(),
    };
    for (spec, expected) in [
        (create_service(|container| container.isolation.privileged = true), "it is privileged"),
        (create_service(|container| container.devices.nodes = vec![device]), "devices of its node"),
        (create_service(|container| container.isolation.host_pid = true), "namespaces of its node"),
        (create_service(|container| container.isolation.host_uts = true), "namespaces of its node"),
        (create_service(|container| container.isolation.ipc = IpcMode::Host), "namespaces of its node"),
        (mount_directory(false), "it may write to /srv/db"),
    ] {
        let mut world = World::at_newest_level(2);
        world.apply("shop", vec![("db", spec)]).unwrap();
        let reason = find_obstacle(&mut world, "shop/db").unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn a_read_only_bind_mount_is_no_obstacle() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("db", mount_directory(true))]).unwrap();
    assert_eq!(find_obstacle(&mut world, "shop/db"), None);
}

#[test]
fn neither_of_two_tasks_that_share_a_namespace_can_move() {
    let mut app = create_service(|container| container.shared_namespaces.network = Some("vpn".to_owned()));
    let started = Dependency { condition: Condition::Started, required: true, restart: false };
    app.depends_on.insert("vpn".to_owned(), started);
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("vpn", replicated("vpn:1", 1)), ("app", app)]).unwrap();
    for (service, expected) in
        [("shop/app", "namespaces of another container"), ("shop/vpn", "shop/app.1 uses its namespaces")]
    {
        let reason = find_obstacle(&mut world, service).unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn a_task_in_a_cni_network_cannot_move() {
    let mut world = World::at_newest_level(2);
    for node in [world.node(0), world.node(1)] {
        let mut description = (*world.state.node(node).unwrap().description).clone();
        description.conf_lists.push("office".to_owned());
        world.request(Command::DescribeNode { node, description }).unwrap();
    }
    let lan = NetworkSpec {
        driver: NetworkDriver::Cni,
        conf_list: "office".to_owned(),
        subnet: Some("10.9.0.0/16".parse().unwrap()),
        ..NetworkSpec::default()
    };
    let db = create_service(|container| {
        container.networks.insert("shop_lan".to_owned(), NetworkUse::default());
    });
    let services = [("db".to_owned(), db)].into();
    let networks = [("shop_lan".to_owned(), lan)].into();
    let spec = StackSpec { name: "shop".to_owned(), services, networks, ..StackSpec::default() };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    let reason = find_obstacle(&mut world, "shop/db").unwrap();
    assert!(reason.contains("the CNI network shop_lan"), "{reason}");
}

/// Returns two nodes that can copy volumes, and have the volume plugins `local-disks` and `disks`.
fn create_nodes() -> World {
    let mut world = World::at_newest_level(2);
    for node in [world.node(0), world.node(1)] {
        let mut description = (*world.state.node(node).unwrap().description).clone();
        description.volume_plugins =
            [("local-disks".to_owned(), PluginScope::Local), ("disks".to_owned(), PluginScope::Global)]
                .into();
        world.request(Command::DescribeNode { node, description }).unwrap();
        world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    world
}

/// Returns why the volume of a service cannot move away from its task.
fn refuse_volume_move(world: &mut World, service: &str) -> String {
    world.run_until_idle();
    let to = world.node(usize::from(world.running(service)[0].node == Some(world.node(0))));
    world.request(Command::MoveVolume { name: "shop_data".to_owned(), to }).unwrap_err().to_string()
}

#[test]
fn volumes_of_plugins_and_on_other_file_systems_move_neither_alone_nor_with_a_task() {
    let of_plugin = |driver: &str| VolumeSpec { driver: driver.to_owned(), ..VolumeSpec::default() };
    let mounted = |kind: &str, device: &str| {
        let options =
            [("type", kind), ("device", device)].map(|(key, value)| (key.to_owned(), value.to_owned()));
        VolumeSpec { options: options.into(), ..VolumeSpec::default() }
    };
    for (volume, expected) in [
        (of_plugin("local-disks"), "belongs to the plugin local-disks"),
        (of_plugin("disks"), "is the same on every node"),
        (mounted("ext4", "/dev/sdb"), "is a mount"),
        (mounted("nfs", "nas:/export"), "is the same on every node"),
    ] {
        let mut world = create_nodes();
        let services = [("db".to_owned(), with_volume(replicated("db:1", 1)))].into();
        let volumes = [("shop_data".to_owned(), volume)].into();
        let spec = StackSpec { name: "shop".to_owned(), services, volumes, ..StackSpec::default() };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        for reason in
            [find_obstacle(&mut world, "shop/db").unwrap(), refuse_volume_move(&mut world, "shop/db")]
        {
            assert!(reason.contains(expected), "{reason}");
        }
    }
}

#[test]
fn a_volume_stays_with_a_service_that_cannot_follow_it() {
    let mut world = create_nodes();
    let constraint = format!("node.id=={}", world.node(0)).parse().unwrap();
    let pinned = modify(replicated("db:1", 1), |spec| spec.template.placement.constraints.push(constraint));
    world.apply("shop", vec![("db", with_volume(pinned))]).unwrap();
    let reason = refuse_volume_move(&mut world, "shop/db");
    assert!(reason.contains("service shop/db uses volume shop_data and cannot run on"), "{reason}");

    let mut world = create_nodes();
    let spec = Arc::new(modify(with_volume(job("web:1", 1, 1)), |spec| spec.run = Some(Run::default())));
    world.request(Command::Run { name: "once".to_owned(), spec, node: None }).unwrap();
    let reason = refuse_volume_move(&mut world, "run/once");
    assert!(reason.contains("in use by run/once, which would not start again"), "{reason}");
}

#[test]
fn a_paused_task_and_a_container_of_a_nodes_socket_cannot_move() {
    let mut world = create_nodes();
    world.apply("shop", vec![("db", replicated("db:1", 1))]).unwrap();
    world.run_until_idle();
    let reports = vec![TaskReport { paused: true, ..world.delivered_reports.last().unwrap().clone() }];
    world.propose(Command::ReportTasks { reports }).unwrap();
    let reason = find_obstacle(&mut world, "shop/db").unwrap();
    assert!(reason.contains("it is paused"), "{reason}");

    let run = Run { created_by_node_user: true, ..Run::default() };
    let spec = Arc::new(modify(job("web:1", 1, 1), |spec| spec.run = Some(run)));
    world.request(Command::Run { name: "box@node-1".to_owned(), spec, node: Some(world.node(0)) }).unwrap();
    world.run_until_idle();
    let task = world.state.tasks().map(|task| task.id).max().unwrap();
    let reason = world.request(Command::MoveTask { task, to: world.node(1) }).unwrap_err().to_string();
    assert!(reason.contains("was created at the Docker socket of its node"), "{reason}");
}

#[test]
fn only_tasks_of_replicated_services_are_restarted_on_another_node() {
    let mut world = create_nodes();
    world.apply("shop", vec![("job", job("web:1", 1, 1)), ("each", global("web:1"))]).unwrap();
    let spec = Arc::new(modify(job("web:1", 1, 1), |spec| spec.run = Some(Run::default())));
    world.request(Command::Run { name: "once".to_owned(), spec, node: None }).unwrap();
    world.run_until_idle();
    for (service, expected) in [
        ("shop/job", "no replicated service"),
        ("run/once", "no replicated service"),
        ("shop/each", "a global service"),
    ] {
        let task = world.running(service).remove(0);
        let node = world.node(usize::from(task.node == Some(world.node(0))));
        let reason = world.request(Command::RestartTaskOn { task: task.id, node }).unwrap_err().to_string();
        assert!(reason.contains(expected), "{reason}");
    }
}
