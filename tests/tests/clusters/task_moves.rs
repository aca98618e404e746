//! Moves running containers with their memory, and saves them in checkpoints.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::audit_entries::expect_entries;
use std::{fs::File, os::unix::fs::MetadataExt, process::Stdio};
use wharf_tests::{
    Cluster, Criu, Options, TaskView, import_busybox, is_running, share_root_mount, wait_for, wait_until,
};

/// Counts in its memory, and writes each number to its log, to its root filesystem, to a tmpfs and to a
/// volume.
const COUNTER: &str = "rm /etc/group; while n=$((n + 1)); do echo $n | tee -a /numbers /dev/shm/numbers /data/numbers; usleep 50000; done";

/// Starts nodes that have CRIU. Their mounts are shared, as under systemd, which makes a difference to it.
pub(crate) fn start_cluster(agents: u8) -> (Cluster, Criu) {
    share_root_mount();
    let criu = Criu::install();
    let options = Options { controllers: 1, agents, agent_path: criu.search_path(), ..Options::realistic() };
    (Cluster::start_with(options), criu)
}

/// Returns a stack with Redis, and a client that counts there through a single connection to the service's
/// virtual IP. The client sends its requests faster than they are answered, so each side keeps sending while
/// the other side is paused.
fn create_stack(image: &str) -> String {
    format!(
        r#"name: shop
services:
  db:
    image: {image}
    command: [redis-server, --protected-mode, "no", --dir, /data, --appendonly, "yes", --enable-debug-command, "yes"]
    healthcheck: {{test: [CMD, redis-cli, ping], interval: 2s, timeout: 30s, start_period: 120s}}
    secrets: [key]
    volumes: ["data:/data"]
  client:
    image: {image}
    command: [sh, -c, "while echo BLPOP none 0.1; echo INCR orders; do usleep 40000; done | nc db 6379"]
    depends_on: {{db: {{condition: service_healthy}}}}
    restart: "no"
    stop_signal: SIGKILL
secrets:
  key: {{environment: HOME}}
volumes:
  data:
"#
    )
}

/// Waits until a program prints more numbers, and checks that it has printed each one once, in order. Returns
/// the last one.
#[track_caller]
fn wait_for_numbers(read: impl Fn() -> String) -> usize {
    let parse = || -> Vec<String> {
        read()
            .lines()
            // This is the answer of Redis to BLPOP.
            .filter(|line| !line.contains("*-1"))
            .map(|line| line.trim_end().rsplit([' ', ':']).next().unwrap_or_default().to_owned())
            .collect()
    };
    let before = parse().len();
    let lines = wait_until("the program continues", 60, parse, |lines| lines.len() > before + 2);
    assert!(lines.iter().zip(1..).all(|(line, number)| *line == number.to_string()), "{lines:?}");
    lines.len()
}

