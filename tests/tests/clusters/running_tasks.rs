//! Tests commands that read and change running tasks on a real cluster: cp, pause, diff, inspect, restart,
//! commit and export.

use crate::audit_entries::{check_audit_commands, expect_entries};
use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::Path,
};
use wharf_tests::{Cluster, Options, import_busybox, wait_for};

const TASK: &str = "box/main.1";

fn start_cluster() -> Cluster {
    start_cluster_with(&[])
}

/// Starts a cluster with one node, and one task with a volume and a health check. `args` are additional
/// arguments of the agent.
fn start_cluster_with(args: &[&str]) -> Cluster {
    let agent_args = args.iter().map(|arg| (*arg).to_owned()).collect();
    let options = Options { controllers: 1, agents: 1, agent_args, ..Options::with_slow_link() };
    let cluster = Cluster::start_with(options);
    // With a user namespace, containers have users without an account on this machine. These users must be
    // able to reach the files of their containers.
    let (run, data) = cluster.agent_dirs(0);
    for directory in [run.parent(), data.parent()].into_iter().flatten() {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o711)).expect("set the mode");
    }
    // `"1"` is the tag of the image.
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        r#"name: box
services:
  main:
    image: {image}
    command: ["sleep", "1000000"]
    init: true
    stop_grace_period: 1s
    volumes: ["data:/data"]
    healthcheck: {{ test: ["CMD", "test", "!", "-e", "/tmp/unhealthy"], interval: 500ms, timeout: 5s, retries: 1, start_interval: 200ms, start_period: 10s }}
    deploy: {{ restart_policy: {{ condition: any, delay: 500ms }} }}
volumes: {{ data: {{}} }}
"#
    ));
    cluster
}

/// Runs a shell script in the task and returns its output.
fn sh(cluster: &Cluster, script: &str) -> String {
    cluster.run_ok(&["exec", TASK, "sh", "-c", script])
}

/// Returns the state of the task, or `paused`.
fn state(cluster: &Cluster) -> String {
    let json = cluster.run_ok(&["get", "tasks", TASK, "-o", "json"]);
    let tasks: serde_json::Value = serde_json::from_str(&json).expect("the output is valid JSON");
    let task = &tasks[0];
    if task["paused"] == true {
        "paused".into()
    } else {
        task["state"].as_str().unwrap_or_default().to_owned()
    }
}

