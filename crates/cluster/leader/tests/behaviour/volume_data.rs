//! Data of volumes on nodes: found after a recovery, deleted on all nodes, or moved. The tests run in a
//! simulated cluster (`World`). `at_newest_level(3)` creates one with three nodes and all features. `request`
//! executes a command of a client, and `propose` one of the leader.

use crate::world::{
    World,
    spec::{modify, replicated, volume_mount, with_volume},
};
use std::collections::BTreeSet;
use wharf_model::{VolumeSpec, ids::NodeId};
use wharf_replicated::{command::Command, state::Reply};

const VOLUME: &str = "shop_data";

/// Applies a stack with a service that uses the volume.
fn apply(world: &mut World) {
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
}

/// Returns the node of the running task.
fn find_running_node(world: &World) -> Option<NodeId> {
    world.running("shop/db").first().and_then(|task| task.node)
}

/// Reports the volumes whose data a node has.
fn report(world: &mut World, node: NodeId, volumes: &[&str]) {
    let held = Some(volumes.iter().map(ToString::to_string).collect());
    world.propose(Command::ReportVolumes { node, held }).unwrap();
}

/// Returns the command that removes the volume after its nodes have deleted the data.
fn remove_volume() -> Command {
    Command::RemoveVolume { name: VOLUME.to_owned(), force: false }
}

/// Returns the command that removes the volume at once, even if a node cannot delete the data now.
fn force_remove_volume() -> Command {
    Command::RemoveVolume { name: VOLUME.to_owned(), force: true }
}

fn list_nodes(world: &World) -> [NodeId; 3] {
    [0, 1, 2].map(|index| world.node(index))
}

/// Returns true if the node is to delete its data of the volume.
fn has_to_delete_data(world: &World, node: NodeId) -> bool {
    world.state.node(node).unwrap().volumes.to_delete.contains_key(VOLUME)
}

#[test]
fn a_volume_created_after_the_backup_is_found() {
    let mut world = World::at_newest_level(3);
    let backup = world.state.clone();
    apply(&mut world);
    world.run_until_idle();
    let node = find_running_node(&world).unwrap();
    report(&mut world, node, &[VOLUME]);

    world.restore_backup(backup);
    apply(&mut world);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), None, "the node with the data has not been found");
    let reason = world.unplaced_reason("shop/db");
    assert!(
        reason.contains("volume shop_data may be on") && reason.contains("wharf volume use shop_data"),
        "{reason}"
    );
    let others: Vec<NodeId> = list_nodes(&world).into_iter().filter(|other| *other != node).collect();
    others.iter().for_each(|other| report(&mut world, *other, &[]));
    world.run_until_idle();
    assert_eq!(find_running_node(&world), None, "the node with the data has not connected");
    report(&mut world, node, &[VOLUME]);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(node));
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
}

#[test]
fn a_volume_moved_after_the_backup_is_found_on_its_new_node() {
    let mut world = World::at_newest_level(3);
    apply(&mut world);
    world.run_until_idle();
    let before = find_running_node(&world).unwrap();
    let after = list_nodes(&world).into_iter().find(|node| *node != before).unwrap();
    // In the backup the volume is on `before`. The reports after the recovery say that its data is on
    // `after`.
    let backup = world.state.clone();
    world.restore_backup(backup);
    assert_eq!(find_running_node(&world), Some(before));
    report(&mut world, before, &[]);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), None, "the task does not start with an empty volume");
    report(&mut world, after, &[VOLUME]);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(after));
}

#[test]
fn a_volume_whose_data_is_missing_after_a_restore_starts_empty_only_on_request() {
    let mut world = World::at_newest_level(3);
    apply(&mut world);
    world.run_until_idle();
    let node = find_running_node(&world).unwrap();
    report(&mut world, node, &[VOLUME]);
    world.restore_backup(world.state.clone());
    for node in list_nodes(&world) {
        report(&mut world, node, &[]);
    }
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("had data when the cluster's backup was made"), "{reason}");
    world.request(Command::UseVolume { name: VOLUME.to_owned(), node }).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(node));
}