#[test]
fn a_database_and_its_client_keep_their_connection_through_moves_and_failures() {
    let (mut cluster, criu) = start_cluster(3);
    cluster.apply(&create_stack(&cluster.import_server("cache")));
    let db = find_task(&cluster, "shop/db");
    let client = find_task(&cluster, "shop/client");
    let third = ["a1", "a2", "a3"].into_iter().find(|node| *node != db.node && *node != client.node).unwrap();
    // With this much memory, the last checkpoint is received through a pipe.
    let redis = |cluster: &Cluster, args: &str| {
        cluster.run_ok(&["exec", "shop/db", "--", "sh", "-c", &format!("redis-cli -n 1 {args}")])
    };
    redis(&cluster, "debug populate 20000 key 1000");
    let digest = redis(&cluster, "debug digest-value key:1 key:9999 key:19999");
    wait_for_answers(&cluster);
    // Each of the two moves to the other's node, away from it, and back to the node whose subnet has its
    // address.
    for (task, to) in [(&db, &*client.node), (&client, third), (&client, &*client.node), (&db, third)] {
        cluster.run_ok(&["move", &task.name, "--to", to]);
        let moved = find_task(&cluster, &task.service);
        assert_eq!((&moved.id, &*moved.node), (&task.id, to));
        wait_for_answers(&cluster);
    }
    let names = cluster.run_ok(&[
        "exec",
        "shop/db",
        "--",
        "sh",
        "-c",
        "cat /run/secrets/key; nslookup -type=a client.",
    ]);
    assert!(names.contains("Name:"), "{names}");

    // The client stays if its restore fails. The answers to it meanwhile reach its old node, or stay on the
    // new one.
    for to in [&*db.node, third] {
        criu.fail("restore");
        criu.hold("restore");
        let mut command = cluster.client_command(&["move", "shop/client", "--to", to]);
        let moving = command.stderr(Stdio::piped()).spawn().unwrap();
        criu.wait_until_held();
        let count_answers = || redis(&cluster, "-n 0 get orders").trim().parse::<u32>().unwrap();
        let before = count_answers();
        wait_until("Redis answers the paused client", 60, count_answers, |count| *count > before + 2);
        criu.reset();
        let error = String::from_utf8(moving.wait_with_output().unwrap().stderr).unwrap();
        let is_expected =
            error.contains(&format!("stays on {}", client.node)) && error.contains("CRIU failed");
        assert!(is_expected, "{error}");
        wait_for_answers(&cluster);
    }

    interrupt_move(&cluster, &criu, &client, third);

    // The database stays if one of the three programs is killed while the task exists twice.
    let index = |node: &str| usize::from(node.as_bytes()[1] - b'1');
    // A node refuses the volume until the deletion of its last copy is recorded. A plan without another
    // target shows that.
    cluster.run_ok(&["node", "cordon", &db.node]);
    for killed in [None, Some(index(third)), Some(index(&client.node))] {
        let plan = || cluster.run_ok(&["node", "drain", third, "--volumes", "--dry-run"]);
        wait_until("the volume can move", 60, plan, |plan| plan.contains("volume shop_data moves to"));
        criu.hold("restore");
        let mut command = cluster.client_command(&["move", "shop/db", "--to", &client.node]);
        let mut moving = command.stderr(Stdio::null()).spawn().unwrap();
        criu.wait_until_held();
        assert!(cluster.run_err(&["kill", "shop/db.1"]).1.contains("is being moved"));
        match killed {
            Some(agent) => cluster.kill_agent(agent),
            None => cluster.kill_controller(0),
        }
        criu.reset();
        assert!(!moving.wait().unwrap().success());
        match killed {
            Some(agent) => cluster.start_agent(agent),
            None => cluster.start_controller(0),
        }
        cluster.wait_until_nodes_are_ready();
        let left = cluster.agent_dirs(index(&client.node));
        wait_for("the new node removes its copy", 60, || {
            let paths = [
                left.0.join("containers").join(&db.id),
                left.1.join("volumes/shop_data"),
                left.1.join("moves").join(&db.id),
            ];
            let is_known =
                cluster.run_ok(&["volume", "inspect", "shop_data"]).contains(&format!("\"{}\"", client.node));
            (!is_known && paths.iter().all(|path| !path.exists())).then_some(())
        });
        wait_for_answers(&cluster);
        assert_eq!(find_task(&cluster, "shop/db").node, third);
    }
    assert_eq!(redis(&cluster, "debug digest-value key:1 key:9999 key:19999"), digest);
    let confirmed = wait_for_answers(&cluster);
    let stored = cluster.run_ok(&["exec", "shop/db", "--", "sh", "-c", "cat /data/*/*.aof | grep -c INCR"]);
    assert!(
        stored.trim().parse::<usize>().unwrap() >= confirmed,
        "{stored} of {confirmed} changes are in the volume"
    );
    assert_eq!((cluster.all_tasks("shop/db").len(), cluster.all_tasks("shop/client").len()), (1, 1));
}

fn interrupt_move(cluster: &Cluster, criu: &Criu, client: &TaskView, third: &str) {
    // It also stays if the command is interrupted. Only root can read its memory, which is deleted
    // afterwards.
    criu.hold("restore");
    let mut moving = cluster.client_command(&["move", "shop/client", "--to", third]).spawn().unwrap();
    criu.wait_until_held();
    let checkpoints = [&*client.node, third].map(|node| cluster.path(&format!("{node}/moves/{}", client.id)));
    for directory in &checkpoints {
        assert_eq!(std::fs::metadata(directory).unwrap().mode() & 0o777, 0o700);
    }
    cluster
        .expect_refusal(&format!("cp {} shop/client.1:/tmp", cluster.path("stack.yaml")), "is being moved");
    moving.kill().and_then(|()| moving.wait()).unwrap();
    wait_until("the move ends", 60, || cluster.run_line("volume jobs -o name"), String::is_empty);
    criu.reset();
    wait_for_answers(cluster);
    assert_eq!(find_task(cluster, "shop/client").node, client.node);
    wait_for("the memory is deleted", 60, || {
        checkpoints.iter().all(|directory| std::fs::metadata(directory).is_err()).then_some(())
    });
}

fn find_task(cluster: &Cluster, service: &str) -> TaskView {
    cluster.wait_for_running(service, 1, 60).remove(0)
}

fn wait_for_answers(cluster: &Cluster) -> usize {
    wait_for_numbers(|| cluster.run_ok(&["logs", "shop/client"]))
}

