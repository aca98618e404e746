//! Compatibility with the versions whose highest feature level is 3 to 10 (see ADR 6): their backups can be
//! read, and the current version encodes the state in the same way.

use crate::{decompress, encode};
use std::{collections::HashSet, io::Cursor, mem::discriminant};
use wharf_codec::{backup::Backup, decode_snapshot};
use wharf_model::{DataId, Gap, MountKind, ReturnObstacle, ServiceName, ids::NodeId, level::Level};
use wharf_replicated::state::SnapshotItem;

const BACKUPS: [(Level, &[u8]); 8] = [
    (Level::THIRD, include_bytes!("../fixtures/level3/backup")),
    (Level::FOURTH, include_bytes!("../fixtures/level4/backup")),
    (Level::FIFTH, include_bytes!("../fixtures/level5/backup")),
    (Level::SIXTH, include_bytes!("../fixtures/level6/backup")),
    (Level::SEVENTH, include_bytes!("../fixtures/level7/backup")),
    (Level::EIGHTH, include_bytes!("../fixtures/level8/backup")),
    (Level::NINTH, include_bytes!("../fixtures/level9/backup")),
    (Level::TENTH, include_bytes!("../fixtures/level10/backup")),
];

/// Returns the snapshot in a backup. Before it are 16 bytes (magic, format version and header length) and the
/// header; after it are 40 bytes (length of the snapshot and checksum).
fn get_snapshot(backup: &[u8]) -> &[u8] {
    let header = u32::from_le_bytes(backup[12..16].try_into().unwrap()) as usize;
    &backup[16 + header..backup.len() - 40]
}

#[test]
fn backups_of_released_versions_can_be_read() {
    for (level, backup) in BACKUPS {
        let mut backup = Backup::open(Cursor::new(backup)).unwrap();
        let state = backup.state().unwrap();
        assert_eq!(state.level(), level);
        assert_eq!(state.nodes().count() as u64, backup.header.nodes);
        assert_eq!(state.services().count() as u64, backup.header.services);
        assert!(state.services().any(|service| service.name.to_string() == "shop/web"));
    }
}

/// Controllers of these versions read snapshots of a newer leader until the feature level of the cluster is
/// raised. Therefore a new field must not be written while it has its default value.
#[test]
fn states_of_released_versions_are_encoded_as_before() {
    for (level, backup) in BACKUPS {
        let state = decode_snapshot(get_snapshot(backup), level).unwrap();
        assert!(
            decompress(&encode(&state)) == decompress(get_snapshot(backup)),
            "the encoding of a state of level {level} has changed"
        );
    }
}

#[test]
fn the_backup_of_level_5_has_every_kind_of_item() {
    let state = decode_snapshot(get_snapshot(BACKUPS[2].1), Level::FIFTH).unwrap();
    let kinds: HashSet<_> = state.snapshot_items().map(|item| discriminant(&item)).collect();
    assert_eq!(kinds.len(), 21);
}

#[test]
fn the_backup_of_level_6_keeps_its_projects_sources_targets_and_data_paths() {
    let state = decode_snapshot(get_snapshot(BACKUPS[3].1), Level::SIXTH).unwrap();
    let has_item = |is_wanted: fn(&SnapshotItem) -> bool| state.snapshot_items().any(|item| is_wanted(&item));
    assert!(has_item(|item| matches!(item, SnapshotItem::ProjectContent(..))));
    assert!(has_item(|item| matches!(item, SnapshotItem::Source(_))));
    assert!(has_item(|item| matches!(item, SnapshotItem::Target(_))));
    assert!(has_item(|item| matches!(item, SnapshotItem::Silence(_))));
    for (name, path) in [("shop/db", "/tmp/shop/data"), ("blog/web", "/var/lib/wharf/projects/blog/data")] {
        let service = state.services().find(|service| service.name.to_string() == name).unwrap();
        let mounts = &service.spec.template.container.mounts;
        let data = mounts.iter().find(|mount| mount.target == "/data").unwrap();
        assert!(matches!(&data.kind, MountKind::Bind { source, .. } if source == path), "{data:?}");
    }
}

#[test]
fn the_backup_of_level_7_has_every_kind_of_item_and_keeps_its_standbys_and_directories() {
    let state = decode_snapshot(get_snapshot(BACKUPS[4].1), Level::SEVENTH).unwrap();
    let kinds: HashSet<_> = state.snapshot_items().map(|item| discriminant(&item)).collect();
    assert_eq!(kinds.len(), 30);
    let standby = state.volume("shop_orders").unwrap().standby.as_ref().unwrap();
    assert!(standby.was_copied && standby.joining.contains("shop_index"), "{standby:?}");
    assert!(state.volume("shop_dir.data").unwrap().spec.directory.is_some());
    let roles = state.registry("10.88.0.20:5000").unwrap().roles.as_ref().unwrap();
    assert_eq!(roles.in_sync.first().unwrap().address, "10.88.0.21:5000");
}

/// A cluster has only a few of these reasons at a time, so its backup cannot cover them.
#[test]
fn the_reasons_in_restore_points_of_level_9_can_be_read() {
    let obstacles = vec![
        ReturnObstacle::NoOutage,
        ReturnObstacle::NotRunning,
        ReturnObstacle::NotWanted,
        ReturnObstacle::EarlierFailure,
        ReturnObstacle::Uncovered(DataId::parse("shop_db")),
        ReturnObstacle::HostPath(DataId::parse("/srv/db")),
        ReturnObstacle::Outsider(ServiceName::new("dump", "reader")),
        ReturnObstacle::Reachable("db".to_owned()),
        ReturnObstacle::LostTask("app".to_owned()),
        ReturnObstacle::Moved(DataId::parse("shop_uploads")),
        ReturnObstacle::ClientsAdmitted,
        ReturnObstacle::Recovered,
        ReturnObstacle::IsUndo,
    ];
    let gaps = vec![
        Gap::Declined,
        Gap::ForeignStorage,
        Gap::OldAgent(NodeId(1)),
        Gap::NodeDown(NodeId(2)),
        Gap::Missing,
        Gap::TooLarge(1 << 30),
        Gap::NoEarlierRelease,
    ];
    let stored: (Vec<ReturnObstacle>, Vec<Gap>) =
        rmp_serde::from_slice(include_bytes!("../fixtures/level9/reasons")).unwrap();
    assert_eq!(stored, (obstacles, gaps));
}
