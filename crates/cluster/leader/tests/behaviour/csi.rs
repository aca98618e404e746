//! Volumes of CSI drivers: the order of the calls after each kind of failure, and the nodes of their tasks.

mod rig;

use crate::world::{
    World,
    spec::{modify, replicated, volume_mount, with_volume},
};
use proptest::prelude::*;
use rig::{DRIVER, Fault, Rig, zone_place};
use wharf_model::{
    Availability, CsiCopyState, CsiOrigin, CsiScope, CsiSharing, CsiSpec, FileKind, FileSpec, NodeState,
    ServiceSpec, StackSpec, VolumeSpec, ids::NodeId, level::Level,
};
use wharf_replicated::{
    command::Command,
    csi::{self, Action, ErrorKind},
    state::Outcome,
};

const VOLUME: &str = "shop_data";

fn create_stack(services: Vec<(&str, ServiceSpec)>, csi: Option<CsiSpec>) -> StackSpec {
    let volume = VolumeSpec { driver: DRIVER.to_owned(), csi: csi.map(Into::into), ..VolumeSpec::default() };
    let names = services.iter().flat_map(|(_, service)| service.template.container.volume_names());
    StackSpec {
        name: "shop".to_owned(),
        volumes: names.map(|name| (name.to_owned(), volume.clone())).collect(),
        services: services.into_iter().map(|(name, service)| (name.to_owned(), service)).collect(),
        ..StackSpec::default()
    }
}

fn apply_stack(rig: &mut Rig, spec: StackSpec) -> Outcome {
    let outcome = rig.world.request(Command::ApplyStack { spec, expected_version: None });
    rig.run(1);
    outcome
}

/// Applies a stack whose service `db` has the volume.
fn apply(rig: &mut Rig, replicas: u32, csi: Option<CsiSpec>) -> Outcome {
    apply_stack(rig, create_stack(vec![("db", with_volume(replicated("db:1", replicas)))], csi))
}

/// Returns a cluster in which the first node has the volume.
fn start(nodes: usize) -> (Rig, NodeId) {
    let mut rig = Rig::new(nodes);
    rig.run(1);
    apply(&mut rig, 1, None).unwrap();
    assert_eq!(rig.take_calls(), "create it, attach it to node-1, mount it on node-1");
    let node = rig.world.node(0);
    (rig, node)
}

fn set_availability(rig: &mut Rig, node: NodeId, availability: Availability) {
    rig.world.request(Command::SetAvailability { node, availability }).unwrap();
}

fn scale(rig: &mut Rig, replicas: u32) {
    rig.world
        .request(Command::ScaleServices { replicas: vec![("shop/db".parse().unwrap(), replicas)] })
        .unwrap();
}

fn remove_volume(rig: &mut Rig, force: bool) {
    rig.world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force }).unwrap();
}

fn remove_all(rig: &mut Rig) {
    rig.world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    rig.run(1);
    remove_volume(rig, true);
    rig.run(70);
}

fn describe(rig: &Rig, name: &str) -> String {
    let state = &rig.world.state;
    let volume = rig.world.state.volume(name).unwrap();
    let users = Vec::from_iter(state.tasks_using_volume(name));
    csi::plan_volume(state, volume, &users, false, rig.world.now).describe(volume.csi.as_ref().unwrap())
}

fn list_nodes(rig: &Rig) -> Vec<NodeId> {
    rig.mounted.keys().map(|(_, node)| *node).collect()
}

#[test]
fn a_volume_leaves_a_drained_node_before_its_driver_does() {
    let (mut rig, node) = start(2);
    rig.choose_fault =
        Box::new(|call| (call.action == Action::Unmount).then_some(Fault::Refused(ErrorKind::Temporary)));
    set_availability(&mut rig, node, Availability::Drained);
    rig.run(600);
    assert_eq!(describe(&rig, VOLUME), "cannot unmount it on node-1: injected; it has to leave node-1 first");
    assert_eq!(rig.world.running("storage/driver").len(), 2);
    assert!(rig.calls.len() > 2, "{:?}", rig.calls);
    rig.calls.clear();
    rig.choose_fault = Box::new(|_| None);
    rig.run(61);
    assert_eq!(
        rig.take_calls(),
        "unmount it on node-1, detach it from node-1, attach it to node-2, mount it on node-2"
    );
    assert_eq!(rig.world.running("storage/driver").len(), 1);
    rig.world.recreate_replica();
    remove_all(&mut rig);
    assert_eq!(rig.take_calls(), "unmount it on node-2, detach it from node-2, delete it");
    assert!(rig.world.state.volume(VOLUME).is_none());
}

