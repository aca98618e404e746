//! Tests agents and controllers that are frozen, or that get little processor time. A node is declared down
//! after a long silence, but not after a few late heartbeats, and no container is affected.

use nix::sys::signal::Signal;
use std::{
    collections::BTreeMap,
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, CpuLimit, Options, TaskView, import_busybox, is_running, stack, wait_until};

/// Interval of heartbeats, as set in `options`.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a heartbeat after which a node is down, as set in `options`.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a cluster whose nodes are down after five missed heartbeats, one per second.
fn options(controllers: u8) -> Options {
    let args = ["--heartbeat", "1s", "--missed-heartbeats", "5"].map(str::to_owned).to_vec();
    Options { controllers, controller_args: args, ..Options::with_real_timeouts() }
}

/// Returns the process of each task.
fn processes(tasks: &[TaskView]) -> BTreeMap<String, Option<u32>> {
    tasks.iter().map(|task| (task.id.clone(), task.pid)).collect()
}

fn signal_agent(cluster: &Cluster, index: usize, signal: Signal) {
    cluster.agent(index).expect("the agent is running").signal(signal);
}

fn signal_controller(cluster: &Cluster, index: usize, signal: Signal) {
    cluster.controller(index).expect("the controller is running").signal(signal);
}

/// Returns how often a node was declared down.
fn count_down_events(cluster: &Cluster) -> usize {
    let is_down = |event: &wharf_tests::EventView| event.kind == "node" && event.action == "down";
    cluster.events().iter().filter(|event| is_down(event)).count()
}

/// Checks for `duration` that no node is declared down, and that all tasks of `before` keep their processes.
fn assert_tasks_continue(cluster: &Cluster, before: &BTreeMap<String, Option<u32>>, duration: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        assert!(before.values().flatten().all(|pid| is_running(*pid)), "a container was stopped");
        sleep(HEARTBEAT_INTERVAL / 4);
    }
    cluster.wait_until_nodes_are_ready();
    assert_eq!(count_down_events(cluster), 0, "a node was declared down: {:#?}", cluster.events());
    assert_eq!(*before, processes(&cluster.tasks("idle/sleeper")), "a task was moved or replaced");
}

#[test]
fn a_node_with_a_frozen_agent_is_declared_down() {
    let cluster = Cluster::start_with(options(1));
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = cluster.wait_for_running("idle/sleeper", 6, 60);
    // Processes of the containers on a1, the node of the first agent. They continue while no controller
    // reaches the node.
    let stranded: Vec<u32> =
        before.iter().filter(|task| task.node == "a1").filter_map(|task| task.pid).collect();
    assert!(!stranded.is_empty(), "a1 runs a task: {before:#?}");

    signal_agent(&cluster, 0, Signal::SIGSTOP);
    cluster.wait_for_failover("a1", "idle/sleeper", 6);
    assert!(stranded.iter().all(|pid| is_running(*pid)), "a container of the frozen agent was stopped");

    signal_agent(&cluster, 0, Signal::SIGCONT);
    cluster.wait_until_nodes_are_ready();
    wait_until(
        "its containers continue, and their replacements stop",
        30,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| {
            let is_kept = |pid: &u32| is_running(*pid) && tasks.iter().any(|task| task.pid == Some(*pid));
            tasks.len() == 6 && stranded.iter().all(is_kept)
        },
    );
}

#[test]
fn a_late_heartbeat_has_no_effect() {
    let cluster = Cluster::start_with(options(1));
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = processes(&cluster.wait_for_running("idle/sleeper", 6, 60));
    for _ in 0..3 {
        // The agent misses two heartbeats.
        signal_agent(&cluster, 0, Signal::SIGSTOP);
        sleep(HEARTBEAT_INTERVAL * 2);
        signal_agent(&cluster, 0, Signal::SIGCONT);
        assert_tasks_continue(&cluster, &before, HEARTBEAT_INTERVAL * 2);
    }
}

#[test]
fn frozen_controllers_affect_no_task() {
    let cluster = Cluster::start_with(options(3));
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = processes(&cluster.wait_for_running("idle/sleeper", 6, 60));

    // The leader is frozen until another leader is elected, and for longer than the timeout of nodes.
    let frozen = cluster.leader();
    signal_controller(&cluster, frozen, Signal::SIGSTOP);
    wait_until("another controller leads", 30, || cluster.leader(), |leader| *leader != frozen);
    assert_tasks_continue(&cluster, &before, NODE_TIMEOUT * 2);
    signal_controller(&cluster, frozen, Signal::SIGCONT);
    assert_tasks_continue(&cluster, &before, NODE_TIMEOUT * 2);
    wait_until(
        "the frozen controller is reachable again",
        30,
        || cluster.controllers(),
        |all| {
            all.iter().all(|controller| controller.reachable)
                && all.iter().filter(|controller| controller.role == "leader").count() == 1
        },
    );

    // All controllers are frozen for longer than the timeout of nodes. After they continue, they must not
    // count this time as missed heartbeats.
    for index in 0..3 {
        signal_controller(&cluster, index, Signal::SIGSTOP);
    }
    sleep(NODE_TIMEOUT + NODE_TIMEOUT / 2);
    for index in 0..3 {
        signal_controller(&cluster, index, Signal::SIGCONT);
    }
    assert_tasks_continue(&cluster, &before, NODE_TIMEOUT * 2);
    cluster.run_ok(&["scale", "idle/sleeper=7"]);
    cluster.wait_for_running("idle/sleeper", 7, 60);
}

