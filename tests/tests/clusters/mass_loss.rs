//! Tests the loss of most nodes at the same time: more than a third of all nodes, and at least two, stop
//! responding within about the timeout of a node, here 5 s. No task moves until an operator declares the
//! nodes down. If the nodes return afterwards, they keep their tasks.

use std::{collections::BTreeSet, thread::sleep, time::Duration};
use wharf_tests::{Cluster, NodeView, Options, import_busybox, is_running, stack, wait_until};

const TASKS: usize = 10;
const LOST_NODES: [&str; 3] = ["a1", "a2", "a3"];

/// Returns whether all nodes with these names are in this state.
fn have_state(nodes: &[NodeView], names: &[&str], state: &str) -> bool {
    names.iter().all(|name| nodes.iter().any(|node| node.name == *name && node.state == state))
}

#[test]
fn tasks_move_after_lost_nodes_are_declared_down() {
    // With this option, the controller does not declare the nodes down by itself during the test.
    let args = ["--mass-loss-hold", "1h"];
    let controller_args = args.map(str::to_owned).to_vec();
    let mut cluster = Cluster::start_with(Options {
        controllers: 1,
        agents: 5,
        controller_args,
        ..Options::with_real_timeouts()
    });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, u32::try_from(TASKS).expect("the number fits")));
    let before = cluster.wait_for_running("idle/sleeper", TASKS, 90);
    let ids: BTreeSet<String> = before.iter().map(|task| task.id.clone()).collect();
    let lost_node_pids: Vec<u32> = before
        .iter()
        .filter(|task| LOST_NODES.contains(&task.node.as_str()))
        .filter_map(|task| task.pid)
        .collect();
    assert!(lost_node_pids.len() >= 3, "the three nodes have too few tasks: {before:#?}");

    // The containers keep running without their agents.
    (0..3).for_each(|index| cluster.kill_agent(index));
    let nodes = wait_until(
        "the three nodes are unknown",
        60,
        || cluster.nodes(),
        |nodes| have_state(nodes, &LOST_NODES, "unknown"),
    );
    assert!(have_state(&nodes, &["a4", "a5"], "ready"), "{nodes:#?}");
    for name in LOST_NODES {
        let message = &nodes.iter().find(|node| node.name == name).expect("the node is listed").message;
        assert!(message.contains(&format!("wharf node down {name}")), "the next step is missing: {message}");
    }
    // The loop takes longer than the timeout after which a single lost node is down.
    for _ in 0..20 {
        sleep(Duration::from_millis(500));
        assert!(have_state(&cluster.nodes(), &LOST_NODES, "unknown"), "{:#?}", cluster.nodes());
        let current_ids: BTreeSet<String> =
            cluster.all_tasks("idle/sleeper").into_iter().map(|task| task.id).collect();
        assert_eq!(current_ids, ids, "a task was moved or replaced");
    }
    assert!(lost_node_pids.iter().all(|pid| is_running(*pid)), "a container of a lost node was stopped");

    // A connected node cannot be declared down. The error suggests draining it instead.
    let (_, error) = cluster.run_err(&["node", "down", "a4", "--yes"]);
    assert!(error.contains("wharf node drain a4"), "a connected node was declared down: {error}");
    cluster.run_ok(&["node", "down", "a1", "a2", "a3", "--yes"]);
    wait_until(
        "the three nodes are down",
        30,
        || cluster.nodes(),
        |nodes| have_state(nodes, &LOST_NODES, "down"),
    );
    wait_until(
        "all tasks run on the other two nodes",
        90,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| tasks.len() == TASKS && tasks.iter().all(|task| !LOST_NODES.contains(&task.node.as_str())),
    );

    // The nodes return. Their tasks are kept instead of the replacements, because this spreads the tasks
    // better.
    (0..3).for_each(|index| cluster.start_agent(index));
    wait_until(
        "the three nodes are ready",
        60,
        || cluster.nodes(),
        |nodes| have_state(nodes, &LOST_NODES, "ready"),
    );
    wait_until(
        "only the original tasks run",
        60,
        || {
            let tasks = cluster.tasks("idle/sleeper").into_iter();
            tasks.filter(|task| task.state == "running").map(|task| task.id).collect::<BTreeSet<String>>()
        },
        |now| *now == ids,
    );
    assert!(lost_node_pids.iter().all(|pid| is_running(*pid)), "a container was stopped");
}
