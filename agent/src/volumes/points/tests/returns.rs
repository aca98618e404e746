//! What a point has, and what its return brings back.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use wharf_proto::v1::StepFailure;

use super::super::{Draft, Keeping, Live, Return, classify_failure};
use super::{Disk, MIB, Node, create_wiki, migrate};

fn return_there_and_back(disk: Disk) {
    let node = create_wiki(disk);
    let old = node.describe();
    let point = node.take("r1");
    assert_eq!(point.shared_bytes, 0);
    node.check_links();
    assert_eq!(node.describe(), old);
    migrate(&node);
    node.run("rm uploads/3; echo other > new; mv new uploads/6");
    node.tamper("uploads/7");
    let migrated = node.describe();
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), old);

    // The database writes in place again, which must change neither point.
    node.tamper("db/base/1");
    let continued = node.describe();
    node.return_to("r2", "r3");
    assert_eq!(node.describe(), migrated);
    node.tamper("db/base/1");
    node.return_to("r1", "r4");
    assert_eq!(node.describe(), old);
    for name in ["r1", "r2", "r4"] {
        node.store().remove(name).unwrap();
    }
    node.return_to("r3", "r5");
    assert_eq!(node.describe(), continued);
}

#[test]
fn a_return_and_its_return_are_exact_on_ext4() {
    return_there_and_back(Disk::Ext4);
}

#[test]
fn a_return_and_its_return_are_exact_without_moves() {
    return_there_and_back(Disk::WithoutMoves);
}

#[test]
fn a_return_and_its_return_are_exact_on_btrfs() {
    return_there_and_back(Disk::Btrfs);
}

#[test]
fn a_file_without_a_copy_comes_from_the_backup() {
    let node = create_wiki(Disk::Ext4);
    let backup = node.volumes.join(".arriving-backup");
    node.run(&format!("mkdir -p {0}/_data/uploads; cp uploads/[12] {0}/_data/uploads", backup.display()));
    let old = node.describe();
    node.back_up();
    assert_eq!(node.take("r1").shared_bytes >> 20, 78);
    node.tamper("uploads/1");
    node.tamper("uploads/2");
    let changed = node.describe();
    let lack = node.step("r1", |step| step.prepare().unwrap());
    let error = anyhow::Error::from(lack.check().unwrap_err());
    assert!(error.to_string().contains(r#"("uploads/1", "uploads/2"), and its backup 4f1c9a02"#), "{error}");
    assert_eq!(classify_failure(&error), Some(StepFailure::PointIncomplete));
    node.step("r1", |step| step.set_aside("r2").unwrap());
    node.step("r1", |step| step.replace("r2").unwrap_err());
    assert_eq!(node.describe(), changed);
    assert_eq!(node.store().find_unfinished_return(), None);
    node.store().remove("r2").unwrap();

    // Neither a link nor another content counts.
    let supply = || node.step("r1", |step| step.supply(&lack, &backup, Path::new("_data")).unwrap());
    super::run(&backup.join("_data/uploads"), "mv 1 one; ln -s one 1; mv 2 two; cp one 2");
    supply();
    assert_eq!(node.step("r1", |step| step.prepare().unwrap()).paths.len(), 2);
    super::run(&backup.join("_data/uploads"), "rm 1; mv one 1; mv two 2");
    supply();
    fs::remove_dir_all(&backup).unwrap();
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), old);
    node.return_to("r2", "r3");
    assert_eq!(node.describe(), changed);

    let error = anyhow::Error::from(node.step("r0", |step| step.prepare().map(drop).unwrap_err()));
    assert_eq!(classify_failure(&error), Some(StepFailure::NoPoint));
}

#[test]
fn a_renamed_file_is_found_in_the_backup_by_its_hash() {
    let node = create_wiki(Disk::Ext4);
    let old = node.describe();
    node.back_up();
    node.take("r1");
    node.fill(&node.volumes.join("other"), 20 * MIB as u64);
    node.run("mv uploads media");
    let migrated = node.describe();
    node.return_to("r1", "r2");
    node.step("r1", |step| step.undo("r2").unwrap());
    assert_eq!(node.describe(), migrated);
    node.store().remove("r2").unwrap();
    node.return_to("r1", "r3");
    assert_eq!(node.describe(), old);
    node.run("echo more >> uploads/1");
    node.return_to("r3", "r4");
    assert_eq!(node.describe(), migrated);
}

