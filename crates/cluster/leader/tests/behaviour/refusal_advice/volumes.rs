//! Causes of refusals that concern volumes and their copies.

use super::{
    Case, Purpose, run,
    services::{apply_with, create_run, declare_external_secret},
};
use crate::{
    standbys::{
        self, LOGS, create_live_copy, create_stack, find_third_node, read_record, report_copy, report_volumes,
    },
    world::{
        World,
        spec::{replicated, with_volume},
    },
};
use std::{sync::Arc, time::Duration};
use wharf_leader::standby::Planner;
use wharf_model::{
    BackupPolicy, CopyRole, CsiSpec, DirectorySpec, NodeDescription, PluginScope, Schedule, StandbyStep,
    VolumeCopy, VolumeSpec, fencing::Report, format_standby_snapshot_name, ids::NodeId,
};
use wharf_replicated::command::Command;

pub(super) const VOLUME: &str = standbys::DATA;
const PLUGIN: &str = "local-disks";

fn apply(volume: VolumeSpec) -> Command {
    apply_with(with_volume(replicated("db:1", 1)), |stack| {
        stack.volumes.insert(VOLUME.to_owned(), volume);
        declare_external_secret(stack);
    })
}

fn of_plugin() -> VolumeSpec {
    VolumeSpec { driver: PLUGIN.to_owned(), ..VolumeSpec::default() }
}

fn move_to(to: NodeId) -> Command {
    Command::MoveVolume { name: VOLUME.to_owned(), to }
}

fn choose(node: NodeId) -> Command {
    Command::UseVolume { name: VOLUME.to_owned(), node }
}

fn remove_copy(node: NodeId) -> Command {
    Command::RemoveVolumeCopy { name: VOLUME.to_owned(), node }
}

/// Gives each node the plugin, and lets it report that it has no volumes.
fn prepare_nodes(world: &mut World) {
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let volume_plugins = [(PLUGIN.to_owned(), PluginScope::Local)].into();
        let description = NodeDescription { volume_plugins, ..NodeDescription::clone(&node.description) };
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
        report_volumes(world, node.id, &[]);
    }
}

/// Starts the task of `service` with `command`, and lets it write. Returns its node, and another one.
fn start_writer(world: &mut World, service: &str, command: Command) -> (NodeId, NodeId) {
    prepare_nodes(world);
    run(world, command);
    let home = world.running(service)[0].node.unwrap();
    report_volumes(world, home, &[VOLUME]);
    (home, world.node(usize::from(home == world.node(0))))
}

fn start_database(world: &mut World) -> (NodeId, NodeId) {
    start_writer(world, "shop/app", apply(VolumeSpec::default()))
}

/// Like `start_database`, for a volume that outlives its stack.
fn leave_volume(world: &mut World, volume: VolumeSpec) -> (NodeId, NodeId) {
    let nodes = start_writer(world, "shop/app", apply(volume));
    run(world, Command::RemoveStack { stack: "shop".to_owned() });
    nodes
}

pub(super) fn use_external_volume(_: &mut World) -> Case {
    Case::prepared(apply(VolumeSpec { external: true, ..VolumeSpec::default() }))
}

pub(super) fn change_driver(world: &mut World) -> Case {
    leave_volume(world, VolumeSpec::default());
    Case::prepared(apply(of_plugin()))
}

pub(super) fn change_options(world: &mut World) -> Case {
    leave_volume(world, VolumeSpec::default());
    let options = [("type", "tmpfs"), ("device", "tmpfs")].map(|(key, value)| (key.into(), value.into()));
    Case::prepared(apply(VolumeSpec { options: options.into(), ..VolumeSpec::default() }))
}

pub(super) fn change_cluster_spec(world: &mut World) -> Case {
    leave_volume(world, of_plugin());
    Case::prepared(apply(VolumeSpec { csi: Some(Arc::default()), ..of_plugin() }))
}

