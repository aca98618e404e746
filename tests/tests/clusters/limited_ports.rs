//! Tests `x-wharf-allow` with real packets from an allowed and a refused address, and what plans and
//! `wharf doctor` say about open ports.

use nix::sched::{CloneFlags, setns};
use std::{
    fs::File,
    net::SocketAddr,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{
    net::{TcpStream, UdpSocket},
    time::timeout,
};
use wharf_tests::{Cluster, Host, Options, fetch, import_hello, wait_for, wait_until};

/// Time after which a packet counts as dropped. Allowed packets are repeated until they get their answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Services on a1. `ALLOW` stands for the key.
const STACK: &str = "name: shop
x-service: &service
  image: IMAGE
  init: true
  deploy: {placement: {constraints: [node.hostname == a1]}, update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
services:
  db:
    <<: *service
    command: [/bin/hello, '5432']
    ports: ['5432:5432', '53-54:7000-7001/udp']
    ALLOW
  near:
    <<: *service
    ports:
      - {target: 80, published: 9000-9005, mode: host}
      - {target: 7001, published: 9100, protocol: udp, mode: host}
      - 10.88.0.31:9200:80
    ALLOW
  web:
    <<: *service
    ports: ['8080:80', '2222:22']
    x-wharf-allow: {80: everybody, 22: ['::/0']}
networks:
  default: {enable_ipv6: true}
";

/// Limited ports on the node of the tasks and on another node.
const PORTS: [&str; 13] = [
    "10.88.0.31:5432/tcp",
    "10.88.0.32:5432/tcp",
    "[fd00:88::31]:5432/tcp",
    "[fd00:88::32]:5432/tcp",
    "10.88.0.31:54/udp",
    "10.88.0.32:54/udp",
    "[fd00:88::31]:54/udp",
    "[fd00:88::32]:54/udp",
    "10.88.0.31:9000/tcp",
    "[fd00:88::31]:9000/tcp",
    "10.88.0.31:9100/udp",
    "[fd00:88::31]:9100/udp",
    "10.88.0.31:9200/tcp",
];

/// Answers UDP packets to port 7001 in the network of a service's task, for as long as the result exists.
pub(crate) fn start_echo(cluster: &Cluster, service: &str) -> Arc<()> {
    let pid = cluster.wait_for_running(service, 1, 60)[0].pid.expect("a running task has a process");
    let network = File::open(format!("/proc/{pid}/ns/net")).expect("the task has a network");
    let owner = Arc::new(());
    let is_needed = Arc::downgrade(&owner);
    thread::spawn(move || {
        setns(network, CloneFlags::CLONE_NEWNET).expect("root may enter a network");
        let socket = std::net::UdpSocket::bind("[::]:7001").expect("the port is free");
        socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
        while is_needed.strong_count() > 0 {
            if let Ok((_, client)) = socket.recv_from(&mut [0]) {
                // The client repeats its packet.
                let _ = socket.send_to(b"!", client);
            }
        }
    });
    owner
}

/// Tries whether a port answers. A host sends all its UDP packets to an address from one port, so that they
/// are one flow.
pub(crate) fn probe_port(from: &Host, port: &str) -> JoinHandle<bool> {
    let (address, protocol) = port.split_once('/').expect("the port has a protocol");
    let address: SocketAddr = address.parse().expect("an address");
    let is_tcp: bool = protocol == "tcp";
    let own_port = 20_000 + port.bytes().fold(0, |hash, byte| (hash * 3 + u16::from(byte)) % 9973);
    let connect = async move {
        if is_tcp {
            return TcpStream::connect(address).await.map(drop);
        }
        let socket = UdpSocket::bind((if address.is_ipv4() { "0.0.0.0" } else { "::" }, own_port)).await?;
        socket.connect(address).await?;
        socket.send(b"?").await?;
        socket.recv(&mut [0]).await.map(drop)
    };
    from.spawn(async move { matches!(timeout(TIMEOUT, connect).await, Ok(Ok(()))) })
}

pub(crate) fn list_open_ports<'a>(from: &Host, ports: &[&'a str]) -> Vec<&'a str> {
    let probes = Vec::from_iter(ports.iter().map(|port| (*port, probe_port(from, port))));
    probes.into_iter().filter_map(|(port, probe)| probe.join().expect("no panic").then_some(port)).collect()
}

/// Waits until one host reaches all ports, and then expects that the other host reaches none.
#[track_caller]
pub(crate) fn expect_only(allowed: &Host, refused: &Host, ports: &[&str]) {
    wait_until("all ports answer", 60, || list_open_ports(allowed, ports), |open| open == ports);
    assert_eq!(list_open_ports(refused, ports), [""; 0], "open to {}", refused.address);
}

