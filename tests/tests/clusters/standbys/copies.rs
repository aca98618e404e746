//! No complete copy is thrown away or ignored: after a recovery, with an older disk, and without a standby.

use super::{TIMEOUT, Trial, VOLUME, disks::locate_copy, find_index, lost_store::lose_stores};
use std::{fs, path::PathBuf, process::Command};
use wharf_tests::{import_busybox, wait_for, wait_until};

const STACK: &str = "
name: shop
services:
  db: {image: 'IMAGE', command: [sleep, 1d], stop_signal: SIGKILL, restart: always, volumes: ['data:/data']}
volumes:
  data: {x-wharf-standby: {}}
";

fn write_file(trial: &Trial, text: &str) {
    trial.find_task();
    trial.cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", &format!("echo {text} >/data/file")]);
    trial.wait_for_copy();
}

fn wait_for_file(trial: &Trial, text: &str) {
    let read = || trial.cluster.run(&["exec", "shop/db.1", "--", "cat", "/data/file"]);
    wait_until(text, TIMEOUT, read, |output| String::from_utf8_lossy(&output.stdout).trim() == text);
}

fn list_stores(trial: &Trial, node: &str) -> Vec<PathBuf> {
    fs::read_dir(trial.locate(node, ".standby"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|unit| unit.path())
        .collect()
}

fn run_btrfs(arguments: &[&str]) {
    let output = Command::new("btrfs").args(arguments).output().expect("run btrfs");
    assert!(output.status.success(), "btrfs {arguments:?}: {output:?}");
}

fn check_restored_cluster(trial: &mut Trial, writer: &str, standby: &str) {
    let task = trial.find_task();
    let stores = [writer, standby].map(|node| list_stores(trial, node));
    let backup = trial.cluster.path("wharf.bak");
    trial.cluster.run_ok(&["backup", &backup]);
    trial.cluster.kill_controller(0);
    trial.cluster.delete_controller_data(0);
    trial.cluster.start_controller_with_args(0, &["--restore", &backup]);
    wait_until(
        "the leader answers",
        TIMEOUT,
        || trial.cluster.run(&["volume", "ls"]),
        |list| list.status.success(),
    );
    assert_eq!(trial.wait_for_copy(), (writer.to_owned(), standby.to_owned()));
    assert_eq!([writer, standby].map(|node| list_stores(trial, node)), stores, "the unit was taken apart");
    assert_eq!(trial.find_task().pid, task.pid, "the task was replaced");
}

/// Lets the writer forget its last rounds and writes, as after the return to a snapshot of its machine.
fn restart_with_older_disk(trial: &mut Trial, writer: &str) {
    trial.cluster.kill_agent(find_index(writer));
    let mount = list_stores(trial, writer).remove(0).join("mount");
    for entry in fs::read_dir(&mount).expect("list the store").flatten() {
        if entry.file_name().len() == 32 {
            run_btrfs(&["subvolume", "delete", &entry.path().display().to_string()]);
        }
    }
    fs::write(mount.join("live").join(VOLUME).join("file"), "old").expect("write the old data");
    trial.cluster.start_agent(find_index(writer));
}

/// Leaves the writer with the old data, and its standby with a former copy of the new data.
fn check_older_disk(trial: &mut Trial, writer: &str, standby: &str) {
    write_file(trial, "new");
    restart_with_older_disk(trial, writer);
    let status = trial.wait_for_problem("failover-waiting");
    assert!(status.contains(&format!("has later data on {standby}")), "{status}");
    trial.cluster.wait_for_output("volume ls", &[&format!("{standby} (standby, ahead")]);
    // Without --yes, the command ends at its question.
    let warning = format!("{standby} has the latest data of volume {VOLUME}");
    trial.cluster.expect_refusal(&format!("node rm {standby} --force"), &warning);
    trial
        .cluster
        .expect_refusal(&format!("node rm {standby} --force"), &format!("is the standby of volume {VOLUME}"));
    let copied = fs::read_to_string(locate_copy(trial, standby).join(VOLUME).join("file"));
    assert_eq!(copied.expect("the standby has its copy"), "new\n");
    let choose_writer = format!("volume use {VOLUME} --node {writer}");
    trial.cluster.expect_refusal(&choose_writer, "would start with the older data");
    trial.cluster.run_line(&format!("{choose_writer} --force"));
    wait_for_file(trial, "old");
    trial.wait_for_copy();
    trial.cluster.wait_for_output("volume ls", &[&format!("{standby} (former, ")]);
}

fn check_lost_writer(trial: &mut Trial, writer: &str, standby: &str) {
    let kept =
        fs::read_dir(trial.locate(standby, &format!("{VOLUME}/snapshots"))).expect("list the snapshots");
    let kept = Vec::from_iter(kept.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()));
    assert_eq!(kept.len(), 1, "{kept:?}");
    // A cordoned standby does not take over.
    trial.cluster.run_ok(&["node", "cordon", standby]);
    trial.cluster.cut_power(find_index(writer));
    wait_for("the writer is down", TIMEOUT, || {
        trial.cluster.nodes().into_iter().find(|node| node.name == writer && node.state == "down")
    });
    trial.wait_for_problem("failover-waiting");
    let command = format!("volume use {VOLUME} --node {standby} --snapshot {}", kept[0]);
    trial.cluster.expect_refusal(&command, "add --force");
    trial.cluster.expect_refusal(&format!("{command} --force"), &format!("wharf node rm {writer}"));
    trial.cluster.run_ok(&["node", "rm", writer, "--force", "--yes"]);
    trial.cluster.run_line(&format!("{command} --force"));
    trial.cluster.run_ok(&["node", "activate", standby]);
    wait_for_file(trial, "new");

    trial.cluster.run_line("down shop --volumes --yes");
    wait_for("all copies go with the volume", TIMEOUT, || {
        (list_stores(trial, standby).is_empty() && !trial.locate(standby, VOLUME).exists()).then_some(())
    });
}

