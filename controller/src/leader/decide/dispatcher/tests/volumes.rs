//! Volumes that agents report, and volumes that they have to delete. The reports need feature level 4.
//! `replace_leader` takes the Raft term of the new leader.

use super::*;
use wharf_model::{Mount, MountKind, PluginScope, StackSpec, VolumeSpec};
use wharf_proto::v1::{VolumesHeld, VolumesRemoved};
use wharf_replicated::state::RecoveryController;

fn create_volume_report(names: &[&str]) -> VolumesHeld {
    VolumesHeld { names: names.iter().map(ToString::to_string).collect(), ..VolumesHeld::default() }
}

/// Opens a session as an agent that has data of these volumes.
fn open_session_with_volumes(cluster: &mut TestCluster, node: NodeId, names: &[&str]) {
    let description = Some(cluster.describe(node));
    let hello = Hello { description, volumes: Some(create_volume_report(names)), ..Hello::default() };
    cluster.open_session_with(node, hello).unwrap();
}

/// Returns the names of the volumes that a node has to delete, and the volumes of which it only has to delete
/// what a move has copied.
fn list_volumes_to_delete(cluster: &mut TestCluster, node: NodeId) -> (Vec<String>, Vec<(String, u64)>) {
    let mut all = (Vec::new(), Vec::new());
    for message in cluster.take_messages(node) {
        if let Message::RemoveVolumes(remove) = message {
            all.0.extend(remove.names);
            all.1.extend(remove.brought_by);
        }
    }
    all
}

#[test]
fn reported_volumes_are_recorded_once() {
    let (mut cluster, nodes) = TestCluster::new(2);
    open_session_with_volumes(&mut cluster, nodes[0], &["shop_data", "no name"]);
    assert!(cluster.dispatcher.take_effects().has_commands);
    cluster.apply_proposals();
    assert!(cluster.state.node(nodes[0]).unwrap().volumes.has_data_of("shop_data"));
    assert_eq!(cluster.state.volumes().count(), 1, "invalid names are ignored");

    // Repeating the same report changes nothing.
    open_session_with_volumes(&mut cluster, nodes[0], &["shop_data"]);
    let proposed = cluster.dispatcher.take_proposals(&cluster.state, cluster.now);
    assert_eq!(proposed, []);
    let message = agent_message::Message::VolumesHeld(create_volume_report(&["shop_data", "more"]));
    cluster.send(nodes[0], message);
    cluster.apply_proposals();
    assert!(cluster.state.volume("more").is_some());
}

#[test]
fn a_reconnecting_node_deletes_volumes_that_were_removed_meanwhile() {
    let (mut cluster, nodes) = TestCluster::new(2);
    open_session_with_volumes(&mut cluster, nodes[0], &["shop_data"]);
    cluster.apply_proposals();
    cluster.dispatcher.close_session(cluster.key(nodes[0]));
    cluster.execute(Command::RemoveVolume { name: "shop_data".to_owned(), force: true });
    assert!(cluster.state.volume("shop_data").is_none());
    open_session_with_volumes(&mut cluster, nodes[0], &["shop_data"]);
    cluster.apply_proposals();
    assert!(cluster.state.volume("shop_data").is_none(), "the volume is not recorded again");
    assert_eq!(list_volumes_to_delete(&mut cluster, nodes[0]).0, ["shop_data"]);

    // A report from before the deletion is outdated.
    cluster.send(nodes[0], agent_message::Message::VolumesHeld(create_volume_report(&["shop_data"])));
    let removed = VolumesRemoved { names: vec!["shop_data".to_owned()] };
    cluster.send(nodes[0], agent_message::Message::VolumesRemoved(removed));
    cluster.apply_proposals();
    assert!(cluster.state.volume("shop_data").is_none());
    cluster.dispatcher.resync(&cluster.state);
    assert_eq!(list_volumes_to_delete(&mut cluster, nodes[0]).0.len(), 0);
}

#[test]
fn after_a_restore_a_node_gets_no_task_before_it_has_reported_its_volumes() {
    let (mut cluster, nodes) = TestCluster::new(1);
    let recovery_controller =
        RecoveryController::New { name: "new".to_owned(), address: "new:7400".to_owned() };
    cluster.state.recover_with(&recovery_controller, Timestamp(1)).unwrap();
    cluster.replace_leader(2);
    cluster.open_session(nodes[0]).unwrap();
    let is_full = |messages: Vec<Message>| messages.iter().any(|message| matches!(message, Message::Full(_)));
    assert!(!is_full(cluster.take_messages(nodes[0])));
    cluster.dispatcher.take_effects();
    // Like an agent of an older version, this one does not report its volumes. As soon as the state contains
    // that, the assignment no longer waits for a report.
    cluster.apply_proposals();
    assert_eq!(cluster.dispatcher.take_effects().ready_sessions, [cluster.key(nodes[0])]);
    assert!(is_full(cluster.take_messages(nodes[0])));
}