#[test]
fn a_task_moves_with_its_volume_only_by_a_restart() {
    let (mut rig, _) = start(2);
    let task = rig.world.running("shop/db")[0].id;
    let to = rig.world.node(1);
    let refused = rig.world.request(Command::MoveTask { task, to }).unwrap_err();
    assert!(refused.to_string().contains("belongs to CSI driver disks"), "{refused}");
    rig.world.request(Command::RestartTaskOn { task, node: to }).unwrap();
    rig.run(1);
    assert_eq!(list_nodes(&rig), [to]);
}

#[test]
fn the_delays_between_failed_calls_grow() {
    let mut rig = Rig::new(1);
    rig.choose_fault = Box::new(|_| Some(Fault::Refused(ErrorKind::Temporary)));
    apply(&mut rig, 1, None).unwrap();
    (0..200).for_each(|_| rig.run(1));
    assert_eq!(rig.calls.len(), 10);
}

#[test]
fn a_removed_driver_first_releases_the_volumes_of_removed_services() {
    let (mut rig, _) = start(1);
    for stack in ["shop", "storage"] {
        rig.world.request(Command::RemoveStack { stack: stack.to_owned() }).unwrap();
    }
    rig.run(5);
    assert_eq!(rig.take_calls(), "unmount it on node-1, detach it from node-1");
    assert_eq!(rig.world.state.services().count(), 0);
    remove_volume(&mut rig, true);
    assert_eq!(describe(&rig, VOLUME), "no controller of CSI driver disks is running");
    assert!(apply(&mut rig, 1, None).unwrap_err().to_string().contains("is still being removed"));
    remove_volume(&mut rig, true);
    assert!(rig.world.state.volume(VOLUME).is_none());
}

#[test]
fn a_lost_node_keeps_its_volume_until_a_user_says_that_it_is_off() {
    // The machine may be lost before or after the end of its task.
    for has_task in [true, false] {
        let (mut rig, node) = start(2);
        if !has_task {
            scale(&mut rig, 0);
            rig.run(1);
        }
        rig.world.lose_node(node);
        scale(&mut rig, 1);
        rig.run(100);
        assert_eq!(rig.take_calls(), "");
        assert!(has_task || describe(&rig, VOLUME).contains("wharf node down node-1"));
        rig.declare_down(node);
        rig.run(1);
        assert_eq!(rig.take_calls(), "detach it from node-1, attach it to node-2, mount it on node-2");
        rig.world.return_node(node);
        rig.run(1);
        assert_eq!(rig.take_calls(), "unmount it on node-1");
    }
}

#[test]
fn tasks_that_were_placed_while_a_node_was_down_join_the_task_that_it_keeps() {
    let (mut rig, node) = start(2);
    rig.world.lose_node(node);
    scale(&mut rig, 2);
    rig.run(1);
    assert!(describe(&rig, VOLUME).contains("shop/db.1 uses it on node-1, which is down"));
    rig.world.return_node(node);
    rig.run(10);
    assert_eq!((list_nodes(&rig), rig.mounted.values().flatten().count()), (vec![node], 2));
}

#[test]
fn a_removed_node_loses_its_volume_even_if_the_driver_has_forgotten_it() {
    let (mut rig, node) = start(2);
    rig.world.lose_node(node);
    rig.world.request(Command::RemoveNode { node, force: false }).unwrap();
    (rig.attached, rig.mounted) = Default::default();
    rig.choose_fault = Box::new(|call| {
        matches!(call.action, Action::Detach { .. }).then_some(Fault::Refused(ErrorKind::NotFound))
    });
    rig.run(1);
    assert_eq!(rig.take_calls(), "detach it from node-1, attach it to node-2, mount it on node-2");
}

#[test]
fn tasks_run_where_their_volume_can_be_reached() {
    let mut rig = Rig::new(4);
    let nodes = [0, 1, 2, 3].map(|index| rig.world.node(index));
    rig.zones = nodes.into_iter().zip(["a", "b", "b", "c"]).collect();
    let requisite = vec![zone_place("b"), zone_place("c")];
    apply(&mut rig, 4, Some(CsiSpec { scope: CsiScope::Multi, requisite, ..CsiSpec::default() })).unwrap();
    assert_eq!(list_nodes(&rig), nodes[1..3]);
    nodes[1..3].iter().for_each(|node| set_availability(&mut rig, *node, Availability::Drained));
    rig.run(10);
    let reason = rig.world.unplaced_reason("shop/db");
    assert!(reason.contains("volume shop_data can be reached only from zone=b"), "{reason}");
}

