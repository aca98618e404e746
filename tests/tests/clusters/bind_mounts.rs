//! Tests which data binds a service to a node: the data of bind mounts, and not new volumes. The nodes of a
//! test cluster share the machine's disk, so each has its own path.

use std::{fs, path::Path};
use wharf_tests::{Cluster, Options, Terminal, import_busybox, wait_until};

/// Returns a stack with a database that reports whether it has found its data. `directory` contains one for
/// each node.
fn database_stack(image: &str, directory: &str, version: u32) -> String {
    format!(
        r#"name: shop
services:
  db:
    image: {image}
    environment: {{ VERSION: "{version}" }}
    command:
      - /bin/sh
      - -c
      - |
        [ -f /data/table ] && echo "found $$(wc -l < /data/table) rows" || echo "a new database"
        echo row >> /data/table
        exec sleep 1000000
    init: true
    stop_grace_period: 1s
    volumes: ["{directory}/{{{{.Node.Hostname}}}}:/data"]
"#
    )
}

fn wait_for_log(cluster: &Cluster, line: &str) {
    wait_until(line, 60, || cluster.run_ok(&["logs", "shop/db"]), |logs| logs.contains(line));
}

/// Waits until a task of a service reports a message with this text, and returns the message.
fn wait_for_message(cluster: &Cluster, service: &str, text: &str) -> String {
    let messages = || cluster.tasks(service).into_iter().map(|task| task.message).collect::<Vec<_>>();
    let messages =
        wait_until(text, 60, messages, |messages| messages.iter().any(|message| message.contains(text)));
    messages.into_iter().find(|message| message.contains(text)).unwrap_or_default()
}

#[test]
fn a_database_stays_on_the_node_with_its_directory_until_a_user_moves_it() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_busybox(&cluster, "1");
    let directory = cluster.path("databases");
    cluster.apply(&database_stack(&image, &directory, 1));
    let node = cluster.wait_for_running("shop/db", 1, 60)[0].node.clone();
    wait_for_log(&cluster, "a new database");
    let described = || cluster.run_ok(&["describe", "node", &node]);
    wait_until("the node has the directory", 60, described, |text| {
        text.contains(&format!("{directory}/{node} of shop/db.1"))
    });

    // A user at a terminal is asked before the drain leaves the database down.
    let mut terminal = Terminal::start(cluster.client_command(&["node", "drain", &node]), 24, 200);
    terminal.wait_for_text("shop/db.1 stops and stays down");
    terminal.wait_for_text("leave these tasks down? [y/N]");
    terminal.send_keys(b"n\r");
    assert_eq!(terminal.wait_for_exit(), 1, "{}", terminal.screen());
    assert_eq!(cluster.running_tasks("shop/db").len(), 1);

    // Without the node, the update waits instead of starting with an empty directory.
    let drained = cluster.run_ok(&["node", "drain", &node, "--detach"]);
    assert!(drained.contains(&format!("in {directory}/{node} is on {node}")), "{drained}");
    assert!(drained.lines().last().is_some_and(|line| line.contains(", but shop/db is down")), "{drained}");
    let file = cluster.write_file("second.yaml", &database_stack(&image, &directory, 2));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let message = wait_for_message(&cluster, "shop/db", &format!("is on {node}, not on "));
    let (_, command) = message.split_once("wharf ").expect("the message contains a command");
    let arguments: Vec<&str> = command.split(')').next().unwrap_or_default().split(' ').collect();
    let other = arguments.last().copied().unwrap_or_default();
    let path = |node: &str| Path::new(&directory).join(node);
    assert!(other != node && !path(other).exists(), "{message}");

    // The user copies the directory, and runs the command of the message.
    wait_until(
        "the previous task ends",
        60,
        || cluster.tasks("shop/db"),
        |tasks| tasks.iter().all(|task| task.state != "running"),
    );
    fs::create_dir(path(other)).expect("create a directory");
    fs::copy(path(&node).join("table"), path(other).join("table")).expect("copy the database");
    cluster.run_ok(&arguments);
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, other);
    wait_for_log(&cluster, "found 1 rows");
}

/// Returns a stack whose service takes a moment to stop, and logs its start and its end in `path`.
fn slow_writer_stack(image: &str, service: &str, path: &str) -> String {
    format!(
        r#"name: shop
services:
  {service}:
    image: {image}
    restart: always
    command:
      - /bin/sh
      - -c
      - |
        trap 'sleep 2; echo end-{service} >> /data/log; exit' TERM
        echo start-{service} >> /data/log
        while :; do sleep 1 & wait; done
    volumes: ["{path}:/data"]
    deploy: {{ update_config: {{ monitor: 0s }} }}
"#
    )
}

#[test]
fn a_task_starts_after_its_renamed_predecessor_and_only_with_its_directory() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let (path, away) = (cluster.path("db"), cluster.path("away"));
    let wait_for_lines = |count: usize| {
        let read = || fs::read_to_string(Path::new(&path).join("log")).ok();
        wait_until("the log", 60, read, |log| log.as_ref().is_some_and(|log| log.lines().count() == count))
    };
    cluster.apply(&slow_writer_stack(&image, "db", &path));
    wait_for_lines(1);
    cluster.apply(&slow_writer_stack(&image, "postgres", &path));
    assert_eq!(wait_for_lines(3).as_deref(), Some("start-db\nend-db\nstart-postgres\n"));

    fs::rename(&path, &away).expect("move the directory");
    cluster.run_ok(&["restart", "shop/postgres", "--detach"]);
    let message = wait_for_message(&cluster, "shop/postgres", "is missing on");
    assert!(!Path::new(&path).exists());
    let (_, command) = message.split_once("wharf ").expect("the message contains a command");
    cluster.run_ok(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(wait_for_lines(1).as_deref(), Some("start-postgres\n"));
}

/// Returns a stack whose task starts only on the nodes with a directory in `directory`.
fn volume_stack(image: &str, directory: &str, constraint: &str) -> String {
    format!(
        r#"name: cam
services:
  web:
    image: {image}
    command: ["sleep", "1000000"]
    volumes:
      - stuff:/data
      - type: bind
        source: "{directory}/{{{{.Node.Hostname}}}}"
        target: /files
        read_only: true
        bind: {{ create_host_path: false }}
    deploy: {{ placement: {{ constraints: ["{constraint}"] }} }}
volumes: {{ stuff: }}
"#
    )
}

#[test]
fn a_new_volume_binds_nothing_before_a_task_has_started() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_busybox(&cluster, "1");
    let directory = cluster.path("files");
    fs::create_dir_all(Path::new(&directory).join("a2")).expect("create a directory");
    let apply = |constraint: &str| {
        let file = cluster.write_file("cam.yaml", &volume_stack(&image, &directory, constraint));
        cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    };
    apply("node.hostname==a1");
    wait_for_message(&cluster, "cam/web", "does not exist");
    apply("node.hostname==a2");
    assert_eq!(cluster.wait_for_running("cam/web", 1, 60)[0].node, "a2");
    let volumes = |node: &str| Path::new(&cluster.path(node)).join("volumes/cam_stuff");
    assert!(volumes("a2").exists());
    wait_until("the unused volume is deleted", 60, || volumes("a1").exists(), |exists| !exists);

    // The name of the volume is misspelled.
    let run = cluster.run(&["run", "--rm", "-v", "cam_stuf:/data", &image, "true"]);
    let warning = String::from_utf8_lossy(&run.stderr).into_owned();
    assert!(
        warning.contains("volume cam_stuf is new") && warning.contains("did you mean cam_stuff?"),
        "{warning}"
    );
}
