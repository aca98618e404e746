//! What the removal of a node, a stack or a volume would lose, and the index of the users of volumes.

use crate::{
    standbys::{
        DATA, LOGS, create_live_copy, read_record, recover, report_copy, report_no_volumes, report_volumes,
        start,
    },
    world::{
        World,
        spec::{modify, replicated, volume_mount, with_volume},
    },
};
use std::collections::BTreeSet;
use wharf_leader::removal::{Evacuation, LossKind, Removal, list_losses};
use wharf_model::{VolumeCopy, VolumeSpec, ids::NodeId};
use wharf_replicated::command::Command;

/// Returns the kinds of the losses that have this name.
fn list_kinds(world: &World, removal: &Removal, name: &str) -> Vec<LossKind> {
    let losses = list_losses(&world.state, removal).into_iter();
    losses.filter(|loss| loss.name == name).map(|loss| loss.kind).collect()
}

fn judge_node(world: &World, node: NodeId) -> Vec<LossKind> {
    list_kinds(world, &Removal::Node(node, Evacuation::Nothing), DATA)
}

/// Starts a database whose volume has no standby, and returns its node.
fn start_database() -> (World, NodeId) {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("db", with_volume(replicated("db:1", 1)))]).unwrap();
    world.run_until_idle();
    let node = world.running("shop/db")[0].node.unwrap();
    report_volumes(&mut world, node, &[DATA]);
    (world, node)
}

#[test]
fn only_the_node_with_the_data_loses_it() {
    let (mut world, home) = start_database();
    let only_copy =
        |can_move| [LossKind::Data { standby: None, others: BTreeSet::new(), can_move, backup: None }];
    assert_eq!(judge_node(&world, home), only_copy(true));
    let other = world.state.nodes().map(|node| node.id).find(|id| *id != home).unwrap();
    assert_eq!(list_losses(&world.state, &Removal::Node(other, Evacuation::Nothing)), []);
    report_volumes(&mut world, other, &[DATA]);
    assert_eq!(judge_node(&world, other), [LossKind::SpareCopy]);
    report_volumes(&mut world, other, &[]);
    world.lose_node(home);
    assert_eq!(judge_node(&world, home), only_copy(false));
}

#[test]
fn a_drain_loses_the_task_of_a_volume_that_does_not_move() {
    let (mut world, home) = start_database();
    // A volume only moves to a node that reports its volumes.
    report_no_volumes(&mut world, &[home]);
    let stranded = list_kinds(&world, &Removal::Node(home, Evacuation::Tasks), "shop/db.1");
    assert!(matches!(stranded[..], [LossKind::Task(_)]), "{stranded:?}");
    assert_eq!(list_losses(&world.state, &Removal::Node(home, Evacuation::TasksAndVolumes)), []);
}

#[test]
fn a_standby_has_the_data_when_its_writer_is_down_or_older() {
    let (mut world, writer, standby) = start();
    assert_eq!(judge_node(&world, standby), [LossKind::Standby]);
    let of_writer = judge_node(&world, writer);
    assert!(
        matches!(of_writer[..], [LossKind::Data { standby: Some(id), .. }] if id == standby),
        "{of_writer:?}"
    );
    world.lose_node(writer);
    let of_standby = judge_node(&world, standby);
    assert!(matches!(of_standby[..], [LossKind::Data { .. }, LossKind::Standby]), "{of_standby:?}");

    let (mut world, writer, standby) = start();
    report_volumes(&mut world, writer, &[DATA, LOGS]);
    let older = VolumeCopy { is_outdated: true, ..create_live_copy(&read_record(&world)) };
    report_copy(&mut world, writer, &older);
    assert_eq!(judge_node(&world, standby), [LossKind::LaterData, LossKind::Standby]);
}

#[test]
fn the_losses_of_a_node_are_unknown_until_it_reports_after_a_restore() {
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    recover(&mut world);
    let removal = Removal::Node(node, Evacuation::Nothing);
    let kinds = list_kinds(&world, &removal, &world.state.node_name(node));
    assert!(matches!(kinds[..], [LossKind::Unknown(_)]), "{kinds:?}");
    report_volumes(&mut world, node, &[]);
    assert_eq!(list_losses(&world.state, &removal), []);
}

#[test]
fn a_volume_takes_the_copy_of_its_standby_along() {
    let (world, writer, _) = start();
    let kinds = list_kinds(&world, &Removal::Volumes([DATA.to_owned()].into(), None), DATA);
    let data = LossKind::DeletedData { nodes: [writer].into(), snapshots: 0, backup: None };
    assert_eq!(kinds, [data, LossKind::DeletedCopy(None)]);
    assert_eq!(list_losses(&world.state, &Removal::Stack("shop".to_owned())), []);
}

#[test]
fn the_index_of_users_agrees_with_the_search() {
    let mut world = World::at_newest_level(2);
    let mount = |name: &str| {
        modify(replicated("db:1", 2), |spec| spec.template.container.mounts = vec![volume_mount(name)])
    };
    let services = vec![
        ("a", mount(DATA)),
        ("b", mount(DATA)),
        ("c", mount("shop_c-{{.Task.Slot}}")),
        ("d", mount(LOGS)),
    ];
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    let compare = |world: &World| {
        let (state, index) = (&world.state, world.state.index_volume_users());
        for name in [DATA, LOGS, "shop_c-1", "shop_c-9", "shop_c", "shop_ä"] {
            assert_eq!(index.list_services(name), state.services_using_volume(name), "{name}");
            let indexed = BTreeSet::from_iter(index.list_tasks(name).into_iter().map(|task| task.id));
            assert_eq!(indexed, BTreeSet::from_iter(state.tasks_using_volume(name).map(|task| task.id)));
        }
    };
    assert_eq!(world.state.index_volume_users().list_services("shop_c-1").len(), 1);
    compare(&world);
    // The tasks of a removed stack use their volumes until they have stopped.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    compare(&world);
    world.run_until_idle();
    compare(&world);
}

#[test]
fn a_move_is_advised_only_if_it_is_accepted() {
    let bind = [("type", "none"), ("o", "bind"), ("device", "/srv/db")];
    for options in [&[][..], &bind[..]] {
        let mut world = World::at_newest_level(2);
        let (home, other) = (world.node(0), world.node(1));
        let is_plain = options.is_empty();
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let spec = VolumeSpec { options, ..VolumeSpec::default() };
        world.request(Command::CreateVolume { name: DATA.to_owned(), spec, node: Some(home) }).unwrap();
        report_volumes(&mut world, home, &[DATA]);
        report_volumes(&mut world, other, &[]);
        let is_advised = matches!(judge_node(&world, home)[..], [LossKind::Data { can_move: true, .. }]);
        let moved = world.request(Command::MoveVolume { name: DATA.to_owned(), to: other });
        assert_eq!((is_advised, moved.is_ok()), (is_plain, is_plain));
    }
}