#[test]
fn cp_follows_the_rules_of_docker() {
    let cluster = start_cluster();
    let local = tempfile::tempdir().expect("create a directory");
    let local_path =
        |name: &str| local.path().join(name).to_str().expect("the path is valid UTF-8").to_owned();
    let task_path = |path: &str| format!("{TASK}:{path}");
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fs::create_dir_all(local.path().join("tree/deep/er")).expect("create a directory");
    fs::write(local.path().join("tree/deep/big"), &bytes).expect("write a file");
    symlink("deep/big", local.path().join("tree/link")).expect("create a link");
    fs::write(local.path().join("one"), "first").expect("write a file");

    // A file can be copied to a new name, over an existing file and into a directory, but not into a missing
    // directory.
    cluster.run_ok(&["cp", &local_path("one"), &task_path("/tmp/uno")]);
    assert_eq!(sh(&cluster, "cat /tmp/uno; stat -c '%u:%g' /tmp/uno"), "first0:0\n");
    fs::write(local.path().join("one"), "second").expect("write a file");
    cluster.run_ok(&["cp", &local_path("one"), &task_path("/tmp/uno")]);
    cluster.run_ok(&["cp", &local_path("one"), &task_path("/data")]);
    assert_eq!(sh(&cluster, "cat /tmp/uno /data/one"), "secondsecond", "cp does not write to the volume");
    let (code, error) = cluster.run_err(&["cp", &local_path("one"), &task_path("/tmp/none/")]);
    assert!(code == 1 && error.contains("ends with a slash"), "{error}");
    let (_, error) = cluster.run_err(&["cp", &local_path("one"), &task_path("/no/where")]);
    assert!(error.contains("/no/ does not exist"), "{error}");
    // A file that is a mount point can be overwritten.
    cluster.run_ok(&["cp", &local_path("one"), &task_path("/etc/hosts")]);
    assert_eq!(sh(&cluster, "cat /etc/hosts"), "second");

    // A directory is created, copied into an existing directory, or only its content is copied.
    cluster.run_ok(&["cp", &local_path("tree"), &task_path("/tmp/new")]);
    cluster.run_ok(&["cp", &local_path("tree"), &task_path("/tmp/new")]);
    cluster.run_ok(&["cp", &local_path("tree/."), &task_path("/data/")]);
    let listed = sh(&cluster, "cd /tmp/new; find . | sort | tr '\\n' ' '; readlink link; ls /data");
    let tree = ". ./deep ./deep/big ./deep/er ./link ";
    let nested_tree = "./tree ./tree/deep ./tree/deep/big ./tree/deep/er ./tree/link ";
    assert_eq!(listed, format!("{tree}{nested_tree}deep/big\ndeep\nlink\none\n"));
    let (_, error) = cluster.run_err(&["cp", &local_path("tree"), &task_path("/tmp/uno")]);
    assert!(error.contains("is a file"), "{error}");

    // Copy from the task. Exit code 4 means that the object does not exist.
    cluster.run_ok(&["cp", &task_path("/tmp/new/deep/big"), &local_path("back")]);
    assert!(fs::read(local.path().join("back")).expect("read the file") == bytes);
    cluster.run_ok(&["cp", &task_path("/data"), &local_path("out")]);
    assert!(fs::read(local.path().join("out/deep/big")).expect("read the file") == bytes);
    assert_eq!(fs::read_link(local.path().join("out/link")).expect("read the link"), Path::new("deep/big"));
    cluster.run_ok(&["cp", "-L", &task_path("/tmp/new/link"), &local_path("followed")]);
    assert!(fs::read(local.path().join("followed")).expect("read the file") == bytes);
    let (code, error) = cluster.run_err(&["cp", &task_path("/nothing"), &local_path("x")]);
    assert!(code == 4 && error.contains("/nothing does not exist"), "{error}");
    // The kernel generates the files in /proc. The error suggests `wharf exec` to read them.
    let (_, error) = cluster.run_err(&["cp", &task_path("/proc/1/status"), &local_path("x")]);
    assert!(error.contains("wharf exec"), "{error}");

    // With -a, a copy keeps its owner and its set-user-ID bit. Without -a, it belongs to the user of the
    // client (here root) and loses the bit.
    sh(&cluster, "cp /bin/busybox /tmp/set; chown 33:44 /tmp/set; chmod 4755 /tmp/set");
    cluster.run_ok(&["cp", &task_path("/tmp/set"), &local_path("plain")]);
    cluster.run_ok(&["cp", "-a", &task_path("/tmp/set"), &local_path("kept")]);
    let metadata = |name: &str| fs::metadata(local.path().join(name)).expect("read the metadata");
    assert_eq!((metadata("plain").uid(), metadata("plain").mode() & 0o7777), (0, 0o755));
    assert_eq!(
        (metadata("kept").uid(), metadata("kept").gid(), metadata("kept").mode() & 0o7777),
        (33, 44, 0o4755)
    );
    cluster.run_ok(&["cp", "-a", &local_path("kept"), &task_path("/tmp/again")]);
    assert_eq!(sh(&cluster, "stat -c '%u:%g %a' /tmp/again"), "33:44 4755\n");

    // `-` copies an archive through standard output or input.
    let archive = cluster.run(&["cp", &task_path("/tmp/new/deep"), "-"]);
    assert!(archive.status.success());
    sh(&cluster, "mkdir /tmp/from");
    let sent = cluster.run_with_input(&["cp", "-", &task_path("/tmp/from")], &archive.stdout);
    assert!(sent.status.success(), "{}", String::from_utf8_lossy(&sent.stderr));
    assert_eq!(sh(&cluster, "cmp /tmp/from/deep/big /tmp/new/deep/big && echo same"), "same\n");
    let truncated =
        cluster.run_with_input(&["cp", "-", &task_path("/tmp/from")], &archive.stdout[..1_000_000]);
    assert_eq!(truncated.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&truncated.stderr).contains("truncated"), "{truncated:?}");
    let (code, error) = cluster.run_err(&["cp", &local_path("one"), &local_path("two")]);
    assert!(code == 2 && error.contains("TASK:PATH"), "{error}");
    expect_entries(
        &cluster,
        &["task.copy-in box/main.1 allowed /tmp/uno", "task.copy-out box/main.1 allowed /data"],
    );
}

