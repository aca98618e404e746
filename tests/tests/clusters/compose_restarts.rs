//! Tests what containers of a Compose file keep and may do as under Docker: their own files after a restart,
//! set-group-ID programs, and mounts whose sources are missing. Also tests the order of a stack's restart.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
};
use wharf_tests::{Cluster, Options, TaskView, busybox_rootfs, import_busybox, wait_for};

const APP: &str = "own/app";

/// Returns a stack whose service counts its starts in its root filesystem. It crashes once for each
/// `/tmp/crash`, and is unhealthy while `/tmp/sick` or `/dev/sick` exists. `mounts` are its volumes.
fn create_stack(image: &str, version: u32, mounts: &str) -> String {
    format!(
        r#"name: own
services:
  app:
    image: {image}
    init: true
    environment: {{ VERSION: "{version}" }}
    command: [sh, -c, "echo start >>/starts; until rm /tmp/crash 2>/dev/null; do sleep 0.2; done; exit 1"]
    healthcheck:
      test: [CMD, sh, -c, "test -s /starts && test ! -e /tmp/sick && test ! -e /dev/sick"]
      interval: 500ms
      timeout: 30s
      retries: 2
      start_period: 25s
      start_interval: 200ms
    restart: always
    stop_grace_period: 1s
    volumes: [{mounts}]
"#
    )
}

/// Waits until another task than `previous` runs. Checks how many starts its files have seen, and returns it.
#[track_caller]
fn expect_starts(cluster: &Cluster, previous: Option<&TaskView>, starts: usize) -> TaskView {
    let is_new = |task: &TaskView| previous.is_none_or(|previous| previous.id != task.id);
    let task = wait_for("a new task to run", 90, || cluster.running_tasks(APP).into_iter().find(is_new));
    let text = cluster.wait_for_output("exec own/app.1 cat /starts", &["start"]);
    let found = text.lines().filter(|line| *line == "start").count();
    assert_eq!(found, starts, "{text}\n{:#?}", cluster.all_tasks(APP));
    task
}

#[test]
fn containers_restart_and_mount_as_under_compose() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    check_own_files(&mut cluster, &image);
    check_mistyped_mounts(&cluster, &image);
    check_missing_read_only_source(&cluster, &image);
    check_set_group_id(&cluster);
}

/// Each start of `db` serves another text, and each run of `setup` copies it. `api` and `app` come before
/// these in the alphabet, and crash if they cannot read the text.
fn create_ordered_stack(image: &str, app_version: u32) -> String {
    format!(
        r#"name: order
x-service: &service
  image: {image}
  init: true
  restart: always
services:
  api:
    <<: *service
    command: [sh, -c, "cp /shared/text /seen && exec sleep 1d"]
    volumes: ["shared:/shared"]
    depends_on: {{setup: {{condition: service_completed_successfully}}}}
  app:
    <<: *service
    environment: {{VERSION: "{app_version}"}}
    command: [sh, -c, "wget -qO /seen http://db/text && exec sleep 1d"]
    depends_on: {{db: {{condition: service_healthy}}}}
  db:
    <<: *service
    command: [sh, -c, "sleep 2; cat /proc/sys/kernel/random/uuid >/tmp/text; exec httpd -f -h /tmp"]
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1/text"]
      timeout: 30s
      start_period: 2m
      start_interval: 200ms
  setup:
    <<: *service
    restart: "no"
    command: [sh, -c, "rm -f /shared/text; sleep 2; wget -qO /shared/text http://db/text"]
    volumes: ["shared:/shared"]
    depends_on: {{db: {{condition: service_healthy}}}}
volumes:
  shared:
"#
    )
}

#[test]
fn a_stack_restarts_as_one_release_in_the_order_of_its_dependencies() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let file = cluster.write_file("order.yaml", &create_ordered_stack(&image, 1));
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    let mut text = cluster.run_line("exec order/db cat /tmp/text");
    let list_origins = || {
        let releases = wait_for("the releases are listed", 30, || cluster.try_releases("order"));
        Vec::from_iter(releases.iter().map(|release| release["origin"].clone()))
    };
    let recreate = format!("compose -f {file} up -d --force-recreate");
    for (line, app_version, origins) in [
        ("restart order/", 1, &["restart"][..]),
        (&format!("compose -f {file} restart"), 1, &["restart"]),
        (&recreate, 1, &["apply"]),
        (&recreate, 2, &["apply"]),
    ] {
        cluster.write_file("order.yaml", &create_ordered_stack(&image, app_version));
        let earlier = list_origins().len();
        cluster.run_line("exec order/db touch /tmp/server.pid");
        cluster.run_line(line);
        assert_eq!(list_origins()[earlier..], *origins, "{line}");
        let files = cluster.run_line("exec order/db ls /tmp");
        assert!(line != recreate || !files.contains("server.pid"), "{line}: {files}");
        let previous = std::mem::replace(&mut text, cluster.run_line("exec order/db cat /tmp/text"));
        assert_ne!(text, previous, "{line}");
        for service in ["order/api", "order/app"] {
            cluster.wait_for_output(&format!("exec {service} cat /seen"), &[&text]);
            let tasks = cluster.all_tasks(service);
            assert!(tasks.iter().all(|task| task.state != "failed"), "{line}: {tasks:#?}");
        }
    }
}

