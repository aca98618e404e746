//! Paths that only an image declares (`VOLUME`): their data belongs to the slot, and binds it to a node only
//! after a write.

use std::{fs, path::PathBuf};
use wharf_tests::{Cluster, Options, TaskView, import_busybox, wait_until};

const VOLUME: &str = "shop_db_srv_db-1";

/// Returns a stack. A container exits when `/tmp/crash` appears, and `cache` writes only when it is stopped.
fn create_stack(image: &str, setting: u32, db_keys: &str) -> String {
    let service = |name: &str, on_stop: &str, keys: &str| {
        format!(
            "  {name}:
    image: {image}
    command: [sh, -c, \"trap '{on_stop}exit 0' TERM; until rm /tmp/crash 2>/dev/null; do sleep 0.3; done; exit 1\"]
    environment: {{SETTING: '{setting}'}}
    restart: always
    {keys}
"
        )
    };
    let services = [
        service("db", "", db_keys),
        service("cache", "echo saved >>/srv/db/rows; ", ""),
        service("idle", "", ""),
        service("web", "", "deploy: {replicas: 2}"),
    ];
    format!("name: shop\nservices:\n{}", services.concat())
}

fn build_image(cluster: &Cluster) -> String {
    let base = import_busybox(cluster, "1");
    let image = format!("{}/with-volume:1", cluster.registry_address());
    let dockerfile =
        format!("FROM {base}\nRUN mkdir -p /srv/db && echo image >/srv/db/seed\nVOLUME /srv/db\n");
    let built = cluster.run_with_input(&["build", "-t", &image, "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    image
}

fn write(cluster: &Cluster, task: &str, text: &str) {
    cluster.run_ok(&["exec", task, "--", "sh", "-c", &format!("echo {text} >/srv/db/rows")]);
}

fn expect_rows(cluster: &Cluster, task: &str, text: &str) {
    cluster.wait_for_output(&format!("exec {task} -- cat /srv/db/seed /srv/db/rows"), &["image", text]);
}

fn find_task(cluster: &Cluster, service: &str) -> TaskView {
    cluster.wait_for_running(service, 1, 60).remove(0)
}

/// Waits until another task runs in the slot of `old`.
fn wait_for_successor(cluster: &Cluster, service: &str, old: &TaskView) {
    let is_replaced =
        |tasks: &Vec<TaskView>| tasks.iter().any(|task| task.name == old.name && task.id != old.id);
    wait_until(&format!("{} is replaced", old.name), 60, || cluster.running_tasks(service), is_replaced);
}

fn find_index(node: &str) -> usize {
    usize::from(node == "a2")
}

#[test]
fn the_data_at_a_path_of_the_image_belongs_to_its_slot() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = build_image(&cluster);
    cluster.apply(&create_stack(&image, 1, ""));
    check_older_agent(&mut cluster);
    check_crash(&cluster);
    check_update(&cluster, &image);
    check_snapshot_and_move(&cluster);
    check_reboot(&mut cluster);
    check_drain(&cluster);
    check_down(&cluster, &image);
    check_lost_mount(&cluster, &image);
}

/// Checks that a volume that began as a mount of the file, as after `wharf adopt`, outlives that mount.
fn check_lost_mount(cluster: &Cluster, image: &str) {
    let create = |keys: &str| {
        format!(
            "name: old\nservices: {{db: {{image: '{image}', command: [sleep, '9999'], stop_signal: SIGKILL{keys}}}}}\n"
        )
    };
    cluster.apply(&create(", volumes: [/srv/db]"));
    let first = find_task(cluster, "old/db");
    write(cluster, "old/db.1", "of-the-mount");
    cluster.apply(&create(""));
    wait_for_successor(cluster, "old/db", &first);
    assert_eq!(find_task(cluster, "old/db").node, first.node);
    expect_rows(cluster, "old/db.1", "of-the-mount");
}

/// Checks that the data of a task without marks, as an older agent leaves it, becomes a volume without a
/// restart, and that the image's own files are no write.
fn check_older_agent(cluster: &mut Cluster) {
    let tasks = ["shop/db", "shop/idle"].map(|service| find_task(cluster, service));
    let locate = |cluster: &Cluster, task: &TaskView| -> PathBuf {
        cluster.agent_dirs(find_index(&task.node)).1.join(format!("volumes/.anonymous/{}/0", task.id))
    };
    for index in 0..2 {
        cluster.kill_agent(index);
    }
    for task in &tasks {
        fs::remove_file(locate(cluster, task).join("image-volume.json")).expect("delete the mark");
    }
    fs::write(locate(cluster, &tasks[0]).join("_data/rows"), "before-upgrade").expect("write a file");
    for index in 0..2 {
        cluster.start_agent(index);
    }
    cluster.wait_for_output("volume ls", &[VOLUME]);
    cluster.wait_for_output(&format!("volume inspect {VOLUME}"), &["shop/db", &tasks[0].node]);
    expect_rows(cluster, "shop/db.1", "before-upgrade");
    assert_eq!(find_task(cluster, "shop/db").id, tasks[0].id);
    let mark = locate(cluster, &tasks[1]).join("image-volume.json");
    wait_until("the other task has a mark again", 60, || mark.exists(), |exists| *exists);
}

fn check_crash(cluster: &Cluster) {
    let db = find_task(cluster, "shop/db");
    let web = cluster.wait_for_running("shop/web", 2, 60).remove(0);
    for task in [&db, &web] {
        write(cluster, &task.name, "before-crash");
        // The container may end before the command does.
        let _ = cluster.run(&["exec", &task.name, "--", "touch", "/tmp/crash"]);
    }
    for (service, task) in [("shop/db", &db), ("shop/web", &web)] {
        wait_for_successor(cluster, service, task);
        expect_rows(cluster, &task.name, "before-crash");
    }
}

fn check_update(cluster: &Cluster, image: &str) {
    for task in ["shop/db.1", "shop/web.1", "shop/web.2"] {
        write(cluster, task, &format!("of-{task}"));
    }
    let plan = cluster.apply(&create_stack(image, 2, "deploy: {update_config: {order: start-first}}"));
    assert!(plan.contains(VOLUME), "{plan}");
    for task in ["shop/db.1", "shop/web.1", "shop/web.2"] {
        expect_rows(cluster, task, &format!("of-{task}"));
    }
    expect_rows(cluster, "shop/cache.1", "saved");
    let volumes = cluster.wait_for_output("volume ls", &[VOLUME, "shop_cache_srv_db-1"]);
    assert!(!volumes.contains("shop_idle") && !volumes.contains("shop_web"), "{volumes}");

    // The Compose file takes the volume over.
    cluster.apply(&create_stack(image, 2, "volumes: [/srv/db]"));
    expect_rows(cluster, "shop/db.1", "of-shop/db.1");
}

fn check_snapshot_and_move(cluster: &Cluster) {
    let volume = "shop_cache_srv_db-1";
    let other = if find_task(cluster, "shop/cache").node == "a1" { "a2" } else { "a1" };
    cluster.run_line(&format!("volume move {volume} --to {other}"));
    assert_eq!(find_task(cluster, "shop/cache").node, other);
    expect_rows(cluster, "shop/cache.1", "saved");

    write(cluster, "shop/cache.1", "in-snapshot");
    cluster.run_line(&format!("volume snapshot {volume} --name good"));
    write(cluster, "shop/cache.1", "later");
    cluster.run_line(&format!("volume restore {volume} --snapshot good --yes"));
    expect_rows(cluster, "shop/cache.1", "in-snapshot");
}

fn check_reboot(cluster: &mut Cluster) {
    let task = find_task(cluster, "shop/cache");
    cluster.cut_power(find_index(&task.node));
    cluster.restore_power(find_index(&task.node));
    wait_for_successor(cluster, "shop/cache", &task);
    expect_rows(cluster, "shop/cache.1", "in-snapshot");
}

/// Checks that neither an unwritten path nor the data of several replicas keeps a task on its node.
fn check_drain(cluster: &Cluster) {
    let node = find_task(cluster, "shop/idle").node;
    cluster.run_line(&format!("node drain {node} --detach"));
    for (service, count) in [("shop/idle", 1), ("shop/web", 2)] {
        let has_left = |tasks: &Vec<TaskView>| tasks.iter().filter(|task| task.node != node).count() == count;
        wait_until(&format!("{service} leaves {node}"), 60, || cluster.running_tasks(service), has_left);
    }
    cluster.run_line(&format!("node activate {node}"));
}

fn check_down(cluster: &Cluster, image: &str) {
    write(cluster, "shop/web.2", "of-a-replica");
    cluster.run_line("down shop --yes");
    wait_until(
        "the data of the replica is a volume",
        60,
        || cluster.run_line("volume ls"),
        |volumes| volumes.contains("shop_web_srv_db-2"),
    );
    cluster.apply(&create_stack(image, 2, ""));
    expect_rows(cluster, "shop/db.1", "of-shop/db.1");

    // This write is so recent that it may be found only when the task ends.
    write(cluster, "shop/idle.1", "at-the-end");
    cluster.run_line("down shop --volumes --yes");
    wait_until(
        "no volume is left",
        60,
        || cluster.run_line("volume ls"),
        |volumes| !volumes.contains("shop_"),
    );
}

#[test]
fn a_first_write_that_a_lost_node_could_not_report_does_not_stay_hidden() {
    let cluster =
        &mut Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    let image = build_image(cluster);
    cluster.apply(&format!(
        "name: late\nservices: {{db: {{image: '{image}', command: [sleep, '9999'], stop_signal: SIGKILL}}}}\n"
    ));
    let first = find_task(cluster, "late/db");
    let index = find_index(&first.node);
    cluster.kill_agent(index);
    let volumes = cluster.agent_dirs(index).1.join("volumes");
    fs::write(volumes.join(format!(".anonymous/{}/0/_data/rows", first.id)), "first").expect("write a file");
    wait_for_successor(cluster, "late/db", &first);
    write(cluster, "late/db.1", "second");
    cluster.wait_for_output("volume ls", &["late_db_srv_db-1"]);

    cluster.start_agent(index);
    let earlier = format!("late_db_srv_db-1.{}", first.id);
    let remedy = format!("wharf volume rm {earlier}");
    cluster.wait_for_exit("status", 1, &["late/db runs without earlier data", &remedy]);
    assert_eq!(fs::read_to_string(volumes.join(&earlier).join("_data/rows")).expect("read a file"), "first");
    expect_rows(cluster, "late/db.1", "second");
    cluster.run_line(&format!("volume rm {earlier} --yes"));
    cluster.wait_for_output("status", &[]);
}