#[test]
fn links_in_a_task_do_not_lead_outside() {
    let cluster = start_cluster();
    let local = tempfile::tempdir().expect("create a directory");
    let secret = local.path().join("secret");
    fs::write(&secret, "of the node").expect("write a file");
    let secret = secret.to_str().expect("the path is valid UTF-8");
    let directory = local.path().to_str().expect("the path is valid UTF-8");
    let output_dir = tempfile::tempdir().expect("create a directory");
    let to = output_dir.path().join("got").to_str().expect("the path is valid UTF-8").to_owned();
    sh(
        &cluster,
        &format!(
            "ln -s {secret} /tmp/a; ln -s {directory} /tmp/b; ln -s ../../../../../..{directory} /tmp/c"
        ),
    );
    for path in ["/tmp/b/secret", "/tmp/c/secret", "/tmp/b/", "/../../../tmp/b/secret"] {
        let (code, error) = cluster.run_err(&["cp", &format!("{TASK}:{path}"), &to]);
        assert!(code == 4, "{path}: {error}");
    }
    assert_eq!(cluster.run_err(&["cp", "-L", &format!("{TASK}:/tmp/a"), &to]).0, 4);
    // A copy to the link /tmp/a writes to the file with the path of `secret` in the task, not on this
    // machine.
    fs::write(output_dir.path().join("new"), "new").expect("write a file");
    let new = output_dir.path().join("new").to_str().expect("the path is valid UTF-8").to_owned();
    sh(&cluster, &format!("mkdir -p {directory}"));
    cluster.run_ok(&["cp", &new, &format!("{TASK}:/tmp/a")]);
    assert_eq!(fs::read(secret).expect("read the file"), b"of the node");
    assert_eq!(sh(&cluster, &format!("cat {secret}")), "new");
    // The task keeps exchanging the directory /tmp/x with a link to the directory of the secret. Whenever cp
    // reads /tmp/x/secret, it must return the file of the task or fail.
    sh(
        &cluster,
        &format!("mkdir /tmp/x /tmp/y; echo own > /tmp/x/secret; rm {secret}; ln -s {directory} /tmp/z"),
    );
    cluster.run_ok(&[
        "exec",
        "-d",
        TASK,
        "sh",
        "-c",
        "cd /tmp; while true; do mv x y/w; mv z x; mv x z; mv y/w x; done",
    ]);
    for round in 0..20 {
        let to = output_dir.path().join(format!("race{round}"));
        let copied = cluster.run(&[
            "cp",
            &format!("{TASK}:/tmp/x/secret"),
            to.to_str().expect("the path is valid UTF-8"),
        ]);
        if copied.status.success() {
            assert_eq!(fs::read(&to).expect("read the file"), b"own\n");
        }
    }
}

