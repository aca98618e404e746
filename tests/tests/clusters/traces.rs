//! Traces of deployments, as a collector of OpenTelemetry receives them.

use serde_json::Value;
use std::path::Path;
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_for, wait_until};

const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://10.88.0.2:4318");
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

#[test]
fn a_deployment_is_one_trace_from_the_client_to_the_container() {
    let mut cluster = Cluster::start_with(Options { controllers: 2, agents: 1, ..Options::default() });
    // A trace ends with its leader. With one voter, a busy machine causes no election.
    cluster.run_ok(&["controller", "demote", &format!("c{}", 2 - cluster.leader())]);
    wait_until(
        "one controller votes",
        60,
        || cluster.controllers(),
        |all| all.iter().any(|controller| controller.role == "learner"),
    );
    let collector = Process::spawn(
        cluster.python_command("tests/clusters/traces/collector.py"),
        Path::new(&cluster.path("spans")),
    );
    let image = import_busybox(&cluster, "1");
    // The registry learns of a new node from the controllers, which are about to stop.
    cluster.run_ok(&["image", "pull", "--nodes", &image]);
    for index in 0..2 {
        cluster.kill_controller(index);
        cluster.start_controller_with_env(index, &[ENDPOINT]);
    }
    wait_until("the collector listens", 60, || collector.output(), |output| output.contains("listening"));
    let leader = wait_for("a leader", 60, || cluster.find_leader("20s"));
    cluster.wait_until_nodes_are_ready();
    let stack = format!(
        "name: shop\nservices:\n  web: {{image: '{image}', command: [sleep, 1h], stop_signal: SIGKILL, scale: 2}}\n  \
         broken: {{image: '{image}', command: [missing], deploy: {{restart_policy: {{condition: none}}}}}}\n"
    );
    // A follower forwards the request, and a CI system has begun the trace.
    let file = cluster.write_file("shop.yaml", &stack);
    let follower = cluster.controller_addresses().remove(1 - leader);
    let mut apply =
        cluster.client_command(&["--controller", &follower, "apply", "--yes", "--detach", "-f", &file]);
    let output =
        apply.envs([ENDPOINT, ("TRACEPARENT", &format!("00-{TRACE}-00f067aa0ba902b7-01"))]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let read_spans = || {
        collector.output().lines().filter_map(|line| serde_json::from_str(line).ok()).collect::<Vec<Value>>()
    };
    let names = ["wharf apply", "apply stack", "deploy shop/web", "start shop/web.2", "deploy shop/broken"];
    let is_complete =
        |spans: &Vec<Value>| names.iter().all(|name| spans.iter().any(|span| span["name"] == *name));
    let spans = wait_until("all spans have arrived", 120, read_spans, is_complete);
    let [client, request, service, task, broken] =
        names.map(|name| spans.iter().find(|span| span["name"] == name).unwrap());
    assert!(spans.iter().all(|span| span["trace"] == TRACE), "{spans:#?}");
    assert_eq!(
        [&client["parent"], &client["service.name"], &request["service.name"]],
        ["00f067aa0ba902b7", "wharf", "wharf-controller"]
    );
    assert_eq!(
        [&request["parent"], &service["parent"], &task["parent"]],
        [&client["id"], &request["id"], &service["id"]]
    );
    assert_eq!([&task["wharf.node"], &task["error"], &service["error"]], ["a1", "", ""]);
    assert!(spans.iter().any(|step| step["parent"] == task["id"]), "{spans:#?}");
    assert!(
        service["end"].as_u64() > request["end"].as_u64()
            && request["end"].as_u64() > client["start"].as_u64()
    );
    assert!(broken["error"].as_str().unwrap().contains("missing"), "{broken}");
}