#[test]
fn a_volume_whose_data_vanishes_starts_empty_only_on_request() {
    let mut world = World::at_newest_level(1);
    apply(&mut world);
    world.run_until_idle();
    let node = find_running_node(&world).unwrap();
    let is_expected = |world: &World| world.state.expects_data_on(world.state.volume(VOLUME).unwrap(), node);
    report(&mut world, node, &[]);
    assert!(!is_expected(&world), "it has never had data");
    for returns in [true, false] {
        report(&mut world, node, &[VOLUME]);
        report(&mut world, node, &[]);
        let image = format!("db:{returns}");
        world.apply("shop", vec![("db", with_volume(replicated(&image, 1)))]).unwrap();
        world.run_for(60_000);
        assert!(is_expected(&world) && !world.running_images("shop/db").contains(&image));
        let reason = world.unplaced_reason("shop/db");
        assert!(
            reason.contains("is missing on") && reason.contains("wharf volume use shop_data"),
            "{reason}"
        );
        world.recreate_replica();
        if returns {
            report(&mut world, node, &[VOLUME]);
        } else {
            world.request(Command::UseVolume { name: VOLUME.to_owned(), node }).unwrap();
        }
        world.run_for(60_000);
        assert_eq!((find_running_node(&world), is_expected(&world)), (Some(node), returns));
    }
}

#[test]
fn a_service_waits_only_for_nodes_that_may_have_its_data() {
    let mut world = World::at_newest_level(3);
    let [first, second, third] = list_nodes(&world);
    world.lose_node(third);
    let backup = world.state.clone();
    world.restore_backup(backup);
    world.apply("other", vec![("web", replicated("web:1", 3))]).unwrap();
    apply(&mut world);
    world.run_until_idle();
    assert_eq!(world.running("other/web").len(), 3, "a service without volumes starts at once");
    assert_eq!(find_running_node(&world), None);
    // A node is not waited for if its agent is too old to report volumes, or if it is removed.
    world.propose(Command::ReportVolumes { node: first, held: None }).unwrap();
    world.request(Command::RemoveNode { node: second, force: true }).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), None, "a node that was down in the backup may have returned since");
    world.request(Command::RemoveNode { node: third, force: true }).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(first));

    // An operator can choose the node of a new volume.
    let mut world = World::at_newest_level(3);
    let backup = world.state.clone();
    world.restore_backup(backup);
    apply(&mut world);
    let node = world.node(1);
    let use_volume = Command::UseVolume { name: VOLUME.to_owned(), node };
    assert!(world.request(use_volume.clone()).unwrap_err().to_string().contains("has not connected"));
    report(&mut world, node, &[]);
    world.request(use_volume).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(node));
}

#[test]
fn an_operator_chooses_between_two_nodes_with_data() {
    let mut world = World::at_newest_level(3);
    let [first, second, third] = list_nodes(&world);
    report(&mut world, first, &[VOLUME]);
    report(&mut world, second, &[VOLUME]);
    apply(&mut world);
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("has different data on each of node-1, node-2"), "{reason}");
    world.request(Command::UseVolume { name: VOLUME.to_owned(), node: second }).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(second));
    // The data on the other node is kept until an operator removes it.
    let remove_copy = |node| Command::RemoveVolumeCopy { name: VOLUME.to_owned(), node };
    assert!(!has_to_delete_data(&world, first));
    assert!(world.request(remove_copy(second)).unwrap_err().to_string().contains("is on node-2"));
    assert!(world.request(remove_copy(third)).unwrap_err().to_string().contains("has no data"));
    world.request(remove_copy(first)).unwrap();
    assert!(has_to_delete_data(&world, first) && !has_to_delete_data(&world, second));
}

#[test]
fn one_command_moves_running_tasks_to_the_other_data_of_a_node() {
    let mut world = World::at_newest_level(3);
    let [first, second, third] = list_nodes(&world);
    report(&mut world, first, &[VOLUME]);
    apply(&mut world);
    world.run_until_idle();
    report(&mut world, second, &[VOLUME]);
    assert_eq!(find_running_node(&world), Some(first));
    let choose = |node| Command::UseVolume { name: VOLUME.to_owned(), node };
    let refusal = world.request(choose(third)).unwrap_err().to_string();
    assert!(refusal.contains("wharf volume move"), "{refusal}");

    let volume = world.state.volume(VOLUME).unwrap();
    let check = |is_forced| world.state.check_copy_choice(volume, second, "", is_forced, world.now);
    assert!(check(false).unwrap_err().to_string().contains("add --force") && check(true).is_ok());
    world.request(choose(second)).unwrap();
    world.run_for(60_000);
    assert_eq!(find_running_node(&world), Some(second));
    assert!(!has_to_delete_data(&world, first));
}

