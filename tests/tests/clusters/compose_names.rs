//! Tests that names, published ports and fixed addresses mean what they mean under Docker Compose.

use std::collections::BTreeSet;
use wharf_tests::{Cluster, Options, fetch, import_hello, wait_for, wait_until};

/// Settings that the stacks share. A server of `*base` answers with its host name. Busybox listens only
/// at an address, so `ping` resolves the name.
const BASE: &str = r#"
x-base: &base
  image: IMAGE
  init: true
  stop_grace_period: 1s
  command:
    - sh
    - -c
    - |
      hostname >/tmp/index.html
      address=$$(ping -c 1 -W 1 "$${LISTEN:-$$(hostname)}" | sed -n '1s/.*(\(.*\)).*/\1/p')
      exec httpd -f -p "$$address:3000" -h /tmp
x-check: &check {interval: 1h, start_period: 10m, start_interval: 300ms}
x-first: &first {placement: {constraints: [node.hostname == a1]}, update_config: {monitor: 1s}}
x-second: &second {placement: {constraints: [node.hostname == a2]}, update_config: {monitor: 1s}}
"#;

const EARLY: &str = r#"
name: early
services:
  left:
    <<: *base
    healthcheck: {<<: *check, test: [CMD, wget, -qO-, "http://right:3000/"]}
    deploy: *first
  right:
    <<: *base
    healthcheck:
      <<: *check
      test: [CMD-SHELL, "wget -qO- http://left:3000/ && wget -qO- http://right:3000/"]
    deploy: *second
  slow:
    <<: *base
    healthcheck: {<<: *check, test: [CMD, test, -e, /healthy]}
    ports: ["8080:3000"]
    x-wharf-route: "http://slow.test:3000"
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
"#;

/// `one` and `two` have their host names in different networks, but their routes use the same network.
const BOUND: &str = r#"
name: bound
services:
  one:
    <<: *base
    networks: {default: {}, front: {}}
    ports: ["8081:3000"]
    x-wharf-route: "http://one.test:3000"
    deploy: *first
  two:
    <<: *base
    networks: {default: {}, front: {gw_priority: 1}}
    ports: ["8082:3000"]
    x-wharf-route: "http://two.test:3000"
    deploy: *first
  store:
    <<: *base
    container_name: the-store
    environment: {LISTEN: the-store}
    ports: ["8083:3000"]
    x-wharf-route: "http://store.test:3000"
    deploy: *first
  client:
    <<: *base
    deploy: *second
networks:
  front: {}
"#;

/// `hello` answers with its host name and its client's address. `webmail` asks as soon as it starts.
const FIXED: &str = r#"
name: fixed
services:
  near:
    <<: *base
    command: [/bin/hello, "80"]
    healthcheck: {<<: *check, test: [CMD, wget, -qO-, "http://near/"]}
    deploy: *first
  far:
    <<: *base
    command: [/bin/hello, "80"]
    healthcheck: {<<: *check, test: [CMD, wget, -qO-, "http://far/"]}
    deploy: *second
  webmail:
    <<: *base
    command: [sh, -c, "wget -qO- http://near/; exec sleep 1000000"]
    depends_on: {near: {condition: service_healthy}, far: {condition: service_healthy}}
    networks: {default: {ipv4_address: 172.28.0.248}}
    deploy: *first
networks:
  default: {ipam: {config: [{subnet: 172.28.0.0/24}]}}
"#;

#[test]
fn names_and_addresses_work_as_under_docker_compose() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_hello(&cluster, "1");
    for stack in [EARLY, BOUND, FIXED] {
        let file = cluster.write_file("stack.yaml", &format!("{BASE}{stack}").replace("IMAGE", &image));
        cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    }
    check_checks_that_need_each_other(&cluster);
    check_tasks_before_health(&cluster);
    check_servers_on_own_names(&cluster);
    check_fixed_source(&cluster, &image);
}

fn check_checks_that_need_each_other(cluster: &Cluster) {
    for service in ["early/left", "early/right"] {
        cluster.wait_for_running(service, 1, 60);
    }
}

/// Waits until a published port of each node leads to exactly these host names.
fn wait_for_port(cluster: &Cluster, port: u16, hosts: &[&str]) {
    let expected: BTreeSet<String> = hosts.iter().map(|host| format!("{host}\n")).collect();
    for agent in 0..2 {
        let address = format!("{}:{port}", cluster.agent_host(agent).address);
        let ask = || fetch(cluster.client_host(), &address).unwrap_or_else(|error| error.to_string());
        let collect_answers = || (0..4).map(|_| ask()).collect::<BTreeSet<_>>();
        wait_until(&format!("{address} leads to {hosts:?}"), 60, collect_answers, |all| *all == expected);
    }
}