#[test]
fn during_an_upgrade_only_single_services_restart() {
    let controller_args = vec!["--max-level=9".to_owned()];
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, controller_args, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let service = format!("{{image: '{image}', init: true, command: [sleep, 1d]}}");
    cluster.apply(&format!("name: old\nservices: {{app: {service}, db: {service}}}"));
    let read_task = || cluster.wait_for_running("old/app", 1, 60).remove(0).id;
    let task = read_task();
    cluster.expect_refusal("restart old/", "finish its upgrade, or restart one service at a time");
    assert_eq!(read_task(), task);
    cluster.run_line("restart old/app");
    assert_ne!(read_task(), task);
}

fn check_own_files(cluster: &mut Cluster, image: &str) {
    cluster.apply(&create_stack(image, 1, ""));
    let task = expect_starts(cluster, None, 1);

    // The container may end before the command has returned.
    cluster.run(&["exec", "own/app.1", "touch", "/tmp/crash"]);
    let task = expect_starts(cluster, Some(&task), 2);
    cluster.run_line("restart own/app --detach");
    let task = expect_starts(cluster, Some(&task), 3);
    cluster.cut_power(0);
    cluster.restore_power(0);
    let task = expect_starts(cluster, Some(&task), 4);

    // Each container has a new `/dev`, so this cause passes.
    cluster.run(&["exec", "own/app.1", "touch", "/dev/sick"]);
    let task = expect_starts(cluster, Some(&task), 5);
    cluster.run(&["exec", "own/app.1", "touch", "/tmp/sick"]);
    let task = expect_starts(cluster, Some(&task), 1);
    let read_status = || String::from_utf8_lossy(&cluster.run(&["status", "-o", "json"]).stdout).into_owned();
    wait_for("status names the files", 60, || read_status().contains("kept/own_app.1-").then_some(()));
    cluster.apply(&create_stack(image, 2, ""));
    expect_starts(cluster, Some(&task), 1);
}

fn check_mistyped_mounts(cluster: &Cluster, image: &str) {
    let running = cluster.wait_for_running(APP, 1, 60).remove(0);
    for (mount, planned, reason) in [
        ("./settings.json:/settings.json", "seems to need a file", "/settings.json needs a file"),
        ("./passwd:/etc/passwd", "begins as an empty directory", "/etc/passwd needs a file"),
        ("./html:/html:ro", "does not exist in the project", "cannot be mounted at /html"),
    ] {
        // A rollback would end the failed attempts.
        let yaml = create_stack(image, 2, &format!("'{mount}'"))
            + "    deploy: {update_config: {failure_action: pause}}\n";
        let file = cluster.write_file("stack.yaml", &yaml);
        cluster.wait_for_output(&format!("plan -f {file}"), &[planned]);
        cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
        cluster.wait_for_output("get tasks own/app --all -o json", &[reason]);
        let tasks = cluster.all_tasks(APP);
        let continues = |task: &TaskView| task.id == running.id && task.desired == "running";
        assert!(tasks.iter().any(continues), "{mount}: {tasks:#?}");
    }
}

fn check_missing_read_only_source(cluster: &Cluster, image: &str) {
    let source = cluster.path("timezone");
    cluster.apply(&format!(
        "name: zone\nservices: {{git: {{image: '{image}', init: true, command: [sleep, '1000000'], \
         volumes: ['{source}:/etc/timezone:ro']}}}}\n"
    ));
    cluster.wait_for_running("zone/git", 1, 60);
    assert!(Path::new(&source).is_dir());
}

fn check_set_group_id(cluster: &Cluster) {
    let root = tempfile::tempdir().expect("create a directory");
    busybox_rootfs(root.path());
    // Busybox would give up its group, so the program is the machine's `id`, with its libraries.
    let libraries = std::process::Command::new("ldd").arg("/usr/bin/id").output().expect("run ldd").stdout;
    for library in String::from_utf8_lossy(&libraries).split_whitespace().filter(|word| word.starts_with('/'))
    {
        let copy = root.path().join(&library[1..]);
        fs::create_dir_all(copy.parent().expect("a library has a directory")).expect("create a directory");
        fs::copy(library, copy).expect("copy a library");
    }
    let program = root.path().join("id");
    fs::copy("/usr/bin/id", &program).expect("copy a program");
    chown(&program, None, Some(90)).expect("change the group");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o2755)).expect("change the mode");
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).expect("change the mode");
    let image = format!("{}/mail:1", cluster.registry_address());
    cluster.run_ok(&["image", "import", root.path().to_str().expect("the path is UTF-8"), &image]);
    cluster.apply(&format!(
        r#"name: mail
services:
  plain: &plain
    image: {image}
    init: true
    user: nobody
    command: [sh, -c, "echo group $$(/id -g); exec sleep 1000000"]
  strict: {{ <<: *plain, security_opt: [no-new-privileges] }}
"#
    ));
    for (service, group) in [("plain", "90"), ("strict", "65534")] {
        cluster.wait_for_output(&format!("logs mail/{service}"), &[&format!("group {group}")]);
        assert_eq!(cluster.run_line(&format!("exec mail/{service}.1 -- /id -g")).trim(), group);
    }
}
