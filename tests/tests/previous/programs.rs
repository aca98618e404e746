//! Starts a cluster of the previous programs, and replaces them as "By hand" in docs/upgrading.md says.

use std::path::PathBuf;
use wharf_tests::{Cluster, Options, is_running, program_directory, wait_until};

/// Seconds for any step, on an idle machine.
pub const TIMEOUT: u64 = 60;

/// Returns the directory with the programs of the previous release.
pub fn find_previous() -> PathBuf {
    std::env::var_os("WHARF_PREVIOUS_BIN_DIR").expect("run these tests with: deploy/test previous").into()
}

/// Starts a cluster of the previous release.
pub fn start_previous(controllers: u8, agents: u8) -> Cluster {
    start_previous_with(Options { controllers, agents, ..Options::realistic() })
}

/// Starts such a cluster with further settings.
pub fn start_previous_with(options: Options) -> Cluster {
    Cluster::start_with_programs(find_previous(), options)
}

/// Upgrades all programs, one role after the other.
pub fn upgrade_cluster(cluster: &mut Cluster) {
    upgrade_controllers(cluster);
    for index in 0..cluster.nodes().len() {
        replace_agent(cluster, index, program_directory());
    }
    cluster.restart_registry();
}

/// Upgrades the followers and then the leader, and waits for the newest feature level.
pub fn upgrade_controllers(cluster: &mut Cluster) {
    cluster.use_programs(program_directory());
    let leader = cluster.leader();
    let followers = (0..cluster.controller_addresses().len()).filter(|index| *index != leader);
    for index in followers.chain([leader]) {
        cluster.stop_controller(index);
        cluster.start_controller(index);
        // The leader can take a moment to notice a stop, so the controller itself has to answer, too.
        let address = &cluster.controller_addresses()[index];
        let ask = || {
            let mut client = cluster.client_command(&["get", "nodes", "--stale"]);
            client.env("WHARF_CONTROLLERS", address).output().expect("run the client")
        };
        wait_until("the upgraded controller answers", TIMEOUT, ask, |output| output.status.success());
        wait_until(
            "all controllers are reachable",
            TIMEOUT,
            || cluster.controllers(),
            |all| all.iter().all(|controller| controller.reachable),
        );
    }
    // Below the newest level, the column LEVEL has a text such as "9 of 10".
    let read = || cluster.run_line("get controllers");
    wait_until("the feature level rises", TIMEOUT, read, |table| !table.contains(" of "));
}

/// Replaces an agent with the one in `directory`, and waits until the leader reaches it.
pub fn replace_agent(cluster: &mut Cluster, index: usize, directory: PathBuf) {
    cluster.use_programs(directory);
    cluster.restart_agent(index);
    cluster.use_programs(program_directory());
    // A node stays ready during a restart of its agent. But only a running agent lists the node's images.
    let node = format!("a{}", index + 1);
    let list = || cluster.run(&["image", "ls", "--node", &node]);
    wait_until("the agent answers", TIMEOUT, list, |output| output.status.success());
    cluster.wait_until_nodes_are_ready();
}

/// Returns the name, the id and the process of each task of these services. Fails if a service runs no task,
/// or a process has ended, because two such lists would be equal without proving anything.
pub fn list_containers(cluster: &Cluster, services: &[&str]) -> Vec<(String, String, u32)> {
    let mut containers = Vec::new();
    for service in services {
        let tasks = cluster.running_tasks(service);
        assert!(!tasks.is_empty(), "{service} runs no task");
        for task in tasks {
            let Some(pid) = task.pid.filter(|pid| is_running(*pid)) else { panic!("no process: {task:?}") };
            containers.push((task.name, task.id, pid));
        }
    }
    containers
}