#[test]
fn a_removed_volume_is_deleted_on_every_node() {
    let mut world = World::at_newest_level(3);
    apply(&mut world);
    world.run_until_idle();
    let node = find_running_node(&world).unwrap();
    let other = list_nodes(&world).into_iter().find(|other| *other != node).unwrap();
    report(&mut world, node, &[VOLUME]);
    report(&mut world, other, &[VOLUME]);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    world.lose_node(other);
    world.request(remove_volume()).unwrap();
    world.delete_volumes(node);
    assert!(world.state.volume(VOLUME).unwrap().removing, "the disconnected node has not deleted it");
    world.request(force_remove_volume()).unwrap();
    assert!(world.state.volume(VOLUME).is_none());
    assert!(has_to_delete_data(&world, other));

    // A new volume of the same name does not use data of the removed one.
    world.return_node(other);
    report(&mut world, other, &[VOLUME]);
    apply(&mut world);
    world.run_until_idle();
    assert_ne!(find_running_node(&world).unwrap(), other);
    world.propose(Command::ForgetVolumes { node: other, names: vec![VOLUME.to_owned()] }).unwrap();
    assert!(!has_to_delete_data(&world, other));
    assert_eq!(world.state.nodes_with_volume_data(VOLUME).count(), 0);
    world.recreate_replica();
}

#[test]
fn a_lost_volume_can_be_removed_while_a_task_waits_for_it() {
    let mut world = World::at_newest_level(3);
    apply(&mut world);
    world.run_until_idle();
    let node = find_running_node(&world).unwrap();
    assert!(world.request(remove_volume()).unwrap_err().to_string().contains("in use by shop/db"));
    world.lose_node(node);
    world.request(Command::RemoveNode { node, force: false }).unwrap();
    world.run_until_idle();
    assert!(
        world.unplaced_reason("shop/db").contains("to start with an empty volume: wharf volume rm shop_data")
    );
    world.request(remove_volume()).unwrap();
    world.run_until_idle();
    assert!(find_running_node(&world).is_some(), "the task starts with an empty volume");

    // If the machine joins the cluster again, its data is used.
    let node = find_running_node(&world).unwrap();
    world.lose_node(node);
    world.request(Command::RemoveNode { node, force: false }).unwrap();
    let rejoined = world.add_node(4_000_000_000, 1_000);
    report(&mut world, rejoined, &[VOLUME]);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(rejoined));
}

#[test]
fn a_found_volume_gets_the_spec_of_its_stack() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    report(&mut world, node, &[VOLUME, "other"]);
    report(&mut world, node, &[VOLUME]);
    assert!(world.state.volume("other").is_none(), "a found volume is forgotten when its data is deleted");
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv")];
    let declared = VolumeSpec {
        options: options.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..VolumeSpec::default()
    };
    let spec = wharf_model::StackSpec {
        name: "shop".to_owned(),
        volumes: [(VOLUME.to_owned(), declared.clone())].into(),
        ..Default::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    let volume = world.state.volume(VOLUME).unwrap();
    assert_eq!((volume.stack.as_deref(), &volume.spec, volume.found), (Some("shop"), &declared, false));
}

/// Starts to move the volume of a running service. Returns its node and the number of the move.
fn start_move(world: &mut World, to: NodeId) -> (NodeId, u64) {
    let from = find_running_node(world).unwrap();
    report(world, from, &[VOLUME]);
    let start = Command::MoveVolume { name: VOLUME.to_owned(), to };
    assert_eq!(world.request(start).unwrap(), Reply::Done);
    world.run_until_idle();
    (from, world.state.volume(VOLUME).unwrap().moving.unwrap().number)
}