#[test]
fn only_allowed_addresses_reach_a_limited_port() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_hello(&cluster, "1");
    let office = cluster.add_host("office", 70);
    let home = cluster.add_host("home", 90);
    let create_stack = |key: &str| STACK.replace("IMAGE", &image).replace("ALLOW", key);
    let for_office = create_stack("x-wharf-allow: [10.88.0.64/28, 10.88.0.70, 'fd00:88::70']");

    let plan = cluster.apply(&for_office);
    assert!(
        plan.contains("Note on shop/web: port 8080/tcp (to 80) of every node is open to everybody"),
        "{plan}"
    );
    assert!(!plan.contains("on shop/db: port") && !plan.contains("on shop/near: port"), "{plan}");
    let _echoes = ["shop/db", "shop/near"].map(|service| start_echo(&cluster, service));
    let list_tasks =
        |cluster: &Cluster| ["shop/db", "shop/near"].map(|name| cluster.running_tasks(name)[0].pid);
    let tasks = list_tasks(&cluster);
    expect_only(&office, &home, &PORTS);

    // Other ports, the nodes themselves, and names are not affected, although port 53 is limited.
    wait_for("the open port", 30, || fetch(&home, "10.88.0.32:8080").ok());
    for address in ["127.0.0.1:5432", "[::1]:5432", "10.88.0.32:5432"] {
        wait_for(address, 30, || fetch(cluster.agent_host(1), address).ok());
    }
    wait_for("the service's name", 30, || cluster.fetch_from_task("shop/web.1", "db:5432"));

    // Other ranges also end the flows that exist.
    let for_home = create_stack("x-wharf-allow: [10.88.0.80/28, 'fd00:88::80/121']");
    assert!(cluster.apply(&for_home).contains("x-wharf-allow: "));
    expect_only(&home, &office, &PORTS);
    for name in ["a1", "a2"] {
        assert!(
            !cluster.read_log(name).contains("creating it again"),
            "the kernel of {name} has refused a change"
        );
    }

    // An agent restores the limits without controllers.
    cluster.kill_controller(0);
    cluster.kill_agent(0);
    let deleted = cluster.agent_host(0).command("nft").args(["delete", "table", "inet", "wharf0"]).status();
    assert!(deleted.expect("run nft").success());
    cluster.start_agent(0);
    expect_only(&home, &office, &PORTS);
    cluster.start_controller(0);
    let _ = cluster.leader();

    let plan = cluster.apply(&create_stack(""));
    assert!(plan.contains("port 5432/tcp of every node is open to the cluster's machines only"), "{plan}");
    assert!(plan.contains("Warning on shop/near: it loses a limit"), "{plan}");
    wait_until(
        "all but the database are open",
        60,
        || list_open_ports(&office, &PORTS),
        |open| *open == PORTS[4..],
    );
    check_doctor(&cluster);
    cluster.apply(&for_home);
    wait_until("all ports are closed", 60, || list_open_ports(&office, &PORTS), Vec::is_empty);
    assert_eq!(list_tasks(&cluster), tasks, "a container was restarted");

    check_changes_keep_the_limit(&cluster, &home, &office);
    check_label(&cluster, &image, &home, &office);
}

/// Creates a container and a service as `docker compose` and `docker stack deploy` do: with a label.
fn check_label(cluster: &Cluster, image: &str, home: &Host, office: &Host) {
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache", "--default"]);
    let docker = cluster.docker();
    let label = "wharf.allow=10.88.0.80/28";
    docker.run_ok(&["run", "--detach", "--init", "--label", label, "--publish", "9301:80", image]);
    docker.run_ok(&[
        "service",
        "create",
        "--detach",
        "--init",
        "--name",
        "one",
        "--label",
        label,
        "--publish",
        "9302:80",
        image,
    ]);
    expect_only(home, office, &["10.88.0.31:9301/tcp", "10.88.0.32:9302/tcp"]);
    docker.run_ok(&["service", "update", "--detach", "--label-add", "wharf.allow=10.88.0.70", "one"]);
    expect_only(office, home, &["10.88.0.32:9302/tcp"]);
}

fn check_doctor(cluster: &Cluster) {
    let report = String::from_utf8_lossy(&cluster.run(&["doctor"]).stdout).into_owned();
    for line in [
        "open: shop/db: port 5432/tcp of every node is open to the cluster's machines only",
        "open: shop/db: port 53-54/udp (to 7000-7001) of every node is open to everybody",
        "open: shop/near: port 9200/tcp (to 80) at 10.88.0.31 of each task's node is open to everybody",
        "open: shop/web: port 2222/tcp (to 22) of every node is open to everybody (::/0)",
    ] {
        assert!(report.contains(line), "{line} is missing: {report}");
    }
}

/// Changes the service in the ways that do not know its Compose file.
fn check_changes_keep_the_limit(cluster: &Cluster, allowed: &Host, refused: &Host) {
    cluster.run_line("update shop/db --env A=1 --yes");
    cluster.run_line("rollout undo shop/db");
    cluster.docker().run_ok(&["service", "update", "--detach", "--publish-add", "5433:5432", "shop_db"]);
    expect_only(allowed, refused, &["10.88.0.31:5432/tcp", "10.88.0.32:5433/tcp"]);
    assert!(
        cluster.run_line("describe service shop/db").contains("10.88.0.80/28, fd00:88::80/121 for all ports")
    );
}