#[test]
fn a_new_leader_ends_the_moves_of_the_previous_one() {
    let (mut cluster, nodes) = TestCluster::new(2);
    open_session_with_volumes(&mut cluster, nodes[0], &["shop_data"]);
    open_session_with_volumes(&mut cluster, nodes[1], &[]);
    cluster.apply_proposals();
    let name = "shop_data".to_owned();
    let to = nodes[1];
    cluster.execute(Command::UseVolume { name: name.clone(), node: nodes[0] });
    cluster.execute(Command::MoveVolume { name: name.clone(), to });
    let number = cluster.state.volume(&name).unwrap().moving.unwrap().number;
    cluster.apply_proposals();
    assert!(
        cluster.state.volume(&name).unwrap().moving.is_some(),
        "the leader that started the move continues it"
    );

    cluster.replace_leader(2);
    cluster.apply_proposals();
    let volume = cluster.state.volume(&name).unwrap();
    assert!(volume.moving.is_none() && volume.data.list_homes().eq([nodes[0]]));
    cluster.open_session(to).unwrap();
    assert_eq!(list_volumes_to_delete(&mut cluster, to), (Vec::new(), vec![(name, number)]));
}

#[test]
fn a_new_leader_releases_the_volumes_that_the_previous_one_has_held() {
    let (mut cluster, nodes) = TestCluster::new(2);
    let name = "shop_data".to_owned();
    cluster.execute(Command::UseVolume { name: name.clone(), node: nodes[0] });
    cluster.execute(Command::HoldVolumes { names: vec![name.clone()], number: 7 });
    cluster.apply_proposals();
    assert_eq!(cluster.state.volume(&name).unwrap().hold, Some(7));
    cluster.replace_leader(2);
    cluster.apply_proposals();
    assert_eq!(cluster.state.volume(&name).unwrap().hold, None);
}

#[test]
fn a_new_leader_keeps_the_hold_of_an_unfinished_restore() {
    use wharf_model::{UnfinishedRestore, UnfinishedWork};
    let (mut cluster, nodes) = TestCluster::new(2);
    let name = "shop_data".to_owned();
    cluster.execute(Command::UseVolume { name: name.clone(), node: nodes[0] });
    cluster.execute(Command::HoldVolumes { names: vec![name.clone()], number: 7 });
    let work = UnfinishedWork::Restore(UnfinishedRestore::default());
    cluster.execute(Command::RecordUnfinishedWork { volumes: vec![(name.clone(), Some(work.into()))] });
    cluster.replace_leader(2);
    cluster.apply_proposals();
    assert_eq!(cluster.state.volume(&name).unwrap().hold, Some(7));
    cluster.execute(Command::ReleaseVolumes { number: 7 });
    assert_eq!(cluster.state.volume(&name).unwrap().backups.unfinished, None);
}

#[test]
fn an_agent_without_plugins_gets_no_session_while_a_task_has_to_start_with_one() {
    let (mut cluster, nodes) = TestCluster::new(1);
    let node = nodes[0];
    let mut hello = cluster.hello(node, "");
    let plugins = &mut hello.description.as_mut().unwrap().volume_plugins;
    plugins.insert("disks".to_owned(), PluginScope::Local.to_string());
    cluster.open_session_with(node, hello.clone()).unwrap();
    cluster.apply_proposals();
    let mut web = ServiceSpec::default();
    let kind = MountKind::Volume { name: Some("shop_data".to_owned()), nocopy: false, subpath: None };
    web.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    let volume = VolumeSpec { driver: "disks".to_owned(), ..VolumeSpec::default() };
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        volumes: [("shop_data".to_owned(), volume)].into(),
        ..StackSpec::default()
    };
    cluster.execute(Command::ApplyStack { spec, expected_version: None });
    let task = cluster.place(node);

    assert_eq!(cluster.open_session(node), Err(SessionRefusal::PluginsMissing("shop_data".to_owned())));
    cluster.open_session_with(node, hello).unwrap();
    cluster.report(node, 1, task, "running");
    cluster.apply_proposals();
    cluster.open_session(node).unwrap();
}
