//! Bind mounts and the nodes that have their data. The tests run in a simulated cluster (`World`).

use crate::world::{
    World,
    spec::{global, modify, replicated, volume_mount},
};
use wharf_model::{
    DataId, DataRecord, Mount, MountKind, ServiceName, ServiceSpec, StackSpec, Submounts, Task, VolumeSpec,
    ids::NodeId, level::Level,
};
use wharf_replicated::command::{Command, DirectoryReport};

const PATH: &str = "/srv/db";

fn with_directory(spec: ServiceSpec, source: &str, read_only: bool) -> ServiceSpec {
    let kind = MountKind::Bind {
        source: source.to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    let mount = Mount { kind, target: "/data".to_owned(), read_only };
    modify(spec, |spec| spec.template.container.mounts = vec![mount])
}

fn db(version: u32, replicas: u32) -> ServiceSpec {
    with_directory(replicated(&format!("db:{version}"), replicas), PATH, false)
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("db", spec)]).unwrap();
    world.run_until_idle();
}

/// Returns the nodes of the running tasks, in the order of their slots.
fn list_nodes(world: &World) -> Vec<NodeId> {
    let mut tasks = world.running("shop/db");
    tasks.sort_by_key(|task| task.slot);
    tasks.iter().filter_map(|task| task.node).collect()
}

/// Makes the nodes of all running tasks report their directories.
fn report_directories(world: &mut World, is_local: bool) {
    for task in world.running("shop/db") {
        let node = task.node.unwrap();
        let reports = vec![DirectoryReport { task: task.id, path: PATH.into(), is_local }];
        let is_new = world.state.are_directory_reports_new(node, &reports);
        world.propose(Command::ReportDirectories { node, reports: reports.clone() }).unwrap();
        assert!(is_new && !world.state.are_directory_reports_new(node, &reports));
    }
}

fn use_directories(slot: u32, node: Option<NodeId>) -> Command {
    Command::UseDirectories { service: ServiceName::new("shop", "db"), slot, node }
}

/// Starts other tasks on a node, so that the scheduler prefers the others.
fn fill(world: &mut World, node: NodeId) {
    let constraint = format!("node.id=={node}").parse().unwrap();
    let filler = modify(replicated("web:1", 9), |spec| spec.template.placement.constraints.push(constraint));
    world.apply("filler", vec![("web", filler)]).unwrap();
    world.run_until_idle();
}

#[test]
fn each_slot_stays_on_the_node_of_its_directory() {
    // The limit asks for separate data.
    let db = |version, replicas| {
        modify(db(version, replicas), |spec| spec.template.placement.max_replicas_per_node = 2)
    };
    let mut world = World::at_newest_level(4);
    apply(&mut world, db(1, 2));
    report_directories(&mut world, true);
    let nodes = list_nodes(&world);
    assert_ne!(nodes[0], nodes[1]);
    nodes.iter().for_each(|node| fill(&mut world, *node));
    apply(&mut world, db(2, 2));
    assert_eq!(list_nodes(&world), nodes, "an update");
    // The directories outlive the stack, a change of the number of replicas, and a snapshot.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.recreate_replica();
    apply(&mut world, db(2, 1));
    apply(&mut world, db(2, 2));
    assert_eq!(list_nodes(&world), nodes, "a new stack");

    // While the node is down, no other node starts the task with an empty directory.
    let name = |world: &World, node| world.state.node(node).unwrap().name.clone();
    let lost = nodes[0];
    let lost_name = name(&world, nodes[0]);
    world.lose_node(lost);
    world.run_until_idle();
    assert_eq!(list_nodes(&world), [nodes[1]]);
    let reason = world.unplaced_reason("shop/db");
    let other = world.state.nodes().map(|node| node.id).find(|node| !nodes.contains(node)).unwrap();
    for part in
        [&format!("is on {lost_name}, not on "), &name(&world, other), "wharf volume use shop/db.1 --node "]
    {
        assert!(reason.contains(part), "{part:?} is missing: {reason}");
    }
    // After the user has copied the directory, the other node has it. The lost one does not get the task
    // back.
    world.request(use_directories(1, Some(other))).unwrap();
    world.run_until_idle();
    assert_eq!(list_nodes(&world), [other, nodes[1]]);
    world.return_node(lost);
    world.run_until_idle();
    apply(&mut world, db(3, 2));
    assert_eq!(list_nodes(&world), [other, nodes[1]]);
}

