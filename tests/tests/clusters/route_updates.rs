//! Routes fail no request while their services, the proxies, the agents and the controllers change.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::routes::{create_script, start_cluster};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};
use wharf_tests::{Cluster, find_route_tool, program_directory, wait_until};

pub(crate) fn apply_version(cluster: &Cluster, image: &str, version: u32, replicas: u32, order: &str) {
    let deploy = format!("replicas: {replicas}, update_config: {{order: {order}, monitor: 0s}}");
    apply_site(cluster, image, version, &deploy);
}

fn apply_site(cluster: &Cluster, image: &str, version: u32, deploy: &str) {
    let (app, libraries) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/routes/app.py"), find_route_tool("app"));
    cluster.apply(&format!(
        "name: site
services:
  app:
    image: {image}
    command: [python3.11, -B, /app.py]
    init: true
    environment: {{PYTHONPATH: /libraries, LD_LIBRARY_PATH: /libraries, VERSION: '{version}'}}
    volumes: [{app}:/app.py:ro, {}:/libraries:ro]
    healthcheck: {{test: [CMD, wget, -qO-, 'http://127.0.0.1:8080/'], interval: 1m, start_period: 5m, start_interval: 300ms}}
    x-wharf-route: [app.test:8080, rpc.test:9090]
    deploy: {{{deploy}}}
",
        libraries.display()
    ));
}

/// Runs `change` while clients send requests of all kinds to two nodes. Returns the number of tasks that have
/// answered.
pub(crate) fn run_under_load(cluster: &mut Cluster, change: impl FnOnce(&mut Cluster)) -> u64 {
    run_under_load_at(cluster, /* agents */ 2, change)
}

fn run_under_load_at(cluster: &mut Cluster, agents: usize, change: impl FnOnce(&mut Cluster)) -> u64 {
    for agent in 0..agents {
        let authority = wait_until(
            "the cluster has an authority",
            60,
            || cluster.run(&["certificate", "authority"]).stdout,
            |pem| !pem.is_empty(),
        );
        cluster.wait_for_route(
            agent,
            "https://app.test/",
            &["--cacert", &cluster.write_file("authority.pem", &String::from_utf8_lossy(&authority))],
        );
    }
    let mut load = create_script(cluster, "load.py", agents)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(load.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "started");
    change(cluster);
    assert!(load.wait().unwrap().success());
    let result: Value = serde_json::from_str(&lines.next().unwrap()).unwrap();
    println!("{result}");
    assert_eq!(
        result["failures"],
        Value::Array(Vec::new()),
        "{}",
        cluster.run_ok(&["proxy", "logs", "--problems"])
    );
    assert_eq!(result["counts"].as_object().unwrap().len(), 7, "each kind of request was made");
    result["tasks"].as_u64().unwrap()
}

#[test]
fn no_request_fails() {
    let programs = tempfile::tempdir().unwrap();
    let install = |name: &str| {
        let new = programs.path().join("new");
        let installed = programs.path().join(name);
        // Another thread's child could inherit a file that this process has open for writing. Then it could
        // not be run.
        assert!(
            std::process::Command::new("cp")
                .arg(program_directory().join(name))
                .arg(&new)
                .status()
                .unwrap()
                .success()
        );
        fs::rename(new, &installed).unwrap();
        installed.to_str().unwrap().to_owned()
    };
    install("wharf-proxy");
    let mut cluster = start_cluster(2, vec!["--shim".to_owned(), install("wharf-shim")]);
    let image = cluster.import_server("web");
    apply_version(&cluster, &image, 0, 2, "start-first");

    let tasks = run_under_load(&mut cluster, |cluster| {
        (1..=9).for_each(|version| {
            apply_version(
                cluster,
                &image,
                version,
                2,
                if version % 3 == 0 { "stop-first" } else { "start-first" },
            );
        });
        // New requests wait while the only task is replaced.
        apply_version(cluster, &image, 9, 1, "stop-first");
        apply_version(cluster, &image, 10, 1, "stop-first");
    });
    assert!(tasks >= 18, "only {tasks} tasks have answered");

    let first = cluster.list_proxies(0);
    run_under_load(&mut cluster, |cluster| {
        cluster.run_ok(&["proxy", "set", "--max-body", "1g"]);
        cluster.kill_controller(0);
        cluster.kill_agent(0);
        cluster.start_controller(0);
        cluster.start_agent(0);
        let read_ports = || cluster.run(&["proxy", "show", "-o", "name"]).stdout;
        wait_until("both agents report their proxies", 90, read_ports, |nodes| nodes == b"a1\na2\n");
        assert_eq!(cluster.list_proxies(0), first, "the same program keeps running");

        install("wharf-proxy");
        cluster.kill_agent(0);
        cluster.start_agent(0);
        wait_until(
            "only the new program runs",
            90,
            || cluster.list_proxies(0),
            |running| running.len() == 1 && *running != first,
        );
    });

    // The agent has the routes and keys for another process, also after its own restart.
    cluster.kill_controller(0);
    cluster.kill_agent(0);
    kill(Pid::from_raw(cluster.list_proxies(0)[0].cast_signed()), Signal::SIGKILL).unwrap();
    cluster.start_agent(0);
    cluster.wait_for_route(0, "https://app.test/", &["--cacert", &cluster.path("authority.pem")]);
}

#[test]
fn no_request_fails_while_all_nodes_are_drained_in_turn() {
    let mut cluster = start_cluster(3, Vec::new());
    let image = cluster.import_server("web");
    apply_site(&cluster, &image, 0, "replicas: 2");
    let drain = |cluster: &Cluster, node: &str| {
        let printed = cluster.run_ok(&["node", "drain", node]);
        assert!(printed.starts_with(&format!("{node} is drained; ")), "{printed}");
        let elsewhere = cluster.running_tasks("site/app").iter().filter(|task| task.node != node).count();
        assert_eq!(elsewhere, 2, "the drain of {node} has returned too early");
    };

    // The requests also arrive at the proxies of the drained nodes, over connections that stay open.
    let tasks = run_under_load_at(&mut cluster, /* agents */ 3, |cluster| {
        for node in ["a1", "a2", "a3"] {
            drain(cluster, node);
            cluster.run_ok(&["node", "activate", node]);
        }
        // Both replicas gather on a3, and then have to leave it.
        drain(cluster, "a1");
        drain(cluster, "a2");
        cluster.run_ok(&["node", "activate", "a1"]);
        drain(cluster, "a3");
        cluster.run_ok(&["status"]);
    });
    assert_eq!(tasks, 2, "both slots have answered; a moved replica keeps its host name");
}