#[test]
fn containers_are_saved_drained_and_restarted_elsewhere() {
    let (cluster, _criu) = start_cluster(2);
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let docker = cluster.docker();
    let image = import_busybox(&cluster, "1");
    docker.run_ok(&[
        "run", "-d", "--init", "--name", "counter", "-m", "64m", "-v", "/data", &image, "sh", "-c", COUNTER,
    ]);
    let read_log = || docker.run_ok(&["logs", "counter"]);
    wait_for_numbers(read_log);

    docker.run_ok(&["exec", "-d", "counter", "sh", "-c", "until [ -e /end ]; do sleep 1; done"]);
    let (_, error) = docker.run_err(&["checkpoint", "create", "counter", "busy"]);
    assert!(error.contains("a command of exec runs"), "{error}");
    // The next checkpoint waits for the end of the command.
    docker.run_ok(&["exec", "counter", "touch", "/end"]);
    docker.run_ok(&["checkpoint", "create", "--leave-running", "counter", "early"]);
    wait_for_numbers(read_log);
    assert!(docker.run_err(&["checkpoint", "create", "counter", "early"]).1.contains("already exists"));
    docker.run_ok(&["checkpoint", "create", "counter", "late"]);
    assert_eq!(docker.run_ok(&["inspect", "-f", "{{.State.Status}}", "counter"]).trim(), "exited");
    docker.run_ok(&["checkpoint", "rm", "counter", "early"]);
    assert_eq!(docker.run_ok(&["checkpoint", "ls", "counter"]).lines().skip(1).collect::<Vec<_>>(), ["late"]);
    assert!(docker.run_err(&["start", "--checkpoint", "early", "counter"]).1.contains("does not exist"));
    docker.run_ok(&["start", "--checkpoint", "late", "counter"]);
    wait_for_numbers(read_log);

    let before = cluster.wait_for_running("run/counter", 1, 60).remove(0);
    let (from, to) = if before.node == "a1" { ("a1", "a2") } else { ("a2", "a1") };
    cluster.run_ok(&["node", "cordon", to]);
    cluster.apply(&format!(
        "name: shop\nservices:\n  shell: {{image: {image}, command: [sleep, 1h], tty: true, stop_signal: SIGKILL}}\n"
    ));
    cluster.run_ok(&["node", "activate", to]);
    let (_, error) = cluster.run_err(&["move", "shop/shell", "--to", to]);
    assert!(
        error.contains("it has a terminal") && error.contains(&format!("--to {to} --restart")),
        "{error}"
    );

    cluster.run_ok(&["pause", "shop/shell"]);
    let move_shell = || cluster.run_err(&["move", "shop/shell", "--to", to]).1;
    wait_until("the pause is the obstacle", 30, move_shell, |error| error.contains("it is paused"));
    cluster.run_ok(&["unpause", "shop/shell"]);
    wait_until("the pause has ended", 30, move_shell, |error| error.contains("it has a terminal"));

    let move_counter = || cluster.run_err(&["move", "run/counter", "--to", to]).1;
    assert!(move_counter().contains("checkpoints do not move"));
    docker.run_ok(&["checkpoint", "rm", "counter", "late"]);
    let waiting = docker.command(&["wait", "counter"]).stdout(Stdio::piped()).spawn().unwrap();
    let log = cluster.path("followed.log");
    let mut following =
        docker.command(&["logs", "-f", "counter"]).stdout(File::create(&log).unwrap()).spawn().unwrap();
    let read_followed = || {
        let text = std::fs::read_to_string(&log).unwrap();
        text[..text.rfind('\n').unwrap_or(0)].to_owned()
    };
    wait_for_numbers(read_followed);
    let describe =
        || docker.run_ok(&["inspect", "-f", "{{.Id}} {{.State.StartedAt}} {{.State.Status}}", "counter"]);
    let description = describe();
    cluster.run_ok(&["node", "drain", from, "--live"]);
    assert_eq!((describe(), &*cluster.wait_for_running("run/counter", 1, 60)[0].node), (description, to));
    wait_for_numbers(read_log);
    for file in ["/numbers", "/dev/shm/numbers", "/data/numbers"] {
        wait_for_numbers(|| docker.run_ok(&["exec", "counter", "cat", file]));
    }
    let limit =
        "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";
    let checks = format!("ls /etc/group; grep Seccomp: /proc/1/status; {limit}");
    assert_eq!(
        docker.run_ok(&["exec", "counter", "sh", "-c", &checks]),
        format!("Seccomp:\t2\n{}", 64 << 20)
    );
    wait_for("the old container is killed", 60, || (!is_running(before.pid.unwrap())).then_some(()));

    wait_for_numbers(read_followed);
    docker.run_ok(&["checkpoint", "create", "--leave-running", "counter", "last"]);
    docker.run_ok(&["kill", "counter"]);
    assert_eq!(waiting.wait_with_output().unwrap().stdout, b"137\n");
    following.wait().unwrap();
    let checkpoints = std::path::PathBuf::from(cluster.path(&format!("{to}/checkpoints/{}", before.id)));
    assert!(checkpoints.join("last").exists());
    docker.run_ok(&["rm", "counter"]);
    wait_until("checkpoints are deleted with their container", 60, || checkpoints.exists(), |exists| !exists);

    assert_eq!(cluster.wait_for_running("shop/shell", 1, 60)[0].node, to);
    cluster.run_ok(&["node", "activate", from]);
    cluster.run_ok(&["move", "shop/shell", "--to", from, "--restart"]);
    assert_eq!(cluster.wait_for_running("shop/shell", 1, 60)[0].node, from);
    expect_entries(&cluster, &["task.move shop/shell.1", "task.checkpoint run/counter.1 allowed"]);
}
