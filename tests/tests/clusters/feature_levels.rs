//! A cluster that keeps the previous feature level with `--max-level`, and its way to the newest one.

use std::fs;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Waits until the column LEVEL of the first controller has this text.
fn wait_for_level(cluster: &Cluster, level: &str) {
    let read = || String::from_utf8_lossy(&cluster.run(&["get", "controllers"]).stdout).into_owned();
    wait_until(&format!("level {level}"), 60, read, |table| {
        let column = table.find("LEVEL").unwrap_or_default();
        let cell = table.lines().find(|line| line.starts_with("c1 ")).and_then(|line| line.get(column..));
        cell.and_then(|cell| cell.split("  ").next()) == Some(level)
    });
}

#[test]
fn the_level_rises_when_no_controller_needs_the_previous_one() {
    let controller_args = ["--max-level", "5"].map(str::to_owned).into();
    let mut cluster = Cluster::start_with(Options { agents: 1, controller_args, ..Options::default() });
    wait_for_level(&cluster, "5");
    let image = import_busybox(&cluster, "1");
    let repository = cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    cluster.write_file("word", "word");
    let stack = format!(
        "name: shop
services:
  db: {{image: {image}, command: sleep 1h, stop_signal: SIGKILL, volumes: [data:/data, ./word:/word:ro]}}
  job: {{image: {image}, command: 'true', deploy: {{mode: global-job, x-wharf-schedule: '@yearly'}}}}
volumes:
  data: {{x-wharf-backup: {{repository: {repository}, secrets: {{password: word}}, schedule: '@yearly'}}}}
secrets: {{word: {{file: ./word}}}}
"
    );
    let plan = cluster.apply(&stack);
    assert!(plan.contains("./word is a path of the node"), "{plan}");
    let find_container =
        |cluster: &Cluster| cluster.running_tasks("shop/db").pop().map(|task| (task.id, task.pid));
    let container = find_container(&cluster);
    cluster.run_line("volume backup shop_data");

    cluster.set_controller_args(&[]);
    for index in 0..3 {
        cluster.stop_controller(index);
        cluster.start_controller_with_env(index, if index == 2 { &[("WHARF_MAX_LEVEL", "5")] } else { &[] });
        let is_complete =
            |all: &Vec<wharf_tests::ControllerView>| all.iter().all(|controller| controller.reachable);
        wait_until("all controllers are reachable", 60, || cluster.controllers(), is_complete);
    }
    wait_for_level(&cluster, "5 of 10");
    cluster.kill_controller(2);
    wait_until(
        "its loss is known",
        60,
        || cluster.controllers(),
        |all| all.iter().any(|found| !found.reachable),
    );
    let requests = ["scale shop/job=0", "proxy set --dns-resolvers 127.0.0.1"];
    for request in requests {
        cluster.expect_refusal(request, "upgrade");
    }
    let read_check = || {
        let volumes: serde_json::Value =
            serde_json::from_str(&cluster.run_line("volume inspect shop_data")).unwrap();
        volumes[0]["repository_check"]["message"].clone()
    };
    assert!(read_check().is_null());

    cluster.run_line("controller rm c3 --force --yes");
    wait_for_level(&cluster, "10");
    for request in requests {
        cluster.run_line(request);
    }
    wait_until("the repository is checked", 60, read_check, |failure| failure == "");
    // A mount keeps its meaning, and the files of a new one travel.
    cluster.write_file("page", "page");
    let web =
        format!("services:\n  web: {{image: {image}, command: sleep 1h, volumes: [./page:/page:ro]}}\n");
    let plan = cluster.apply(&stack.replace("services:\n", &web));
    assert!(plan.contains("./page is uploaded") && plan.contains("unchanged  shop/db"), "{plan}");
    assert_eq!(find_container(&cluster), container);
}
