//! Tests secrets, configs, volumes, the start order of services, and hooks. Only containers that use a secret
//! can read it, and tasks run on the node with the data of their volume.

use nix::sys::signal::Signal;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_tests::{Cluster, Options, directory_contains, import_busybox, wait_until};

/// Returns a stack whose tasks print properties of their secret and config.
fn secret_stack(image: &str) -> String {
    format!(
        r#"name: vault
services:
  web:
    image: {image}
    command:
      - /bin/sh
      - -c
      - |
        echo "sum $$(md5sum < /run/secrets/password)"
        echo "mode $$(stat -c '%a %u %g' /run/secrets/password)"
        echo "kind $$(stat -f -c %T /run/secrets/password)"
        echo "config $$(cat /etc/app.conf)"
        echo x > /run/secrets/password || echo "read-only"
        exec sleep 1000000
    init: true
    stop_grace_period: 1s
    secrets:
      - {{ source: password, mode: 0440, uid: "7", gid: "8" }}
    configs:
      - {{ source: app, target: /etc/app.conf }}
    deploy:
      replicas: 2
      update_config: {{ parallelism: 0, monitor: 1s }}
secrets:
  password: {{ file: ./password }}
configs:
  app: {{ content: "of the stack" }}
"#
    )
}

fn md5sum(text: &str) -> String {
    let directory = tempfile::tempdir().expect("create a directory");
    let file = directory.path().join("text");
    fs::write(&file, text).expect("write a file");
    let output = Command::new("md5sum").arg(&file).output().expect("run md5sum");
    String::from_utf8_lossy(&output.stdout).split_once(' ').expect("md5sum prints a sum").0.to_owned()
}

/// Waits until the logs of a service contain `line` at least `count` times, and returns them.
fn wait_for_logs(cluster: &Cluster, service: &str, line: &str, count: usize) -> String {
    wait_until(
        &format!("{count} tasks of {service} print {line:?}"),
        60,
        || cluster.run_ok(&["logs", service]),
        |logs| logs.lines().filter(|printed| printed.contains(line)).count() >= count,
    )
}

#[test]
fn only_tasks_can_read_a_secret_and_a_new_secret_replaces_them() {
    let cluster = Cluster::start();
    let image = import_busybox(&cluster, "1");
    let first = "hunter2-the-first-that-nobody-else-sees";
    let second = "hunter3-the-second-that-nobody-else-sees";
    cluster.write_file("password", first);
    cluster.apply(&secret_stack(&image));
    cluster.wait_for_running("vault/web", 2, 60);
    let logs = wait_for_logs(&cluster, "vault/web", &format!("sum {}", md5sum(first)), 2);
    for line in ["mode 440 7 8", "kind tmpfs", "config of the stack", "read-only"] {
        assert!(logs.contains(line), "{line:?} is missing in {logs}");
    }
    let version = cluster.service("vault/web").template_version;

    // The same content changes nothing. New content replaces the tasks.
    cluster.apply(&secret_stack(&image));
    assert_eq!(cluster.service("vault/web").template_version, version);
    cluster.write_file("password", second);
    cluster.apply(&secret_stack(&image));
    cluster.wait_for_running("vault/web", 2, 60);
    wait_for_logs(&cluster, "vault/web", &format!("sum {}", md5sum(second)), 2);
    assert_ne!(cluster.service("vault/web").template_version, version);

    // A rollback to the previous template restores the previous content.
    let undone = cluster.run(&["rollout", "undo", "vault/web"]);
    let progress = String::from_utf8_lossy(&undone.stderr);
    assert!(undone.status.success() && !progress.contains("failed"), "{progress}");
    wait_until(
        "both tasks run the previous template",
        60,
        || cluster.service("vault/web"),
        |service| service.template_version == version && service.up_to_date == 2,
    );
    wait_for_logs(&cluster, "vault/web", &format!("sum {}", md5sum(first)), 2);

    // The secret is neither in the output of commands nor on a disk of a controller or agent.
    let listed = cluster.run_ok(&["secret", "ls", "-o", "json"]);
    assert!(listed.contains("vault_password"), "{listed}");
    let members = ["a1", "a2", "a3", "c1", "c2", "c3"];
    let directories: Vec<PathBuf> = members.iter().map(|name| PathBuf::from(cluster.path(name))).collect();
    for secret in [first, second] {
        assert!(!listed.contains(secret));
        for directory in &directories {
            assert!(!directory_contains(directory, secret), "{secret} is in {}", directory.display());
        }
    }
    let (code, output) = cluster.run_err(&["secret", "rm", "vault_password"]);
    assert!(code != 0 && output.contains("in use by vault/web"), "{output}");

    // A secret can also be created without a stack.
    let file = cluster.write_file("own", "of the cluster");
    cluster.run_ok(&["secret", "create", "own", &file]);
    let (_, output) = cluster.run_err(&["secret", "create", "own", &file]);
    assert!(output.contains("already"), "{output}");
    cluster.run_ok(&["secret", "create", "own", &file, "--replace"]);
    check_replaced_secret(&cluster, &image);
    cluster.run_ok(&["secret", "rm", "own"]);
    cluster.run_ok(&["rm", "stack", "vault", "--yes"]);
    wait_until(
        "the secrets of the stack are deleted",
        60,
        || cluster.run_ok(&["secret", "ls", "-o", "name"]),
        String::is_empty,
    );
}

