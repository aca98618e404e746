//! Follows each command in the reasons why a task with a volume gets no node, and sees the task run.

use super::{client, volumes::VOLUME};
use crate::{
    standbys::{report_no_volumes, report_volumes},
    trust::distrust,
    world::{
        World,
        spec::{replicated, with_volume},
    },
};
use wharf_model::ids::NodeId;
use wharf_replicated::command::Command;
use wharf_units::CommandLine;

const SERVICE: &str = "shop/db";
const USE: &str = "wharf volume use";

/// Makes the task wait. Returns the user's choice for `NODE`.
type Cause = fn(&mut World) -> NodeId;

fn apply(world: &mut World, image: &str) {
    world.apply("shop", vec![("db", with_volume(replicated(image, 1)))]).unwrap();
    world.run_for(60_000);
}

/// Lets the task write. Returns its node, and another one.
fn start_database(world: &mut World) -> (NodeId, NodeId) {
    apply(world, "db:1");
    let home = world.running(SERVICE)[0].node.unwrap();
    report_volumes(world, home, &[VOLUME]);
    (home, world.node(usize::from(home == world.node(0))))
}

fn remove_node(world: &mut World, node: NodeId) {
    world.lose_node(node);
    world.request(Command::RemoveNode { node, force: false }).unwrap();
}

/// Restores a cluster that is then silent, because its original may still run.
fn restore_silently(world: &mut World) {
    let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    world.restore_backup(world.state.clone());
}

fn split_data(world: &mut World) -> NodeId {
    let [first, second] = [0, 1].map(|index| world.node(index));
    report_volumes(world, first, &[VOLUME]);
    report_volumes(world, second, &[VOLUME]);
    apply(world, "db:1");
    second
}

fn delete_data(world: &mut World) -> NodeId {
    let (home, _) = start_database(world);
    report_volumes(world, home, &[]);
    apply(world, "db:2");
    home
}

fn remove_home(world: &mut World) -> NodeId {
    let (home, other) = start_database(world);
    remove_node(world, home);
    other
}

fn remove_home_beside_other_data(world: &mut World) -> NodeId {
    let (home, other) = start_database(world);
    report_volumes(world, other, &[VOLUME]);
    remove_node(world, home);
    other
}

fn restore_without_a_node(world: &mut World) -> NodeId {
    let lost = world.node(2);
    world.restore_backup(world.state.clone());
    world.lose_node(lost);
    report_no_volumes(world, &[lost]);
    apply(world, "db:1");
    lost
}

fn restore_and_choose_a_present_node(world: &mut World) -> NodeId {
    restore_without_a_node(world);
    world.node(0)
}

fn restore_without_the_data(world: &mut World) -> NodeId {
    let (_, other) = start_database(world);
    world.restore_backup(world.state.clone());
    report_no_volumes(world, &[]);
    other
}

fn restore_without_the_volume(world: &mut World) -> NodeId {
    restore_silently(world);
    report_no_volumes(world, &[]);
    apply(world, "db:1");
    world.node(0)
}

fn restore_with_untrusted_data(world: &mut World) -> NodeId {
    let untrusted = world.node(2);
    distrust(world, untrusted);
    restore_silently(world);
    report_no_volumes(world, &[untrusted]);
    report_volumes(world, untrusted, &[VOLUME]);
    apply(world, "db:1");
    untrusted
}

fn restore_and_pass_over_untrusted_data(world: &mut World) -> NodeId {
    restore_with_untrusted_data(world);
    world.node(0)
}

/// Each cause, with a part of its reason and the beginning of the command to follow.
const CASES: &[(Cause, &str, &str)] = &[
    (split_data, "has different data on each of", USE),
    (delete_data, "is missing on", USE),
    (remove_home, "which left the cluster", "wharf volume rm"),
    (remove_home_beside_other_data, "there is other data of it", USE),
    (remove_home_beside_other_data, "there is other data of it", "wharf volume rm"),
    (restore_without_a_node, "not connected since", "wharf node rm"),
    (restore_and_choose_a_present_node, "not connected since", USE),
    (restore_without_the_data, "but no node has it now", USE),
    (restore_without_the_volume, "is not in the backup", "wharf restore"),
    (restore_without_the_volume, "is not in the backup", USE),
    (restore_with_untrusted_data, "which is not trusted", USE),
    (restore_and_pass_over_untrusted_data, "which is not trusted", USE),
];

#[test]
fn a_waiting_task_runs_after_each_advised_command() {
    for (cause, part, start) in CASES {
        let mut world = World::at_newest_level(3);
        let node = cause(&mut world);
        world.run_for(60_000);
        let reason = world.unplaced_reason(SERVICE);
        println!("{start}: {reason}");
        assert!(reason.contains(part), "the reason lacks {part:?}: {reason}");
        let position = reason.find(start).unwrap_or_else(|| panic!("no advice {start}: {reason}"));
        let printed = reason[position..].split([';', ')']).next().unwrap();
        let command = printed.replace("NODE", &world.state.node_name(node));
        client::execute(&mut world, &CommandLine::new(command.split(' ')));
        world.run_for(60_000);
        let reason = world.unplaced_reason(SERVICE);
        assert_eq!((world.running(SERVICE).len(), reason.as_str()), (1, ""), "after {command}");
    }
}