#[test]
fn a_paused_task_can_be_read_and_stopped() {
    let mut cluster = start_cluster();
    // The task counts in /tmp/now. It replaces the whole file, so that no reader finds it empty.
    cluster.run_ok(&[
        "exec",
        "-d",
        TASK,
        "sh",
        "-c",
        "i=0; while true; do i=$((i+1)); echo $i > /tmp/new; mv /tmp/new /tmp/now; sleep 0.05; done",
    ]);
    let read_count = || sh(&cluster, "cat /tmp/now 2>/dev/null || true");
    let first = wait_for("the first number", 30, || Some(read_count()).filter(|count| !count.is_empty()));
    wait_for("the task counts", 30, || (sh(&cluster, "cat /tmp/now") != first).then_some(()));
    // The health check cannot pass while the task is paused.
    cluster.run_ok(&["pause", "box/main"]);
    wait_for("the task is paused", 30, || (state(&cluster) == "paused").then_some(()));
    cluster.wait_for_output("get tasks", &["paused"]);
    let id = |cluster: &Cluster| {
        let json = cluster.run_ok(&["get", "tasks", TASK, "-o", "json"]);
        let tasks: serde_json::Value = serde_json::from_str(&json).expect("the output is valid JSON");
        tasks[0]["id"].as_str().expect("the task has an id").to_owned()
    };
    let before = id(&cluster);
    let (code, error) = cluster.run_err(&["exec", TASK, "true"]);
    assert!(code == 1 && error.contains("wharf unpause"), "{error}");
    let output_dir = tempfile::tempdir().expect("create a directory");
    let read = |name: &str| {
        let to = output_dir.path().join(name);
        cluster.run_ok(&["cp", &format!("{TASK}:/tmp/now"), to.to_str().expect("the path is valid UTF-8")]);
        fs::read(to).expect("read the file")
    };
    // Files can be copied and do not change. The wait is long enough for several health checks.
    let content = read("a");
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(read("b"), content);
    assert_eq!(id(&cluster), before, "the task was replaced");
    // The task stays paused when the agent restarts.
    cluster.kill_agent(0);
    cluster.start_agent(0);
    wait_for("the agent is back", 60, || cluster.run(&["top", TASK]).status.success().then_some(()));
    assert_eq!(state(&cluster), "paused");
    cluster.run_ok(&["unpause", TASK]);
    wait_for("the task is running", 30, || (state(&cluster) == "running").then_some(()));
    let previous = sh(&cluster, "cat /tmp/now");
    wait_for("its processes continue", 30, || (sh(&cluster, "cat /tmp/now") != previous).then_some(()));
    assert_eq!(id(&cluster), before);

    // A paused task can be killed and is replaced.
    cluster.run_ok(&["pause", TASK]);
    cluster.run_ok(&["kill", TASK]);
    wait_for("another task runs", 60, || {
        (id(&cluster) != before && state(&cluster) == "running").then_some(())
    });
    // A paused task can be removed.
    cluster.run_ok(&["pause", TASK]);
    cluster.run_ok(&["rm", "stack", "box", "--yes"]);
    wait_for("nothing is left", 60, || {
        cluster.run_ok(&["get", "tasks", "--all", "-o", "json"]).starts_with("[]").then_some(())
    });
    expect_entries(
        &cluster,
        &[
            "task.pause box/main.1 allowed",
            "task.unpause box/main.1 allowed",
            "task.kill box/main.1 allowed signal 9",
        ],
    );
}

fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).expect("the output is valid JSON")
}