/// The command that replaces a secret, and a problem, name the services that have the earlier content. A
/// restart gives them the new one, and keeps their own files.
fn check_replaced_secret(cluster: &Cluster, image: &str) {
    cluster.run_ok(&["secret", "create", "key", &cluster.write_file("key", "first")]);
    cluster.apply(&format!(
        "name: outer
services:
  app: {{image: '{image}', command: [sleep, '1000000'], init: true, secrets: [key]}}
secrets: {{key: {{external: true}}}}
"
    ));
    let output = cluster.run(&["secret", "create", "key", &cluster.write_file("key", "second"), "--replace"]);
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warning.contains("reaches outer/app only"), "{warning}");
    let read = |path: &str| cluster.run_ok(&["exec", "outer/app", "--", "cat", path]);
    let find_problem =
        || cluster.list_problems().into_iter().find(|problem| problem["id"] == "secret-outdated:outer/app");
    let problem =
        wait_until("a problem names the service", 60, find_problem, Option::is_some).expect("a problem");
    assert_eq!(problem["remedies"][0]["command"], "wharf restart outer/app");
    cluster.wait_for_running("outer/app", 1, 60);
    cluster.run_ok(&["exec", "outer/app", "--", "cp", "/run/secrets/key", "/own"]);
    cluster.run_line("restart outer/app");
    assert_eq!([read("/run/secrets/key"), read("/own")], ["second", "first"]);
    wait_until("the problem has ended", 60, find_problem, Option::is_none);

    // The restart of the only task is that of the service.
    cluster.run_ok(&["secret", "create", "key", &cluster.write_file("key", "third"), "--replace"]);
    let plan = cluster.run_line("restart outer/app.1 --dry-run");
    assert!(plan.contains("restart") && !plan.contains("app.1 would restart"), "{plan}");
    cluster.run_line("restart outer/app.1");
    assert_eq!(read("/run/secrets/key"), "third");
    cluster.run_ok(&["rm", "stack", "outer", "--yes"]);
    let remove = || cluster.run(&["secret", "rm", "key"]).status.success();
    wait_until("no task uses the secret", 60, remove, |is_removed| *is_removed);
}

/// Returns a stack whose task adds the line `note` to a file in its volume at each start, and prints the
/// file.
fn volume_stack(image: &str, note: &str) -> String {
    format!(
        r#"name: keep
services:
  db:
    image: {image}
    environment: {{ NOTE: "{note}" }}
    command: ["/bin/sh", "-c", "echo $$NOTE >> /data/notes; cat /data/notes; exec sleep 1000000"]
    init: true
    stop_grace_period: 1s
    volumes: ["data:/data"]
    deploy: {{ restart_policy: {{ delay: 200ms }} }}
volumes:
  data: {{ labels: {{ of: keep }} }}
"#
    )
}

