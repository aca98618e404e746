//! Nodes on ordinary machines: other programs have ports, links have a small MTU, and addresses change.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use std::{
    collections::BTreeSet,
    net::{TcpListener, TcpStream, UdpSocket},
    time::Duration,
};
use wharf_tests::{Cluster, NodeView, Options, fetch, import_hello, wait_for, wait_until};

/// Runs a function in the network of an agent's machine.
fn run_on<T: Send + 'static>(cluster: &Cluster, agent: usize, run: impl FnOnce() -> T + Send + 'static) -> T {
    cluster.agent_host(agent).spawn(async move { run() }).join().unwrap()
}

fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    (cluster, image)
}

pub(crate) fn wait_for_node(cluster: &Cluster, name: &str, is_expected: impl Fn(&NodeView) -> bool) {
    let read = || cluster.nodes().into_iter().find(|node| node.name == name).unwrap();
    wait_until("the node has the expected state and message", 60, read, is_expected);
}

#[test]
fn programs_of_a_node_keep_their_ports() {
    let (mut cluster, image) = start_cluster();
    cluster.allow_error("nftables chain inet mine forward blocks containers");
    let listen = |address: &'static str| run_on(&cluster, 1, move || TcpListener::bind(address).unwrap());
    // Like an SSH server, a log collector, and systemd-resolved, whose address published ports spare.
    let ssh = listen("[::]:22");
    let logs = listen("127.0.0.1:24224");
    let _resolver = listen("127.0.0.53:53");
    let syslog = run_on(&cluster, 1, || UdpSocket::bind("0.0.0.0:514").unwrap());
    let write_stack = |ports: &str| {
        let yaml = format!(
            "name: forge
services:
  git: {{image: {image}, command: [/bin/hello, '80'], init: true, ports: [{ports}], deploy: {{update_config: {{monitor: 1s}}}}}}
"
        );
        cluster.write_file("forge.yaml", &yaml)
    };
    let file = write_stack("'22:80', '24224:80', '53:80', '53:80/udp', '514:80/udp'");
    let (code, message) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    for port in ["22/tcp", "24224/tcp", "514/udp"] {
        assert!(message.contains(&format!("forge/git: another program has port {port} on a2,")), "{message}");
    }
    assert!(code == 1 && !message.contains("has port 53/"), "{message}");
    wait_for_node(&cluster, "a2", |node| node.state == "ready" && node.message.contains("22/tcp"));
    // The node publishes a port that its program has given up.
    drop(logs);
    for address in ["10.88.0.31:22", "10.88.0.32:53", "10.88.0.32:24224"] {
        wait_for("a response of the task", 90, || fetch(cluster.client_host(), address).ok());
    }
    let reach_ssh = |cluster: &Cluster, ssh: &TcpListener| {
        let _client = run_on(cluster, 0, || TcpStream::connect("10.88.0.32:22").unwrap());
        ssh.set_nonblocking(true).unwrap();
        wait_for("the program gets the connection", 10, || ssh.accept().ok());
    };
    reach_ssh(&cluster, &ssh);
    run_on(&cluster, 0, || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"x", "10.88.0.32:514").unwrap());
    syslog.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    assert_eq!(syslog.recv(&mut [0; 8]).unwrap(), 1);
    let without_conflicts = write_stack("'53:80'");

    // The machine restarts, and the agent is faster than the program.
    drop(ssh);
    cluster.cut_power(1);
    cluster.restore_power(1);
    wait_for("a response of the task", 60, || fetch(cluster.client_host(), "10.88.0.32:53").ok());
    reach_ssh(&cluster, &run_on(&cluster, 1, || TcpListener::bind("[::]:22").unwrap()));

    cluster.run_ok(&["apply", "--yes", "-f", &without_conflicts]);
    wait_for_node(&cluster, "a2", |node| node.message.is_empty());
    check_blocking_firewall(&cluster);
}

/// Checks that a node is troubled while a firewall that its agent does not change blocks containers.
fn check_blocking_firewall(cluster: &Cluster) {
    let nft =
        |line: &str| assert!(cluster.agent_host(1).command("nft").arg(line).status().unwrap().success());
    nft("table inet mine { chain forward { type filter hook forward priority 0; policy drop; }; }");
    wait_for_node(cluster, "a2", |node| node.message.contains("inet mine forward"));
    cluster.wait_for_output("get nodes", &["troubled"]);
    nft("delete table inet mine");
    wait_for_node(cluster, "a2", |node| node.message.is_empty());
}

/// Returns a stack with a task on each node in each of three networks. `mtu` is the MTU of the network
/// `narrow`.
fn create_stack(image: &str, mtu: u32) -> String {
    let services = ["plain", "secret", "narrow"].map(|name| {
        format!(
            "  {name}:
    image: {image}
    command: [/bin/hello, '80']
    init: true
    networks: [{name}]
    ports: ['80']
    deploy: {{mode: global, update_config: {{monitor: 1s}}}}
"
        )
    });
    format!(
        "name: net
services:
{}networks:
  plain:
  secret: {{driver_opts: {{encrypted: 'true'}}}}
  narrow: {{driver_opts: {{com.docker.network.driver.mtu: {mtu}}}}}
",
        services.concat()
    )
}