#[test]
fn a_volume_moves_while_no_task_uses_it() {
    let mut world = World::at_newest_level(3);
    // Volumes can only move to nodes that report their volumes.
    for node in list_nodes(&world) {
        report(&mut world, node, &[]);
    }
    apply(&mut world);
    world.run_until_idle();
    let to = list_nodes(&world).into_iter().find(|node| Some(*node) != find_running_node(&world)).unwrap();
    let (from, number) = start_move(&mut world, to);
    assert_eq!(world.state.tasks_using_volume(VOLUME).count(), 0);
    assert!(world.unplaced_reason("shop/db").contains("volume shop_data is being moved to"));
    for command in [
        force_remove_volume(),
        Command::MoveVolume { name: VOLUME.to_owned(), to: from },
        Command::UseVolume { name: VOLUME.to_owned(), node: to },
    ] {
        assert!(world.request(command).unwrap_err().to_string().contains("is being moved"));
    }
    world.recreate_replica();

    // After an interrupted move the volume is on its previous node, and only the copied data is deleted.
    let interrupt = |number| Command::EndVolumeMove { name: VOLUME.to_owned(), number, complete: false };
    let complete = |number| Command::EndVolumeMove { name: VOLUME.to_owned(), number, complete: true };
    world.propose(interrupt(number)).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(from));
    assert_eq!(world.state.node(to).unwrap().volumes.to_delete[VOLUME], Some(number));
    assert!(world.propose(complete(number)).is_err(), "a move cannot end twice");
    let restart = Command::MoveVolume { name: VOLUME.to_owned(), to };
    assert!(world.request(restart).unwrap_err().to_string().contains("is still deleting older data"));
    world.propose(Command::ForgetVolumes { node: to, names: vec![VOLUME.to_owned()] }).unwrap();

    let (_, number) = start_move(&mut world, to);
    report(&mut world, to, &[VOLUME]);
    world.propose(complete(number)).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(to));
    assert!(has_to_delete_data(&world, from) && !has_to_delete_data(&world, to));
    world.recreate_replica();
}

#[test]
fn a_volume_is_not_moved_to_an_unsuitable_node() {
    let mut world = World::at_newest_level(3);
    // Volumes can only move to nodes that report their volumes.
    for node in list_nodes(&world) {
        report(&mut world, node, &[]);
    }
    apply(&mut world);
    world.run_until_idle();
    let from = find_running_node(&world).unwrap();
    let others: Vec<NodeId> = list_nodes(&world).into_iter().filter(|node| *node != from).collect();
    let reject_move = |world: &mut World, to| {
        world.request(Command::MoveVolume { name: VOLUME.to_owned(), to }).unwrap_err().to_string()
    };
    assert!(reject_move(&mut world, from).contains("already"));
    report(&mut world, others[0], &[VOLUME]);
    assert!(reject_move(&mut world, others[0]).contains("has other data on"));
    world.propose(Command::ReportVolumes { node: others[1], held: None }).unwrap();
    assert!(reject_move(&mut world, others[1]).contains("upgrade it"));
    world.lose_node(others[1]);
    assert!(reject_move(&mut world, others[1]).contains("is down"));
    assert_eq!(find_running_node(&world), Some(from), "the task was not stopped");
}

#[test]
fn a_volume_name_with_a_slot_template_creates_a_volume_for_each_slot() {
    let mut world = World::at_newest_level(3);
    let spec = modify(replicated("db:1", 3), |spec| {
        spec.template.container.mounts = vec![volume_mount("shop_db-{{.Task.Slot}}")];
    });
    world.apply("shop", vec![("db", spec.clone())]).unwrap();
    world.run_until_idle();
    let task_nodes = |world: &World| -> Vec<Option<NodeId>> {
        world.running("shop/db").iter().map(|task| task.node).collect()
    };
    let before = task_nodes(&world);
    assert_eq!(before.iter().collect::<BTreeSet<_>>().len(), 3, "each volume is on another node: {before:?}");
    for (slot, node) in (1..=3).zip(&before) {
        let volume = world.state.volume(&format!("shop_db-{slot}")).unwrap();
        assert_eq!(volume.data.list_homes().next(), *node);
        assert_eq!(world.state.tasks_using_volume(&volume.name).count(), 1);
        assert_eq!(world.state.services_using_volume(&volume.name).len(), 1);
    }

    // Successors run on the node of their slot's volume, even if another node has more capacity.
    let next = modify(spec, |spec| spec.template.container.image = "db:2".to_owned());
    world.apply("shop", vec![("db", next)]).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/db"), ["db:2"; 3]);
    assert_eq!(task_nodes(&world), before);
    let lost = before[1].unwrap();
    world.lose_node(lost);
    world.run_until_idle();
    assert_eq!(world.running_slots("shop/db"), [1, 3]);
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("volume shop_db-2 is on"), "{reason}");
    world.return_node(lost);
    world.run_until_idle();
    assert_eq!(task_nodes(&world), before);
}

