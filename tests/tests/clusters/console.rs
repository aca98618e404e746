//! The web console in Chromium, against a real cluster. The scripts in `console` have the steps.
//! `WHARF_PICTURES=DIRECTORY` saves pictures of them.

use std::{
    io::{BufRead, BufReader, Write},
    process::Stdio,
};
use wharf_tests::{Cluster, Console, Options, import_busybox, wait_until};

#[test]
fn every_page_works_in_a_browser() {
    // On a busy machine, an election would end the shell, and a late heartbeat would replace tasks. Further
    // controllers join at the end.
    let controller_args = ["--missed-heartbeats", "30"].map(str::to_owned).into();
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, controller_args, ..Options::default() });
    // Without this, a node would ask Docker Hub for an image that the cluster's registry does not have.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    import_busybox(&cluster, "1");
    import_busybox(&cluster, "2");
    // The port for metrics has the console, too, but not for strangers.
    let (status, page) = cluster.read_metrics_port(0, "/stacks", "");
    assert!(status == 403 && page.contains("wharf console"), "{status} {page}");

    let mut script = cluster.python_command("tests/clusters/console/pages.py");
    script.arg(cluster.path("")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut script = script.spawn().expect("nsenter can be run");
    let (mut answers, requests) = script.stdin.take().zip(script.stdout.take()).expect("both are pipes");
    // The script asks for the faults of machines, because only this process has them.
    for line in BufReader::new(requests).lines().map_while(Result::ok) {
        match line.as_str() {
            "cut the power of a2" => cluster.cut_power(1),
            "add two controllers" => add_controllers(&mut cluster),
            "cut off c1" => cluster.controller_host(0).disconnect(),
            "connect c1" => cluster.controller_host(0).reconnect(),
            "kill c1" => cluster.kill_controller(0),
            "kill c2" => cluster.kill_controller(1),
            _ => {
                println!("{line}");
                continue;
            }
        }
        writeln!(answers, "done").expect("the script waits for the answer");
    }
    assert!(
        script.wait().expect("the script was started").success(),
        "a step of console/pages.py has failed"
    );
}

#[test]
fn a_stack_is_set_up_and_run_in_a_browser() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    import_busybox(&cluster, "1");
    let mut script = cluster.python_command("tests/clusters/console/workplace.py");
    let status = script.arg(cluster.path("")).status().expect("nsenter can be run");
    assert!(status.success(), "a step of console/workplace.py has failed");
}

#[test]
fn a_drain_shows_its_plan_and_ends_only_with_its_tasks() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    // The task ignores its stop signal, and ends when the test creates a file.
    let gate = cluster.path("gate");
    std::fs::create_dir(&gate).expect("create a directory");
    cluster.apply(&format!(
        "name: shop
services:
  db:
    image: {image}
    command: [sh, -c, 'until test -e /gate/open; do sleep 0.1; done']
    restart: always
    stop_grace_period: 10m
    volumes: ['{gate}:/gate:ro']
"
    ));
    let console = Console::open(&cluster);
    let plan = console.post("plan-drain", &["name=a1"]);
    assert!(plan.contains("shop/db.1 stops and stays down"), "{plan}");
    assert!(!console.read("node?name=a1").contains("ready, drain"));

    let answer = console.post("set-availability", &["name=a1", "availability=drained"]);
    assert!(answer.contains("Draining a1"), "{answer}");
    for page in ["", "nodes", "node?name=a1"] {
        let html = console.read(page);
        assert!(html.contains("ready, draining: 1 task left"), "{html}");
    }
    cluster.write_file("gate/open", "");
    wait_until(
        "the drain has ended",
        120,
        || console.read("node?name=a1"),
        |html| html.contains("ready, drained"),
    );
}

fn add_controllers(cluster: &mut Cluster) {
    cluster.add_controller(0);
    cluster.add_controller(0);
    let count_voters =
        || cluster.controllers().iter().filter(|controller| controller.role != "learner").count();
    wait_until("three controllers vote", 120, count_voters, |voters| *voters == 3);
}
