//! Volumes of a CSI driver that runs as a service, and injects each error of the specification.

mod driver;

use driver::{Driver, SECRET};
use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};
use tonic::Code;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Methods of the driver, in the order of a volume's life.
const METHODS: [&str; 8] =
    ["Create", "Attach", "Stage", "Publish", "Unpublish", "Unstage", "Detach", "Delete"];
/// Errors after which a call is repeated.
const TEMPORARY: [Code; 10] = [
    Code::Aborted,
    Code::DeadlineExceeded,
    Code::FailedPrecondition,
    Code::Internal,
    Code::NotFound,
    Code::PermissionDenied,
    Code::ResourceExhausted,
    Code::Unauthenticated,
    Code::Unavailable,
    Code::Unknown,
];
const PERMANENT: [Code; 4] =
    [Code::AlreadyExists, Code::InvalidArgument, Code::OutOfRange, Code::Unimplemented];

/// Program that records its starts in its volume, and takes a moment to stop.
const WRITER: &str = "echo $$NODE >>/data/starts; echo $$NODE >/data/user; \
                      trap 'sleep 0.5; rm /data/user; exit' TERM; sleep 1000000 & wait";

/// Applies a stack with these services. Each has volumes, whose names are also their labels for the driver.
fn apply(cluster: &Cluster, image: &str, stack: &str, services: &[(&str, Vec<String>)], command: &str) {
    let secret = cluster.write_file("secret", SECRET);
    let mut text = format!("name: {stack}\nsecrets: {{token: {{file: {secret}}}}}\nservices:\n");
    let mut volumes = String::new();
    for (service, names) in services {
        let mounts =
            names.iter().enumerate().map(|(index, name)| format!("'{name}:/data{}'", "_".repeat(index)));
        text += &format!(
            "  {service}:\n    image: {image}\n    command: [sh, -c, \"{command}\"]\n    network_mode: none\n    init: true\n    \
             environment: {{NODE: '{{{{.Node.Hostname}}}}'}}\n    volumes: [{}]\n    \
             deploy: {{restart_policy: {{delay: 0s}}, update_config: {{monitor: 0s}}}}\n",
            mounts.collect::<Vec<_>>().join(", ")
        );
        volumes.extend(names.iter().map(|name| {
            format!("  {name}: {{driver: disks, driver_opts: {{label: {name}, clusterID: one}}, x-cluster-spec: {{x-wharf-snapshot-opts: {{tier: cold}}, secrets: [{{key: token, secret: token}}]}}}}\n")
        }));
    }
    let file = cluster.write_file("stack.yaml", &format!("{text}volumes:\n{volumes}"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
}

fn wait_for_message(cluster: &Cluster, service: &str, text: &str) {
    wait_until(
        text,
        60,
        || cluster.tasks(service),
        |tasks| tasks.iter().any(|task| task.message.contains(text)),
    );
}

fn wait_for_starts(cluster: &Cluster, expected: &[&str]) {
    let read = || {
        String::from_utf8_lossy(&cluster.run(&["exec", "shop/db", "cat", "/data/starts"]).stdout).into_owned()
    };
    wait_until("the task has started with its data", 60, read, |starts| {
        starts.lines().eq(expected.iter().copied())
    });
}

#[test]
fn volumes_keep_the_order_of_their_calls_after_each_failure() {
    let directory = tempfile::tempdir().expect("create a directory");
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    let driver = Driver::deploy(&cluster, 2, &image, directory.path());
    fail_probes(&cluster, &driver);
    inject_errors(&cluster, &driver, &image);
    check_defaults(&cluster, &driver, &image);

    apply(&cluster, &image, "shop", &[("db", vec!["data".to_owned()])], WRITER);
    let old = cluster.wait_for_running("shop/db", 1, 60)[0].node.clone();
    let (new, new_index) = if old == "a1" { ("a2", 1) } else { ("a1", 0) };
    wait_for_starts(&cluster, &[&old]);
    assert_eq!(driver.take_calls("data"), format!("Create, Attach {old}, Stage {old}, Publish {old}"));

    // The leader fails during a call. The next one repeats it, but only after its end.
    driver.storage().hanging.insert("data".to_owned());
    cluster.run_ok(&["node", "drain", "--detach", &old]);
    wait_until("the first call", 60, || driver.storage().calls.contains_key("data"), |has_call| *has_call);
    cluster.kill_controller(0);
    cluster.start_controller(0);
    cluster.wait_until_nodes_are_ready();
    wait_for_message(
        &cluster,
        "shop/db",
        &format!("waits for volume shop_data: it has to leave {old} first"),
    );
    driver.storage().hanging.clear();
    wait_for_starts(&cluster, &[&old, new]);
    let expected =
        format!("Unpublish {old}, Unstage {old}, Detach {old}, Attach {new}, Stage {new}, Publish {new}");
    assert!(driver.take_calls("data").contains(&expected));
    cluster.run_ok(&["node", "activate", &old]);
    cluster.wait_for_running("storage/driver", 2, 60);

    // The agent is lost. Its container stands for the container of a machine that is off, so the driver
    // forgets its mounts.
    cluster.kill_agent(new_index);
    driver.storage().steps.values_mut().for_each(|step| *step = 1.min(*step));
    wait_until(
        "the node is declared down",
        60,
        || cluster.run(&["node", "down", "--yes", new]).status.success(),
        |is_done| *is_done,
    );
    wait_for_starts(&cluster, &[&old, new, &old]);
    assert!(
        driver
            .take_calls("data")
            .ends_with(&format!("Detach {new}, Attach {old}, Stage {old}, Publish {old}"))
    );
    cluster.start_agent(new_index);
    let read_calls = || driver.storage().calls.get("data").cloned().unwrap_or_default();
    wait_until("the returned node unmounts the volume", 60, read_calls, |calls| {
        calls.contains(&format!("Unstage {new}"))
    });

    restore_snapshot(&cluster, &driver);
    cluster.run_ok(&["rm", "stack", "shop", "--volumes", "--yes"]);
    let storage = driver.storage();
    assert_eq!((&storage.violations, &storage.objects), (&Vec::new(), &Default::default()));
    let mounts = fs::read_to_string("/proc/self/mounts").expect("the kernel lists the mounts");
    assert!(
        !mounts.lines().any(|line| line.contains(&cluster.path("")) && line.contains("/pvc-")),
        "{mounts}"
    );
    let events = cluster.run_ok(&["get", "events"]);
    for text in [events, cluster.read_log("c1"), cluster.read_log("a1"), cluster.read_log("a2")] {
        assert!(!text.contains(SECRET), "{text}");
    }
}

/// Lets the driver be unready for a while. This must be over before other errors are injected, because a
/// failed call is repeated when another instance of the driver takes over.
fn fail_probes(cluster: &Cluster, driver: &Driver) {
    let probe = (String::new(), "Probe");
    let list_problems = || {
        let nodes = cluster.read_json(&["get", "nodes"]);
        [0, 1].map(|node| nodes[node]["description"]["csi_plugins"][0]["problem"].as_str().map(str::to_owned))
    };
    driver.storage().faults.insert(probe.clone(), vec![Code::FailedPrecondition; 1000]);
    wait_until("no instance is ready", 60, list_problems, |problems| {
        problems.iter().all(|problem| problem.as_ref().is_some_and(|text| text.contains("injected")))
    });
    driver.storage().faults.remove(&probe);
    wait_until("both instances are ready", 60, list_problems, |problems| {
        problems.iter().all(|problem| problem.as_deref() == Some(""))
    });
}

/// Gives each error a volume of its own. Every call for it fails once, or its creation fails for good.
fn inject_errors(cluster: &Cluster, driver: &Driver, image: &str) {
    let label = |code: Code| format!("{code:?}").to_lowercase();
    let mut storage = driver.storage();
    for (code, method) in TEMPORARY.into_iter().flat_map(|code| METHODS.map(|method| (code, method))) {
        storage.faults.insert((label(code), method), vec![code]);
    }
    // The nodes would be avoided for a minute.
    storage.faults.remove(&(label(Code::ResourceExhausted), "Create"));
    storage.faults.extend(PERMANENT.map(|code| ((label(code), "Create"), vec![code])));
    // The second request has no default file system.
    storage.faults.insert((label(Code::InvalidArgument), "Create"), vec![Code::InvalidArgument; 2]);
    storage.hanging.insert("hanging".to_owned());
    drop(storage);
    let bad = PERMANENT.map(label).into_iter().chain(["hanging".to_owned()]);
    apply(
        cluster,
        image,
        "faults",
        &[("good", TEMPORARY.map(label).to_vec()), ("bad", bad.collect())],
        "sleep 1000000",
    );
    cluster.wait_for_running("faults/good", 1, 120);
    wait_for_message(cluster, "faults/bad", "cannot create it: injected AlreadyExists with token ********");
    let list = cluster.run(&["volume", "ls"]);
    assert!(String::from_utf8_lossy(&list.stdout).contains("waiting"), "{list:?}");
    assert!(
        String::from_utf8_lossy(&list.stderr).contains("faults_outofrange: cannot create it: injected"),
        "{list:?}"
    );
    driver.storage().hanging.clear();
    cluster.run_ok(&["rm", "stack", "faults", "--volumes", "--yes"]);
    let calls = PERMANENT.map(|code| driver.take_calls(&label(code)));
    assert_eq!(calls, ["Create, Create, Delete", "Create, Create", "Create", "Create"]);
    let storage = driver.storage();
    assert!(storage.faults.values().all(Vec::is_empty), "each error was injected: {:?}", storage.faults);
    assert_eq!((&storage.violations, &storage.objects), (&Vec::new(), &Default::default()));
}

/// Checks the volumes of users who give few settings. The container starts only if its disk gets the programs
/// of the image.
fn check_defaults(cluster: &Cluster, driver: &Driver, image: &str) {
    let secret = cluster.write_file("secret", SECRET);
    let volume = |label: &str, options: &str, access: &str| {
        format!(
            "{{driver: disks, driver_opts: {{label: {label}, {options}}}, \
             x-cluster-spec: {{secrets: [{{key: token, secret: token}}], access_mode: {{{access}}}}}}}"
        )
    };
    cluster.apply(&format!(
        "name: plain
secrets: {{token: {{file: {secret}}}}}
services:
  app:
    image: {image}
    command: [/bin/sleep, 1h]
    stop_signal: SIGKILL
    network_mode: none
    volumes: [disk:/bin, files:/files, fixed:/fixed, a-long-name-of-a-volume:/xfs]
volumes: {{disk: {}, files: {}, fixed: {}, a-long-name-of-a-volume: {}}}
",
        volume("disk", "", ""),
        volume("files", "protocol: nfs", ""),
        volume("fixed", "", "sharing: readonly"),
        volume("xfs", "", "mount_volume: {fs_type: xfs}"),
    ));
    let file_systems = driver.storage().file_systems.clone();
    assert_eq!(
        ["disk", "files", "fixed", "xfs"].map(|label| &file_systems[label]),
        ["ext4", "nfs", "ext4", "xfs"]
    );
    assert_eq!(Vec::from_iter(&driver.storage().read_only), ["fixed"]);

    cluster.run_ok(&["rm", "stack", "plain", "--yes"]);
    driver.storage().faults.insert(("disk".to_owned(), "Delete"), vec![Code::Unavailable; 2]);
    let mut remove = cluster.client_command(&["volume", "rm", "plain_disk", "--yes"]);
    let mut remove = remove.stdout(Stdio::piped()).spawn().expect("run the client");
    let mut line = String::new();
    BufReader::new(remove.stdout.take().expect("it is a pipe"))
        .read_line(&mut line)
        .expect("read the output");
    assert_eq!(line, "volume plain_disk removed\n");
    assert!(
        !driver.storage().objects.values().any(|label| label == "disk"),
        "it is gone when the client says so"
    );
    assert!(remove.wait().expect("the client ends").success());
    cluster.run_ok(&["volume", "prune", "--yes"]);
}

fn restore_snapshot(cluster: &Cluster, driver: &Driver) {
    let inject = |method, code| driver.storage().faults.insert(("data".to_owned(), method), vec![code]);
    let snapshot = ["volume", "snapshot", "--stack", "shop", "--name", "first"];
    inject("Snapshot", Code::ResourceExhausted);
    let (_, output) = cluster.run_err(&["volume", "snapshot", "shop_data", "--name", "full"]);
    assert!(output.contains("refuses: injected ResourceExhausted"), "{output}");
    driver.take_calls("data");
    inject("Snapshot", Code::Aborted);
    cluster.run_ok(&snapshot);
    assert_eq!(driver.take_calls("data"), "Snapshot, Snapshot, Snapshot");
    assert_eq!(Vec::from_iter(driver.storage().snapshot_parameters.values()), ["one", "cold"]);

    let run = |line| cluster.run_ok(&["exec", "shop/db", "sh", "-c", line]);
    run("touch /data/later");
    cluster.run_ok(&["volume", "restore", "shop_data", "--snapshot", "first", "--yes"]);
    assert_eq!(run("ls /data | grep -v user"), "lost+found\nstarts\n");
    let snapshots = cluster.run_ok(&["volume", "snapshots", "shop_data", "-o", "name"]);
    let previous = snapshots.lines().find(|name| name.starts_with("before-restore-")).expect("a snapshot");
    cluster.expect_refusal(&format!("volume rm shop_data --snapshot {previous} --yes"), "remove first first");
    inject("DeleteSnapshot", Code::FailedPrecondition);
    cluster.run_ok(&["volume", "rm", "shop_data", "--snapshot", "first", "--yes"]);
    let snapshots = cluster.run_ok(&["volume", "snapshots", "shop_data", "-o", "name"]);
    assert!(snapshots.starts_with("before-restore-") && snapshots.lines().count() == 1, "{snapshots}");
}
