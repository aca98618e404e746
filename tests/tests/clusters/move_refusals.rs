//! Obstacles of moves that only the nodes or the leader notice. After each refusal, the same process still
//! runs.

use crate::task_moves::start_cluster;
use serde_json::Value;
use std::{fs, os::unix::net::UnixListener, thread};
use wharf_tests::{Cluster, Criu, import_busybox, import_program, wait_until};

/// Applies a stack whose tasks all start on the node a1.
fn apply_stack(cluster: &Cluster) {
    let (image, _files) = import_program(cluster, "unsaveable", "1");
    let tagged = import_busybox(cluster, "1");
    let socket = cluster.path("node.sock");
    let shared = cluster.path("shared");
    fs::create_dir(&shared).expect("create a directory");
    let stack = format!(
        r#"name: shop
x-idle: &idle {{image: "{image}", command: [sleep, 1h], stop_signal: SIGKILL, restart: always}}
services:
  plain: {{<<: *idle, volumes: ["{shared}:/shared:ro"]}}
  follower: {{<<: *idle, volumes: ["{shared}:/shared:ro,rslave"]}}
  ring: {{<<: *idle, command: [unsaveable], security_opt: ["seccomp=unconfined"]}}
  socket: {{<<: *idle, command: [unsaveable, /node.sock], volumes: ["{socket}:/node.sock"]}}
  tagged: {{<<: *idle, image: "{tagged}"}}
  db: {{<<: *idle, volumes: ["data:/data"]}}
  job: {{<<: *idle, restart: "no", deploy: {{mode: replicated-job}}, volumes: ["work:/work"]}}
volumes: {{data: , work: }}
"#
    );
    cluster.run_line("node cordon a2");
    let file = cluster.write_file("stack.yaml", &stack);
    cluster.run_line(&format!("apply --yes --detach --resolve-image never -f {file}"));
    for service in ["plain", "follower", "ring", "socket", "tagged", "db", "job"] {
        cluster.wait_for_running(&format!("shop/{service}"), 1, 60);
    }
    cluster.run_line("node activate a2");
}

/// Checks that a move to a2 is refused, and that the container continues.
#[track_caller]
fn expect_to_stay(cluster: &Cluster, service: &str, options: &str, reason: &str) {
    let find = || cluster.running_tasks(service).pop().map(|task| (task.id, task.node, task.pid));
    let before = find();
    cluster.expect_refusal(&format!("move {service} --to a2{options}"), reason);
    let run_command = || cluster.run(&["exec", service, "--", "true"]);
    wait_until("the container continues", 60, run_command, |output| output.status.success());
    assert_eq!(find(), before);
}

#[test]
fn a_task_that_cannot_move_keeps_running() {
    let (cluster, criu) = start_cluster(2);
    let _socket = UnixListener::bind(cluster.path("node.sock")).unwrap();
    apply_stack(&cluster);

    for (service, reason) in [("shop/ring", "io_uring"), ("shop/socket", "CRIU failed")] {
        wait_until(
            "the program is ready",
            60,
            || cluster.run_ok(&["logs", service]),
            |log| log.contains("ready"),
        );
        expect_to_stay(&cluster, service, "", reason);
    }
    expect_to_stay(&cluster, "shop/job", " --restart", "belongs to no replicated service");

    let files = tempfile::tempdir().unwrap();
    fs::write(files.path().join("other"), "").unwrap();
    let name = format!("{}/busybox:1", cluster.registry_address());
    cluster.run_line(&format!("image import {} {name}", files.path().display()));
    expect_to_stay(&cluster, "shop/tagged", "", "names another image");

    check_different_nodes(&cluster, &criu);
    check_old_container(&cluster);
    for service in ["shop/plain", "shop/follower"] {
        cluster.run_ok(&["move", service, "--to", "a2"]);
    }
    // A snapshot stays behind.
    cluster.run_line("volume snapshot shop_data --name one");
    cluster.run_ok(&["move", "shop/db", "--to", "a2"]);
    cluster.wait_for_output("volume ls", &["a2,a1 (snapshots)"]);
    // A mount that follows the node's mounts does so on the new node.
    let below = cluster.path("shared/below");
    fs::create_dir(&below).unwrap();
    nix::mount::mount(Some("below"), &*below, Some("tmpfs"), nix::mount::MsFlags::empty(), None::<&str>)
        .unwrap();
    let tables =
        ["plain", "follower"].map(|name| cluster.run_line(&format!("exec shop/{name} -- cat /proc/mounts")));
    nix::mount::umount(&*below).unwrap();
    assert_eq!(tables.map(|table| table.contains("/shared/below")), [false, true]);
}

/// The nodes are on one machine. So this changes how the old one describes itself, and how CRIU judges its
/// processor.
fn check_different_nodes(cluster: &Cluster, criu: &Criu) {
    let task = cluster.running_tasks("shop/plain").remove(0).id;
    let mark = cluster.path(&format!("a1/moves/{task}/requirements/cgroup-v2"));
    let change_cgroups = || fs::remove_file(&mark).or_else(|_| fs::write(&mark, "")).expect("write a file");
    let changes: [(&dyn Fn(), &str); 2] = [
        (&change_cgroups, "different versions of cgroups"),
        (&|| criu.fail("cpuinfo"), "its processor lacks features"),
    ];
    for (change, reason) in changes {
        criu.hold("cpuinfo");
        thread::scope(|scope| {
            scope.spawn(|| expect_to_stay(cluster, "shop/plain", "", reason));
            criu.wait_until_held();
            change();
            criu.release();
        });
        criu.reset();
    }
}

/// Makes the record of a container's start one of version 0.1.
fn check_old_container(cluster: &Cluster) {
    let task = cluster.running_tasks("shop/ring").remove(0).id;
    let file = cluster.agent_dirs(0).0.join("containers").join(task).join("started.json");
    let mut record: Value =
        serde_json::from_slice(&fs::read(&file).expect("read the record")).expect("it is JSON");
    record.as_object_mut().and_then(|fields| fields.remove("pipes")).expect("the record has the pipes");
    fs::write(&file, record.to_string()).expect("write the record");
    expect_to_stay(cluster, "shop/ring", "", "an earlier version has started the container");
}
