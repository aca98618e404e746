//! The machine with the only controller and the standby reboots or crashes.

use super::{COUNTER, TIMEOUT, Trial, find_index};
use crate::refusal_advice::follow;
use nix::sys::signal::Signal;
use std::fs;
use wharf_tests::{import_busybox, wait_for, wait_until};

#[test]
fn a_writer_outlives_the_reboot_of_its_standby_and_the_only_controller() {
    let mut trial = Trial::start(2, &[]);
    trial.apply(COUNTER, &import_busybox(&trial.cluster, "1"), "{x-wharf-standby: {}}");
    let (writer, standby) = trial.wait_for_copy();
    trial.wait_for_writes(|node| node == writer);
    let task = trial.find_task();

    trial.cluster.kill_controller(0);
    fs::write(trial.directory.path().join("state"), "stopping\n").unwrap();
    let agent = trial.cluster.agent(find_index(&standby)).unwrap();
    agent.signal(Signal::SIGTERM);
    let read_status = || fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    wait_for("the agent has ended", TIMEOUT, || read_status().contains("zombie").then_some(()));
    trial.cluster.cut_power(find_index(&standby));
    trial.expect_no_stop(&task, "while the controller and the standby reboot");

    fs::write(trial.directory.path().join("state"), "running\n").unwrap();
    trial.cluster.start_controller(0);
    trial.cluster.restore_power(find_index(&standby));
    let list = || trial.cluster.run(&["volume", "ls"]);
    wait_until("the leader answers", TIMEOUT, list, |list| list.status.success());
    assert_eq!(trial.wait_for_copy(), (writer, standby));
    assert_eq!(trial.find_task().pid, task.pid, "the task was replaced");
}

#[test]
fn a_third_node_lets_a_writer_outlive_the_crash_of_its_standby_and_the_only_controller() {
    let mut trial = Trial::start(3, &[]);
    trial.apply(COUNTER, &import_busybox(&trial.cluster, "1"), "{x-wharf-standby: {}}");
    let read = || trial.wait_for_problem("standby-limited");
    wait_until("the volume has an arbiter", TIMEOUT, read, |status| status.contains("renews"));
    let (writer, standby) = trial.wait_for_copy();
    trial.wait_for_writes(|node| node == writer);
    let task = trial.find_task();

    trial.cluster.kill_controller(0);
    trial.cluster.cut_power(find_index(&standby));
    trial.expect_no_stop(&task, "without the controller and the standby");
}

/// Starts a volume whose lease a third node renews. Returns its writer, and the command that removes that
/// node.
fn start_with_third_node() -> (Trial, String, String) {
    let trial = Trial::start(3, &[]);
    trial.apply(COUNTER, &import_busybox(&trial.cluster, "1"), "{x-wharf-standby: {}}");
    let read = || trial.wait_for_problem("standby-limited");
    wait_until("the volume has an arbiter", TIMEOUT, read, |status| status.contains("renews"));
    let (writer, standby) = trial.wait_for_copy();
    let third = ["a1", "a2", "a3"]
        .into_iter()
        .find(|node| *node != writer && *node != standby)
        .expect("a third node");
    trial.cluster.allow_error("this node was removed from the cluster");
    (trial, writer, format!("node rm {third} --force --yes"))
}

#[test]
fn the_third_node_of_a_lease_is_removed_after_a_writer_that_is_off() {
    let (mut trial, writer, removal) = start_with_third_node();
    trial.cluster.cut_power(find_index(&writer));
    let (_, refusal) = trial.cluster.run_err(&Vec::from_iter(removal.split(' ')));
    follow(&trial.cluster, &refusal, &format!("wharf node rm {writer}"), &[]);
    trial.cluster.run_line(&removal);
}

#[test]
fn the_third_node_of_a_lease_is_removed_only_while_the_writer_answers() {
    let (trial, writer, removal) = start_with_third_node();
    let agent = trial.cluster.agent(find_index(&writer)).unwrap();
    agent.signal(Signal::SIGSTOP);
    trial.cluster.expect_refusal(&removal, &format!("wharf node rm {writer}"));
    agent.signal(Signal::SIGCONT);
    let remove = || trial.cluster.run(&Vec::from_iter(removal.split(' ')));
    wait_until("the node is removed", TIMEOUT, remove, |output| output.status.success());
}