#[test]
fn an_untrusted_node_gets_no_volume_by_listing_it() {
    let mut world = World::at_newest_level(2);
    let (honest, liar) = (world.node(0), world.node(1));
    crate::trust::distrust(&mut world, liar);
    let availability = wharf_model::Availability::Cordoned;
    world.request(Command::SetAvailability { node: liar, availability }).unwrap();
    report(&mut world, liar, &[VOLUME]);
    apply(&mut world);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(honest));

    // It does not inherit the volume of a removed node either.
    report(&mut world, liar, &[]);
    world.lose_node(honest);
    world.request(Command::RemoveNode { node: honest, force: true }).unwrap();
    report(&mut world, liar, &[VOLUME]);
    assert!(world.state.is_volume_lost(world.state.volume(VOLUME).unwrap()));
}

#[test]
fn after_a_restore_the_data_of_an_untrusted_node_makes_the_service_wait() {
    let mut world = World::at_newest_level(3);
    let [first, second, untrusted] = list_nodes(&world);
    let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    crate::trust::distrust(&mut world, untrusted);
    world.restore_backup(world.state.clone());
    report(&mut world, first, &[]);
    report(&mut world, second, &[]);
    report(&mut world, untrusted, &[VOLUME]);
    apply(&mut world);
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("which is not trusted"), "{reason}");
}

#[test]
fn what_an_untrusted_node_lists_long_after_a_restore_holds_no_volume_back() {
    let mut world = World::at_newest_level(2);
    let (honest, liar) = (world.node(0), world.node(1));
    let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    crate::trust::distrust(&mut world, liar);
    world.restore_backup(world.state.clone());
    report(&mut world, honest, &[]);
    report(&mut world, liar, &["blog_data"]);
    report(&mut world, liar, &["blog_data", VOLUME]);
    for (name, counts) in [("blog_data", true), (VOLUME, false)] {
        assert_eq!(world.state.volume(name).is_some(), counts);
        assert_eq!(world.state.nodes_with_relevant_data(name).next().is_some(), counts);
    }
}

#[test]
fn a_silent_cluster_creates_no_volume_that_its_backup_does_not_know() {
    for has_later_node in [false, true] {
        let mut world = World::at_newest_level(1);
        let first = world.node(0);
        let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
        world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
        world.restore_backup(world.state.clone());
        report(&mut world, first, &[]);
        apply(&mut world);
        world.run_until_idle();
        let reason = world.unplaced_reason("shop/db");
        assert!(reason.contains("is not in the backup"), "{reason}");
        let node = if has_later_node {
            let later = world.add_node(4_000_000_000, 1_000);
            report(&mut world, later, &[VOLUME]);
            later
        } else {
            world.request(Command::ActivateCluster).unwrap();
            first
        };
        world.run_until_idle();
        assert_eq!(find_running_node(&world), Some(node));
    }
}

#[test]
fn a_silent_cluster_starts_no_writer_of_shared_storage() {
    let mut world = World::at_newest_level(1);
    let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    let options =
        [("type", "nfs"), ("device", "nas:/media")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let spec = VolumeSpec { options: options.into(), ..VolumeSpec::default() };
    world.request(Command::CreateVolume { name: VOLUME.to_owned(), spec, node: None }).unwrap();
    world.restore_backup(world.state.clone());
    let node = world.node(0);
    report(&mut world, node, &[]);
    let writer = with_volume(replicated("db:1", 1));
    let reader = modify(writer.clone(), |spec| spec.template.container.mounts[0].read_only = true);
    world.apply("shop", vec![("db", writer), ("web", reader)]).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("shared storage") && reason.contains("--original-is-gone"), "{reason}");
    assert_eq!(world.running("shop/web").len(), 1);
    world.request(Command::ActivateCluster).unwrap();
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(node));
}