#[test]
fn tasks_stay_on_the_node_of_their_volume() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&volume_stack(&image, "first"));
    let node = cluster.wait_for_running("keep/db", 1, 60)[0].node.clone();
    for note in ["second", "third"] {
        cluster.apply(&volume_stack(&image, note));
        let task = cluster.wait_for_running("keep/db", 1, 60)[0].clone();
        assert_eq!(task.node, node, "the task has left the node of its volume");
        wait_for_logs(&cluster, "keep/db", note, 1);
    }
    let logs = cluster.run_ok(&["logs", "keep/db"]);
    assert!(logs.contains("first") && logs.contains("second"), "the volume has lost data: {logs}");
    let shown = cluster.run_ok(&["volume", "ls"]);
    assert!(shown.contains("keep_data") && shown.contains(&node) && shown.contains("keep/db"), "{shown}");

    // If the node is drained, the task stays pending and reports the reason.
    cluster.run_ok(&["node", "drain", &node, "--detach"]);
    wait_until(
        "the task reports the node of its volume",
        60,
        || cluster.tasks("keep/db"),
        |tasks| {
            let reason = format!("volume keep_data is on {node}");
            tasks.iter().any(|task| task.state == "pending" && task.message.contains(&reason))
        },
    );
    cluster.run_ok(&["node", "activate", &node]);
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, node);

    // A volume in use cannot be removed. The volume remains after its stack is removed, and can then be
    // removed, too.
    let (_, output) = cluster.run_err(&["volume", "rm", "keep_data", "--yes"]);
    assert!(output.contains("in use by keep/db"), "{output}");
    let directory = Path::new(&cluster.path(&node)).join("volumes/keep_data");
    assert!(directory.join("_data/notes").exists());
    cluster.run_ok(&["rm", "stack", "keep", "--yes"]);
    wait_until("no task is left", 60, || cluster.run_ok(&["get", "tasks", "-o", "name"]), String::is_empty);
    assert!(directory.exists(), "the volume was deleted with its stack");
    cluster.run_ok(&["volume", "rm", "keep_data", "--yes"]);
    wait_until(
        "the volume is deleted",
        60,
        || (cluster.run_ok(&["volume", "ls", "-o", "name"]), directory.exists()),
        |(listed, exists)| listed.is_empty() && !exists,
    );
}

#[test]
fn a_volume_moves_with_its_data_and_survives_a_reset_of_its_node() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&volume_stack(&image, "noted"));
    let count_lines = |cluster: &Cluster, node: &str| {
        let file = Path::new(&cluster.path(node)).join("volumes/keep_data/_data/notes");
        fs::read_to_string(file).map_or(0, |text| text.lines().count())
    };
    let task = cluster.wait_for_running("keep/db", 1, 60).remove(0);
    let first = task.node;
    wait_for_logs(&cluster, "keep/db", "noted", 1);
    let second = if first == "a1" { "a2" } else { "a1" };
    let index = if second == "a1" { 0 } else { 1 };

    // If the copy fails, here because the agent of the new node is stopped, the volume and its task stay on
    // their node.
    let agent = cluster.agent(index).expect("the agent is running");
    agent.signal(Signal::SIGSTOP);
    let (_, output) = cluster.run_err(&["volume", "move", "keep_data", "--to", second]);
    agent.signal(Signal::SIGCONT);
    assert!(output.contains(&format!("volume keep_data stays on {first}")), "{output}");
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].id, task.id, "the task was not stopped");

    let moves = || cluster.run(&["volume", "move", "keep_data", "--to", second]).status.success();
    wait_until("the volume moves to the returned node", 60, moves, |is_moved| *is_moved);
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, second);
    let lines_after_move =
        wait_until("the new node has all lines", 60, || count_lines(&cluster, second), |lines| *lines > 1);
    let previous_copy = Path::new(&cluster.path(&first)).join("volumes/keep_data");
    wait_until("the previous copy is deleted", 60, || previous_copy.exists(), |exists| !exists);

    // The node is removed from the cluster and its agent is reset. The data remains, and is used when the
    // machine joins again.
    let remove_node = |cluster: &mut Cluster| {
        cluster.kill_agent(index);
        let removed = cluster.run(&["node", "rm", second, "--force", "--yes"]);
        let output = String::from_utf8_lossy(&removed.stderr).into_owned();
        assert!(
            removed.status.success() && output.contains("only copy of these volumes: keep_data"),
            "{output}"
        );
        wait_until(
            "the task reports how to continue",
            60,
            || cluster.tasks("keep/db"),
            |tasks| {
                tasks.iter().any(|task| {
                    task.message.contains("(to start with an empty volume: wharf volume rm keep_data)")
                })
            },
        );
    };
    remove_node(&mut cluster);
    assert!(reset_agent(&cluster, index).contains("keep_data"));
    cluster.join_agent(index);
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, second);
    wait_until(
        "the task continues to write",
        60,
        || count_lines(&cluster, second),
        |lines| *lines > lines_after_move,
    );

    // If the node does not return, the volume can be discarded as the task reports, although the service uses
    // it.
    remove_node(&mut cluster);
    cluster.run_ok(&["volume", "rm", "keep_data", "--yes"]);
    let new_node = cluster.wait_for_running("keep/db", 1, 60)[0].node.clone();
    assert_ne!(new_node, second);
    wait_until("the volume is empty at first", 60, || count_lines(&cluster, &new_node), |lines| *lines == 1);
    replace_machine(&mut cluster, &new_node);
    wait_until("the new machine has the data", 60, || count_lines(&cluster, &new_node), |lines| *lines == 2);
}

