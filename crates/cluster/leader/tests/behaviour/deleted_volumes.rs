//! Deleted volumes: their names are free at once, nodes say what they keep, and they come back.

use crate::{
    access::{add_user, parse_rights},
    standbys::{recover, report_volumes},
    world::{
        World,
        spec::{replicated, with_volume},
    },
};
use wharf_leader::preview::deleted_namesakes::describe_deleted_namesakes;
use wharf_model::{DeletedVolumeReport, StackSpec, TRUST_LABEL, VolumeSpec, ids::NodeId};
use wharf_replicated::{command::Command, state::KeepObstacle};

const VOLUME: &str = "shop_data";

fn apply(world: &mut World) {
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
}

fn find_running_node(world: &World) -> Option<NodeId> {
    world.running("shop/db").first().and_then(|task| task.node)
}

/// Reports the deleted volumes of a node, each with its id and whether it was evicted.
fn report_deleted(world: &mut World, node: NodeId, kept: &[(u64, bool)]) {
    let create =
        |&(id, is_evicted): &(u64, bool)| DeletedVolumeReport { id, name: VOLUME.to_owned(), is_evicted };
    world
        .propose(Command::ReportDeletedVolumes { node, volumes: Some(kept.iter().map(create).collect()) })
        .unwrap();
}

/// Returns a cluster whose stack has left the volume, and the node that has its data.
fn leave_volume() -> (World, NodeId) {
    let mut world = World::at_newest_level(2);
    apply(&mut world);
    let node = find_running_node(&world).unwrap();
    report_volumes(&mut world, node, &[VOLUME]);
    report_deleted(&mut world, node, &[]);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    (world, node)
}

fn delete(world: &mut World) -> u64 {
    world.request(Command::DeleteVolume { name: VOLUME.to_owned(), force: false }).unwrap();
    world.state.deleted_volumes().last().unwrap().id
}

fn confirm(world: &mut World, node: NodeId, id: u64) {
    report_deleted(world, node, &[(id, false)]);
    world.propose(Command::ForgetVolumes { node, names: vec![VOLUME.to_owned()] }).unwrap();
}

/// Deletes a volume, and creates another one of its name. Returns the command that brings the first back.
pub fn take_name_of_deleted_volume(world: &mut World) -> Command {
    let (left, node) = leave_volume();
    *world = left;
    let id = delete(world);
    confirm(world, node, id);
    report_volumes(world, node, &[]);
    let create = Command::CreateVolume { name: VOLUME.to_owned(), spec: VolumeSpec::default(), node: None };
    world.request(create).unwrap();
    undelete(id, VOLUME)
}

fn undelete(id: u64, name: &str) -> Command {
    Command::UndeleteVolume { id, name: name.to_owned() }
}

#[test]
fn a_deleted_volume_waits_for_its_node_and_its_tasks_wait_for_its_data() {
    let (mut world, node) = leave_volume();
    let before = world.state.volume(VOLUME).unwrap().clone();
    world.lose_node(node);
    let id = delete(&mut world);
    assert!(world.state.volume(VOLUME).is_none());
    assert!(world.request(undelete(id, VOLUME)).unwrap_err().to_string().contains("is not ready"));
    world.return_node(node);
    // The first report of the node is from before it has heard of the deletion.
    report_deleted(&mut world, node, &[]);
    assert_eq!(world.state.find_requested_custody(node, VOLUME).unwrap().id, id);
    confirm(&mut world, node, id);
    world.recreate_replica();

    world.request(undelete(id, VOLUME)).unwrap();
    assert_eq!(world.state.volume(VOLUME), Some(&before));
    apply(&mut world);
    assert!(world.unplaced_reason("shop/db").contains("is coming back"));
    world.recreate_replica();
    report_volumes(&mut world, node, &[VOLUME]);
    report_deleted(&mut world, node, &[]);
    world.run_until_idle();
    assert_eq!(find_running_node(&world), Some(node));
    assert_eq!(world.state.deleted_volumes().count(), 0);
}

#[test]
fn a_deleted_volume_that_is_evicted_during_its_return_does_not_start_empty() {
    let (mut world, node) = leave_volume();
    let id = delete(&mut world);
    confirm(&mut world, node, id);
    world.request(undelete(id, VOLUME)).unwrap();
    report_deleted(&mut world, node, &[(id, true)]);
    apply(&mut world);
    assert_eq!(find_running_node(&world), None);
    assert!(world.unplaced_reason("shop/db").contains("is missing"));
}

