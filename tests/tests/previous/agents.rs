//! Previous agents with upgraded controllers.

use crate::{
    programs::{TIMEOUT, find_previous, list_containers, replace_agent, start_previous, upgrade_controllers},
    requests::Requests,
    shop::{read_file, write_file, write_project},
};
use wharf_tests::{Cluster, import_hello, program_directory, wait_until};

const WEB: &str = "
name: front
services:
  web:
    image: IMAGE
    ports: ['8080:80']
    x-wharf-route: http://web.test:80
    deploy: {mode: global, update_config: {monitor: 0s}}
";

const WORKER: &str = "
name: NAME
services:
  worker:
    image: IMAGE
    command: [sh, -c, 'echo started; exec sleep 1h']
    stop_signal: SIGKILL
    volumes: ['data:/data', './settings:/settings:ro']
    secrets: [password]
    networks: [front]
    deploy: {placement: {constraints: [node.hostname == NODE]}, update_config: {monitor: 0s}}
networks:
  front: {external: true, name: front_default}
volumes:
  data:
secrets:
  password: {file: ./password}
";

#[test]
fn previous_agents_work_when_left_behind_or_after_a_downgrade() {
    let mut cluster = start_previous(1, 2);
    let image = import_hello(&cluster, "1");
    cluster.apply(&WEB.replace("IMAGE", &image));
    let requests = Requests::start(&cluster);
    let web = list_containers(&cluster, &["front/web"]);
    assert_eq!(web.len(), 2, "{web:?}");
    upgrade_controllers(&mut cluster);
    replace_agent(&mut cluster, 1, program_directory());
    cluster.restart_registry();

    // The previous agents and proxies do not know this value, and have to keep serving.
    cluster.apply(&format!("{}    x-wharf-traffic: near\n", WEB.replace("IMAGE", &image)));

    // a1 is left behind. It builds the image of all workers.
    let dockerfile = format!("FROM {image}\nRUN echo built >/built\n");
    write_project(&cluster, "image", &[("Dockerfile", &dockerfile)]);
    cluster.run_ok(&["image", "build", "--node", "a1", "-t", "worker:1", &cluster.path("image")]);
    start_worker(&cluster, "behind", "a1");
    expect_worker(&cluster, "behind");

    // Each version of the agent on a2 takes over a container of the other one.
    start_worker(&cluster, "upgraded", "a2");
    let upgraded = list_containers(&cluster, &["upgraded/worker"]);
    replace_agent(&mut cluster, 1, find_previous());
    expect_worker(&cluster, "upgraded");
    start_worker(&cluster, "downgraded", "a2");
    let downgraded = list_containers(&cluster, &["downgraded/worker"]);
    replace_agent(&mut cluster, 1, program_directory());
    expect_worker(&cluster, "upgraded");
    expect_worker(&cluster, "downgraded");

    let containers = list_containers(&cluster, &["front/web", "upgraded/worker", "downgraded/worker"]);
    assert_eq!(containers, [web, upgraded, downgraded].concat(), "containers were restarted");
    requests.expect_no_failure();
    cluster.run_line("down behind upgraded downgraded --volumes --yes");
}

/// Applies a stack whose only task runs on this node, and writes the stack's name to its volume.
fn start_worker(cluster: &Cluster, name: &str, node: &str) {
    let image = format!("{}/worker:1", cluster.registry_address());
    let stack = WORKER.replace("NAME", name).replace("NODE", node).replace("IMAGE", &image);
    let files = [("compose.yaml", stack.as_str()), ("settings", "settings"), ("password", "open sesame")];
    cluster.run_ok(&["apply", "--yes", "-f", &write_project(cluster, name, &files)]);
    write_file(cluster, &format!("{name}/worker"), "/data/name", name);
}

/// Checks the files, the log and the network of such a task.
fn expect_worker(cluster: &Cluster, name: &str) {
    let service = format!("{name}/worker");
    let files = [
        ("/built", "built\n"),
        ("/data/name", name),
        ("/settings", "settings"),
        ("/run/secrets/password", "open sesame"),
    ];
    for (path, text) in files {
        assert_eq!(read_file(cluster, &service, path), text, "{path} of {service}");
    }
    assert!(cluster.run_ok(&["logs", &service]).contains("started"));
    wait_until(
        "the task reaches web by name",
        TIMEOUT,
        || cluster.fetch_from_task(&service, "web"),
        Option::is_some,
    );
}