/// Resets a stopped agent, and returns what that prints.
pub(crate) fn reset_agent(cluster: &Cluster, index: usize) -> String {
    let (run, data) = cluster.agent_dirs(index);
    let program = cluster.program_path("wharf-agent");
    let mut reset = cluster.agent_host(index).command(program.to_str().expect("the path is valid UTF-8"));
    reset.args(["reset", "--yes", "--data-dir"]).arg(&data).arg("--run-dir").arg(&run);
    let reset = reset.output().expect("run the agent");
    assert!(reset.status.success() && !data.join("identity").exists(), "{reset:?}");
    String::from_utf8_lossy(&reset.stdout).into_owned()
}

/// Replaces the node with the volume of `keep/db` by a new one with the same host name, in the steps of the
/// manual.
fn replace_machine(cluster: &mut Cluster, node: &str) {
    let index = node[1..].parse::<usize>().expect("the node has a number") - 1;
    cluster.run_ok(&["node", "label", node, "disk=ssd"]);
    cluster.run_ok(&["node", "drain", node]);
    cluster.kill_agent(index);
    let volume = cluster.agent_dirs(index).1.join("volumes/keep_data");
    let old_disk = cluster.path("old-disk");
    fs::rename(&volume, &old_disk).expect("move the volume");
    reset_agent(cluster, index);
    cluster.join_agent(index);
    let new_node = format!("{node}-2");
    wait_until(
        "both nodes are listed",
        60,
        || cluster.nodes(),
        |nodes| {
            let has =
                |name: &str, state| nodes.iter().any(|found| found.name == name && found.state == state);
            has(node, "down") && has(&new_node, "ready")
        },
    );
    fs::create_dir_all(cluster.agent_dirs(index).1.join("volumes")).expect("create a directory");
    fs::rename(&old_disk, &volume).expect("move the volume");
    cluster.run_ok(&["node", "replace", node, &new_node, "--volumes", "--yes"]);
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, node);
    assert!(cluster.run_ok(&["describe", "node", node]).contains("disk=ssd"));
}

#[test]
fn a_careful_drain_leaves_a_database_running_or_moves_all_its_volumes() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::realistic() });
    let stack = volume_stack(&import_busybox(&cluster, "1"), "noted");
    // A container with a terminal cannot move with its memory.
    let stack =
        stack.replace(r#"["data:/data"]"#, "[\"data:/data\", \"log:/log\"]\n    tty: true") + "  log:\n";
    cluster.apply(&stack);
    let task = cluster.wait_for_running("keep/db", 1, 60).remove(0);
    let (from, to) = if task.node == "a1" { ("a1", "a2") } else { ("a2", "a1") };
    wait_for_logs(&cluster, "keep/db", "noted", 1);

    let (_, error) = cluster.run_err(&["node", "drain", from, "--live"]);
    assert!(error.contains(&format!("wharf node drain {from} --volumes")), "{error}");
    assert_eq!(
        cluster.run_ok(&["node", "drain", from, "--volumes", "--dry-run"]),
        format!(
            "volumes keep_data, keep_log move to {to}\nkeep/db.1 restarts on {to}\nkeep/db will have no replica \
             for a moment: it writes data, so it stops before its successor starts, also with order: start-first\n"
        )
    );
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].id, task.id);
    assert!(cluster.nodes().iter().all(|node| node.availability == "active"));

    cluster.run_ok(&["node", "drain", from, "--live", "--volumes"]);
    assert_eq!(cluster.running_tasks("keep/db").len(), 1, "the drain has waited for the successor");
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, to);
    let read_notes = || cluster.run_ok(&["exec", "keep/db", "--", "cat", "/data/notes"]);
    wait_until("the volume has the notes of both tasks", 60, read_notes, |notes| notes.lines().count() == 2);

    // On the way back, a file has the place of the second volume. The first one returns to it.
    cluster.run_ok(&["node", "activate", from]);
    let plan = || cluster.run_ok(&["node", "drain", to, "--volumes", "--dry-run"]);
    wait_until("the previous copies are deleted", 60, plan, |plan| plan.contains("move to"));
    fs::write(Path::new(&cluster.path(from)).join("volumes/keep_log"), "").expect("create the file");
    let (_, error) = cluster.run_err(&["node", "drain", to, "--volumes"]);
    assert!(error.contains("moving volume keep_data back") && !error.contains("has not returned"), "{error}");
    assert_eq!(cluster.wait_for_running("keep/db", 1, 60)[0].node, to);
}