#[test]
fn a_deleted_volume_is_only_for_those_who_could_use_it() {
    let (mut world, node) = leave_volume();
    add_user(&mut world, "ann", "deploy:shop", &[]);
    add_user(&mut world, "viewer", "view:shop", &[]);
    let backup = world.state.clone();
    let id = delete(&mut world);
    confirm(&mut world, node, id);
    add_user(&mut world, "later", "deploy:shop", &[]);
    let reaches = |world: &World, account: &str, roles: &str| {
        world.state.list_reachable_deleted_volumes(&parse_rights(roles), Some(account)).count() == 1
    };
    assert!(reaches(&world, "ann", "deploy:shop") && reaches(&world, "later", "admin"));
    for (account, roles) in [("ann", "view:shop"), ("viewer", "deploy:shop"), ("later", "deploy:shop")] {
        assert!(!reaches(&world, account, roles), "{account}");
    }

    // A restored cluster learns of the deletion from the node, but not whose volume it was.
    world.restore_backup(backup);
    report_volumes(&mut world, node, &[]);
    report_deleted(&mut world, node, &[(id, false)]);
    assert!(reaches(&world, "ann", "admin") && !reaches(&world, "ann", "deploy:*"));
    assert!(world.request(undelete(id, VOLUME)).unwrap_err().to_string().contains("already a volume"));
    world.request(undelete(id, "shop_old")).unwrap();
    assert!(world.state.volume("shop_old").unwrap().found);
}

#[test]
fn no_deleted_volume_is_promised_where_no_node_keeps_it() {
    let (mut world, node) = leave_volume();
    let find_obstacle =
        |world: &World, name| world.state.find_keep_obstacle(world.state.volume(name).unwrap());
    assert_eq!(find_obstacle(&world, VOLUME), None);
    let options =
        [("type", "nfs"), ("device", ":/export")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let spec = VolumeSpec { options: options.into(), ..VolumeSpec::default() };
    world.request(Command::CreateVolume { name: "media".to_owned(), spec, node: Some(node) }).unwrap();
    assert_eq!(find_obstacle(&world, "media"), Some(KeepObstacle::Mount));
    world.request(Command::DeleteVolume { name: "media".to_owned(), force: false }).unwrap();

    world.propose(Command::ReportDeletedVolumes { node, volumes: None }).unwrap();
    assert!(matches!(find_obstacle(&world, VOLUME), Some(KeepObstacle::OldAgent(_))));
    world.request(Command::DeleteVolume { name: VOLUME.to_owned(), force: false }).unwrap();
    assert!(world.state.volume(VOLUME).unwrap().removing);
    assert_eq!(world.state.deleted_volumes().count(), 0);
}

#[test]
fn the_way_back_is_named_before_and_after_a_new_volume_takes_the_name() {
    let (mut world, node) = leave_volume();
    let id = delete(&mut world);
    confirm(&mut world, node, id);
    let volumes = [(VOLUME.to_owned(), VolumeSpec::default())].into();
    let spec = StackSpec { name: "shop".to_owned(), volumes, ..StackSpec::default() };
    let warn = |world: &World, roles: &str| {
        describe_deleted_namesakes(&world.state, &parse_rights(roles), /* account */ None, &spec).concat()
    };
    assert!(warn(&world, "admin").ends_with("wharf volume undelete shop_data"));
    assert_eq!(warn(&world, "deploy:shop"), "");

    apply(&mut world);
    assert_eq!(warn(&world, "admin"), "");
    let refusal = world.request(undelete(id, VOLUME)).unwrap_err().to_string();
    let steps = format!("wharf volume rm shop_data, and undelete {id:x}");
    assert!(refusal.contains(&steps) && refusal.contains("--as shop_data_old"), "{refusal}");
}

#[test]
fn after_a_restore_an_untrusted_node_reports_only_its_own_deleted_volumes() {
    let (mut world, home) = leave_volume();
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    let other = world.state.nodes().map(|node| node.id).find(|id| *id != home).unwrap();
    for node in [home, other] {
        let set = [(TRUST_LABEL.to_owned(), "false".to_owned())].into();
        world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
    }
    recover(&mut world);
    report_volumes(&mut world, home, &[VOLUME]);
    report_volumes(&mut world, other, &[]);
    for (node, count) in [(other, 0), (home, 1)] {
        report_deleted(&mut world, node, &[(7, false)]);
        assert_eq!(world.state.deleted_volumes().count(), count);
    }
}
