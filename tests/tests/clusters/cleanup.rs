//! Checks that removed containers and networks leave nothing on a node: no process, mount, cgroup, namespace,
//! link, file, route, address or packet filter element, and no memory in the agent. The containers, their
//! shims and the agent are killed at random times.
//!
//! `WHARF_LEFT_CONTAINERS` sets the minimum number of containers, `WHARF_LEFT_TASKS` the minimum number of
//! tasks in networks, and `WHARF_LEFT_SEED` the seed that an earlier run has printed.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    thread::sleep,
    time::{Duration, Instant},
};
use wharf_tests::{
    Cluster, Options, import_busybox,
    node_resources::{NodeResources, ProcessUsage, cgroup_parent, children, shims},
    read_number, stack, wait_until,
};

/// Number of replicas that start together.
const BATCH_SIZE: usize = 50;
/// Maximum growth of the agent's memory in KiB. Allocators and caches keep some memory.
const MAX_MEMORY_GROWTH: u64 = 16 << 10;
/// Maximum growth of the number of file descriptors. The agent may be sending a request to a controller.
const MAX_DESCRIPTOR_GROWTH: usize = 16;

#[test]
fn killed_containers_leave_nothing() {
    let minimum =
        read_number("WHARF_LEFT_CONTAINERS").map_or(150, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let seed = read_number("WHARF_LEFT_SEED").unwrap_or(1);
    println!("seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);

    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    // The first container creates files that the agent keeps, such as the image. They must exist before
    // resources are counted.
    cluster.apply(&stack::sleeper(&image, 1));
    let pid = cluster.wait_for_running("idle/sleeper", 1, 60)[0].pid.expect("a running task has a process");
    let group = cgroup_parent(pid).expect("a container has a cgroup");
    cluster.run_ok(&["rm", "stack", "idle", "--yes"]);
    wait_until_tasks_are_gone(&cluster);
    let before = NodeResources::of(&cluster, 0, &group);
    // The agent is also restarted between the containers, so both measurements are of a restarted agent.
    cluster.kill_agent(0);
    cluster.start_agent(0);
    cluster.wait_until_nodes_are_ready();
    let used_before = ProcessUsage::of(cluster.agent(0).expect("the agent is running").pid());

    let mut started = 0;
    let mut killed = Killed::default();
    while started < minimum {
        let replicas = u32::try_from(BATCH_SIZE).expect("the number fits");
        let file = cluster.write_file("stack.yaml", &stack::sleeper(&image, replicas));
        cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
        kill_at_random(&mut cluster, &mut random, &mut killed, 4);
        cluster.wait_for_running("idle/sleeper", BATCH_SIZE, 180);
        started += BATCH_SIZE;
        cluster.run_ok(&["rm", "stack", "idle", "--yes", "--detach"]);
        kill_at_random(&mut cluster, &mut random, &mut killed, 2);
        wait_until_tasks_are_gone(&cluster);
    }
    println!("{started} containers started; {killed:?}");

    wait_until(
        "nothing is left",
        60,
        || NodeResources::of(&cluster, 0, &group).new_since(&before),
        Vec::is_empty,
    );
    let usage = || ProcessUsage::of(cluster.agent(0).expect("the agent is running").pid());
    let used = wait_until("the agent has closed its file descriptors", 30, usage, |used| {
        used.descriptors <= used_before.descriptors + MAX_DESCRIPTOR_GROWTH
    });
    println!("before: {used_before:?}; after: {used:?}");
    assert!(used.memory <= used_before.memory + MAX_MEMORY_GROWTH, "{used:?}, before: {used_before:?}");
}

#[test]
fn networks_leave_nothing() {
    /// Number of networks in a round.
    const NETWORKS: usize = 20;
    /// Number of tasks in each network.
    const TASKS_PER_NETWORK: usize = 5;
    let minimum = read_number("WHARF_LEFT_TASKS").map_or(200, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let run_round = |networks: usize, tasks_per_network: usize| {
        cluster.apply(&stack::networks(&image, networks, tasks_per_network));
        let running = || cluster.run_ok(&["get", "tasks", "-o", "name"]).lines().count();
        wait_until("every task runs", 180, running, |running| *running == networks * tasks_per_network);
        for service in 0..networks {
            cluster.wait_for_running(&format!("many/s{service}"), tasks_per_network, 120);
        }
        cluster.run_ok(&["rm", "stack", "many", "--yes", "--detach"]);
        wait_until_tasks_are_gone(&cluster);
    };
    // The image and the network of published ports remain on the nodes after the first round.
    run_round(2, 2);
    // The other test checks cgroups. The path `/none` contains none.
    let list_resources = || [0, 1].map(|agent| NodeResources::of(&cluster, agent, "/none"));
    // The node's bridge and its WireGuard device begin with `wharf`.
    let has_no_container_link = |node: &NodeResources| {
        node.links.iter().all(|link| !link.starts_with("wh") || link.starts_with("wharf"))
    };
    let before = wait_until("only the links of the remaining network exist", 30, list_resources, |all| {
        all.iter().all(has_no_container_link)
    });
    let mut started = 0;
    while started < minimum {
        run_round(NETWORKS, TASKS_PER_NETWORK);
        started += NETWORKS * TASKS_PER_NETWORK;
    }
    println!("{started} tasks in {NETWORKS} networks");
    let leftovers = || {
        let now = list_resources();
        [0, 1].iter().flat_map(|agent| now[*agent].new_since(&before[*agent])).collect::<Vec<String>>()
    };
    wait_until("nothing is left", 60, leftovers, Vec::is_empty);
}

/// Numbers of killed processes.
#[derive(Debug, Default)]
struct Killed {
    shims: u32,
    containers: u32,
    agents: u32,
}

/// Kills shims, containers and the agent at random times for about `seconds`.
fn kill_at_random(cluster: &mut Cluster, random: &mut fastrand::Rng, killed: &mut Killed, seconds: u64) {
    let (run_dir, _) = cluster.agent_dirs(0);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        sleep(Duration::from_millis(random.u64(5..150)));
        let shims = shims(&run_dir);
        match random.u32(0..10) {
            0 => {
                cluster.kill_agent(0);
                sleep(Duration::from_millis(random.u64(0..200)));
                cluster.start_agent(0);
                killed.agents += 1;
            }
            1..=5 => {
                if let Some(pid) = random.choice(&shims) {
                    kill_process(*pid);
                    killed.shims += 1;
                }
            }
            _ => {
                if let Some(pid) = random.choice(&children(&shims)) {
                    kill_process(*pid);
                    killed.containers += 1;
                }
            }
        }
    }
    cluster.wait_until_nodes_are_ready();
}

fn kill_process(pid: u32) {
    // The process may have ended already.
    let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
}

fn wait_until_tasks_are_gone(cluster: &Cluster) {
    wait_until(
        "no task is left",
        120,
        || cluster.run_ok(&["get", "tasks", "--all", "-o", "name"]),
        String::is_empty,
    );
}
