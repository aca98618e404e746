//! Kills and restarts agents. Their containers keep running. A container that ends while its agent is not
//! running is replaced, and a hung shim affects no other container. Agents stop their containers only when
//! the machine shuts down. Other nodes then take over the tasks at once.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{fs, os::unix::fs::PermissionsExt, path::Path};
use wharf_tests::{Cluster, Options, import_busybox, is_running, stack, wait_for, wait_until};

/// Returns the parent of a process.
fn find_parent(pid: u32) -> Pid {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process is running");
    // The name is followed by the state and the parent.
    let fields = stat.rsplit_once(") ").expect("the process name is in parentheses").1;
    Pid::from_raw(
        fields.split(' ').nth(1).and_then(|parent| parent.parse().ok()).expect("the value is a number"),
    )
}

#[test]
fn containers_survive_their_agent() {
    // This program replaces systemctl, which agents use to detect a shutdown.
    let programs = tempfile::tempdir().expect("create a directory");
    let systemctl = programs.path().join("systemctl");
    let state = programs.path().join("state");
    fs::write(&systemctl, format!("#!/bin/sh\ncat {}\n", state.display())).expect("write a file");
    fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).expect("make the program executable");
    let path = std::env::var("PATH").unwrap_or_default();
    let agent_path = format!("{}:{path}", programs.path().display());
    // With a slow disk, a restart of the agent can take so long that its tasks would be replaced.
    let mut cluster = Cluster::start_with(Options { agent_path, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 6));
    let before = cluster.wait_for_running("idle/sleeper", 6, 60);
    // The directory of the start may be deleted later.
    let directory = format!("/proc/{}/cwd", cluster.agent(0).expect("the agent runs").pid());
    assert_eq!(fs::read_link(directory).expect("read a link"), Path::new("/"));

    cluster.kill_agent(0);
    for pid in before.iter().filter_map(|task| task.pid) {
        assert!(is_running(pid), "container {pid} has ended without its agent");
    }
    // Stop one shim, which is the parent of the container's process.
    let hung = before.iter().find(|task| task.node == "a1").expect("a1 runs a task");
    let shim = find_parent(hung.pid.expect("a running task has a process"));
    kill(shim, Signal::SIGSTOP).expect("stop the shim");
    cluster.start_agent(0);
    cluster.wait_until_nodes_are_ready();
    let after = cluster.wait_for_running("idle/sleeper", 6, 30);
    let list = |tasks: &[wharf_tests::TaskView]| -> Vec<(String, Option<u32>)> {
        tasks.iter().map(|task| (task.id.clone(), task.pid)).collect()
    };
    assert_eq!(list(&before), list(&after), "the same tasks with the same processes");
    wait_until(
        "the task reports the hung shim",
        30,
        || cluster.all_tasks("idle/sleeper"),
        |tasks| tasks.iter().any(|task| task.id == hung.id && task.message.contains("has not responded")),
    );
    kill(shim, Signal::SIGCONT).expect("continue the shim");

    // A container that ends while its agent is not running is replaced.
    let victim = after.iter().find(|task| task.node == "a1").expect("a1 runs a task").clone();
    cluster.kill_agent(0);
    let pid = victim.pid.expect("a running task has a process");
    kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL).expect("kill the container");
    cluster.start_agent(0);
    // 137 is the exit code after SIGKILL.
    wait_until(
        "the exit is reported",
        30,
        || cluster.all_tasks("idle/sleeper"),
        |tasks| {
            tasks
                .iter()
                .any(|task| task.id == victim.id && task.state == "failed" && task.exit_code == Some(137))
        },
    );
    cluster.wait_for_running("idle/sleeper", 6, 30);

    stop_agent(&mut cluster, &state);
}

/// `state` is the file that `systemctl` prints.
fn stop_agent(cluster: &mut Cluster, state: &Path) {
    // An agent that is stopped leaves its containers running, unless the machine shuts down.
    let pids_on_a1 = |tasks: Vec<wharf_tests::TaskView>| -> Vec<u32> {
        tasks.into_iter().filter(|task| task.node == "a1").filter_map(|task| task.pid).collect()
    };
    for (system_state, keeps_containers) in [("running", true), ("stopping", false)] {
        fs::write(state, format!("{system_state}\n")).expect("write a file");
        let tasks = cluster.wait_for_running("idle/sleeper", 6, 60);
        let task = tasks.iter().find(|task| task.node == "a1").expect("a1 runs a task").name.clone();
        wait_for("the agent to be back", 30, || {
            cluster.run(&["exec", &task, "true"]).status.success().then_some(())
        });
        let pids = pids_on_a1(tasks);
        assert!(!pids.is_empty() && pids.iter().copied().all(is_running));
        let message = if keeps_containers { "containers keep running" } else { "the machine shuts down" };
        cluster.agent(0).expect("the agent is running").signal(Signal::SIGTERM);
        wait_for("the agent's log message", 30, || {
            cluster.agent(0).expect("the agent is running").output().contains(message).then_some(())
        });
        if keeps_containers {
            cluster.kill_agent(0);
            assert!(pids.iter().copied().all(is_running));
            cluster.start_agent(0);
            // An agent that is stopped before it has a session would not stop its containers.
            cluster.wait_until_nodes_are_ready();
        } else {
            wait_until(
                "other nodes run all tasks",
                30,
                || cluster.running_tasks("idle/sleeper"),
                |tasks| tasks.len() == 6 && tasks.iter().all(|task| task.node != "a1"),
            );
            wait_for("the end of the containers", 60, || {
                (!pids.iter().copied().any(is_running)).then_some(())
            });
            let events = cluster.run_ok(&["events", "--since", "10m"]);
            let find_last = |words: [&str; 2]| {
                let lines: Vec<&str> = events.lines().collect();
                lines.iter().rposition(|line| words.iter().all(|word| line.contains(word)))
            };
            assert!(find_last(["a1", "its machine shuts down"]).is_some(), "{events}");
            // Without the report of the shutdown, a1 would have to miss several heartbeats before its tasks
            // move.
            let down = find_last(["a1", "its machine was shut down"]).unwrap_or(usize::MAX);
            assert!(find_last(["idle/sleeper", "running"]).is_some_and(|last| last < down), "{events}");
        }
    }
}