pub(super) fn omit_secret_of_driver(_: &mut World) -> Case {
    let csi = CsiSpec { secrets: [("token".to_owned(), "key".to_owned())].into(), ..CsiSpec::default() };
    Case::prepared(apply(VolumeSpec { csi: Some(Arc::new(csi)), ..of_plugin() }))
}

fn apply_backups(policy: BackupPolicy) -> Case {
    let schedule = Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
    let backup = Some(Arc::new(BackupPolicy { schedule, ..policy }));
    Case::prepared(apply(VolumeSpec { backup, ..VolumeSpec::default() }))
}

pub(super) fn omit_secret_of_backups(_: &mut World) -> Case {
    let secrets = [("password".to_owned(), "key".to_owned())].into();
    apply_backups(BackupPolicy { repository: "/backups".to_owned(), secrets, ..BackupPolicy::default() })
}

pub(super) fn omit_repository(_: &mut World) -> Case {
    apply_backups(BackupPolicy::default())
}

pub(super) fn remove_live_copy(world: &mut World) -> Case {
    Case::replaced(remove_copy(leave_volume(world, VolumeSpec::default()).0))
}

pub(super) fn remove_only_copy(world: &mut World) -> Case {
    let node = world.node(0);
    report_volumes(world, node, &[VOLUME]);
    Case::replaced(remove_copy(node))
}

pub(super) fn remove_copy_of_plugin(world: &mut World) -> Case {
    Case::replaced(remove_copy(leave_volume(world, of_plugin()).1))
}

pub(super) fn choose_empty_node(world: &mut World) -> Case {
    Case::replaced(choose(start_database(world).1))
}

/// Returns the other node.
fn lose_database(world: &mut World) -> NodeId {
    let (home, other) = start_database(world);
    world.lose_node(home);
    other
}

pub(super) fn choose_beside_lost_task(world: &mut World) -> Case {
    let other = lose_database(world);
    report_volumes(world, other, &[VOLUME]);
    Case::prepared(choose(other))
}

pub(super) fn restore_beside_lost_node(world: &mut World) -> Case {
    Case::prepared(Command::AcceptVolumeData { name: VOLUME.to_owned(), node: lose_database(world) })
}

pub(super) fn switch_from_lost_node(world: &mut World) -> Case {
    Case::prepared(Command::SwitchVolume { name: VOLUME.to_owned(), node: lose_database(world) })
}

pub(super) fn move_volume_of_run(world: &mut World) -> Case {
    Case::prepared(move_to(start_writer(world, "run/once", create_run(with_volume)).1))
}

pub(super) fn move_volume_of_plugin(world: &mut World) -> Case {
    Case::replaced(move_to(leave_volume(world, of_plugin()).1))
}

pub(super) fn move_directory_of_node(world: &mut World) -> Case {
    prepare_nodes(world);
    let directory = DirectorySpec {
        path: "/srv/shop/data".to_owned(),
        node: Some(world.node(0)),
        ..DirectorySpec::default()
    };
    let volume = VolumeSpec { directory: Some(Arc::new(directory)), ..VolumeSpec::default() };
    let declare = apply_with(replicated("db:1", 0), |stack| {
        stack.volumes.insert(VOLUME.to_owned(), volume);
    });
    run(world, declare);
    Case::replaced(move_to(world.node(1)))
}

fn move_onto_data(world: &mut World) -> Command {
    let (_, other) = start_database(world);
    report_volumes(world, other, &[VOLUME]);
    move_to(other)
}

pub(super) fn move_onto_unwanted_data(world: &mut World) -> Case {
    Case::prepared(move_onto_data(world))
}

pub(super) fn move_onto_wanted_data(world: &mut World) -> Case {
    Case::replaced(move_onto_data(world))
}

pub(super) fn move_split_data(world: &mut World) -> Case {
    prepare_nodes(world);
    for node in [world.node(0), world.node(1)] {
        report_volumes(world, node, &[VOLUME]);
    }
    run(world, apply(VolumeSpec::default()));
    Case::prepared(move_to(world.node(2)))
}