#[test]
fn the_node_of_a_directory_changes_only_while_no_task_uses_it() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, db(1, 1));
    let node = list_nodes(&world)[0];
    let other = world.state.nodes().map(|node| node.id).find(|id| *id != node).unwrap();
    let rejected = world.request(use_directories(1, Some(other))).unwrap_err().to_string();
    assert!(rejected.contains("wharf scale shop/db=0"), "{rejected}");
    assert!(world.request(use_directories(2, Some(other))).unwrap_err().to_string().contains("shop/db.2"));
    apply(&mut world, db(1, 0));
    world.request(use_directories(1, Some(other))).unwrap();
    apply(&mut world, db(1, 1));
    assert_eq!(list_nodes(&world), [other]);

    // If its node leaves the cluster, the task waits until a user gives the data up.
    world.lose_node(other);
    world.request(Command::RemoveNode { node: other, force: false }).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("left the cluster"), "{reason}");
    world.request(use_directories(1, None)).unwrap();
    world.run_until_idle();
    assert_eq!(list_nodes(&world), [node]);
}

#[test]
fn directories_without_data_of_the_task_bind_nothing() {
    let moves = |world: &mut World, spec: &ServiceSpec| {
        apply(world, spec.clone());
        let node = list_nodes(world)[0];
        world.lose_node(node);
        world.run_until_idle();
        let nodes = list_nodes(world);
        !nodes.is_empty() && !nodes.contains(&node)
    };
    let service = |source, read_only| with_directory(replicated("web:1", 1), source, read_only);
    for spec in [service("/etc/ssl", false), service("/srv/www", true), service("/srv/{{.Task.ID}}", false)] {
        assert!(moves(&mut World::at_newest_level(2), &spec), "{spec:?}");
    }
    for source in
        ["/tmp", "/var/log", "/var/tmp", "/usr/share/www", "/run/app", "/dev/shm", "/proc/1", "/sys/fs"]
    {
        assert!(moves(&mut World::at_newest_level(2), &service(source, false)), "{source}");
    }
    for source in ["/srv/www", "/tmp/www", "/var/log/www"] {
        assert!(!moves(&mut World::at_newest_level(2), &service(source, false)), "{source}");
    }
    let mut world = World::at_newest_level(2);
    apply(&mut world, with_directory(global("web:1"), PATH, false));
    assert_eq!(world.running("shop/db").len(), 2);

    // The node reports a network file system.
    let mut world = World::at_newest_level(2);
    apply(&mut world, db(1, 1));
    report_directories(&mut world, false);
    assert!(moves(&mut world, &db(1, 1)));
}

#[test]
fn a_task_that_does_not_start_leaves_its_node_without_a_directory() {
    let mut world = World::at_newest_level(2);
    let missing = with_directory(replicated("missing:1", 1), PATH, false);
    world.apply("shop", vec![("db", missing.clone())]).unwrap();
    let has_failed = |world: &World| world.tasks("shop/db").iter().any(Task::is_final);
    while !has_failed(&world) {
        world.run_round();
    }
    let node = world.tasks("shop/db")[0].node.unwrap();
    world.failing = false;
    fill(&mut world, node);
    world.run_until_idle();
    assert_ne!(list_nodes(&world), [node]);
}

/// Below feature level 5, the state does not contain directories.
#[test]
fn running_tasks_get_their_directories_when_the_level_is_raised() {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: Level::FOURTH }).unwrap();
    apply(&mut world, db(1, 1));
    let node = list_nodes(&world)[0];
    let task = world.running("shop/db")[0].id;
    assert_eq!(world.state.directories_on(node).count(), 0);
    world.propose(Command::RaiseLevel { to: Level::FIFTH }).unwrap();
    report_directories(&mut world, true);
    assert_eq!(world.running("shop/db")[0].id, task);
    fill(&mut world, node);
    apply(&mut world, db(2, 1));
    assert_eq!(list_nodes(&world), [node]);
}

