//! Tests networks with real traffic while containers, agents, controllers, nodes or connections fail, or
//! addresses run out.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{collections::BTreeSet, sync::atomic::Ordering, time::Instant};
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, HttpLoad, Options, fetch, import_hello, stack, wait_for, wait_until,
};

/// Prints a duration, which is not checked.
fn print_duration(description: &str, start: Instant) {
    println!("{description}: {:.1?}", start.elapsed());
}

#[test]
fn names_follow_the_replacement_of_a_container() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    cluster.apply(&stack::shop(&image, 3, "stop-first"));
    let tasks = cluster.wait_for_running("shop/web", 3, 60);
    cluster.wait_for_running("shop/api", 1, 30);
    let task_addresses = |cluster: &Cluster| cluster.resolve_name("shop/api.1", "tasks.web");
    wait_until("every task has an address", 10, || task_addresses(&cluster), |all| all.len() == 3);
    let service =
        wait_for("the address of the service", 10, || cluster.resolve_name("shop/api.1", "web").pop_first());
    let victim = tasks.iter().find(|task| task.name == "shop/web.2").expect("the task is running");
    let old_address =
        cluster.resolve_name("shop/api.1", "web.2").pop_first().expect("the task has an address");

    let killed = Instant::now();
    let pid = victim.pid.expect("a running task has a process").cast_signed();
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("kill the container");
    wait_until("its address is removed", 30, || task_addresses(&cluster), |all| !all.contains(&old_address));
    print_duration("address removed after", killed);
    wait_until(
        "its replacement has an address",
        60,
        || task_addresses(&cluster),
        |all| all.len() == 3 && !all.contains(&old_address),
    );
    print_duration("container replaced after", killed);
    // Connections to the service's address are distributed to the three tasks, and never to the killed one.
    // A response starts with the host name of its container, such as `web-1`.
    let names: BTreeSet<String> = (0..9)
        .filter_map(|_| cluster.fetch_from_task("shop/api.1", &service))
        .map(|response| response[..5].to_owned())
        .collect();
    assert_eq!(names, ["web-1", "web-2", "web-3"].map(str::to_owned).into());
    for _ in 0..9 {
        assert!(
            cluster.fetch_from_task("shop/api.1", &service).is_some(),
            "a request was sent to the killed task"
        );
    }
    check_restart_without_controllers(&mut cluster);
}

/// Kills a container while no controller runs. Its node avoids it, and starts it again with the same address
/// after 30 s.
fn check_restart_without_controllers(cluster: &mut Cluster) {
    let tasks = cluster.wait_for_running("shop/web", 3, 60);
    let task = &tasks[0];
    let own_node = format!("10.88.0.3{}:8080", &task.node[1..]);
    let other_node = if task.node == "a1" { "10.88.0.32:8080" } else { "10.88.0.31:8080" };
    let loss = Instant::now();
    cluster.kill_controller(0);
    let pid = task.pid.expect("a running task has a process").cast_signed();
    kill(Pid::from_raw(pid), Signal::SIGKILL).expect("kill the container");
    let is_from_task = |response: &String| response.starts_with("web-1 ");
    wait_for("the node sends requests only to the other tasks", 25, || {
        let is_avoided = |_| fetch(cluster.client_host(), &own_node).is_ok_and(|text| !is_from_task(&text));
        (0..6).all(is_avoided).then_some(())
    });
    wait_for("another node reaches the task again", 120, || {
        fetch(cluster.client_host(), other_node).ok().filter(is_from_task)
    });
    assert!(loss.elapsed().as_secs() >= 30, "{:?}", loss.elapsed());

    cluster.start_controller(0);
    wait_for("a leader", 60, || cluster.find_leader("20s"));
    wait_until(
        "the task reports its restart",
        60,
        || cluster.running_tasks("shop/web"),
        |now| now.iter().any(|same| same.id == task.id && same.message.contains("restarted by its node")),
    );
}

#[test]
fn no_request_fails_without_agents_and_controllers() {
    let mut cluster = Cluster::start_with(Options::with_real_timeouts());
    let image = import_hello(&cluster, "1");
    cluster.apply(&stack::shop(&image, 3, "stop-first"));
    let before = cluster.wait_for_running("shop/web", 3, 60);
    // Requests go to the published port on a2.
    let address = "10.88.0.32:8080".to_owned();
    wait_for("a response", 10, || fetch(cluster.client_host(), &address).ok());
    let load = HttpLoad::start(cluster.client_host(), &[address], 2);
    let wait_for_requests = |description: &str| {
        let target = load.counts().succeeded.load(Ordering::Relaxed) + 2_000;
        wait_for(description, 120, || {
            (load.counts().succeeded.load(Ordering::Relaxed) >= target).then_some(())
        });
    };
    for index in 0..3 {
        cluster.kill_agent(index);
        wait_for_requests("responses without an agent");
        let start = Instant::now();
        cluster.start_agent(index);
        cluster.wait_until_nodes_are_ready();
        print_duration("agent ready after", start);
        wait_for_requests("responses with the new agent");
    }
    (0..3).for_each(|index| cluster.kill_controller(index));
    wait_for_requests("responses without controllers");
    let start = Instant::now();
    (0..3).for_each(|index| cluster.start_controller(index));
    wait_for("a leader", 60, || cluster.find_leader("20s"));
    print_duration("leader elected after", start);
    cluster.wait_until_nodes_are_ready();
    wait_for_requests("responses with the new controllers");
    let (answered, failed) = load.stop();
    println!("{answered} requests answered, {failed} failed");
    assert_eq!(failed, 0, "{failed} requests failed, {answered} were answered");
    let ids = |tasks: &[wharf_tests::TaskView]| -> BTreeSet<String> {
        tasks.iter().map(|task| task.id.clone()).collect()
    };
    assert_eq!(ids(&before), ids(&cluster.running_tasks("shop/web")), "a task was replaced");
}