#[test]
fn the_sharing_of_a_volume_limits_its_tasks() {
    let reader = modify(with_volume(replicated("web:1", 2)), |spec| {
        spec.template.container.mounts[0].read_only = true;
    });
    for (scope, sharing, nodes, admitted) in [
        (CsiScope::Single, CsiSharing::All, 1, 4),
        (CsiScope::Multi, CsiSharing::All, 2, 4),
        (CsiScope::Multi, CsiSharing::OneWriter, 2, 3),
        (CsiScope::Multi, CsiSharing::None, 1, 1),
    ] {
        let mut rig = Rig::new(2);
        let services = vec![("db", with_volume(replicated("db:1", 2))), ("web", reader.clone())];
        apply_stack(&mut rig, create_stack(services, Some(CsiSpec { scope, sharing, ..CsiSpec::default() })))
            .unwrap();
        assert_eq!(
            (rig.mounted.len(), rig.mounted.values().flatten().count()),
            (nodes, admitted),
            "{sharing}"
        );
        assert_eq!(describe(&rig, VOLUME).contains("shop/db.1 uses it on node-1"), admitted < 4);
    }
}

#[test]
fn a_node_without_room_is_left_for_another() {
    let mut rig = Rig::new(2);
    rig.choose_fault =
        Box::new(|call| (call.purpose == "attach it to node-1").then_some(Fault::Refused(ErrorKind::NoRoom)));
    apply(&mut rig, 1, None).unwrap();
    assert_eq!(list_nodes(&rig), [rig.world.node(1)]);

    let mut rig = Rig::new(1);
    rig.max_volumes = 1;
    let other = modify(replicated("web:1", 1), |spec| {
        spec.template.container.mounts = vec![volume_mount("shop_other")];
    });
    apply_stack(
        &mut rig,
        create_stack(vec![("db", with_volume(replicated("db:1", 1))), ("web", other)], None),
    )
    .unwrap();
    assert_eq!(rig.mounted.len(), 1);
    assert!(rig.world.unplaced_reason("shop/web").contains("allows no more volumes"));
}

#[test]
fn a_wrong_request_is_repeated_only_after_a_change() {
    let mut rig = Rig::new(1);
    rig.choose_fault = Box::new(|_| Some(Fault::Refused(ErrorKind::Permanent)));
    apply(&mut rig, 1, None).unwrap();
    rig.run(200);
    assert_eq!((&*rig.take_calls(), &*describe(&rig, VOLUME)), ("create it", "cannot create it: injected"));
    rig.choose_fault = Box::new(|_| None);
    let size = |required_bytes| Some(CsiSpec { required_bytes, ..CsiSpec::default() });
    apply(&mut rig, 1, size(1)).unwrap();
    assert_eq!(rig.mounted.len(), 1);
    assert!(apply(&mut rig, 1, size(2)).unwrap_err().to_string().contains("another x-cluster-spec"));
}

#[test]
fn a_volume_whose_creation_has_timed_out_is_deleted() {
    let mut rig = Rig::new(1);
    rig.choose_fault = Box::new(|_| Some(Fault::TimedOut));
    apply(&mut rig, 1, None).unwrap();
    rig.world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    rig.run(1);
    assert_eq!(rig.objects.len(), 1);
    rig.choose_fault = Box::new(|_| None);
    remove_volume(&mut rig, false);
    rig.run(1);
    assert!(rig.objects.is_empty() && rig.world.state.volume(VOLUME).is_none());
}

#[test]
fn a_volume_that_exists_with_earlier_settings_is_not_forgotten() {
    let mut rig = Rig::new(1);
    rig.choose_fault = Box::new(|_| Some(Fault::TimedOut));
    apply(&mut rig, 1, None).unwrap();
    rig.choose_fault = Box::new(|_| Some(Fault::Refused(ErrorKind::Exists)));
    apply(&mut rig, 1, Some(CsiSpec { required_bytes: 2, ..CsiSpec::default() })).unwrap();
    assert!(describe(&rig, VOLUME).contains("return to its settings"));
    remove_all(&mut rig);
    assert!(rig.objects.len() == 1 && rig.world.state.volume(VOLUME).is_some());
}

