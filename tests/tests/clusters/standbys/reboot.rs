//! The machine with the only controller and the standby reboots or crashes.

use super::{COUNTER, TIMEOUT, Trial, VOLUME, find_index};
use crate::refusal_advice::follow;
use nix::sys::signal::Signal;
use std::fs;
use wharf_tests::{Options, import_busybox, wait_for, wait_until};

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

#[test]
fn a_writer_that_the_controllers_need_outlives_its_agent_and_the_other_machine() {
    let controller_args = ["--name", "a1"].map(str::to_owned).into();
    let mut trial = Trial::start_with(Options { agents: 2, controller_args, ..Options::default() });
    trial.apply(COUNTER, &import_busybox(&trial.cluster, "1"), "{x-wharf-standby: {}}");
    trial.wait_for_copy();
    trial.cluster.run_ok(&["volume", "move", VOLUME, "--to", "a1"]);
    let read = || trial.wait_for_problem("standby-limited");
    wait_until("the lease is waived", TIMEOUT, read, |status| status.contains("lease"));
    assert_eq!(trial.wait_for_copy().0, "a1");
    let task = trial.find_task();

    trial.cluster.kill_agent(0);
    trial.expect_no_stop(&task, "without its agent");
    trial.wait_for_problem("failover-waiting");
    trial.cluster.expect_refusal(&format!("volume use {VOLUME} --node a2"), "wharf node rm a1");
    trial.cluster.kill_controller(0);
    trial.cluster.cut_power(1);
    trial.cluster.start_agent(0);
    trial.expect_no_stop(&task, "without a leader and the standby");
    trial.check_witness();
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
