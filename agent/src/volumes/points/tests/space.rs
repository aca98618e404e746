//! What points cost, and how they give way.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use tokio_util::sync::CancellationToken;
use wharf_proto::v1::EstimatePoint;

use super::super::choice::{Candidate, Urgency, choose_copies};
use super::super::{estimate, expiry};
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
    assert_eq!([expected.bytes, expected.needed_bytes, expected.shared_bytes].map(|n| n >> 20), [78, 8, 70]);
    node.take("r1");
    assert!((8..=9).contains(&grown()));

    // A second point neither reads nor touches the files that the first one has.
    let upload = || node.data.join("uploads/1").metadata().map(|found| (found.nlink(), found.ctime_nsec()));
    let linked = upload().unwrap();
    let mut draft = node.begin().unwrap();
    assert_eq!(draft.run_round(true).unwrap(), 0);
    draft.keep("r2", "").unwrap();
    drop(draft);
    assert_eq!(node.list(), ["r1", "r2"]);
    node.store().remove("r1").unwrap();
    assert_eq!(upload().unwrap(), linked);
    assert!(grown() <= 9);

    node.run("mv uploads photos");
    node.tamper("db/base/1");
    node.return_to("r2", "r3");
    assert!(grown() <= 17, "only the database exists three times");
    // A killed agent has left this.
    fs::write(node.store().locate_file(7), vec![1; 4 * MIB]).unwrap();
    node.store().settle("r2").unwrap();
    expiry::expire(&node.volumes, SystemTime::now() + HOUR * 24 * 36).unwrap();
    assert_eq!(node.list(), ["r3"], "a needed point does not expire");
    assert!(grown() <= 9);
}

#[test]
fn a_disk_that_fills_takes_the_oldest_point_that_no_release_needs() {
    let node = Node::new(Disk::Ext4, 300);
    // Each point is the only one with a shared file that was deleted.
    for name in ["r1", "r2", "r3"] {
        node.write("film", 66 * MIB);
        assert_eq!(node.take(name).shared_bytes >> 20, 66);
        node.run("rm film");
    }
    make_room(&node.volumes, 80 * MIB as u64).unwrap_err();
    node.store().settle("r2").unwrap();
    node.store().settle("r3").unwrap();
    make_room(&node.volumes, 200 * MIB as u64).unwrap_err();
    assert_eq!(node.list(), ["r1", "r2", "r3"], "nothing goes if that would not suffice");
    assert_eq!(expiry::describe_given_up(&node.volumes), None);
    node.write("log", 45 * MIB);
    make_room(&node.volumes, 0).unwrap();
    assert_eq!(node.list(), ["r1", "r3"]);
    assert_eq!(fs::read_to_string(node.volumes.join(".points/.given-up")).unwrap(), "restore point r2");
    assert!(expiry::describe_given_up(&node.volumes).unwrap().contains("recently restore point r2:"));

    // A file that is being written must be copied, and its return needs that space again.
    node.store().claim("r3").unwrap();
    let _writer = File::options().append(true).open(node.data.join("log")).unwrap();
    let error = node.begin().map(drop).unwrap_err().to_string();
    assert!(error.contains("no room for a restore point and its return"), "{error}");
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

#[test]
fn databases_are_copied_first_and_quiet_files_only_without_a_backup() {
    let file = |gibibytes: u64, modified, urgency| Candidate { bytes: gibibytes << 30, modified, urgency };
    let files = [
        file(1, 1, Urgency::Quiet),
        file(2, 2, Urgency::Quiet),
        file(3, 0, Urgency::Exposed),
        file(1, 0, Urgency::Changing),
    ];
    assert_eq!(choose_copies(&files, 100 << 30, true), [false, false, true, true]);
    assert_eq!(choose_copies(&files, 100 << 30, false), [false, true, true, true]);
    assert_eq!(choose_copies(&files, 9 << 30, false), [true, false, false, true]);
    assert_eq!(choose_copies(&files, 0, false), [false, false, false, true]);
}