#[test]
fn names_change_only_for_new_volumes_of_the_sixth_level() {
    for (level, prefix, default) in [(Level::FIFTH, "wharf-shop-data-", ""), (Level::SIXTH, "pvc-", "ext4")] {
        let mut world = World::with_nodes(1);
        world.propose(Command::RaiseLevel { to: level }).unwrap();
        let mut rig = Rig::in_world(world);
        apply(&mut rig, 1, None).unwrap();
        let choose = |rig: &Rig, origin| {
            csi::choose_default_fs_type(rig.world.state.volume(VOLUME).unwrap(), &origin).to_owned()
        };
        assert_eq!(choose(&rig, CsiOrigin::Empty), "ext4");
        rig.world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
        // The driver of the rig accepts no default, so a restored volume must not get one either.
        assert_eq!(choose(&rig, CsiOrigin::FromSnapshot("id".to_owned())), "");
        let snapshot_options = [("tier".to_owned(), "cold".to_owned())].into();
        apply(&mut rig, 1, Some(CsiSpec { snapshot_options, ..CsiSpec::default() })).unwrap();
        assert_eq!(rig.world.state.volume(VOLUME).unwrap().spec.level(), Level::SIXTH);
        let mut record = rig.change(VOLUME, |record| record.clone());
        assert!(record.storage.key.starts_with(prefix) && rig.objects.len() == 1, "{record:?}");
        record.storage.handle.as_mut().unwrap().fs_type = default.to_owned();
        assert_eq!(Command::UpdateCsiVolume { name: VOLUME.to_owned(), csi: record.into() }.level(), level);
    }
}

#[test]
fn an_existing_volume_is_neither_created_nor_deleted() {
    let mut rig = Rig::new(1);
    rig.objects.insert("old".to_owned());
    apply(&mut rig, 1, Some(CsiSpec { existing_id: "old".to_owned(), ..CsiSpec::default() })).unwrap();
    remove_all(&mut rig);
    assert_eq!(
        rig.take_calls(),
        "attach it to node-1, mount it on node-1, unmount it on node-1, detach it from node-1"
    );
    assert!(rig.world.state.volume(VOLUME).is_none());
}

#[test]
fn a_secret_stays_until_its_volume_is_deleted() {
    let mut rig = Rig::new(1);
    let secrets = [("key".to_owned(), "shop_key".to_owned())].into();
    let mut stack = create_stack(
        vec![("db", with_volume(replicated("db:1", 1)))],
        Some(CsiSpec { secrets, ..CsiSpec::default() }),
    );
    assert!(apply_stack(&mut rig, stack.clone()).unwrap_err().to_string().contains("needs secret shop_key"));
    let secret = FileSpec { version: "1".to_owned(), data: Some(vec![1].into()), ..FileSpec::default() };
    stack.secrets.insert("shop_key".to_owned(), secret);
    apply_stack(&mut rig, stack).unwrap();
    rig.world.apply("shop", Vec::new()).unwrap();
    rig.world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    rig.run(1);
    let removed =
        rig.world.request(Command::RemoveFile { kind: FileKind::Secret, name: "shop_key".to_owned() });
    assert!(removed.unwrap_err().to_string().contains("in use by volume shop_data"));
    remove_volume(&mut rig, false);
    rig.run(1);
    assert!(rig.world.state.file(FileKind::Secret, "shop_key").is_none());
}

#[test]
fn a_node_cannot_claim_a_driver() {
    let (mut rig, node) = start(2);
    let other = rig.world.node(1);
    let state = rig.world.state.clone();
    // This names a task of the first node.
    let description = (*state.node(node).unwrap().description).clone();
    rig.world.propose(Command::DescribeNode { node: other, description }).unwrap();
    assert!(csi::find_node_plugin(&rig.world.state, rig.world.state.node(other).unwrap(), DRIVER).is_err());
}

#[test]
fn a_change_of_an_old_record_is_rejected() {
    let (mut rig, _) = start(1);
    let csi = rig.world.state.volume(VOLUME).unwrap().csi.clone().unwrap();
    rig.change(VOLUME, |_| {});
    assert!(rig.world.propose(Command::UpdateCsiVolume { name: VOLUME.to_owned(), csi }).is_err());
}

#[test]
fn a_restore_keeps_the_previous_data_and_an_interrupted_job_leaves_nothing() {
    let (mut rig, _) = start(1);
    let now = rig.world.now;
    rig.has_job = true;
    for name in ["kept", "interrupted"] {
        rig.change(VOLUME, |record| csi::add_snapshot(record, name, now)).unwrap();
    }
    rig.run(2);
    rig.change(VOLUME, |record| record.copies.get_mut("kept").unwrap().state = CsiCopyState::Kept);
    rig.has_job = false;
    rig.run(1);
    assert_eq!(rig.objects.len(), 2);

    rig.has_job = true;
    let first = rig.attached.clone();
    let source = rig
        .change(VOLUME, |record| csi::start_restore(record, &VolumeSpec::default(), "kept", "before", now))
        .unwrap();
    rig.run(1);
    let finish =
        |rig: &mut Rig| rig.change(VOLUME, |record| csi::finish_restore(record, &source, "before", now));
    assert_eq!(finish(&mut rig).unwrap_err().0, "is still attached to node-1");
    rig.world.propose(Command::HoldVolumes { names: vec![VOLUME.to_owned()], number: 1 }).unwrap();
    rig.run(1);
    finish(&mut rig).unwrap();
    rig.world.propose(Command::ReleaseVolumes { number: 1 }).unwrap();
    rig.has_job = false;
    rig.run(1);
    assert!(rig.objects.len() == 3 && rig.mounted.len() == 1 && rig.attached != first);
    rig.calls.clear();
    remove_all(&mut rig);
    assert!(rig.take_calls().ends_with("delete its snapshot before, delete its snapshot kept, delete it"));
    assert!(rig.objects.is_empty());
}