#[test]
fn migrated_files_are_cleared_away_if_the_backup_does_not_fit_beside_them() {
    let node = Node::new(Disk::Ext4, 100);
    node.write("app.sqlite", 55 * MIB);
    node.write("photo", MIB);
    node.run("touch -d 2001-01-01 *");
    let old = node.describe();
    node.back_up();
    node.take("r1");
    node.tamper("app.sqlite");
    node.run("mv photo picture; echo a > note");
    node.fill(&node.data.join("temporary"), 0);
    let error = anyhow::Error::from(node.prepare("r1").unwrap_err());
    assert_eq!(classify_failure(&error), Some(StepFailure::NoRoom));
    node.step("r1", |step| step.set_aside("r2").unwrap());
    node.step("r1", |step| step.replace("r2").unwrap_err());
    node.step("r1", |step| step.clear("r2", 500 * MIB as u64).unwrap_err());
    assert_eq!(node.store().find_unfinished_return(), None, "nothing goes if that would not suffice");

    for _ in 0..2 {
        node.step("r1", |step| step.clear("r2", 55 * MIB as u64).unwrap());
    }
    node.run("test -e picture -a -e note");
    assert!(node.store().find_unfinished_return().is_some());
    node.prepare("r1").unwrap();
    node.step("r1", |step| step.replace("r2").unwrap());
    assert_eq!(node.describe(), old);
    node.store().settle("r2").unwrap();
    assert_eq!(node.list(), ["r1"], "a point that lacks files is given up");
}

#[test]
fn the_last_round_has_each_write_and_reads_no_unchanged_file() {
    let node = create_wiki(Disk::Ext4);
    let mapped = File::options().read(true).write(true).open(node.data.join("uploads/8")).unwrap();
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: The file has more than one page, and the mapping is new.
    let page =
        unsafe { libc::mmap(std::ptr::null_mut(), 4096, access, libc::MAP_SHARED, mapped.as_raw_fd(), 0) };
    assert_ne!(page, libc::MAP_FAILED);
    drop(mapped);
    // SAFETY: The page is mapped until the end of the test. Only its first write sets the file's times.
    let write = |value: u64| unsafe { page.cast::<u64>().write_volatile(value) };
    write(1);
    let mut draft = node.begin().unwrap();
    assert!(draft.run_round(false).unwrap() >= 78 * MIB as u64);
    assert_eq!(draft.run_round(false).unwrap(), 0);
    node.tamper("uploads/1");
    node.run("mv uploads photos; rm photos/2; truncate -s 5M db/base/1; fallocate -p -o 0 -l 4M db/base/1");
    draft.run_round(false).unwrap();
    write(2);
    node.tamper("photos/1");
    assert!(draft.run_round(true).unwrap() < MIB as u64);
    let old = node.describe();
    draft.keep("r1").unwrap();
    write(3);
    node.tamper("photos/1");
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), old);
    // SAFETY: Nothing uses the page any more.
    unsafe { libc::munmap(page, 4096) };
}

#[test]
fn an_interrupted_replacement_can_be_continued_or_undone() {
    for disk in [Disk::Ext4, Disk::WithoutMoves] {
        let node = create_wiki(disk);
        let old = node.describe();
        node.take("r1");
        migrate(&node);
        let migrated = node.describe();
        // This file cannot get its owner back, so each attempt ends in the middle.
        let interrupt = |previous: &str| {
            node.step("r1", |step| step.set_aside(previous).unwrap());
            node.run("chattr +i uploads/4");
            node.step("r1", |step| step.replace(previous).unwrap_err());
            node.run("chattr -i uploads/4");
            assert!(node.describe() != old && node.describe() != migrated);
            assert!(node.store().find_unfinished_return().is_some());
            assert_eq!(fs::read_to_string(node.volumes.join(".points/wiki/rewriting")).unwrap(), previous);
            node.store().remove(previous).unwrap_err();
        };
        interrupt("r2");
        for _ in 0..2 {
            node.step("r1", |step| step.undo("r2").unwrap());
            assert_eq!(node.describe(), migrated);
        }
        node.store().remove("r2").unwrap();

        interrupt("r3");
        for milliseconds in (0..).map(|attempt| 1 << attempt) {
            let cancelled = CancellationToken::new();
            let live = node.open(cancelled.clone());
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(milliseconds));
                cancelled.cancel();
            });
            match (Return { store: &node.store(), live: &live, point: "r1" }).replace("r3") {
                Ok(()) => break,
                Err(error) => assert!(error.to_string().contains("cancelled"), "{error}"),
            }
        }
        assert_eq!(node.describe(), old);
        assert_eq!(node.store().find_unfinished_return(), None);
        node.step("r1", |step| step.undo("r3").unwrap());
        assert_eq!(node.describe(), migrated);
    }
}

