//! Replacement of tasks that write data: the previous task of the slot ends before the next one starts.
//! [`World`] simulates a cluster with a given number of nodes. `world::single_writer` checks after every step
//! that no two of these tasks run at the same time.

use crate::world::{
    World,
    spec::{global, job, modify, replicated, update_config, volume_mount},
};
use std::sync::Arc;
use wharf_model::{
    Availability, DesiredState, FailureAction, Mount, MountKind, Order, Run, ServiceSpec, StackSpec,
    Submounts, Task, TaskState, VolumeSpec,
    ids::{NodeId, TaskId},
};
use wharf_replicated::command::Command;

/// A minute in milliseconds: enough time for every task that may start.
const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// Each task has a directory of its own, so its successor may start on another node.
const OWN_DIRECTORY: &str = "/srv/{{.Task.ID}}";

/// Returns a start-first service with the mount.
fn with_mount(spec: ServiceSpec, mount: Mount) -> ServiceSpec {
    modify(spec, |spec| {
        spec.template.container.mounts = vec![mount];
        spec.update = update_config(1, Order::StartFirst, FailureAction::Pause);
        spec.rollback = spec.update.clone();
    })
}

fn bind_mount(source: &str) -> Mount {
    let kind = MountKind::Bind {
        source: source.to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    Mount { kind, target: "/data".to_owned(), read_only: false }
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("db", spec)]).unwrap();
}

/// Observations while tasks were replaced.
#[derive(Debug, PartialEq)]
struct Replacement {
    /// Highest number of tasks that ran at the same time.
    max_running: usize,
    /// True if the successor was prepared whenever no task ran, so that it could start without delay.
    was_prepared: bool,
}

/// Runs until idle.
fn observe_replacement(world: &mut World) -> Replacement {
    let mut observed = Replacement { max_running: 0, was_prepared: true };
    loop {
        let has_changed = world.run_round();
        let is_running = |task: &Task| matches!(task.status.state, TaskState::Starting | TaskState::Running);
        let tasks = world.tasks("shop/db");
        let running = tasks.iter().filter(|task| is_running(task)).count();
        let has_prepared = tasks.iter().any(|task| task.status.state == TaskState::Ready);
        observed.max_running = observed.max_running.max(running);
        observed.was_prepared &= running > 0 || has_prepared;
        if !has_changed {
            match world.queue.next_wake() {
                Some(wake) => world.now = wake,
                None => return observed,
            }
        }
    }
}

/// Returns the newest task that must not start yet.
fn find_waiting_task(world: &World) -> Task {
    let tasks = world.tasks("shop/db");
    let waiting = tasks.into_iter().filter(|task| task.is_wanted() && task.desired == DesiredState::Ready);
    waiting.last().expect("a task waits")
}

#[test]
fn a_task_that_writes_data_ends_before_its_successor_starts_despite_start_first() {
    type Change = fn(&mut World, ServiceSpec);
    let restart: Change = |world, _| {
        world.request(Command::RestartService { service: "shop/db".parse().unwrap() }).unwrap();
    };
    let update: Change = |world, spec| {
        apply(world, modify(spec, |spec| spec.template.container.image = "web:2".to_owned()));
    };
    let roll_back: Change = |world, spec| {
        apply(world, modify(spec, |spec| spec.template.container.image = "web:2".to_owned()));
        world.run_until_idle();
        world.request(Command::UndoRollout { service: "shop/db".parse().unwrap(), to: None }).unwrap();
    };
    let specs = [
        with_mount(replicated("web:1", 1), volume_mount("shop_db")),
        with_mount(replicated("web:1", 1), bind_mount("/srv/db")),
        with_mount(replicated("web:1", 1), bind_mount("/dev/shm/db")),
        with_mount(global("web:1"), volume_mount("shop_db")),
    ];
    for spec in specs {
        for change in [restart, update, roll_back] {
            let mut world = World::at_newest_level(1);
            apply(&mut world, spec.clone());
            world.run_until_idle();
            change(&mut world, spec.clone());
            let before = world.running("shop/db")[0].id;
            let expected = Replacement { max_running: 1, was_prepared: true };
            assert_eq!(observe_replacement(&mut world), expected);
            assert_ne!(world.running("shop/db")[0].id, before);
        }
    }
}

#[test]
fn tasks_with_read_only_or_socket_mounts_start_first() {
    let read_only = Mount { read_only: true, ..volume_mount("shop_db") };
    let kind = |source: &str| MountKind::Bind {
        source: source.to_owned(),
        create_host_path: false,
        propagation: None,
        submounts: Submounts::Included,
    };
    let bind = |source| Mount { kind: kind(source), ..volume_mount("") };
    let without_data = ["/var/run/docker.sock", "/proc", "/sys/fs/cgroup", "/dev/fuse"].map(bind);
    for mount in without_data.into_iter().chain([read_only]) {
        let mut world = World::at_newest_level(1);
        apply(&mut world, with_mount(replicated("web:1", 1), mount.clone()));
        world.run_until_idle();
        apply(&mut world, with_mount(replicated("web:2", 1), mount));
        assert_eq!(observe_replacement(&mut world).max_running, 2);
    }
}

#[test]
fn replicas_and_other_services_can_share_a_volume() {
    let mut world = World::at_newest_level(3);
    let service = |image, replicas| with_mount(replicated(image, replicas), volume_mount("shop_db"));
    world.apply("shop", vec![("db", service("web:1", 3)), ("backup", service("web:1", 1))]).unwrap();
    world.run_until_idle();
    assert_eq!((world.running("shop/db").len(), world.running("shop/backup").len()), (3, 1));
}

