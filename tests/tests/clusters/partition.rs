//! Tests a node that is disconnected. Its tasks are replaced on other nodes, and it keeps them when it
//! returns.

use wharf_tests::{Cluster, Options, import_busybox, is_running, stack, wait_until};

#[test]
fn a_disconnected_node_keeps_its_tasks() {
    let cluster = Cluster::start_with(Options::with_real_timeouts());
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = cluster.wait_for_running("idle/sleeper", 6, 60);
    // Processes of the containers on a1, which continue while no controller reaches the node.
    let stranded: Vec<u32> =
        before.iter().filter(|task| task.node == "a1").filter_map(|task| task.pid).collect();
    assert!(!stranded.is_empty(), "a1 runs a task: {before:#?}");

    // Each node gets one task of this job.
    let file = cluster.write_file("job.yaml", &format!(
        "name: bill\nservices:\n  send:\n    image: {image}\n    command: [sleep, 1h]\n    stop_signal: SIGKILL\n    \
         deploy: {{mode: replicated-job, replicas: 3, restart_policy: {{condition: none}}}}\n"
    ));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let job = cluster.wait_for_running("bill/send", 3, 60);
    let find_job_task = |node: &str| {
        let id = &job.iter().find(|task| task.node == node).expect("each node has a task").id;
        cluster.all_tasks("bill/send").into_iter().find(|task| task.id == *id).expect("the task is kept")
    };

    cluster.agent_host(0).disconnect();
    cluster.wait_for_failover("a1", "idle/sleeper", 6);
    let lost = find_job_task("a1");
    assert!(lost.message.ends_with(&format!("wharf restart {}", lost.name)), "{lost:?}");
    for pid in &stranded {
        assert!(is_running(*pid), "a container stopped on the disconnected node");
    }

    cluster.agent_host(0).reconnect();
    wait_until("a1 is ready", 60, || cluster.nodes(), |nodes| nodes.iter().all(|node| node.state == "ready"));
    wait_until(
        "the tasks of a1 continue, and their replacements stop",
        30,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| {
            let is_kept = |pid: &u32| tasks.iter().any(|task| task.node == "a1" && task.pid == Some(*pid));
            tasks.len() == 6 && stranded.iter().all(is_kept)
        },
    );

    // Draining moves the tasks to other nodes. After activation, the node gets new tasks.
    cluster.run_ok(&["node", "drain", "a2"]);
    wait_until(
        "a2 has no tasks",
        30,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| tasks.len() == 6 && tasks.iter().all(|task| task.node != "a2"),
    );
    // The job has started once in each slot. A user starts the slot again that the drain has interrupted.
    assert_eq!((cluster.all_tasks("bill/send").len(), &*find_job_task("a1").state), (3, "running"));
    cluster.run_ok(&["restart", &find_job_task("a2").name, "--detach"]);
    cluster.wait_for_running("bill/send", 3, 60);
    cluster.run_ok(&["node", "activate", "a2"]);
    cluster.run_ok(&["scale", "idle/sleeper=9"]);
    wait_until(
        "a2 gets tasks again",
        30,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| tasks.len() == 9 && tasks.iter().any(|task| task.node == "a2"),
    );
}
