//! Tests copies of volumes that users make by hand, and the limits of moves and snapshots.

use std::{fs, os::unix::net::UnixListener, path::Path, process::Command, thread};
use wharf_tests::{Cluster, Options, import_busybox, wait_for, wait_until};

fn wait_for_list(cluster: &Cluster, text: &str) {
    wait_until(text, 90, || cluster.run_line("volume ls"), |list| list.contains(text));
}

fn wait_for_deletion(path: &str) {
    wait_until(&format!("{path} is deleted"), 60, || Path::new(path).exists(), |exists| !exists);
}

#[test]
fn users_copy_choose_and_delete_the_data_of_volumes() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    let image = import_busybox(&cluster, "1");
    let repository = cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    cluster.write_file("word", "word");
    cluster.run_line("volume create shop_data --node a1");
    // The database ends only when its volume has the file `go`.
    cluster.apply(&format!(
        r#"name: shop
x-idle: &idle {{image: "{image}", command: sleep 1h, stop_signal: SIGKILL}}
services:
  db:
    <<: *idle
    volumes: [data:/data]
    stop_grace_period: 5m
    pre_stop: [{{command: [sh, -c, "touch /data/stopping; until [ -e /data/go ]; do sleep 0.1; done"]}}]
  each: {{<<: *idle, deploy: {{mode: global}}, volumes: [local:/local]}}
  other: {{<<: *idle, volumes: [cache:/cache, slot:/slot]}}
  pair: {{<<: *idle, volumes: [left:/left, right:/right]}}
volumes:
  left:
  right:
  data: {{x-wharf-backup: {{repository: {repository}, secrets: {{password: word}}}}}}
  local:
  cache: {{driver_opts: {{type: tmpfs, device: tmpfs}}}}
  slot: {{name: "shop_slot-{{{{.Task.Slot}}}}"}}
secrets: {{word: {{file: ./word}}}}
"#
    ));
    cluster.expect_refusal("volume snapshot shop_local", "different data on several nodes");
    cluster.expect_refusal("volume snapshot shop_cache", "has a driver or driver_opts");
    cluster.run_line("volume snapshot shop_slot-1");
    let names = Vec::from_iter((0..33).map(|number| format!("v{number}"))).join(" ");
    cluster.expect_refusal(&format!("volume snapshot {names}"), "1 to 32 volumes");

    check_cancelled_move(&cluster);
    check_copy_by_hand(&cluster);
    check_what_moves_leave_out(&cluster);
    check_volumes_of_one_task(&cluster);

    // A snapshot is removed with its volume.
    cluster.run_line("volume snapshot shop_data --name one");
    cluster.run_line("rm shop --volumes --yes");
    wait_for_deletion(&cluster.path("a1/volumes/shop_data"));
}

/// Cancels a move while it stops the task, which is after the first copy.
fn check_cancelled_move(cluster: &Cluster) {
    let data = Path::new(&cluster.path("a1/volumes/shop_data/_data")).to_owned();
    thread::scope(|scope| {
        scope.spawn(|| {
            cluster.expect_refusal("volume move shop_data --to a2", "stays on a1: a user has cancelled it");
        });
        wait_for("the task stops", 60, || data.join("stopping").exists().then_some(()));
        cluster.run_line(&format!("volume cancel {}", cluster.run_line("volume jobs -o name").trim()));
    });
    fs::write(data.join("go"), "").expect("write a file");
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, "a1");
}

/// Takes the steps of the manual, and leaves the volume on a2.
fn check_copy_by_hand(cluster: &Cluster) {
    let [old, new] = ["a1", "a2"].map(|node| cluster.path(&format!("{node}/volumes/shop_data")));
    cluster.run_line("volume backup shop_data");
    cluster.run_line("scale shop/db=0");
    let is_clean = |volume: &String| !volume.contains("\"a2\"");
    wait_until(
        "the cancelled move has left nothing",
        60,
        || cluster.run_line("volume inspect shop_data"),
        is_clean,
    );
    for target in [new, cluster.path("a2/volumes/stray")] {
        assert!(Command::new("cp").args(["-aT", &old, &target]).status().expect("run cp").success());
    }
    wait_for_list(cluster, "a1,a2 (other data)");
    wait_for_list(cluster, "found");
    cluster.expect_refusal("volume use shop_data --node a2", "may be older");
    cluster.run_line("volume use shop_data --node a2 --force");
    cluster.run_line("scale shop/db=1");
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, "a2");
    cluster.run_line("exec shop/db -- test -e /data/go");
    cluster.run_line("volume rm shop_data --node a1 --yes");
    wait_for_deletion(&old);
    cluster.expect_refusal("volume backup shop_data", "are paused");
    cluster.run_line("volume backup shop_data --resume");
    assert!(!cluster.run_line("volume ls").contains("paused"));
}

/// Moves two volumes of one task, separates them, and follows the advice back to the newest data.
fn check_volumes_of_one_task(cluster: &Cluster) {
    // A command is refused while a node still deletes what has moved away, or while a task stops.
    let run = |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        let output = wait_until(line, 60, || cluster.run(&words), |output| output.status.success());
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let expect = |line: &str, text: &str| {
        let printed = run(line);
        assert!(printed.contains(text), "{line}: {printed}");
    };
    let find_node = || cluster.wait_for_running("shop/pair", 1, 60)[0].node.clone();
    let first = find_node();
    let second = if first == "a1" { "a2" } else { "a1" };
    cluster.run_line("volume snapshot shop_left --name early");
    cluster.run_line("volume snapshot shop_right --name no-obstacle");
    cluster.run_line("exec shop/pair -- touch /left/late");
    expect(&format!("volume move shop_left --to {second}"), "also moving shop_right");
    assert_eq!(find_node(), second);

    let printed = run(&format!("volume use shop_left --node {first} --snapshot early --force"));
    let (join, go_back) =
        (format!("volume move shop_right --to {first}"), format!("volume use shop_left --node {second}"));
    assert!(printed.contains(&join) && printed.contains(&go_back), "{printed}");
    run(&join);
    assert_eq!(find_node(), first);
    let other_data = format!("{second} (other data)");
    let is_in_both_columns = |list: &String| {
        list.lines().any(|line| line.starts_with("shop_left") && line.matches(&other_data).count() == 2)
    };
    wait_until("the other data is listed", 60, || cluster.run_line("volume ls -o wide"), is_in_both_columns);

    cluster.expect_refusal(&go_back, "add --force");
    run(&format!("{go_back} --force"));
    run(&format!("volume move shop_right --to {second}"));
    assert_eq!(find_node(), second);
    cluster.run_line("exec shop/pair -- test -e /left/late");
}

/// Moves the volume back to a1.
fn check_what_moves_leave_out(cluster: &Cluster) {
    const LABEL: &[u8] = b"system_u:object_r:wharf_test_t:s0\0";
    let [old, new] = ["a2", "a1"].map(|node| cluster.path(&format!("{node}/volumes/shop_data/_data")));
    UnixListener::bind(format!("{old}/socket")).expect("create a socket");
    xattr::set(format!("{old}/go"), "security.selinux", LABEL).expect("root may set labels");
    cluster.run_line("volume move shop_data --to a1");
    let label = xattr::get(format!("{new}/go"), "security.selinux").expect("the file was moved");
    assert!(label.as_deref() != Some(LABEL) && !Path::new(&new).join("socket").exists());
}