#[test]
fn a_returned_node_ends_the_previous_task_first() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, with_mount(replicated("web:1", 1), volume_mount("shop_db")));
    world.run_until_idle();
    let previous = world.running("shop/db").remove(0);
    let node = previous.node.unwrap();
    // The task does not stop, and its successor needs the volume on the same node.
    world.agents.get_mut(&node).unwrap().ignores_stop = true;
    world.request(Command::SetDesired { tasks: vec![(previous.id, DesiredState::Shutdown)] }).unwrap();
    world.lose_node(node);
    world.run_for(MINUTE);
    world.return_node(node);
    world.run_for(MINUTE);
    let next = find_waiting_task(&world);
    assert_ne!(next.id, previous.id);
    assert_eq!(next.node, Some(node));
    let reason = world.state.explain_wait(&next).unwrap();
    assert_eq!(reason, "waits until the previous task shop/db.1 on node-1 has ended");
    world.agents.get_mut(&node).unwrap().ignores_stop = false;
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn a_recreated_service_waits_for_the_tasks_of_the_removed_one() {
    let mut world = World::at_newest_level(1);
    let spec = with_mount(replicated("web:1", 1), volume_mount("shop_db"));
    apply(&mut world, spec.clone());
    world.run_until_idle();
    let node = world.node(0);
    world.agents.get_mut(&node).unwrap().ignores_stop = true;
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    apply(&mut world, spec);
    world.run_for(MINUTE);
    let next = find_waiting_task(&world);
    assert_eq!(next.status.state, TaskState::Ready, "the task is prepared");
    assert!(world.state.explain_wait(&next).is_some());
    // A controller that restarts from a snapshot knows about the wait too. The next steps compare both
    // states.
    world.recreate_replica();
    world.agents.get_mut(&node).unwrap().ignores_stop = false;
    world.run_until_idle();
    assert_eq!(world.running("shop/db")[0].id, next.id);
}

#[test]
fn a_run_waits_for_a_removed_run_of_the_same_name() {
    let mut world = World::at_newest_level(1);
    // A run is a service that is a single task, started by `wharf run`.
    let run = Arc::new(modify(job("web:1", 1, 1), |spec| {
        spec.run = Some(Run::default());
        spec.template.container.mounts = vec![volume_mount("data")];
    }));
    let start = || Command::Run { name: "once".to_owned(), spec: run.clone(), node: None };
    world.request(start()).unwrap();
    world.run_until_idle();
    let node = world.node(0);
    world.agents.get_mut(&node).unwrap().ignores_stop = true;
    world.request(Command::RemoveService { service: "run/once".parse().unwrap(), volumes: false }).unwrap();
    world.request(start()).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running("run/once").len(), 0);
    world.agents.get_mut(&node).unwrap().ignores_stop = false;
    world.run_until_idle();
    assert_eq!(world.running("run/once").len(), 1);
}

/// Returns a cluster with a database on a network file system whose node is lost, the node and the previous
/// task.
fn lose_node_with_shared_data(file_system: &str) -> (World, NodeId, TaskId) {
    let mut world = World::at_newest_level(2);
    let options = [("type".to_owned(), file_system.to_owned())].into();
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), with_mount(replicated("web:1", 1), volume_mount("shop_db")))].into(),
        volumes: [("shop_db".to_owned(), VolumeSpec { options, ..VolumeSpec::default() })].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_until_idle();
    let previous = world.running("shop/db").remove(0);
    let node = previous.node.unwrap();
    world.lose_node(node);
    // After a day (`Limits::orphan_after`), other lost tasks are marked as orphaned.
    world.run_for(2 * DAY);
    (world, node, previous.id)
}

#[test]
fn a_task_with_shared_data_waits_while_a_lost_node_may_write_it() {
    let (mut world, _, previous) = lose_node_with_shared_data("cifs");
    let next = find_waiting_task(&world);
    assert_eq!(next.status.state, TaskState::Ready);
    let reason = world.state.explain_wait(&next).unwrap();
    assert!(
        reason.contains("node-1, which is down") && reason.ends_with("wharf node down node-1"),
        "{reason}"
    );
    // An operator declares that the machine is off: `wharf node down` proposes this command.
    world.propose(Command::OrphanTasks { tasks: vec![previous] }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running("shop/db")[0].id, next.id);

    // If the node returns, its task continues.
    let (mut world, node, previous) = lose_node_with_shared_data("nfs");
    world.return_node(node);
    world.run_until_idle();
    assert_eq!(Vec::from_iter(world.running("shop/db").iter().map(|task| task.id)), [previous]);
}

/// The lost task may still run, but it writes to the disk of its own node.
#[test]
fn a_task_with_a_bind_mount_starts_on_another_node_after_a_loss() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, with_mount(replicated("web:1", 1), bind_mount(OWN_DIRECTORY)));
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    world.lose_node(node);
    world.run_for(MINUTE);
    assert_eq!(world.running("shop/db").len(), 1);
}

/// A drained node can confirm the end of its task, so the next one always waits for that.
#[test]
fn a_drained_nodes_task_ends_before_the_next_one_starts_elsewhere() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, with_mount(replicated("web:1", 1), bind_mount(OWN_DIRECTORY)));
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    world.request(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
    assert_eq!(observe_replacement(&mut world).max_running, 1);
    assert_ne!(world.running("shop/db")[0].node, Some(node));
}