#[test]
fn a_task_can_be_inspected_and_restarted() {
    let cluster = start_cluster();
    assert_eq!(cluster.run_ok(&["diff", TASK]), "", "mounts of the runtime are listed as changes");
    sh(
        &cluster,
        "echo more >> /etc/passwd; rm /bin/wget; mkdir -p /new/deep; echo x > /new/deep/file; touch /data/y",
    );
    let output = cluster.run_ok(&["diff", TASK]);
    for line in ["C /etc\n", "C /etc/passwd\n", "D /bin/wget\n", "A /new\n", "A /new/deep/file\n"] {
        assert!(output.contains(line), "{line:?} is missing in {output}");
    }
    assert!(!output.contains("data"), "a volume is listed: {output}");
    let changes = json(&cluster.run_ok(&["diff", TASK, "-o", "json"]));
    let deleted =
        changes.as_array().expect("the value is a list").iter().find(|change| change["kind"] == "D");
    assert_eq!(deleted.expect("a file is deleted")["path"], "/bin/wget");

    let inspected = json(&cluster.run_ok(&["inspect", "task/box/main.1", "node/a1", "service/main"]));
    let live = &inspected[0]["live"];
    let pid = live["pid"].as_i64().expect("the task has a process");
    assert!(fs::metadata(format!("/proc/{pid}")).is_ok());
    assert!(live["address"].as_str().expect("the task has an address").starts_with("10."), "{live}");
    assert!(live["image_digest"].as_str().expect("the image has a digest").starts_with("sha256:"), "{live}");
    let mounts = live["mounts"].as_array().expect("the value is a list");
    assert!(mounts.iter().any(|mount| mount["target"] == "/data"), "{live}");
    assert_eq!((&inspected[1]["name"], &inspected[2]["name"]), (&"a1".into(), &"box/main".into()));
    assert_eq!(cluster.run_err(&["inspect", "task/box/main.9"]).0, 4);
    assert_eq!(json(&cluster.run_ok(&["inspect", "main"]))[0]["name"], "box/main");

    let id = || {
        json(&cluster.run_ok(&["get", "tasks", TASK, "-o", "json"]))[0]["id"]
            .as_str()
            .expect("the task has an id")
            .to_owned()
    };
    let first = id();
    let changes = cluster.run_ok(&["diff", TASK]);
    cluster.run_ok(&["restart", TASK]);
    let second = id();
    assert_ne!(first, second);
    assert!(changes.contains("/new/deep/file"), "{changes}");
    assert_eq!(cluster.run_ok(&["diff", TASK]), changes, "a restart keeps the changes");
    cluster.run_ok(&["restart", "box/main"]);
    assert_ne!(id(), second);
    let (code, error) = cluster.run_err(&["restart", &first]);
    assert!(code == 1 && error.contains("has ended"), "{error}");
    expect_entries(&cluster, &["task.restart box/main.1 done"]);
    check_audit_commands(&cluster);
}

#[test]
fn commit_creates_an_image_from_a_task() {
    let cluster = start_cluster();
    sh(&cluster, "echo kept > /etc/kept; chown 7:8 /etc/kept; rm /bin/wget; echo no > /data/no");
    let registry = cluster.registry_address();
    let name = format!("{registry}/made:1");
    let committed = json(&cluster.run_ok(&[
        "commit",
        "-m",
        "a note",
        "-a",
        "somebody",
        "-c",
        "ENV MADE=yes",
        "-c",
        "CMD [\"cat\", \"/etc/kept\"]",
        "-o",
        "json",
        TASK,
        &name,
    ]));
    assert!(committed["digest"].as_str().expect("the image has a digest").starts_with("sha256:"));
    assert_eq!(state(&cluster), "running");
    assert_eq!(cluster.run_ok(&["run", "--rm", &name]), "kept\n");
    let script = "echo $MADE; stat -c %u:%g /etc/kept; ls /bin/wget /data 2>&1";
    let result = cluster.run(&["run", "--rm", &name, "sh", "-c", script]);
    let content = String::from_utf8_lossy(&result.stdout).into_owned();
    assert!(
        content.starts_with("yes\n7:8\n")
            && content.contains("wget: No such file")
            && !content.contains("no\n"),
        "{content}"
    );
    let history = cluster.run_ok(&["image", "history", &name]);
    assert!(history.contains("a note"), "{history}");
    let (code, error) = cluster.run_err(&["commit", "-c", "RUN true", TASK, &name]);
    assert!(code == 2 && error.contains("change 1") && error.contains("RUN true"), "{error}");

    // Export the files of the task, and import them as an image. The content of volumes is not exported, so
    // /data is empty.
    let archive = cluster.run(&["export", TASK]);
    assert!(archive.status.success(), "{}", String::from_utf8_lossy(&archive.stderr));
    let flat = format!("{registry}/flat:1");
    let imported = cluster.run_with_input(&["import", "-", &flat, "--cmd", "cat /etc/kept"], &archive.stdout);
    assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stderr));
    assert_eq!(cluster.run_ok(&["run", "--rm", &flat]), "kept\n");
    // `ls` prints the heading of an empty directory only if it lists something else too. /proc/self/exe
    // always exists.
    assert_eq!(
        cluster.run_ok(&["run", "--rm", &flat, "ls", "/data", "/proc/self/exe"]).trim_end(),
        "/proc/self/exe\n\n/data:"
    );
    expect_entries(
        &cluster,
        &[&format!("task.commit box/main.1 allowed {name}"), "task.export box/main.1 allowed"],
    );
}