pub(crate) fn find_task(cluster: &Cluster, service: &str, node: &str) -> String {
    let find = || cluster.running_tasks(service).into_iter().find(|task| task.node == node);
    wait_for("the node has a task", 60, find).id
}

/// Waits until the tasks on a1 reach those on both nodes with large packets, with and without encryption.
fn wait_until_connected(cluster: &Cluster) {
    for name in ["plain", "secret"] {
        let task = find_task(cluster, &format!("net/{name}"), "a1");
        wait_for_large_packets(cluster, &task, &format!("tasks.{name}"), 2);
    }
}

/// Waits until a name has `count` addresses, and a task reaches each of them with large packets.
pub(crate) fn wait_for_large_packets(cluster: &Cluster, task: &str, name: &str, count: usize) {
    let resolve = || cluster.resolve_name(task, name);
    for address in wait_until("all tasks have addresses", 60, resolve, |all| all.len() == count) {
        let ping = || cluster.run(&["exec", task, "ping", "-c1", "-W1", "-s3000", &address]);
        wait_until(&format!("{address} of {name} answers"), 60, ping, |output| output.status.success());
    }
}

fn wait_for_mtus(cluster: &Cluster, expected: [u32; 3]) {
    let read = |service| {
        let task = find_task(cluster, service, "a2");
        cluster.run_ok(&["exec", &task, "cat", "/sys/class/net/eth0/mtu"]).trim().parse().unwrap()
    };
    let read_all = || ["net/plain", "net/secret", "net/narrow"].map(read);
    wait_until("the containers have their MTU", 30, read_all, |mtus: &[u32; 3]| *mtus == expected);
}

fn list_task_ids(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = ["net/plain", "net/secret", "net/narrow"].map(|service| cluster.running_tasks(service));
    tasks.into_iter().flatten().map(|task| task.id).collect()
}

/// Checks that a container has the smallest MTU of its networks, but not less than IPv6 needs. The links have
/// 1280 bytes.
fn check_several_networks_and_ipv6(cluster: &Cluster, image: &str) {
    cluster.run_ok(&["network", "create", "--mtu", "1100", "made"]);
    cluster.apply(&format!(
        "name: more
services:
  both: {{image: {image}, networks: [default, made], deploy: {{update_config: {{monitor: 1s}}}}}}
  six: {{image: {image}, networks: [six], deploy: {{mode: global, update_config: {{monitor: 1s}}}}}}
networks:
  made: {{external: true}}
  six: {{enable_ipv6: true}}
"
    ));
    let six = find_task(cluster, "more/six", "a1");
    for (task, mtu) in [("more/both", "1100\n"), (&six, "1280\n")] {
        assert_eq!(cluster.run_ok(&["exec", task, "cat", "/sys/class/net/eth0/mtu"]), mtu);
    }
    wait_for_large_packets(cluster, &six, "tasks.six", 4);
}

#[test]
fn containers_fit_into_a_small_mtu() {
    let (mut cluster, image) = start_cluster();
    for agent in 0..2 {
        cluster.kill_agent(agent);
        cluster.agent_host(agent).run_ip("link set eth0 mtu 1280");
        cluster.start_agent(agent);
    }
    // So the containers of plain and of encrypted networks differ.
    cluster.run_line("network pool --private 10.88.0.0/24");
    cluster.apply(&create_stack(&image, 1000));
    wait_for_mtus(&cluster, [1230, 1150, 1000]);
    wait_until_connected(&cluster);
    let tasks = list_task_ids(&cluster);
    check_several_networks_and_ipv6(&cluster, &image);

    // Running containers follow the link, the option of the agent, and the option of their network.
    cluster.apply(&create_stack(&image, 1300));
    cluster.kill_agent(1);
    (0..2).for_each(|agent| cluster.agent_host(agent).run_ip("link set eth0 mtu 1500"));
    cluster.start_agent_with_options(1, &["--mtu", "1420"]);
    wait_for("a2 runs commands", 30, || {
        cluster.run(&["exec", &find_task(&cluster, "net/plain", "a2"), "true"]).status.success().then_some(())
    });
    wait_for_mtus(&cluster, [1370, 1290, 1300]);
    wait_until_connected(&cluster);
    assert_eq!(list_task_ids(&cluster), tasks);
}