#[test]
fn agents_follow_an_election_without_waiting_for_their_timeout() {
    // The sessions of this cluster have a timeout of minutes.
    let cluster = Cluster::start();
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 3));
    let before = processes(&cluster.wait_for_running("idle/sleeper", 3, 60));
    let count_elections =
        || ["a1", "a2", "a3"].map(|agent| cluster.read_log(agent).matches("a new one was elected").count());
    let earlier = count_elections();

    // Like a machine without power, this one closes no connection.
    let lost = cluster.leader();
    cluster.controller_host(lost).disconnect();
    // A follower forwards this call to the lost leader, whose connection would time out after 10
    // seconds.
    let follower = &cluster.controller_addresses()[(lost + 1) % 3];
    cluster.run_ok(&["get", "controllers", "--controller", follower, "--timeout", "8s"]);
    wait_until("each agent learns of the election", 30, count_elections, |counts| {
        counts.iter().zip(earlier).all(|(count, earlier)| *count > earlier)
    });
    cluster.run_ok(&["scale", "idle/sleeper=6"]);
    let after = processes(&cluster.wait_for_running("idle/sleeper", 6, 60));
    assert!(before.iter().all(|(task, pid)| after.get(task) == Some(pid)), "a task was replaced");
}

#[test]
fn a_frozen_single_controller_declares_no_node_down() {
    let cluster = Cluster::start_with(options(1));
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = processes(&cluster.wait_for_running("idle/sleeper", 6, 60));
    for _ in 0..2 {
        signal_controller(&cluster, 0, Signal::SIGSTOP);
        sleep(NODE_TIMEOUT + NODE_TIMEOUT / 2);
        signal_controller(&cluster, 0, Signal::SIGCONT);
        assert_tasks_continue(&cluster, &before, NODE_TIMEOUT * 2);
    }
}

#[test]
fn an_agent_with_little_processor_time_keeps_its_containers() {
    // 2 % of a processor are enough for heartbeats, but not for health checks.
    const CPU_THOUSANDTHS: u64 = 20;
    let cluster = Cluster::start_with(Options { agents: 1, ..options(1) });
    let image = import_busybox(&cluster, "1");
    // The service has a health check with a short timeout.
    cluster.apply(&stack::web(&image, 4));
    let before = cluster.wait_for_running("shop/web", 4, 60);
    let pid = cluster.agent(0).expect("the agent is running").pid();

    let cpu_limit = CpuLimit::start(pid, CPU_THOUSANDTHS);
    let end = Instant::now() + NODE_TIMEOUT * 4;
    while Instant::now() < end {
        for task in &before {
            assert!(task.pid.is_some_and(is_running), "a healthy container was stopped: {task:?}");
        }
        sleep(HEARTBEAT_INTERVAL / 4);
    }
    assert!(cpu_limit.throttled_periods() > 0, "the agent was never throttled");
    drop(cpu_limit);
    cluster.wait_until_nodes_are_ready();
    assert_eq!(count_down_events(&cluster), 0, "a node was declared down: {:#?}", cluster.events());
    let after = cluster.wait_for_running("shop/web", 4, 30);
    assert_eq!(processes(&before), processes(&after), "a task was replaced");
}

#[test]
fn an_agent_with_interruptions_keeps_its_containers() {
    let cluster = Cluster::start_with(Options { agents: 1, ..options(1) });
    let image = import_busybox(&cluster, "1");
    // The health check runs every two seconds and has a timeout of two seconds.
    cluster.apply(&stack::web(&image, 4));
    let before = cluster.wait_for_running("shop/web", 4, 60);
    for _ in 0..8 {
        // The agent is frozen for longer than the timeout of a health check, but not long enough for its node
        // to be down.
        signal_agent(&cluster, 0, Signal::SIGSTOP);
        sleep(NODE_TIMEOUT / 2);
        signal_agent(&cluster, 0, Signal::SIGCONT);
        let continued = Instant::now();
        // If the agent did not run in between, two interruptions would add up to the timeout of its node.
        let list_processes = || cluster.run(&["top", &before[0].name]);
        wait_until("the agent answers", 30, list_processes, |output| output.status.success());
        sleep((HEARTBEAT_INTERVAL / 3).saturating_sub(continued.elapsed()));
        for task in &before {
            assert!(task.pid.is_some_and(is_running), "a healthy container was stopped: {task:?}");
        }
    }
    cluster.wait_until_nodes_are_ready();
    assert_eq!(count_down_events(&cluster), 0, "a node was declared down: {:#?}", cluster.events());
    let after = cluster.wait_for_running("shop/web", 4, 30);
    assert_eq!(processes(&before), processes(&after), "a task was replaced");
}

#[test]
fn a_controller_with_little_processor_time_declares_no_node_down() {
    // With 1 % of a processor, the controller receives all heartbeats, but late, because clients send
    // requests too.
    const CPU_THOUSANDTHS: u64 = 10;
    let cluster = Cluster::start_with(options(1));
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = processes(&cluster.wait_for_running("idle/sleeper", 6, 60));
    let cpu_limit =
        CpuLimit::start(cluster.controller(0).expect("the controller is running").pid(), CPU_THOUSANDTHS);
    let end = Instant::now() + NODE_TIMEOUT * 4;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while Instant::now() < end {
                // The request may time out.
                drop(cluster.run(&["get", "nodes", "--stale"]));
            }
        });
        while Instant::now() < end {
            assert!(before.values().flatten().all(|pid| is_running(*pid)), "a container was stopped");
            sleep(HEARTBEAT_INTERVAL / 4);
        }
    });
    assert!(cpu_limit.throttled_periods() > 0, "the controller was never throttled");
    drop(cpu_limit);
    assert_tasks_continue(&cluster, &before, NODE_TIMEOUT * 2);
}