#[test]
fn copies_and_images_contain_the_users_of_the_container() {
    let cluster = start_cluster_with(&["--userns-remap", "300000:65536"]);
    let uids = sh(&cluster, "cat /proc/self/uid_map");
    assert!(!uids.trim_start().starts_with("0          0"), "the container has no user namespace: {uids}");
    let local = tempfile::tempdir().expect("create a directory");
    let local_path =
        |name: &str| local.path().join(name).to_str().expect("the path is valid UTF-8").to_owned();
    fs::write(local.path().join("in"), "in").expect("write a file");
    std::os::unix::fs::chown(local.path().join("in"), Some(33), Some(44)).expect("change the owner");
    cluster.run_ok(&["cp", &local_path("in"), &format!("{TASK}:/tmp/plain")]);
    cluster.run_ok(&["cp", "-a", &local_path("in"), &format!("{TASK}:/tmp/kept")]);
    assert_eq!(sh(&cluster, "stat -c %u:%g /tmp/plain /tmp/kept"), "0:0\n33:44\n");
    cluster.run_ok(&["cp", "-a", &format!("{TASK}:/tmp/kept"), &local_path("out")]);
    let metadata = fs::metadata(local.path().join("out")).expect("read the metadata");
    assert_eq!((metadata.uid(), metadata.gid()), (33, 44));
    // The container has only 65536 user ids, so a copy cannot belong to user 99999.
    std::os::unix::fs::chown(local.path().join("in"), Some(99_999), Some(0)).expect("change the owner");
    let (_, error) = cluster.run_err(&["cp", "-a", &local_path("in"), &format!("{TASK}:/tmp/far")]);
    assert!(error.contains("99999"), "{error}");
    sh(&cluster, "rm -r /tmp/*; echo x > /etc/mine; chown 33:44 /etc/mine");
    assert_eq!(cluster.run_ok(&["diff", TASK]), "C /etc\nA /etc/mine\n");
    let name = format!("{}/users:1", cluster.registry_address());
    cluster.run_ok(&["commit", TASK, &name]);
    assert_eq!(
        cluster.run_ok(&["run", "--rm", &name, "stat", "-c", "%u:%g", "/etc/mine", "/etc/passwd"]),
        "33:44\n0:0\n"
    );
    // A tool joins the task's user namespace.
    let script = "readlink /proc/self/ns/user; id -u; stat -c %u /etc/passwd /proc/1/root/etc/mine";
    assert_eq!(cluster.run_ok(&["exec", "--image", &name, TASK, "sh", "-c", script]), sh(&cluster, script));

    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["run", "-d", "--init", "--name", "mapped", &name, "sleep", "1000"]);
    let (_, error) = docker.run_err(&["checkpoint", "create", "mapped", "one"]);
    assert!(error.contains("--userns-remap cannot save"), "{error}");
}

#[test]
fn changes_can_be_listed_without_overlayfs() {
    let cluster = start_cluster_with(&["--snapshotter", "copy"]);
    sh(&cluster, "echo x > /etc/new; rm /bin/wget");
    let output = cluster.run_ok(&["diff", TASK]);
    assert!(output.contains("A /etc/new\n") && output.contains("D /bin/wget\n"), "{output}");
    assert!(!output.contains("/bin/busybox") && !output.contains("/proc"), "{output}");
    let name = format!("{}/none:1", cluster.registry_address());
    let (_, error) = cluster.run_err(&["commit", TASK, &name]);
    assert!(error.contains("nodes with overlayfs"), "{error}");
    // An export contains all files, not only the changes. The image's busybox alone is larger than this
    // limit.
    let archive = cluster.run(&["export", TASK]);
    assert!(archive.status.success() && archive.stdout.len() > 100_000);
}
