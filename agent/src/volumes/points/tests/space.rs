//! What points cost, and how they give way.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use tokio_util::sync::CancellationToken;
use wharf_proto::v1::{EstimatePoint, StepFailure};

use super::super::content::BLOCK_SIZE;
use super::super::{classify_failure, estimate, expiry};
use super::faults::{Fault, inject};
use super::{Disk, MIB, Node, create_wiki};
use crate::volumes::room::make_room;
use crate::volumes::snapshots::Snapshots;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn points_cost_only_what_changes() {
    let node = create_wiki(Disk::Ext4);
    let used = node.count_used_mebibytes();
    let grown = || node.count_used_mebibytes() - used;
    let mut abandoned = node.begin().unwrap();
    abandoned.run_round(false).unwrap();
    drop(abandoned);
    assert!(grown() <= 1);
    std::thread::sleep(super::TICK * 2);
    let estimate_within = |size_limit: u64, file_limit: u64| {
        let request = EstimatePoint { has_repository: true, size_limit, file_limit };
        estimate(&node.store(), &node.open(CancellationToken::new()), &request).unwrap()
    };
    assert!(estimate_within(64 << 20, 100).omission.starts_with("it has more than 64"));
    assert_eq!(estimate_within(1 << 30, 10).omission, "it has more than 10 files");
    let expected = estimate_within(1 << 30, 100);
    assert_eq!([expected.bytes, expected.needed_bytes, expected.shared_bytes].map(|n| n >> 20), [78, 78, 0]);
    let upload = || node.data.join("uploads/1").metadata().map(|found| (found.nlink(), found.ctime_nsec()));
    let untouched = upload().unwrap();
    node.take("r1");
    assert!((96..=100).contains(&grown()), "the copy and the reserve for its return");
    node.store().settle("r1").unwrap();
    assert!((78..=80).contains(&grown()));

    // A second point neither reads nor copies the files that the first one has.
    let mut draft = node.begin().unwrap();
    assert_eq!(draft.run_round(true).unwrap(), 0);
    draft.keep("r2").unwrap();
    drop(draft);
    assert_eq!(node.list(), ["r1", "r2"]);
    node.store().remove("r1").unwrap();
    assert_eq!(upload().unwrap(), untouched);

    // Neither does a new owner cost a copy.
    node.run("chown -hR 999 .");
    node.take("r3");
    node.store().settle("r3").unwrap();
    node.run("mv uploads photos");
    node.tamper("db/base/1");
    node.return_to("r2", "r4");
    assert!(grown() <= 88, "only the database exists three times");
    // A killed agent has left this.
    fs::write(node.store().locate_file(7), vec![1; 4 * MIB]).unwrap();
    node.store().settle("r2").unwrap();
    expiry::expire(&node.volumes, SystemTime::now() + HOUR * 24 * 36).unwrap();
    assert_eq!(node.list(), ["r4"], "a needed point does not expire");
    assert!(grown() <= 80);
}

#[test]
fn a_disk_that_fills_takes_the_oldest_point_that_no_release_needs() {
    let node = Node::new(Disk::Ext4, 300);
    // Each point is the only one with a file that was deleted.
    for name in ["r1", "r2", "r3"] {
        node.write("film", 40 * MIB);
        node.take(name);
        node.run("rm film");
    }
    make_room(&node.volumes, 120 * MIB as u64).unwrap_err();
    node.store().settle("r2").unwrap();
    node.store().settle("r3").unwrap();
    make_room(&node.volumes, 230 * MIB as u64).unwrap_err();
    assert_eq!(node.list(), ["r1", "r2", "r3"], "nothing goes if that would not suffice");
    assert_eq!(expiry::describe_given_up(&node.volumes), None);
    node.fill(&node.data.join("log"), 10 * MIB as u64);
    make_room(&node.volumes, 0).unwrap();
    assert_eq!(node.list(), ["r1", "r3"]);
    assert_eq!(fs::read_to_string(node.volumes.join(".points/.given-up")).unwrap(), "restore point r2");
    assert!(expiry::describe_given_up(&node.volumes).unwrap().contains("recently restore point r2:"));
}

#[test]
fn a_point_that_does_not_fit_names_the_missing_space() {
    let node = Node::new(Disk::Ext4, 100);
    node.write("app.sqlite", 25 * MIB);
    node.write("uploads/film", 25 * MIB);
    let error = anyhow::Error::from(node.try_to_take("r1").unwrap_err());
    assert_eq!(classify_failure(&error), Some(StepFailure::NoRoom));
    let missing: u64 = error.to_string().split(' ').next().unwrap().parse().unwrap();
    assert!(node.list().is_empty() && node.store().list_numbers().unwrap().is_empty());

    // With a backup, only the file that has changed since needs room.
    node.back_up();
    node.write("note", MIB);
    let point = node.take("r1");
    assert_eq!((point.shared_bytes >> 20, point.backup.as_str(), point.bytes >> 20), (50, super::BACKUP, 51));
    node.store().remove("r1").unwrap();

    // Each deleted byte frees one, and needs no copy.
    node.run(&format!("rm note ../../.points/wiki/backup; truncate -s -{}M app.sqlite", missing / 2 - 1));
    node.try_to_take("r1").unwrap_err();
    node.run("truncate -s -2M app.sqlite");
    assert_eq!(node.take("r1").shared_bytes, 0);
}

#[test]
fn a_large_copy_is_flushed_in_its_round_unless_programs_are_paused() {
    const SIZE: usize = 32 * MIB;
    let node = Node::new(Disk::Ext4, 300);
    node.write("film", SIZE);
    let run_round = |number: usize, is_last: bool| {
        let mut draft = node.begin().unwrap();
        inject(Fault::Error(number), || draft.run_round(is_last).map(drop))
    };
    // Each block takes one call.
    let blocks = SIZE / BLOCK_SIZE as usize;
    let calls = (blocks..blocks + 16).find(|number| !run_round(*number, /* is_last */ true).1).unwrap();
    let (result, has_failed) = run_round(calls, /* is_last */ false);
    assert!(has_failed, "the round has made no further call");
    assert!(result.is_err(), "the failure of the disk has gone unnoticed");
}

#[test]
fn only_marked_snapshots_expire_by_number_and_age() {
    let volumes = tempfile::tempdir().unwrap();
    let snapshots = Snapshots::of(volumes.path(), "wiki");
    let now = SystemTime::now();
    for (name, hours) in [("before-restore-0", 900), ("a", 5), ("b", 4), ("c", 3), ("d", 0)] {
        let copy = volumes.path().join(".copy");
        fs::create_dir(&copy).unwrap();
        let directory = snapshots.add(name, &copy).unwrap();
        if name.len() == 1 {
            snapshots.mark_expiring(name).unwrap();
        }
        File::open(directory).unwrap().set_modified(now - HOUR * hours).unwrap();
    }
    let list_after = |hours| {
        expiry::expire(volumes.path(), now + HOUR * hours).unwrap();
        Vec::from_iter(snapshots.list().unwrap().into_iter().map(|snapshot| snapshot.id))
    };
    assert_eq!(list_after(0), ["before-restore-0", "b", "c", "d"]);
    assert_eq!(expiry::list_expendable(volumes.path(), now).unwrap().len(), 2, "a restore may be undone");
    assert_eq!(list_after(14 * 24 - 1), ["before-restore-0", "d"]);
    assert_eq!(list_after(9000), ["before-restore-0"]);
}
