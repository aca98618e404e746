//! A standby on small disks with ext4, which has no quotas: commits, size limits, bad streams, full disks.

use super::{TIMEOUT, Trial, VOLUME, streams};
use crate::volume_limits::{Disk, check_limit, run};
use nix::mount::{MsFlags, mount};
use std::{fs, os::unix::fs::FileExt, path::PathBuf, process::Command};
use wharf_tests::{import_busybox, wait_for, wait_until};

const STACK: &str = "
name: shop
services:
  db: {image: 'IMAGE', command: [sleep, 1d], stop_signal: SIGKILL, restart: always, volumes: ['data:/data', 'index:/index']}
volumes:
  data: {x-wharf-standby: {max_loss: 15s}, driver_opts: SETTINGS}
  index: {x-wharf-standby: {}, driver_opts: {size: 4M}}
";

/// Returns the top directory of a node's btrfs.
fn locate_store(trial: &Trial, node: &str) -> PathBuf {
    let mut units = fs::read_dir(trial.locate(node, ".standby")).expect("list the units").flatten();
    units.next().expect("the node has a unit").path().join("mount")
}

/// Returns the snapshot with which a standby would take over.
pub(super) fn locate_copy(trial: &Trial, node: &str) -> PathBuf {
    let store = locate_store(trial, node);
    let record = fs::read(store.with_file_name("record.json")).expect("read the record");
    let record: serde_json::Value = serde_json::from_slice(&record).expect("parse the record");
    store.join(record["copy"].as_str().expect("the node has a copy"))
}

fn run_script(trial: &Trial, script: &str) -> String {
    trial.cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", script])
}

/// Checks that a commit reaches the disk, and writes little besides its data.
fn check_cost_of_commits(trial: &Trial, writer: &str) {
    let store = locate_store(trial, writer);
    let found = Command::new("findmnt").args(["--noheadings", "--output", "SOURCE"]).arg(&store).output();
    let found = String::from_utf8(found.expect("run findmnt").stdout).expect("the output is text");
    let device = found.trim().rsplit('/').next().expect("the store has a device");
    let read_counts = || {
        let text = fs::read_to_string(format!("/sys/block/{device}/stat")).expect("read the statistics");
        let columns: Vec<u64> = text.split_whitespace().map(|word| word.parse().expect("a number")).collect();
        (columns[6] / 2, columns[15])
    };
    let file = fs::File::create(store.join("live").join(VOLUME).join("journal")).expect("create a file");
    let mut costs = Vec::new();
    for _ in 0..21 {
        let before = read_counts();
        file.write_all_at(&[1; 4096], 0).expect("write a page");
        file.sync_data().expect("sync the file");
        let after = read_counts();
        costs.push((after.0 - before.0, after.1 - before.1));
    }
    // A round adds to the commits that it meets.
    costs.sort_unstable();
    let (kib, flushes) = costs[costs.len() / 4];
    // The page, two blocks of the log and the superblock have 24 KiB. With btrfs's defaults they have 72.
    assert!(kib <= 32 && flushes > 0, "KiB and flushes of each commit: {costs:?}");
}

fn check_full_disks(trial: &Trial, writer: &str, standby: &str) {
    let task = trial.find_task();
    let fill = || run_script(trial, "dd if=/dev/zero of=/data/large bs=1M count=260 2>&1; true");
    wait_until("the writer's disk is full", TIMEOUT, fill, |output| output.contains("No space left"));
    // The standby's disk has the same size, so its copy may or may not have the file.
    run_script(trial, "rm /data/large");
    trial.wait_for_copy();

    fs::remove_file(trial.locate(writer, ".ballast")).expect("free the writer's disk");
    wait_until("the writer has space", TIMEOUT, fill, |output| output.contains("260+0 records out"));
    let reason = format!("{standby} reports: its disk is full");
    let read_status = || trial.wait_for_problem("standby-behind");
    wait_until("the problem names the disk", TIMEOUT, read_status, |status| status.contains(&reason));
    let read_copy = |name: &str| fs::read(locate_copy(trial, standby).join(VOLUME).join(name)).ok();
    assert_eq!(read_copy("kept").as_deref(), Some(&b"first\n"[..]));

    fs::remove_file(trial.locate(standby, ".ballast")).expect("free the standby's disk");
    trial.wait_for_copy();
    let large = fs::metadata(locate_copy(trial, standby).join(VOLUME).join("large"));
    assert_eq!(large.expect("the copy has the file").len(), 260 << 20);
    assert_eq!(trial.find_task().pid, task.pid, "a full disk has restarted the task");
    run_script(trial, "rm /data/large");
    trial.wait_for_copy();
}

/// After some errors, btrfs makes itself read-only.
fn check_read_only_stores(trial: &Trial, writer: &str, standby: &str) {
    let task = trial.find_task();
    for node in [standby, writer] {
        let store = locate_store(trial, node);
        let none = None::<&str>;
        let remount = || mount(none, &store, none, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, none);
        wait_until("no round is writing", TIMEOUT, remount, Result::is_ok).expect("the store is read-only");
    }
    wait_until("the task restarts", TIMEOUT, || trial.find_task(), |next| next.id != task.id);
    run_script(trial, "touch /data/later");
    wait_for("the rounds resume", TIMEOUT, || {
        locate_copy(trial, standby).join(VOLUME).join("later").exists().then_some(())
    });
}

#[test]
fn a_copy_and_its_size_limit_survive_bad_streams_and_full_disks() {
    let trial = Trial::start(2, &[]);
    let cluster = &trial.cluster;
    let image = import_busybox(&trial.cluster, "1");
    let _disks = ["a1", "a2"].map(|node| {
        let disk = Disk::mount_with_size(cluster, node, "mkfs.ext4 -m 0", 2 << 30);
        // The rest is enough for the agent's reserve and the smallest btrfs.
        let space = nix::sys::statvfs::statvfs(&trial.locate(node, "")).unwrap();
        let bytes = (space.blocks_available() - space.blocks() / 10) * space.fragment_size() - (264 << 20);
        run(&format!("fallocate -l {bytes} {}", trial.locate(node, ".ballast").display()));
        disk
    });
    let mixed = cluster.write_file("mixed.yaml", &STACK.replace("IMAGE", &image).replace("SETTINGS", "{}"));
    cluster.expect_refusal(&format!("apply --yes -f {mixed}"), "give both a size");
    trial.apply(STACK, &image, "{size: 1G}");
    run_script(
        &trial,
        "echo first >/data/kept; ln -s /data/kept /data/link; cat /data/link; mkfifo /data/pipe",
    );
    let (writer, standby) = trial.wait_for_copy();
    check_cost_of_commits(&trial, &writer);
    streams::check_bad_streams(&trial, &writer, &standby);
    check_full_disks(&trial, &writer, &standby);
    trial.apply(STACK, &image, "{size: 12M}");
    check_read_only_stores(&trial, &writer, &standby);

    // The old and the restored data together exceed the limit.
    run_script(&trial, "dd if=/dev/urandom of=/data/saved bs=1M count=10");
    cluster.run_line("volume snapshot shop_data --name saved");
    cluster.run_line("volume restore shop_data --snapshot saved --yes");
    trial.find_task();
    run_script(&trial, "rm /data/saved");
    trial.wait_for_copy();
    check_limit(cluster, &writer, 16);
    cluster.run_ok(&["volume", "move", VOLUME, "--to", &standby]);
    check_limit(cluster, &standby, 16);
    assert_eq!(run_script(&trial, "cat /data/link"), "first\n");
}