#[test]
fn a_node_that_replaces_another_one_gets_its_directories_only_if_they_were_copied() {
    for volumes in [false, true] {
        let mut world = World::at_newest_level(1);
        apply(&mut world, db(1, 1));
        let node = world.node(0);
        let by = world.add_node(4_000_000_000, 1_000);
        world.lose_node(node);
        world.run_for(60_000);
        assert!(world.unplaced_reason("shop/db").contains("the data of shop/db.1 in /srv/db is on node-1"));
        world.request(Command::ReplaceNode { node, by, volumes }).unwrap();
        world.run_until_idle();
        assert_eq!(list_nodes(&world), Vec::from_iter(volumes.then_some(by)));
    }
}

/// Starts `shop/db` with a confirmed directory, and makes its node the least attractive one.
fn start_with_data(replicas: u32) -> (World, NodeId) {
    let mut world = World::at_newest_level(3);
    apply(&mut world, db(1, replicas));
    report_directories(&mut world, true);
    let node = list_nodes(&world)[0];
    fill(&mut world, node);
    (world, node)
}

fn find_node(world: &World, service: &str) -> NodeId {
    world.running(service)[0].node.expect("a running task has a node")
}

fn list_homes(world: &World) -> Vec<NodeId> {
    world.state.find_data(&DataId::parse(PATH)).into_iter().flat_map(DataRecord::list_homes).collect()
}

#[test]
fn another_stack_follows_a_path_only_if_nobody_writes_it() {
    for is_removed in [true, false] {
        let (mut world, node) = start_with_data(1);
        if is_removed {
            world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
            world.run_until_idle();
        }
        world.recreate_replica();
        world.apply("store", vec![("postgres", db(1, 1))]).unwrap();
        world.run_until_idle();
        assert_eq!(find_node(&world, "store/postgres") == node, is_removed);
    }
}

#[test]
fn another_stack_does_not_follow_a_path_that_is_still_written_through_another_mount() {
    let options = [("type", "none"), ("o", "bind"), ("device", PATH)];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let volume = VolumeSpec { options, ..VolumeSpec::default() };
    let with_volume = modify(replicated("db:1", 1), |spec| {
        spec.template.container.mounts = vec![volume_mount("shop_data")];
    });
    for spec in [with_volume, with_directory(replicated("db:1", 1), "/srv/db/pgdata", false)] {
        let (mut world, node) = start_with_data(1);
        let services = [("db".to_owned(), spec)].into();
        let volumes = [("shop_data".to_owned(), volume.clone())].into();
        let spec = StackSpec { name: "shop".to_owned(), services, volumes, ..StackSpec::default() };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        world.run_until_idle();
        assert_eq!(list_nodes(&world), [node]);
        world.apply("staging", vec![("db", db(1, 1))]).unwrap();
        world.run_until_idle();
        assert_ne!(find_node(&world, "staging/db"), node);
    }
}

#[test]
fn the_choice_of_a_node_also_holds_for_the_earlier_name_of_a_service() {
    let choose =
        |node| Command::UseDirectories { service: ServiceName::new("shop", "postgres"), slot: 1, node };
    let rename = |world: &mut World, replicas| {
        world.apply("shop", vec![("postgres", db(1, replicas))]).unwrap();
        world.run_until_idle();
    };
    // The user gives the data up, with a rename before or after the loss of the node.
    for is_renamed_first in [true, false] {
        let (mut world, node) = start_with_data(1);
        if is_renamed_first {
            rename(&mut world, 1);
        }
        world.lose_node(node);
        rename(&mut world, 1);
        world.request(choose(None)).unwrap();
        world.run_until_idle();
        let tasks = world.tasks("shop/postgres");
        assert!(tasks.iter().any(|task| task.node.is_some_and(|other| other != node)), "{tasks:?}");
    }

    let (mut world, node) = start_with_data(1);
    let other = world.state.nodes().map(|node| node.id).find(|id| *id != node).unwrap();
    rename(&mut world, 1);
    rename(&mut world, 0);
    world.request(choose(Some(other))).unwrap();
    apply(&mut world, db(1, 1));
    assert_eq!(list_nodes(&world), [other]);
}