#[test]
fn a_copy_stays_until_its_volume_is_removed() {
    let mut trial = Trial::start(2, &[]);
    trial.apply(STACK, &import_busybox(&trial.cluster, "1"), "");
    let (writer, standby) = trial.wait_for_copy();
    check_restored_cluster(&mut trial, &writer, &standby);
    check_older_disk(&mut trial, &writer, &standby);
    check_lost_writer(&mut trial, &writer, &standby);
}

#[test]
fn a_deleted_volume_leaves_its_store_and_comes_back_with_a_standby() {
    let trial = Trial::start(2, &[]);
    let image = import_busybox(&trial.cluster, "1");
    trial.apply(STACK, &image, "");
    let (writer, standby) = trial.wait_for_copy();
    write_file(&trial, "rows");
    trial.cluster.run_line("down shop --volumes --yes");
    let count_stores = || list_stores(&trial, &writer).len() + list_stores(&trial, &standby).len();
    wait_until("the stores are gone", TIMEOUT, count_stores, |count| *count == 0);
    trial.cluster.run_line(&format!("volume undelete {VOLUME}"));
    trial.apply(STACK, &image, "");
    wait_for_file(&trial, "rows");
    assert_eq!(trial.wait_for_copy().0, writer);
}

#[test]
fn a_writer_without_its_store_starts_from_its_snapshot() {
    let mut trial = Trial::start(2, &[]);
    trial.apply(STACK, &import_busybox(&trial.cluster, "1"), "");
    let (writer, standby) = trial.wait_for_copy();
    write_file(&trial, "saved");
    trial.cluster.run_line(&format!("volume snapshot {VOLUME} --name good"));
    let commands = [
        format!("volume use {VOLUME} --node {writer} --snapshot good --force"),
        format!("volume restore {VOLUME} --snapshot good --yes"),
    ];
    for command in commands {
        write_file(&trial, "lost");
        lose_stores(&mut trial, &[&writer, &standby]);
        let list_tasks = || trial.cluster.all_tasks("shop/db");
        wait_until("the task waits for the data", TIMEOUT, list_tasks, |tasks| {
            let mut waiting = tasks.iter().filter(|task| task.desired == "running");
            waiting.any(|task| task.message.contains("to start empty: wharf volume use"))
        });
        trial.cluster.run_line(&command);
        wait_for_file(&trial, "saved");
        assert_eq!(trial.wait_for_copy(), (writer.clone(), standby.clone()));
        let count_stores = || [&writer, &standby].map(|node| list_stores(&trial, node).len());
        wait_until("the lost unit is gone", TIMEOUT, count_stores, |counts| *counts == [1, 1]);
    }
}

#[test]
fn an_older_disk_waits_although_its_standby_is_away() {
    let mut trial = Trial::start(2, &[]);
    trial.apply(STACK, &import_busybox(&trial.cluster, "1"), "");
    let (writer, standby) = trial.wait_for_copy();
    write_file(&trial, "new");
    trial.cluster.kill_agent(find_index(&standby));
    restart_with_older_disk(&mut trial, &writer);
    let title = format!("has later data on {standby}");
    let read_status = || trial.wait_for_problem("failover-waiting");
    wait_until(&title, TIMEOUT, read_status, |status| status.contains(&title));
    let read = || trial.cluster.run(&["exec", "shop/db.1", "--", "cat", "/data/file"]);
    wait_until("no task has the older data", TIMEOUT, read, |output| !output.status.success());

    trial.cluster.run_line(&format!("volume use {VOLUME} --node {writer} --force"));
    wait_for_file(&trial, "old");
}

#[test]
fn a_plain_volume_whose_directory_vanishes_starts_empty_only_on_request() {
    let trial = Trial::start(1, &[]);
    trial.apply(&STACK.replace("x-wharf-standby: {}", ""), &import_busybox(&trial.cluster, "1"), "");
    trial.find_task();
    trial.cluster.run_ok(&["exec", "shop/db.1", "--", "sh", "-c", "echo kept >/data/file"]);
    trial.cluster.wait_for_output(&format!("volume inspect {VOLUME}"), &["live"]);
    let (directory, away) = (trial.locate("a1", VOLUME), trial.locate("a1", ".away"));
    fs::rename(&directory, &away).unwrap();
    trial.cluster.run_line("restart shop/db --detach");
    let status = trial.wait_for_problem("failover-waiting");
    let command = format!("volume use {VOLUME} --node a1");
    assert!(status.contains(&command) && !directory.exists(), "{status}");
    // The task may have got its node before the loss was known, so that it waits there.
    assert!(!status.contains("Add or activate"), "{status}");

    trial.cluster.run_line(&command);
    let check = || trial.cluster.run(&["exec", "shop/db.1", "--", "test", "!", "-e", "/data/file"]);
    wait_until("the volume starts empty", TIMEOUT, check, |output| output.status.success());
}