#[test]
fn a_fixed_directory_is_neither_restored_nor_deleted_with_a_copy() {
    for option in ["subDir", "subdir", "path"] {
        let mut rig = Rig::new(1);
        rig.run(1);
        let mut stack = create_stack(vec![("db", with_volume(replicated("db:1", 1)))], None);
        let spec = stack.volumes.get_mut(VOLUME).unwrap();
        spec.options.insert(option.to_owned(), "shop".to_owned());
        let spec = spec.clone();
        let now = rig.world.now;
        apply_stack(&mut rig, stack).unwrap();
        rig.has_job = true;
        rig.change(VOLUME, |record| csi::add_snapshot(record, "kept", now)).unwrap();
        rig.run(2);
        rig.change(VOLUME, |record| record.copies.get_mut("kept").unwrap().state = CsiCopyState::Kept);
        let restore = |rig: &mut Rig, spec: &VolumeSpec| {
            rig.change(VOLUME, |record| csi::start_restore(record, spec, "kept", "before", now))
        };
        assert!(restore(&mut rig, &spec).unwrap_err().0.contains(&format!("{option} in driver_opts")));

        // A controller of feature level 5 has begun a restore anyway, and its job is interrupted.
        restore(&mut rig, &VolumeSpec::default()).unwrap();
        rig.run(1);
        rig.calls.clear();
        rig.has_job = false;
        rig.run(1);
        assert_eq!(rig.take_calls(), "");
        remove_all(&mut rig);
        assert!(rig.take_calls().ends_with("delete its snapshot kept, delete it"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The driver of the rig checks the order of the calls.
    #[test]
    fn nothing_is_left_after_any_failures(
        is_multi: bool,
        actions in prop::collection::vec((0..7u8, 0..3usize), 1..16),
        faults in prop::collection::vec(0..8u8, 0..60),
    ) {
        let mut rig = Rig::new(3);
        let mut faults = faults.into_iter();
        rig.choose_fault = Box::new(move |call| match faults.next()? {
            0 => Some(Fault::Refused(ErrorKind::Temporary)),
            1 => Some(Fault::TimedOut),
            2 => Some(Fault::LeaderLost),
            3 if matches!(call.action, Action::Attach { .. }) => Some(Fault::Refused(ErrorKind::NoRoom)),
            _ => None,
        });
        let scope = if is_multi { CsiScope::Multi } else { CsiScope::Single };
        apply(&mut rig, 2, Some(CsiSpec { scope, ..CsiSpec::default() })).unwrap();
        for (action, index) in actions {
            let node = rig.world.node(index);
            let is_down = rig.world.state.node(node).unwrap().status.state == NodeState::Down;
            match action {
                0 => set_availability(&mut rig, node, Availability::Drained),
                1 => set_availability(&mut rig, node, Availability::Active),
                2 | 3 if is_down => rig.declare_down(node),
                2 => rig.world.lose_node(node),
                4 => rig.world.return_node(node),
                5 => scale(&mut rig, u32::try_from(index).unwrap()),
                _ => drop(rig.world.request(Command::RestartService { service: "shop/db".parse().unwrap() })),
            }
            rig.run(2);
        }
        rig.choose_fault = Box::new(|_| None);
        for index in 0..3 {
            let node = rig.world.node(index);
            rig.world.return_node(node);
            set_availability(&mut rig, node, Availability::Active);
        }
        scale(&mut rig, 2);
        rig.run(130);
        let admitted = |task: &_| rig.mounted.values().any(|tasks| tasks.contains(task));
        let running = rig.world.running("shop/db");
        prop_assert!(running.len() == 2 && running.iter().all(|task| admitted(&task.id)), "{}", describe(&rig, VOLUME));
        remove_all(&mut rig);
        prop_assert!(rig.objects.is_empty() && rig.mounted.is_empty() && rig.world.state.volume(VOLUME).is_none());
    }
}
