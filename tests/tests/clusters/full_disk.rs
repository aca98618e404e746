//! Tests a node with a full disk: it reports the problem, keeps its tasks and gets no new ones.

use std::{fs, path::Path};
use wharf_tests::{Cluster, NodeView, Options, fill_disk, import_busybox, stack, wait_until};

fn find_a1(cluster: &Cluster) -> NodeView {
    cluster.nodes().into_iter().find(|node| node.name == "a1").expect("the node is listed")
}

#[test]
fn a_node_with_a_full_disk_gets_no_new_tasks() {
    let cluster = Cluster::start_with(Options {
        controllers: 1,
        agents: 2,
        agent_disk_size: Some(96 << 20),
        ..Options::default()
    });
    cluster.allow_error("this node takes no new tasks");
    cluster.allow_error("No space left on device");
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 2));
    let before = cluster.wait_for_running("idle/sleeper", 2, 60);
    cluster.apply(&stack::sleeper(&image, 1).replace("idle", "all").replace("replicas: 1", "mode: global"));
    cluster.wait_for_running("all/sleeper", 2, 60);
    let filler = fill_disk(Path::new(&cluster.path("a1")));
    // The controller does not know yet that the disk is full, and may assign new tasks to a1. The agent
    // cannot store them, so they have to run on a2.
    cluster.apply(&stack::sleeper(&image, 6));
    let running = cluster.wait_for_running("idle/sleeper", 6, 60);
    let on_full: Vec<&str> =
        running.iter().filter(|task| task.node == "a1").map(|task| task.id.as_str()).collect();
    let existing = before.iter().find(|task| task.node == "a1").expect("each node has a task");
    assert_eq!(on_full, [existing.id.as_str()], "a1 must only have its existing task: {running:#?}");
    let node = wait_until(
        "a1 reports its full disk",
        30,
        || find_a1(&cluster),
        |node| node.message.contains("its disk is full"),
    );
    assert_eq!(node.state, "ready");
    let table = cluster.run_ok(&["get", "nodes"]);
    assert!(table.contains("troubled") && table.contains("free some space in"), "{table}");
    let described = cluster.run_ok(&["describe", "node", "a1"]);
    assert!(described.contains("troubled since"), "{described}");
    let events = cluster.run_ok(&["events", "--since", "10m", "a1"]);
    assert!(events.contains("troubled") && events.contains("its disk is full"), "{events}");
    // The global service keeps its task on a1.
    let services = cluster.run_ok(&["get", "services", "all/sleeper"]);
    assert!(services.contains("2/2"), "{services}");

    // All other tasks run on a2 and cannot move to a1.
    let drained = cluster.run_ok(&["node", "drain", "a2", "--detach"]);
    assert!(drained.contains("idle/sleeper lost 5 of 6 tasks: "), "{drained}");
    assert!(drained.contains("its disk is full"), "{drained}");
    fs::remove_file(filler).expect("delete the file");
    wait_until(
        "a1 runs all tasks",
        60,
        || cluster.running_tasks("idle/sleeper"),
        |tasks| tasks.len() == 6 && tasks.iter().all(|task| task.node == "a1"),
    );
    assert_eq!(find_a1(&cluster).message, "");
}