#[test]
fn a_stack_that_waits_for_the_data_of_another_one_can_choose_its_own_node() {
    let (mut world, node) = start_with_data(1);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.lose_node(node);
    world.apply("store", vec![("db", db(1, 1))]).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("store/db");
    assert!(reason.contains("wharf volume use store/db.1") && !reason.contains("shop"), "{reason}");
    let other = world.state.nodes().map(|node| node.id).find(|id| *id != node);
    let service = ServiceName::new("store", "db");
    world.request(Command::UseDirectories { service, slot: 1, node: other }).unwrap();
    world.run_until_idle();
    assert_eq!(Some(find_node(&world, "store/db")), other);
}

#[test]
fn a_service_stays_on_its_node_when_its_directory_is_moved_there() {
    let (mut world, node) = start_with_data(1);
    apply(&mut world, with_directory(replicated("db:1", 1), "/data/postgres", false));
    assert_eq!(list_nodes(&world), [node]);

    // Another path is also the way to leave a lost node.
    let (mut world, node) = start_with_data(1);
    world.lose_node(node);
    apply(&mut world, with_directory(replicated("db:1", 1), "/mnt/nas/db", false));
    assert_ne!(find_node(&world, "shop/db"), node);
}

#[test]
fn replicas_share_their_directory_and_move_together() {
    let (mut world, node) = start_with_data(1);
    apply(&mut world, db(1, 3));
    assert_eq!(list_nodes(&world), [node; 3]);
    assert_eq!(list_homes(&world), [node]);

    let other = world.state.nodes().map(|node| node.id).find(|id| *id != node).unwrap();
    apply(&mut world, db(1, 0));
    world.request(use_directories(1, Some(other))).unwrap();
    apply(&mut world, db(1, 3));
    assert_eq!(list_nodes(&world), [other; 3]);
    assert_eq!(list_homes(&world), [other]);
}

#[test]
fn replicas_that_level_8_has_spread_keep_their_nodes_also_under_another_name() {
    let mut world = World::with_nodes(3);
    world.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    apply(&mut world, db(1, 2));
    report_directories(&mut world, true);
    let (tasks, nodes) = (world.running("shop/db"), list_nodes(&world));
    assert_ne!(nodes[0], nodes[1]);
    assert!(list_homes(&world).is_empty());

    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/db"), tasks);
    assert_eq!(list_homes(&world).len(), 2);
    assert!(world.state.find_data(&DataId::parse(PATH)).unwrap().is_written());

    fill(&mut world, nodes[0]);
    world.apply("shop", vec![("postgres", db(1, 2))]).unwrap();
    world.run_until_idle();
    let mut renamed = world.running("shop/postgres");
    renamed.sort_by_key(|task| task.slot);
    assert_eq!(Vec::from_iter(renamed.iter().filter_map(|task| task.node)), nodes);
}

#[test]
fn the_first_node_tells_whether_the_users_of_a_path_belong_together() {
    for (is_local, expected) in [(true, 1), (false, 3)] {
        let mut world = World::at_newest_level(3);
        let names = ["one", "two", "three"];
        world.apply("shop", names.iter().map(|name| (*name, db(1, 1))).collect()).unwrap();
        let list_placed = |world: &World| {
            let tasks = names.iter().flat_map(|name| world.tasks(&format!("shop/{name}")));
            Vec::from_iter(tasks.filter_map(|task| Some((task.id, task.node?))))
        };
        while list_placed(&world).is_empty() {
            assert!(world.run_leader());
        }
        world.schedule();
        let [(task, node)] = list_placed(&world)[..] else { panic!("the others have not waited") };
        let reports = vec![DirectoryReport { task, path: PATH.into(), is_local }];
        world.propose(Command::ReportDirectories { node, reports }).unwrap();
        world.run_until_idle();
        let nodes = names.map(|name| find_node(&world, &format!("shop/{name}")));
        assert_eq!(std::collections::BTreeSet::from(nodes).len(), expected);
    }
}