/// Waits until a request of a task gets this answer.
fn wait_for_answer(cluster: &Cluster, task: &str, address: &str, expected: &str) {
    let what = format!("{task} gets {expected:?} from {address}");
    let ask = || cluster.fetch_from_task(task, address);
    wait_until(&what, 30, ask, |answer| answer.as_deref().map(str::trim) == Some(expected));
}

fn check_tasks_before_health(cluster: &Cluster) {
    let wait_for_addresses = |task: &str, name: &str, count: usize| {
        let what = format!("{name} has {count} addresses for {task}");
        wait_until(&what, 30, || cluster.resolve_name(task, name), |all| all.len() == count);
    };
    wait_for_port(cluster, 8080, &["slow-1", "slow-2"]);
    wait_for_addresses("early/left", "tasks.slow", 2);
    wait_for("an answer of slow", 30, || cluster.fetch_from_task("early/left", "slow:3000"));
    wait_until(
        "the route answers with 503",
        60,
        || cluster.fetch_route(0, "http://slow.test/", &[]),
        |answer| answer.as_ref().is_err_and(|error| error.contains("503")),
    )
    .expect_err("the route has no task");

    cluster.run_ok(&["exec", "early/slow.1", "touch", "/healthy"]);
    wait_for_port(cluster, 8080, &["slow-1"]);
    for task in ["early/left", "early/right"] {
        wait_for_addresses(task, "tasks.slow", 1);
        for _ in 0..2 {
            assert_eq!(cluster.fetch_from_task(task, "slow:3000").as_deref(), Some("slow-1\n"), "{task}");
        }
    }
    assert_eq!(cluster.wait_for_route(0, "http://slow.test/", &[]), "slow-1\n");
    // The healthy task cannot pass the check for the other one.
    wait_for_addresses("early/slow.2", "slow", 1);
    assert_eq!(cluster.fetch_from_task("early/slow.2", "slow:3000").as_deref(), Some("slow-2\n"));

    // A healthy task finds all replicas, and itself first.
    cluster.run_ok(&["exec", "early/slow.2", "touch", "/healthy"]);
    wait_for_addresses("early/slow.2", "slow", 2);
    for _ in 0..4 {
        assert_eq!(cluster.fetch_from_task("early/slow.2", "slow:3000").as_deref(), Some("slow-2\n"));
    }
}

fn check_servers_on_own_names(cluster: &Cluster) {
    for (service, port) in [("one", 8081), ("two", 8082), ("store", 8083)] {
        let host = format!("{service}-1");
        wait_for_port(cluster, port, &[host.as_str()]);
        for agent in 0..2 {
            assert_eq!(cluster.wait_for_route(agent, &format!("http://{service}.test/"), &[]).trim(), host);
        }
    }
    for (address, host) in [("one:3000", "one-1"), ("store:3000", "store-1"), ("the-store:3000", "store-1")] {
        wait_for_answer(cluster, "bound/client", address, host);
    }
}

fn check_fixed_source(cluster: &Cluster, image: &str) {
    cluster.wait_for_running("fixed/webmail", 1, 60);
    let read_log = || cluster.run_ok(&["logs", "fixed/webmail"]);
    let log = wait_until("the first request has ended", 30, read_log, |log| !log.trim().is_empty());
    assert!(log.contains("near-1 172.28.0.248"), "{log}");
    // Through the virtual IP, and at the address of the task.
    for address in ["far", "far-1"] {
        wait_for_answer(cluster, "fixed/webmail", address, "far-1 172.28.0.248");
    }
    // The program sees this address itself, also after an update and on another node.
    let check_own_address = || {
        assert_eq!(cluster.run_line("exec fixed/webmail -- hostname -i").trim(), "172.28.0.248");
        let serve = "hostname >/tmp/index.html; exec httpd -f -p 172.28.0.248:81 -h /tmp";
        cluster.run_ok(&["exec", "--detach", "fixed/webmail", "--", "sh", "-c", serve]);
        for (client, server) in [("fixed/near", "near"), ("fixed/far", "far")] {
            let ask = || cluster.fetch_from_task(client, "172.28.0.248:81");
            wait_until("it listens at its address", 30, ask, Option::is_some);
            wait_for_answer(cluster, "fixed/webmail", server, &format!("{server}-1 172.28.0.248"));
        }
    };
    check_own_address();
    cluster.run_line("restart fixed/webmail");
    check_own_address();
    let moved = FIXED.replace("248}}\n    deploy: *first", "248}}\n    deploy: *second");
    cluster.apply(&format!("{BASE}{moved}").replace("IMAGE", image));
    assert_eq!(cluster.running_tasks("fixed/webmail")[0].node, "a2");
    check_own_address();
}
