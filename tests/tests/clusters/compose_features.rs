//! Tests common features of Compose files on real nodes: output during shutdown, names in shared networks,
//! missing files, links, inherited and anonymous volumes, and access to new tasks.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use wharf_tests::{Cluster, import_busybox, wait_until};

#[test]
fn compose_features_work_on_nodes() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_busybox(&cluster, "1");
    check_access_to_new_tasks(&cluster, &image);
    check_logs_of_shutdown(&cluster, &image);
    check_names_in_shared_networks(&cluster, &image);
    check_error_for_missing_file(&cluster, &image);
    check_links_and_inherited_volumes(&cluster, &image);
    check_file_for_docker_compose(&cluster, &image);
}

/// Commands can use a task as soon as `wharf run -d` has returned. Repeated, because a race would not fail
/// every time.
fn check_access_to_new_tasks(cluster: &Cluster, image: &str) {
    let text = cluster.write_file("greeting", "hello");
    for name in ["one", "two", "three"] {
        let output = cluster.run_ok(&[
            "run",
            "-d",
            "--name",
            name,
            image,
            "sh",
            "-c",
            "echo began; exec sleep 1000000",
        ]);
        let task = output.trim();
        assert_eq!(cluster.run_ok(&["exec", task, "echo", "here"]), "here\n");
        cluster.run_ok(&["cp", &text, &format!("{task}:/tmp/greeting")]);
        assert_eq!(cluster.run_ok(&["exec", task, "cat", "/tmp/greeting"]), "hello");
        cluster.run_ok(&["rm", task, "--yes"]);
    }
}

/// Each start of a container adds a row to its volume and prints the number of rows. The number grows only if
/// the next task of the slot gets the same volume.
#[test]
fn an_anonymous_volume_belongs_to_a_slot() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_busybox(&cluster, "1");
    let stack = |note: &str| {
        format!(
            r#"name: nameless
services:
  db:
    image: {image}
    init: true
    environment: {{ NOTE: "{note}" }}
    command: ["/bin/sh", "-c", "echo row >> /data/rows; echo $$(wc -l < /data/rows) $$NOTE; exec sleep 1000000"]
    stop_grace_period: 1s
    volumes: ["/data"]
    deploy: {{ replicas: 2, update_config: {{ parallelism: 0, monitor: 1s }} }}
"#
        )
    };
    let wait_for_line = |line: &str| {
        let is_printed_twice = |logs: &String| {
            logs.lines().filter(|printed| printed.ends_with(&format!("| {line}"))).count() == 2
        };
        wait_until(
            &format!("both tasks print {line}"),
            60,
            || cluster.run_ok(&["logs", "nameless/db"]),
            is_printed_twice,
        );
    };
    cluster.apply(&stack("made"));
    wait_for_line("1 made");
    cluster.run_ok(&["rollout", "restart", "nameless/db"]);
    wait_for_line("2 made");
    cluster.apply(&stack("updated"));
    wait_for_line("3 updated");
}

/// A client that follows the log gets everything that a task prints before it ends. Repeated, because a
/// race would not lose lines every time.
fn check_logs_of_shutdown(cluster: &Cluster, image: &str) {
    let stack = format!(
        r#"name: words
services:
  app:
    image: {image}
    command: ["sh", "-c", "trap 'echo got it; echo bye; exit' TERM; echo ready; while :; do sleep 0.1; done"]
"#
    );
    for _ in 0..3 {
        cluster.apply(&stack);
        let mut follow = cluster.client_command(&["logs", "-f", "words/app"]);
        let path = cluster.path("followed");
        let file = fs::File::create(&path).expect("create a file");
        let follow = follow.stdout(file).stderr(Stdio::piped()).spawn().expect("start the client");
        // Only its own output shows that this client has connected.
        let read_logs = || fs::read_to_string(&path).expect("read a file");
        wait_until("the first line of the log", 30, read_logs, |logs| logs.contains("ready"));
        cluster.run_ok(&["rm", "stack", "words", "--yes"]);
        let output = follow.wait_with_output().expect("wait for the client");
        let logs = read_logs();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(logs.contains("got it") && logs.contains("bye"), "{logs}{errors}");
        assert!(!errors.contains("cannot read the log"), "{errors}");
    }
}

/// Each stack reaches its own `db` by this name, and the `db` of another stack as `db.STACK`.
fn check_names_in_shared_networks(cluster: &Cluster, image: &str) {
    cluster.run_ok(&["network", "create", "meeting"]);
    for name in ["first", "second"] {
        cluster.apply(&format!(
            r#"name: {name}
services:
  db:
    image: {image}
    init: true
    command: ["sh", "-c", "mkdir -p /w; echo {name} > /w/index.html; exec httpd -f -p 80 -h /w"]
    networks: [default, shared]
  web:
    image: {image}
    init: true
    command: ["sleep", "1000000"]
    networks: [default, shared]
networks:
  shared: {{ external: true, name: meeting }}
"#
        ));
    }
    for name in ["first", "second"] {
        let web = format!("{name}/web");
        for _ in 0..6 {
            // Both stacks have a `db` in the shared network. Every request must reach the `db` of the same
            // stack.
            let content = cluster.run_ok(&["exec", &web, "wget", "-qO-", "http://db/"]);
            assert_eq!(content.trim(), name);
        }
    }
    assert_eq!(cluster.run_ok(&["exec", "first/web", "wget", "-qO-", "http://db.second/"]).trim(), "second");
    cluster.run_ok(&["rm", "stack", "first", "second", "--yes"]);
}