/// Returns a stack in which `web` waits for `migrate`, and both wait until `db` is healthy. This is the case
/// as soon as the directory `flags` contains the file `healthy`. `web` also has hooks, which run after its
/// start and before its end.
fn stack_with_dependencies(image: &str, flags: &str) -> String {
    format!(
        r#"name: order
services:
  web:
    image: {image}
    command: ["/bin/sh", "-c", "until [ -e /tmp/greeted ]; do sleep 0.1; done; cat /tmp/greeted; exec sleep 1000000"]
    init: true
    stop_grace_period: 5s
    volumes: ["{flags}:/flags"]
    depends_on:
      db: {{ condition: service_healthy }}
      migrate: {{ condition: service_completed_successfully }}
    post_start:
      - command: ["/bin/sh", "-c", "echo $$WHO was greeted by $$(id -u) > /tmp/greeted"]
        user: root
        environment: {{ WHO: web }}
    pre_stop:
      - command: ["/bin/sh", "-c", "echo bye > /flags/bye"]
  migrate:
    image: {image}
    command: ["/bin/sh", "-c", "echo migrated"]
    depends_on: {{ db: {{ condition: service_healthy }} }}
  db:
    image: {image}
    command: ["sleep", "1000000"]
    init: true
    stop_grace_period: 1s
    volumes: ["{flags}:/flags"]
    healthcheck:
      test: ["CMD", "test", "-e", "/flags/healthy"]
      interval: 1s
      start_interval: 200ms
      start_period: 10m
"#
    )
}

#[test]
fn services_wait_for_dependencies_and_run_hooks() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_busybox(&cluster, "1");
    let flags = cluster.path("flags");
    fs::create_dir_all(&flags).expect("create a directory");
    let file = cluster.write_file("order.yaml", &stack_with_dependencies(&image, &flags));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    for service in ["order/web", "order/migrate"] {
        wait_until(
            "the task reports its dependency",
            60,
            || cluster.tasks(service),
            |tasks| {
                let is_waiting = |message: &str| message.contains("waiting for db to be healthy");
                tasks.iter().any(|task| task.state == "pending" && is_waiting(&task.message))
            },
        );
    }
    let description = cluster.run_ok(&["describe", "service", "order/web"]);
    assert!(description.contains("waiting for db to be healthy"), "{description}");
    cluster.expect_refusal("exec order/web -- true", "waiting for db to be healthy");
    fs::write(Path::new(&flags).join("healthy"), "").expect("write a file");
    cluster.wait_for_running("order/web", 1, 90);
    assert!(
        cluster.run_ok(&["logs", "order/migrate"]).contains("migrated"),
        "migrate has not run before web"
    );
    wait_for_logs(&cluster, "order/web", "web was greeted by 0", 1);
    cluster.run_ok(&["rm", "stack", "order", "--yes"]);
    wait_until("the pre_stop hook has run", 60, || Path::new(&flags).join("bye").exists(), |exists| *exists);

    // A failed hook makes its task fail.
    let bad = format!(
        "name: bad\nservices:\n  web:\n    image: {image}\n    command: [sleep, '1000000']\n    init: true\n    \
         post_start: [{{command: [/bin/sh, -c, 'echo not today; exit 3']}}]\n    deploy: {{restart_policy: \
         {{condition: none}}}}\n"
    );
    let file = cluster.write_file("bad.yaml", &bad);
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the task reports the failed hook",
        60,
        || cluster.all_tasks("bad/web"),
        |tasks| {
            let has_reason = |message: &str| message.contains("exit code 3: not today");
            tasks.iter().any(|task| task.state == "failed" && has_reason(&task.message))
        },
    );
}
