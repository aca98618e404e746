//! Networks and ports of Compose files that were written for one machine, on three nodes: `driver: bridge`,
//! ports at an address, and the ports of the proxies.

use std::collections::BTreeSet;
use wharf_tests::{Cluster, Options, fetch, import_hello, wait_for, wait_until};

/// A database, and a client on each node. NETWORK stands for further keys of the network.
const BRIDGED: &str = "name: STACK
x-base: &base {image: IMAGE, restart: always, networks: [app], deploy: {update_config: {monitor: 0s}}}
services:
  db: {<<: *base, volumes: ['data:/data']}
  web: {<<: *base, depends_on: [db], deploy: {replicas: 3, update_config: {parallelism: 0, monitor: 0s}}}
networks:
  app: {driver: bridge, NETWORK}
volumes:
  data:
";

const LOCAL: &str = "name: local
x-base: &base {image: IMAGE, restart: always, deploy: {update_config: {monitor: 0s}}}
services:
  streaming: {<<: *base, environment: {RELEASE: 'NUMBER'}, ports: ['127.0.0.1:4000:80']}
  web: {<<: *base, ports: ['127.0.0.1:3000:80']}
";

#[test]
fn a_file_for_one_machine_works_on_three() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::default() });
    let image = import_hello(&cluster, "1");
    check_bridge(&cluster, &image);
    check_local_ports(&cluster, &image);
    check_ports_of_proxies(&cluster, &image);
}

fn create_bridged(stack: &str, image: &str, network: &str) -> String {
    BRIDGED.replace("STACK", stack).replace("NETWORK", network).replace("IMAGE", image)
}

fn wait_for_problem(cluster: &Cluster, id: &str, is_listed: bool) -> String {
    let read = || cluster.read_status("-o json");
    wait_until(&format!("{id} is listed: {is_listed}"), 90, read, |text| text.contains(id) == is_listed)
}

fn expect_connections(cluster: &Cluster, stack: &str) {
    let tasks = cluster.wait_for_running(&format!("{stack}/web"), 3, 60);
    assert!(BTreeSet::from_iter(tasks.iter().map(|task| &task.node)).len() > 1, "{tasks:#?}");
    for task in &tasks {
        wait_for(&format!("{} on {} reaches db", task.name, task.node), 30, || {
            cluster.fetch_from_task(&task.id, "db")
        });
    }
}

fn check_bridge(cluster: &Cluster, image: &str) {
    let file = create_bridged("new", image, "ipam: {config: [{subnet: 172.22.1.0/24}]}");
    cluster.apply(&file);
    expect_connections(cluster, "new");
    let plan = cluster.apply(&file);
    assert!(plan.contains("Nothing changes") && !plan.contains("Warning"), "{plan}");
    cluster.run_line("rm stack new --yes");
}

fn check_local_ports(cluster: &Cluster, image: &str) {
    let create = |release: &str| LOCAL.replace("NUMBER", release).replace("IMAGE", image);
    let find_node = |service: &str| cluster.wait_for_running(service, 1, 60).remove(0).node;
    let expect_ports = |agent: usize| {
        for address in ["127.0.0.1:3000", "127.0.0.1:4000"] {
            wait_for(&format!("{address} on agent {agent}"), 30, || {
                fetch(cluster.agent_host(agent), address).ok()
            });
        }
    };
    let plan = cluster.apply(&create("1"));
    let node = find_node("local/web");
    assert!(plan.contains(&format!("its loopback ports are open only on {node}")), "{plan}");
    let agent = ["a1", "a2", "a3"].iter().position(|name| *name == node).expect("the node exists");
    expect_ports(agent);
    cluster.apply(&create("2"));
    assert_eq!(find_node("local/streaming"), node, "an update keeps the node");

    // A new port at the address of another node moves no running task, but the remedy does.
    let other = (agent + 1) % 3;
    let address = &cluster.agent_host(other).address;
    let plan = cluster.apply(
        &create("2").replace("'127.0.0.1:3000:80'", &format!("'127.0.0.1:3000:80', '{address}:5000:80'")),
    );
    assert!(plan.contains("Warning on local/streaming"), "{plan}");
    wait_for("the port at the address", 30, || fetch(cluster.client_host(), &format!("{address}:5000")).ok());
    let status = wait_for_problem(cluster, "ports-split:local/streaming", true);
    assert!(status.contains("wharf restart local/streaming"), "{status}");
    cluster.run_line("restart local/streaming");
    expect_ports(other);
    wait_for_problem(cluster, "ports-split", false);
    cluster.run_line("rm stack local --yes");
}

fn check_ports_of_proxies(cluster: &Cluster, image: &str) {
    cluster.apply(&format!(
        "name: site\nservices:\n  web: {{image: {image}, restart: always, x-wharf-route: 'shop.test:80'}}"
    ));
    cluster.wait_for_route(1, "https://shop.test/", &["-k"]);
    let create = |port: &str| {
        format!(
            "name: blocker\nservices:\n  dns: {{image: {image}, restart: always, ports: [{port}], \
             deploy: {{placement: {{constraints: [node.hostname == a1]}}}}}}"
        )
    };
    let file = cluster.write_file("blocker.yaml", &create("'443:80'"));
    let (_, refusal) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    assert!(refusal.contains("shop.test of site/web") && refusal.contains("x-wharf-route"), "{refusal}");

    let plan = cluster.apply(&create("{target: 80, published: 443, mode: host}"));
    assert!(plan.contains("Warning on blocker/dns: it takes port 443 from Wharf's proxy on a1"), "{plan}");
    let own = format!("{}:443", cluster.agent_host(0).address);
    let answer = wait_for("the service has the port", 30, || fetch(cluster.client_host(), &own).ok());
    assert!(answer.starts_with("dns-"), "{answer}");
    let answer = cluster.wait_for_route(1, "https://shop.test/", &["-k"]);
    assert!(answer.starts_with("web-"), "{answer}");
}