#[test]
fn a_single_file_returns_without_its_neighbours() {
    let node = Node::new(Disk::Ext4, 64);
    node.run("echo old > app.db; echo a > other");
    let open = || Live::open(&node.data.join("app.db"), &node.volumes, CancellationToken::new()).unwrap();
    let mut draft = Draft::begin(node.store(), open(), Keeping::OnNode).unwrap();
    draft.run_round(true).unwrap();
    draft.keep("r1").unwrap();
    node.run("echo new > app.db; echo b > other");
    let step = Return { store: &node.store(), live: &open(), point: "r1" };
    step.set_aside("r2").unwrap();
    step.replace("r2").unwrap();
    node.run(r#"test "$(cat app.db other | xargs)" = "old b""#);
    node.step("r1", |step| step.prepare().map(drop).unwrap_err());
    step.undo("r2").unwrap();
    node.run(r#"test "$(cat app.db other | xargs)" = "new b""#);
}

#[test]
fn files_are_extracted_only_with_the_content_of_the_point() {
    let node = create_wiki(Disk::Ext4);
    let old = node.describe();
    node.back_up();
    node.take("r1");
    node.tamper("uploads/7");
    node.run("chown -hR 999 .; mv odd even");
    let extract = |path: &str| {
        let target = node.volumes.join(format!(".arriving-{}", fastrand::u64(..)));
        node.step("r1", |step| step.extract(Path::new(path), &target))?
            .check_copy(&format!("wiki:/{path}"))?;
        let mut files = std::collections::BTreeMap::new();
        super::describe(&target, Path::new(""), &mut std::collections::HashMap::new(), &mut files);
        std::io::Result::Ok(files)
    };
    for (path, count) in [("db/base", 4), ("uploads/1", 3), ("missing", 1)] {
        let files = extract(path).unwrap();
        assert_eq!(files.len(), count, "{path}");
        assert!(files.iter().all(|(path, file)| old[path] == *file), "{files:?}");
    }
    let error = extract("uploads/7").unwrap_err().to_string();
    assert!(error.contains("wharf cp --backup 4f1c9a02 ") && error.contains("wiki:/uploads/7"), "{error}");
}

#[test]
fn what_the_host_writes_during_a_return_is_not_deleted() {
    for disk in [Disk::Ext4, Disk::WithoutMoves] {
        let node = Node::new(disk, 200);
        node.run("echo old > file");
        let old = node.describe();
        node.take("r1");
        node.run("echo new > file");
        node.step("r1", |step| step.set_aside("r2").unwrap());
        node.run("echo newer >> file; mkdir late; echo a > late/file");
        let written = node.describe();
        node.step("r1", |step| step.replace("r2").unwrap());
        assert_eq!(node.describe(), old);
        node.return_to("r2", "r3");
        assert_eq!(node.describe(), written);

        // The undo removes `late`, unless it has a file that neither point has.
        node.run("echo b > late/other");
        node.step("r2", |step| step.undo("r3").unwrap());
        node.run(r#"test "$(cat file late/* | xargs)" = "old b""#);
    }
}

#[test]
fn the_last_round_has_new_names_and_attributes_of_unchanged_files() {
    let node = create_wiki(Disk::Ext4);
    let mut draft = node.begin().unwrap();
    draft.run_round(false).unwrap();
    // This changes which link of `uploads/9` is the first, but not its version.
    node.run("mv odd zoo; chmod 600 uploads/1");
    draft.run_round(false).unwrap();
    node.run("mv zoo odd");
    xattr::set(node.data.join("uploads/2"), "user.kind", b"late").unwrap();
    draft.run_round(true).unwrap();
    draft.keep("r1").unwrap();
    let old = node.describe();
    migrate(&node);
    node.return_to("r1", "r2");
    assert_eq!(node.describe(), old);
}