/// Replaces the cluster by one whose volume has a standby. Returns the writer, the standby and a third node.
fn start_standby(world: &mut World) -> [NodeId; 3] {
    let (started, writer, standby) = standbys::start();
    *world = started;
    [writer, standby, find_third_node(world, [writer, standby])]
}

/// Loses a writer whose new standby has no copy yet, while the former one keeps its own. Returns the writer
/// and the new standby.
fn lose_writer_beside_copy(world: &mut World) -> (NodeId, NodeId) {
    let [writer, former, third] = start_standby(world);
    let record = read_record(world);
    report_volumes(world, writer, &[VOLUME, LOGS]);
    report_copy(world, writer, &create_live_copy(&record));
    let change = world.state.list_standby_units()[0].create_change(StandbyStep::Choose(third));
    world.propose(Command::Standby { change }).unwrap();
    let epoch = record.order.epoch;
    let snapshot = format_standby_snapshot_name(epoch, &"a".repeat(32));
    report_copy(
        world,
        former,
        &VolumeCopy { role: CopyRole::Former, snapshot, epoch, ..VolumeCopy::default() },
    );
    world.lose_node(writer);
    (writer, third)
}

pub(super) fn choose_beside_copy(world: &mut World) -> Case {
    let (writer, third) = lose_writer_beside_copy(world);
    run(world, Command::RemoveNode { node: writer, force: false });
    let check = move |world: &mut World| {
        let volume = world.state.volume(VOLUME).unwrap();
        world.state.check_copy_choice(volume, third, "", /* is_forced */ false, world.now)
    };
    Case { request: Box::new(check), purpose: Purpose::Replaces }
}

pub(super) fn choose_standby_of_healthy_writer(world: &mut World) -> Case {
    let [_, standby, _] = start_standby(world);
    let check = move |world: &mut World| {
        world.state.check_failover_needed(world.state.volume(VOLUME).unwrap(), standby)
    };
    Case { request: Box::new(check), purpose: Purpose::Replaces }
}

pub(super) fn replace_node_beside_copy(world: &mut World) -> Case {
    let (writer, third) = lose_writer_beside_copy(world);
    let replace = |volumes| Command::ReplaceNode { node: writer, by: third, volumes };
    Case::new(replace(true), Purpose::Completes(Box::new(replace(false))))
}

pub(super) fn remove_standby_key(world: &mut World) -> Case {
    let [writer, ..] = start_standby(world);
    world.lose_node(writer);
    Case::prepared(Command::ApplyStack { spec: create_stack(&[LOGS]), expected_version: None })
}

pub(super) fn pass_over_standby(world: &mut World) -> Case {
    let [writer, _, third] = start_standby(world);
    world.lose_node(writer);
    Case::replaced(choose(third))
}

pub(super) fn pass_over_lost_standby(world: &mut World) -> Case {
    let [writer, standby, third] = start_standby(world);
    world.lose_node(writer);
    world.lose_node(standby);
    run(world, Command::RemoveNode { node: writer, force: false });
    Case::prepared(choose(third))
}

pub(super) fn remove_arbiter(world: &mut World) -> Case {
    let [writer, standby, arbiter] = start_standby(world);
    let order = read_record(world).order;
    let mut planner = Planner::new(world.now);
    planner.note_able_arbiter(arbiter, true);
    let (version, epoch) = (order.version, order.epoch);
    let report = Report { version, epoch, copy_age: Some(Duration::ZERO), ..Report::default() };
    for node in [writer, standby] {
        planner.receive(&world.state, node, &order.unit, report.clone(), world.now);
    }
    for command in planner.decide(&world.state, world.now) {
        world.propose(command).unwrap();
    }
    world.lose_node(writer);
    world.lose_node(arbiter);
    Case::prepared(Command::RemoveNode { node: arbiter, force: false })
}

pub(super) fn undelete_beside_namesake(world: &mut World) -> Case {
    Case::replaced(crate::deleted_volumes::take_name_of_deleted_volume(world))
}

pub(super) fn undelete_in_place_of_namesake(world: &mut World) -> Case {
    Case::prepared(crate::deleted_volumes::take_name_of_deleted_volume(world))
}