#[test]
fn a_power_failure_only_breaks_connections_of_its_node() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    cluster.apply(&stack::shop(&image, 3, "stop-first"));
    cluster.wait_for_running("shop/web", 3, 60);
    cluster.wait_for_running("shop/db", 1, 30);
    // Published port of the service on a2, which loses its power, and on the other two nodes.
    let [lost, others @ ..] = ["10.88.0.32:8080", "10.88.0.31:8080", "10.88.0.33:8080"].map(str::to_owned);
    let send_requests = |cluster: &Cluster, addresses: &[String], count: u64| {
        let load = HttpLoad::start(cluster.client_host(), addresses, 4);
        wait_for("responses", 120, || {
            (load.counts().succeeded.load(Ordering::Relaxed) >= count).then_some(())
        });
        load.stop()
    };
    assert_eq!(send_requests(&cluster, &others, 2_000).1, 0);

    let power_failure = Instant::now();
    cluster.cut_power(1);
    cluster.wait_for_failover("a2", "shop/web", 3);
    print_duration("tasks replaced on other nodes after", power_failure);
    assert_eq!(send_requests(&cluster, &others, 2_000).1, 0, "a request was sent to the lost node");

    let boot = Instant::now();
    cluster.restore_power(1);
    wait_for("a response from the returned node", 60, || fetch(cluster.client_host(), &lost).ok());
    print_duration("node accepts connections after", boot);
    // The node gets new tasks. Other nodes can reach them, and they can reach other nodes, also through
    // encrypted networks.
    cluster.run_ok(&["scale", "shop/web=6"]);
    let tasks = cluster.wait_for_running("shop/web", 6, 60);
    let new_task = tasks.iter().find(|task| task.node == "a2").expect("the empty node gets a task");
    cluster.run_ok(&["network", "connect", "shop_back", &new_task.name]);
    let db = wait_for("the address of db", 10, || cluster.resolve_name(&new_task.name, "db").pop_first());
    wait_for("a response from db", 30, || cluster.fetch_from_task(&new_task.name, &db));
    assert_eq!(send_requests(&cluster, &[&others[..], &[lost]].concat(), 2_000).1, 0);
}

#[test]
fn disconnected_nodes_reconnect() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    cluster.apply(&stack::shop(&image, 3, "stop-first"));
    let tasks = cluster.wait_for_running("shop/web", 3, 60);
    let on =
        |node: &str| tasks.iter().find(|task| task.node == node).expect("each node has a task").name.clone();
    let client_task = on("a1");
    let server_task = on("a2");
    let slot = server_task.rsplit_once('/').expect("the name contains the stack").1;
    let address = wait_for("an address", 10, || cluster.resolve_name(&client_task, slot).pop_first());
    wait_for("a response", 10, || cluster.fetch_from_task(&client_task, &address));

    cluster.agent_host(0).drop_packets(
        Direction::Both,
        &[cluster.agent_host(1).address.as_str()],
        ALL_PACKETS,
    );
    assert_eq!(cluster.fetch_from_task(&client_task, &address), None, "the nodes are still connected");
    // Both nodes still reach all other hosts.
    for node in ["10.88.0.31:8080", "10.88.0.32:8080", "10.88.0.33:8080"] {
        wait_for("a response", 30, || fetch(cluster.client_host(), node).ok());
    }
    cluster.agent_host(0).accept_packets();
    let reconnection = Instant::now();
    wait_for("a response", 30, || cluster.fetch_from_task(&client_task, &address));
    print_duration("nodes connected after", reconnection);
    let now = cluster.running_tasks("shop/web");
    assert!(tasks.iter().all(|task| now.iter().any(|other| other.id == task.id)), "a task was replaced");
}

#[test]
fn tasks_wait_for_a_free_address() {
    let cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    // Each of the three nodes gets five addresses of this subnet. Three tasks of `other` leave twelve for
    // `web`.
    let stack = |web: u32, other: u32| {
        format!(
            r#"name: small
services:
  web:
    image: {image}
    command: ["/bin/hello", "80"]
    deploy: {{ replicas: {web} }}
  other:
    image: {image}
    command: ["/bin/hello", "80"]
    deploy: {{ replicas: {other} }}
networks:
  default:
    ipam: {{ config: [{{ subnet: 10.99.0.0/25 }}] }}
"#
        )
    };
    cluster.apply(&stack(1, 3));
    cluster.wait_for_running("small/other", 3, 60);
    cluster.run_ok(&["scale", "--detach", "small/web=13"]);
    wait_until(
        "all addresses are in use",
        90,
        || cluster.running_tasks("small/web"),
        |tasks| tasks.len() == 12,
    );
    let reports_full_network = |tasks: &Vec<wharf_tests::TaskView>| {
        let pending = tasks.iter().find(|task| task.state == "pending");
        pending
            .is_some_and(|task| task.message.contains("all 5 addresses of network small_default are in use"))
    };
    wait_until(
        "the pending task reports the full network",
        30,
        || cluster.tasks("small/web"),
        reports_full_network,
    );
    let freed = Instant::now();
    cluster.run_ok(&["scale", "small/other=2"]);
    cluster.wait_for_running("small/web", 13, 60);
    print_duration("address available after", freed);
}