/// As with Docker Compose, a program ends, a container is found by its name, and another container uses
/// Docker's socket.
fn check_file_for_docker_compose(cluster: &Cluster, image: &str) {
    let file = cluster.write_file(
        "moved.yaml",
        &format!(
            r#"name: Moved
services:
  seed:
    image: {image}
    command: echo seeded
  db:
    image: {image}
    init: true
    container_name: moved-database
    command: sh -c "mkdir /w; echo found > /w/index.html; exec httpd -f -p 80 -h /w"
  web:
    image: {image}
    init: true
    command: sleep 1000000
    depends_on: {{ seed: {{ condition: service_completed_successfully }} }}
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  # The health check fails until the test creates a file.
  slow:
    image: {image}
    init: true
    command: sh -c "mkdir /w; echo slow > /w/index.html; exec httpd -f -p 80 -h /w"
    healthcheck: {{ test: test -e /healthy, interval: 1s, start_interval: 200ms, start_period: 60s }}
"#
        ),
    );
    let plan = cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    assert!(plan.contains("its creator's rights"), "{plan}");
    wait_until(
        "seed is done, and web runs",
        60,
        || cluster.run_ok(&["get", "services", "--stack", "moved"]),
        |services| {
            let has = |name: &str, state: &str| {
                services.lines().any(|line| line.contains(name) && line.contains(state))
            };
            has("moved/seed", "done") && has("moved/web", "1/1") && has("moved/db", "1/1")
        },
    );
    // `slow` may not have started yet, and the node of `web` learns of tasks later than the controller.
    let wait_for_page = |host: &str, page: &str| {
        let url = format!("http://{host}/");
        let request = || cluster.run(&["exec", "moved/web", "wget", "-qO-", &url]);
        let output = wait_until(&url, 60, request, |output| output.status.success());
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), page, "{url}");
    };
    wait_for_page("moved-database", "found");
    wait_for_page("db.moved_default", "found");
    // Names work before the health check succeeds.
    wait_for_page("slow-1", "slow");
    wait_for_page("slow", "slow");
    cluster.run_ok(&["exec", "moved/slow", "touch", "/healthy"]);

    cluster.run_ok(&["exec", "moved/web", "test", "-S", "/var/run/docker.sock"]);
    let answers = (0..cluster.nodes().len()).map(|node| {
        let socket = cluster.agent_dirs(node).0.join("cluster.sock");
        let mut curl = Command::new("curl");
        let asked = curl.args(["-s", "--unix-socket"]).arg(socket).arg("http://docker/services").output();
        String::from_utf8_lossy(&asked.expect("curl can be run").stdout).into_owned()
    });
    // The socket serves only the container, and no other process of its node.
    answers.for_each(|answer| assert!(answer.contains("only for containers"), "{answer}"));
    cluster.run_ok(&["rm", "stack", "moved", "--yes"]);
}

fn check_error_for_missing_file(cluster: &Cluster, image: &str) {
    let missing = cluster.path("not-there.conf");
    let file = cluster.write_file(
        "missing.yaml",
        &format!(
            r#"name: missing
services:
  app:
    image: {image}
    command: ["sleep", "1000000"]
    volumes: ["{missing}:/etc/passwd:ro"]
"#
        ),
    );
    cluster.run_ok(&["apply", "--yes", "-d", "-f", &file]);
    // The message also suggests configs for the content of files.
    let reason = format!("{missing} does not exist");
    wait_until(
        "the task reports the missing file",
        60,
        || cluster.run_ok(&["get", "tasks", "--all", "-o", "json"]),
        |tasks| tasks.contains(&reason) && tasks.contains("configs"),
    );
    assert!(!Path::new(&missing).exists());
    cluster.run_ok(&["rm", "stack", "missing", "--yes"]);
}

/// `web` uses the name of its link to `db`, starts after `db`, and reads the files of its volume.
fn check_links_and_inherited_volumes(cluster: &Cluster, image: &str) {
    cluster.apply(&format!(
        r#"name: linked
services:
  web:
    image: {image}
    init: true
    command: ["sh", "-c", "wget -qO- http://database/ && cat /data/row && exec sleep 1000000"]
    links: ["db:database"]
    volumes_from: ["db:ro"]
  db:
    image: {image}
    init: true
    command: ["sh", "-c", "echo stored > /data/row; mkdir /w; echo served > /w/index.html; exec httpd -f -p 80 -h /w"]
    volumes: ["data:/data"]
volumes:
  data:
"#
    ));
    wait_until(
        "the file and the response of db are in the log",
        60,
        || cluster.run_ok(&["logs", "linked/web"]),
        |logs| logs.contains("served") && logs.contains("stored"),
    );
    let (code, error) = cluster.run_err(&["exec", "linked/web", "touch", "/data/row"]);
    assert!(code == 1 && error.contains("Read-only"), "{code}: {error}");
    cluster.run_ok(&["rm", "stack", "linked", "--yes"]);
}
