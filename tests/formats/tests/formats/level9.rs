//! Checks that the present code understands the data that is new in feature level 9.
//! `fixtures/level9/README.md` describes the files, and names the tests of the agent that read the others.

use crate::{
    fixtures::{locate, open_backup, restore_state, start_cluster, unpack, unpack_repository},
    stored_data::check_log,
};
use std::fs;
use wharf_codec::backup::Backup;
use wharf_model::{DataId, ServiceName, level::Level};
use wharf_proto::v1::{AdoptionPhase, AdoptionRecord};
use wharf_replicated::state::SnapshotItem;

#[test]
fn the_state_keeps_its_points_stops_paths_deleted_volumes_and_adoptions() {
    let state = open_backup(9).state().unwrap();
    let points = Vec::from_iter(state.stack("shop").unwrap().list_points().map(|(_, point)| point));
    assert_eq!(points.len(), 2, "{points:?}");
    assert!(points.iter().all(|point| point.covers(&DataId::parse("shop_data"))), "{points:?}");
    assert_eq!(points.iter().filter(|point| point.restores.is_some()).count(), 1, "{points:?}");

    let is_stopped =
        |name: &str| state.is_stopped(state.service_named(&ServiceName::new("more", name)).unwrap());
    assert!(is_stopped("cache") && !is_stopped("admin"));
    assert!(state.snapshot_items().any(|item| {
        matches!(item, SnapshotItem::Path(path, record) if path.ends_with("/uploads") && record.is_written())
    }));
    assert_eq!(state.deleted_volumes().count(), 1);
    assert_eq!(Vec::from_iter(state.adoptions().map(|adoption| &adoption.project)), ["diary", "notes"]);
}

#[test]
fn the_log_with_an_unfinished_restore_and_return_gives_its_state() {
    let open = || Backup::open(fs::File::open(locate("level9/whole/backup")).unwrap()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    unpack("level9/whole/c1.tar.gz", directory.path());
    check_log(directory.path(), Level::NINTH, open());

    let state = open().state().unwrap();
    assert!(state.volume("draft_data").unwrap().backups.find_unfinished_restore().is_some());
    let (_, point) = state.stack("blog").unwrap().find_last_point().unwrap();
    assert!(point.is_in_progress() && point.restores.is_some(), "{point:?}");
}

#[test]
fn the_record_of_an_adoption_has_the_progress_of_its_node() {
    let directory = tempfile::tempdir().unwrap();
    unpack("level9/node.tar.gz", directory.path());
    let bytes = fs::read(directory.path().join("data/adoptions/notes.record")).unwrap();
    let record: AdoptionRecord =
        prost::Message::decode(bytes.strip_prefix(b"wharf adoption 1\n").unwrap()).unwrap();
    assert_eq!((&*record.stack, record.phase()), ("notes", AdoptionPhase::Adopted));
    assert_eq!(record.moved_containers, [record.containers[0].id.as_str()]);
}

#[test]
fn a_volume_and_the_state_return_from_the_repository() {
    check_repository(9);
}

/// Restores from the repository that `fixtures/write.sh` has filled at this level.
pub fn check_repository(level: u8) {
    let mut cluster = start_cluster(1);
    cluster.run_line(&format!("backup {}", unpack_repository(&cluster, level)));
    cluster.run_line("volume create shop_data --node a1");
    cluster.run_line("volume restore shop_data --backup latest --yes");
    let file = cluster.agent_dirs(0).1.join("volumes/shop_data/_data/file");
    assert_eq!(fs::read_to_string(file).expect("read the file"), "saved\n");

    cluster.kill_agent(0);
    fs::remove_dir_all(cluster.path("repository")).expect("remove the repository");
    restore_state(&mut cluster, level);
    assert!(cluster.run_line("get services").contains("more/ledger"));
}