#[test]
fn a_node_takes_its_new_address_or_gets_no_traffic() {
    let (mut cluster, image) = start_cluster();
    cluster.allow_error("no longer has the address of --advertise");
    cluster.apply(&create_stack(&image, 0));
    wait_until_connected(&cluster);
    let tasks = list_task_ids(&cluster);
    let wait_for_address = |cluster: &Cluster, address: &str| {
        let read = || cluster.read_json(&["get", "nodes", "a2"]).to_string();
        wait_until("the node has its address", 60, read, |node| {
            node.contains(&format!(r#""address":"{address}""#))
        });
        wait_for_node(cluster, "a2", |node| node.state == "ready" && node.message.is_empty());
        wait_until_connected(cluster);
    };

    // The agent has the old address in --advertise, also after a restart.
    cluster.agent_host(1).run_ip("address del 10.88.0.32/24 dev eth0");
    cluster.agent_host(1).run_ip("address add 10.88.0.42/24 dev eth0");
    wait_for_node(&cluster, "a2", |node| {
        node.state == "down" && node.message.contains("no longer has the address 10.88.0.32")
    });
    let client = find_task(&cluster, "net/plain", "a1");
    wait_until(
        "its task gets no traffic",
        30,
        || cluster.resolve_name(&client, "tasks.plain"),
        |all| all.len() == 1,
    );
    let count_refusals = |cluster: &Cluster| cluster.read_log("a2").matches("cannot reach it").count();
    cluster.kill_agent(1);
    let before = count_refusals(&cluster);
    cluster.start_agent(1);
    wait_until("the next agent is refused, too", 30, || count_refusals(&cluster), |count| *count > before);

    cluster.kill_agent(1);
    cluster.start_agent_with_options(1, &["--advertise", "10.88.0.42"]);
    wait_for_address(&cluster, "10.88.0.42");

    // Without --advertise, the agent follows the machine.
    cluster.kill_agent(1);
    cluster.start_agent_with_options(1, &[]);
    let server = find_task(&cluster, "net/plain", "a2");
    wait_for("a2 runs commands", 30, || {
        cluster.run(&["exec", &server, "true"]).status.success().then_some(())
    });
    // As if a VPN was down for a while: another address has a route to the controller, which does not work.
    let host = cluster.agent_host(1);
    host.run_ip("link add lan type bridge");
    host.run_ip("link set lan up");
    host.run_ip("address add 10.88.9.9/16 dev lan");
    host.run_ip("address del 10.88.0.42/24 dev eth0");
    wait_for("the agent takes the other address", 30, || cluster.read_log("a2").find("10.88.9.9"));
    host.run_ip("address add 10.88.0.43/24 dev eth0");
    wait_for_address(&cluster, "10.88.0.43");
    assert_eq!(list_task_ids(&cluster), tasks);
}

/// Moves the address of a2 to the client's host, which becomes a router with NAT in front of a2.
fn put_behind_router(cluster: &Cluster) {
    let node = cluster.agent_host(1);
    let router = cluster.client_host();
    node.run_ip("address del 10.88.0.32/24 dev eth0");
    node.run_ip("address add 10.88.7.2/24 dev eth0");
    node.run_ip("route add default via 10.88.7.1");
    router.run_ip("address add 10.88.0.32/24 dev eth0");
    router.run_ip("address add 10.88.7.1/24 dev eth0");
    // Both sides of the router are on one switch. With redirects, packets would pass it by.
    let script = "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects; nft 'table ip router {
        chain in { type nat hook prerouting priority -100; ip daddr 10.88.0.32 udp dport {7481, 7482} dnat to 10.88.7.2; }
        chain out { type nat hook postrouting priority 100; ip saddr 10.88.7.2 snat to 10.88.0.32; }
    }'";
    let output = router.command("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for host in [router, cluster.controller_host(0), cluster.agent_host(0)] {
        host.run_ip("neighbour flush all");
    }
}

#[test]
fn a_node_behind_nat_is_reached_at_the_address_of_its_router() {
    let (mut cluster, image) = start_cluster();
    cluster.allow_error("no longer has the address of --advertise");
    cluster.kill_agent(1);
    put_behind_router(&cluster);
    cluster.start_agent_with_options(1, &[]);
    let describe = || cluster.run_ok(&["describe", "node", "a2"]);
    wait_until("the node names its router", 60, describe, |text| {
        text.contains("10.88.7.2, behind NAT at 10.88.0.32")
    });

    // The machine had this address itself, and has to forget that.
    cluster.kill_agent(1);
    cluster.start_agent(1);
    wait_for_node(&cluster, "a2", |node| node.message.contains("no longer has the address 10.88.0.32"));
    cluster.kill_agent(1);
    std::fs::remove_file(cluster.agent_dirs(1).1.join("advertised-address")).unwrap();
    cluster.start_agent(1);
    wait_for_node(&cluster, "a2", |node| node.state == "ready" && node.message.is_empty());
    cluster.apply(&create_stack(&image, 0));
    wait_until_connected(&cluster);

    // The only node of a cluster needs no address at which others reach it.
    cluster.kill_agent(1);
    cluster.run_ok(&["node", "rm", "a2", "--force", "--yes"]);
    cluster.agent_host(0).run_ip("address del 10.88.0.31/24 dev eth0");
    cluster.agent_host(0).run_ip("address add 10.88.0.41/24 dev eth0");
    wait_for_node(&cluster, "a1", |node| node.message.contains("no longer has the address 10.88.0.31"));
    let task = find_task(&cluster, "net/plain", "a1");
    wait_for("a1 runs commands", 60, || cluster.run(&["exec", &task, "true"]).status.success().then_some(()));
}
