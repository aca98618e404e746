//! Rebalancing by hand, under load, with memory and by the cluster, and the plan without a node.

use crate::{
    audit_entries::expect_entries,
    route_updates::{apply_version, run_under_load},
    routes, task_moves,
};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use std::fs;
use wharf_tests::{Cluster, import_busybox, stack::sleeper, wait_until};

/// Returns the nodes of a service's running tasks, sorted.
fn list_nodes(cluster: &Cluster, service: &str) -> Vec<String> {
    let mut nodes: Vec<String> = cluster.running_tasks(service).into_iter().map(|task| task.node).collect();
    nodes.sort();
    nodes
}

/// Makes a plan once the service's update has ended.
fn wait_for_plan(cluster: &Cluster, expected: &str) -> String {
    wait_until(expected, 90, || cluster.run_line("rebalance --dry-run"), |plan| plan.contains(expected))
}

#[test]
fn a_rebalancing_fails_no_request() {
    let mut cluster = routes::start_cluster(2, Vec::new());
    (0..2).for_each(|agent| drop(give_memory(&mut cluster, agent, 16_000)));
    let image = cluster.import_server("web");
    cluster.run_line("node cordon a2");
    apply_version(&cluster, &image, 1, 2, "stop-first");
    cluster.run_line("node activate a2");
    wait_for_plan(&cluster, "spreads its service more evenly");
    run_under_load(&mut cluster, |cluster| {
        let printed = cluster.run_line("rebalance --yes");
        assert!(printed.contains(" is now on a2\n") && printed.ends_with("moved 1 task\n"), "{printed}");
    });
    assert_eq!(list_nodes(&cluster, "site/app"), ["a1", "a2"]);
}

/// Writes what a machine with `total` MiB of memory says about it. The file keeps its length, because an
/// agent may read it.
fn write_meminfo(path: &str, total: u64, available: u64) {
    let real = fs::read_to_string(path)
        .or_else(|_| fs::read_to_string("/proc/meminfo"))
        .expect("the kernel has the file");
    let replace = |line: &str| match line.split(':').next() {
        Some(name @ "MemTotal") => format!("{name}: {:12} kB\n", total << 10),
        Some(name @ "MemAvailable") => format!("{name}: {:12} kB\n", available << 10),
        _ => format!("{line}\n"),
    };
    let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(path);
    let text: String = real.lines().map(replace).collect();
    std::io::Write::write_all(&mut file.expect("the directory exists"), text.as_bytes())
        .expect("the disk has room");
}

