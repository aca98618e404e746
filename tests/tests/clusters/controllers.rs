//! Kills controllers. Acknowledged changes are kept, and containers keep running.

use std::collections::BTreeMap;
use wharf_tests::{Cluster, Options, TaskView, import_busybox, is_running, stack, wait_until};

fn pids(tasks: &[TaskView]) -> BTreeMap<String, Option<u32>> {
    tasks.iter().map(|task| (task.name.clone(), task.pid)).collect()
}

#[test]
fn writes_continue_after_the_leader_is_killed() {
    let mut cluster = Cluster::start_with(Options::with_real_timeouts());
    // The image's tag has no meaning here.
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 3));
    let before = pids(&cluster.wait_for_running("idle/sleeper", 3, 60));

    let leader = cluster.leader();
    cluster.run_ok(&["node", "label", "a1", "acknowledged=yes"]);
    cluster.kill_controller(leader);
    cluster.run_ok(&["scale", "idle/sleeper=5"]);
    let after = pids(&cluster.wait_for_running("idle/sleeper", 5, 60));
    assert!(
        before.iter().all(|(name, pid)| after.get(name) == Some(pid)),
        "{after:?} lacks tasks of {before:?}"
    );
    let nodes = cluster.run_ok(&["get", "nodes", "-o", "json"]);
    assert!(nodes.contains("acknowledged"), "an acknowledged write is missing: {nodes}");

    cluster.start_controller(leader);
    wait_until(
        "the killed controller is back",
        60,
        || cluster.controllers(),
        |all| all.iter().all(|controller| controller.reachable),
    );
}

#[test]
fn the_versions_of_all_controllers_are_known_through_each() {
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::default() });
    let expected = format!("controllers {}: c1, c2, c3\n", env!("CARGO_PKG_VERSION"));
    for address in cluster.controller_addresses() {
        cluster.wait_for_output(&format!("version --controller {address}"), &[&expected]);
    }
}

#[test]
fn all_controllers_can_be_killed_and_restarted() {
    let mut cluster = Cluster::start_with(Options::with_real_timeouts());
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = pids(&cluster.wait_for_running("idle/sleeper", 6, 60));

    for index in 0..3 {
        cluster.kill_controller(index);
    }
    let (code, error) = cluster.run_err(&["get", "nodes", "--timeout", "2s"]);
    assert_eq!(code, 3, "wrong exit code without controllers: {error}");
    for pid in before.values().flatten() {
        assert!(is_running(*pid), "container {pid} has ended without controllers");
    }
    for index in 0..3 {
        cluster.start_controller(index);
    }
    wait_until(
        "the nodes are ready again",
        60,
        || cluster.nodes(),
        |nodes| nodes.iter().all(|node| node.state == "ready"),
    );
    let after = pids(&cluster.wait_for_running("idle/sleeper", 6, 60));
    assert_eq!(before, after, "a container was replaced");
    cluster.run_ok(&["scale", "idle/sleeper=7"]);
    cluster.wait_for_running("idle/sleeper", 7, 60);
}

/// The status of a running controller never changes to unreachable. The requests take longer than several
/// elections, so that a wrong status is noticed.
#[test]
fn running_controllers_are_always_reachable() {
    let cluster = Cluster::start_with(Options { agents: 0, ..Options::with_real_timeouts() });
    for attempt in 0..200 {
        let all = cluster.controllers();
        assert!(
            all.len() == 3 && all.iter().all(|controller| controller.reachable),
            "attempt {attempt}: {all:#?}"
        );
    }
}
