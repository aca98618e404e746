//! Letting in a colleague on a real cluster: the permits of a running stack, and the causes of an unreachable
//! cluster. `tools/scripts/machine-team.sh` tests the firewalls.

use std::time::{Duration, Instant};
use wharf_tests::{ALL_PACKETS, Cluster, Direction, Options, import_busybox, wait_until};

/// Runs `wharf`, and returns its standard error.
fn read_messages(cluster: &Cluster, line: &str) -> String {
    let output = cluster.run(&Vec::from_iter(line.split(' ')));
    let messages = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "wharf {line}: {messages}");
    messages
}

#[test]
fn a_colleague_learns_all_obstacles_at_once() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let stack = format!(
        "name: shop
services:
  web:
    image: {image}
    command: [httpd, -f]
    stop_signal: SIGKILL
    x-wharf-route: shop.test:80
    volumes: ['/etc/passwd:/users:ro']
"
    );
    cluster.apply(&stack);
    check_refusal(&cluster, &stack, &image);
    let report = String::from_utf8_lossy(&cluster.run(&["--context", "ann", "doctor"]).stdout).into_owned();
    assert!(report.contains("needs an admin") && !report.contains("network has failed"), "{report}");
    check_offer(&cluster, &stack);
    check_doctor_of_viewer(&cluster);

    cluster.kill_controller(0);
    check_cause(&cluster, "get nodes", "its controller is probably stopped");
    let client = cluster.client_host().address.as_str();
    cluster.controller_host(0).drop_packets(Direction::Inbound, &[client], ALL_PACKETS);
    check_cause(&cluster, "status", "A firewall probably does not admit");
}

fn check_refusal(cluster: &Cluster, stack: &str, image: &str) {
    let context = cluster.path("ann.json");
    let offer = read_messages(cluster, &format!("user add ann --role deploy:shop --context-file {context}"));
    assert!(offer.contains("wharf permit add shop bind-ro:/etc/passwd host:shop.test"), "{offer}");
    cluster.run_line(&format!("context add {context} --name ann"));

    let built = format!(
        "{stack}  built:
    image: registry.test/built:1
    build: {{context: ., dockerfile_inline: 'FROM {image}'}}
"
    );
    let file = cluster.write_file("built.yaml", &built);
    let (_, refusal) = cluster.run_err(&["--context", "ann", "apply", "--yes", "--build", "-f", &file]);
    let command = "wharf permit add shop push:registry.test/built bind-ro:/etc/passwd host:shop.test";
    assert!(refusal.contains(command) && !refusal.contains("building"), "{refusal}");
}

fn check_doctor_of_viewer(cluster: &Cluster) {
    cluster.run_line(&format!("registry set {} --cache", cluster.registry_address()));
    let context = cluster.path("vic.json");
    cluster.run_line(&format!("user add vic --role view:shop --context-file {context}"));
    cluster.run_line(&format!("context add {context} --name vic"));
    let report = String::from_utf8_lossy(&cluster.run(&["--context", "vic", "doctor"]).stdout).into_owned();
    assert!(report.contains("registry") && !report.contains("problem: registry"), "{report}");
}

fn check_offer(cluster: &Cluster, stack: &str) {
    // This controller has no SSH login, so the admin is told what to do.
    let messages =
        read_messages(cluster, "auth token add ci --role deploy:shop --allow 192.0.2.0/24 --add-permits");
    assert!(messages.contains("change that yourself: allow 7400/tcp from 192.0.2.0/24"), "{messages}");
    assert!(messages.contains("shop may use: host:shop.test"), "{messages}");
    assert!(messages.contains("To add them: wharf permit add shop bind-ro:/etc/passwd"), "{messages}");
    assert!(!cluster.run_line("permit ls").contains("bind-ro"));
    cluster.run_line("permit add shop bind-ro:/etc/passwd");
    // A reset sends the account again, and must keep its addresses.
    cluster.run_line("auth token reset ci");
    let messages = read_messages(cluster, "auth token rm ci");
    assert!(messages.contains("remove the rules for 192.0.2.0/24"), "{messages}");

    let messages = read_messages(cluster, "auth token add open --role view:shop");
    assert!(messages.contains("That replaces the token"), "{messages}");

    cluster.run_line("auth token add old --role view:shop --allow 198.51.100.0/24 --expires 2s");
    let read_hints = || String::from_utf8_lossy(&cluster.run(&["status"]).stderr).into_owned();
    wait_until("the status names the expired token", 60, read_hints, |hints| {
        hints.contains("still admit 198.51.100.0/24; to close them: wharf auth token rm old")
    });
    let messages = read_messages(cluster, "user rm --close 203.0.113.0/24");
    assert!(messages.contains("remove the rules for 203.0.113.0/24"), "{messages}");

    let file = cluster.write_file("stack.yaml", stack);
    for line in [format!("--context ann apply --yes -f {file}"), format!("plan -f {file}")] {
        let plan = cluster.run_line(&line);
        assert!(plan.contains("Nothing changes"), "wharf {line}: {plan}");
    }
}

fn check_cause(cluster: &Cluster, line: &str, cause: &str) {
    let start = Instant::now();
    let (code, error) = cluster.run_err(&Vec::from_iter(line.split(' ')));
    let duration = start.elapsed();
    assert!(code == 3 && error.contains(cause), "wharf {line}: exit code {code}: {error}");
    assert!(duration < Duration::from_secs(10), "wharf {line} took {duration:?}");
}