/// Restarts an agent with a `/proc/meminfo` of its own, as lxcfs gives it to the programs of a container. So
/// the other programs of this machine do not count. Returns the file.
fn give_memory(cluster: &mut Cluster, agent: usize, total: u64) -> String {
    let path = cluster.path(&format!("meminfo-{agent}"));
    let none = None::<&str>;
    write_meminfo(&path, total, total / 10 * 9);
    cluster.kill_agent(agent);
    unshare(CloneFlags::CLONE_NEWNS).expect("root may create a mount namespace");
    mount(none, "/proc", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("it is a mount");
    mount(Some(&*path), "/proc/meminfo", none, MsFlags::MS_BIND, none).expect("both files exist");
    cluster.start_agent(agent);
    path
}

#[test]
fn tasks_move_with_their_memory_and_by_themselves_and_a_plan_says_what_a_loss_would_do() {
    let (mut cluster, _criu) = task_moves::start_cluster(2);
    let files = [0, 1].map(|agent| give_memory(&mut cluster, agent, 1_000));
    let image = import_busybox(&cluster, "1.0");
    cluster.run_line("node cordon a2");
    cluster.apply(&format!(
        r#"name: shop
services:
  web:
    image: {image}
    command: [sh, -c, "head -c 30000000 /dev/zero > /dev/shm/cache; exec sleep 1000000"]
    stop_signal: SIGKILL
    deploy: {{replicas: 2}}
  db:
    image: {image}
    command: [sleep, "1000000"]
    stop_signal: SIGKILL
    volumes: [data:/data]
volumes:
  data:
"#
    ));
    cluster.run_line("node activate a2");

    let printed = wait_until(
        "a2 is ready",
        60,
        || cluster.run_line("plan --without-node a1"),
        |printed| printed.ends_with("without a1, 2 tasks would move, and 1 would find no place\n"),
    );
    println!("{printed}");
    assert!(printed.contains("shop_data"), "{printed}");
    assert_eq!(cluster.run_line("plan --without-node a1 -o name"), "shop/db.1\n");
    assert_eq!(cluster.run_line("plan --without-node a1 --without-node a2 -o name").lines().count(), 3);
    cluster.expect_refusal("plan --without-node a9", "there is no node a9");

    // Each node has room for one of these tasks, and none for one that needs its system reserve.
    let node = &cluster.read_json(&["get", "nodes"])[0];
    let memory = node["description"]["memory"].as_u64().unwrap();
    let free = node["free"]["memory"].as_u64().unwrap();
    assert_eq!(free, memory - (memory / 4).min(256 << 20));
    assert!(cluster.run_line("get nodes -o wide").contains("SYSTEM MEMORY"));
    assert!(cluster.run_line("describe node a1").contains("For the system"));
    for (replicas, bytes, stranded) in [(1, free, 0), (2, free, 1), (1, free + 1, 1)] {
        let deploy = format!("{{replicas: {replicas}, resources: {{reservations: {{memory: {bytes}}}}}}}");
        let text =
            format!("name: large\nservices: {{app: {{image: {image}, restart: always, deploy: {deploy}}}}}");
        let file = cluster.write_file("large.yaml", &text);
        let names = cluster.run_line(&format!("plan -f {file} --without-node a2 -o name"));
        assert_eq!(names.matches("large/app.").count(), stranded, "{replicas} of {bytes}: {names}");
    }
    assert!(!cluster.run_line("get services -o name").contains("large"));

    let before = cluster.running_tasks("shop/web");
    println!("{}", wait_for_plan(&cluster, "spreads its service more evenly"));
    assert!(cluster.run_line("rebalance shop/db").starts_with("no move would improve"));
    cluster.expect_refusal("rebalance", "Confirm with --yes");
    cluster.run_line("rebalance shop --live --yes");
    assert_eq!(list_nodes(&cluster, "shop/web"), ["a1", "a2"]);
    assert!(cluster.running_tasks("shop/web").iter().zip(&before).all(|(new, old)| new.id == old.id));

    // Other programs take the memory of a1. Only the task without data leaves.
    write_meminfo(&files[0], 1_000, 80);
    let read_plan = || {
        // Otherwise the agents measure their containers once a minute.
        cluster.run_line("stats --since 5m");
        cluster.run_line("rebalance --dry-run")
    };
    println!(
        "{}",
        wait_until("a task can help", 120, read_plan, |plan| plan.contains("its node is short of memory"))
    );
    cluster.expect_refusal("rebalance --auto on --stable-for 0s", "from 1s to 24h");
    assert_eq!(cluster.run_line("rebalance --auto"), "automatic rebalancing is off\n");
    cluster.run_line("rebalance --auto on --stable-for 1s");
    wait_until("the task moves", 120, || list_nodes(&cluster, "shop/web"), |nodes| nodes == &["a2", "a2"]);
    assert!(
        cluster.events().iter().any(|event| event.message == "from a1 to a2: its node is short of memory")
    );
    assert_eq!(cluster.all_tasks("shop/db").len(), 1);
    expect_entries(&cluster, &["cluster.set-balance", "rebalancing: task.rebalance shop/web."]);

    // Only the agent knows that these tasks have data.
    cluster.run_line("rebalance --auto off");
    let with_volume = format!("{}/with-volume:1", cluster.registry_address());
    let dockerfile = format!("FROM {image}\nVOLUME /data\n");
    let built = cluster.run_with_input(&["build", "-t", &with_volume, "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    cluster.run_line("node cordon a1");
    cluster.apply(&sleeper(&with_volume, 2));
    cluster.run_line("node activate a1");
    write_meminfo(&files[0], 1_000, 900);
    wait_for_plan(&cluster, "idle/sleeper stays: its image declares a volume");
}
