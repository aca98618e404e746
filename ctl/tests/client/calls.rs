//! Exit codes, retries and failing controllers. The controllers are fakes that respond as `cluster.script`
//! says.

use crate::support::{Cluster, SHORT_TIMEOUT, node, service};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tonic::Status;

/// Waits until `condition` holds.
#[track_caller]
fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn each_kind_of_error_has_its_exit_code() {
    let mut cluster = Cluster::start(1);
    cluster.script.set_objects(vec![node("a1", "ready")]);
    cluster.run(&["get", "nodes"]).expect_success();
    cluster.run(&["get", "ghosts"]).expect_failure(2, &["ghosts"]);
    cluster.run(&["scale", "shop/web"]).expect_failure(2, &["SERVICE=NUMBER"]);
    cluster.run(&["get", "nodes", "a9"]).expect_failure(4, &["there is no node a9"]);
    // gRPC status with which the controller rejects a write, and the resulting exit code.
    for (status, code) in [
        (Status::failed_precondition("node a1 is ready: drain it first"), 1),
        (Status::invalid_argument("labels: too many"), 2),
        (Status::not_found("there is no node a1"), 4),
        (Status::aborted("it has changed since"), 5),
        (Status::already_exists("it is there already"), 5),
        (Status::permission_denied("agents may not do this"), 1),
    ] {
        let message = status.message().to_owned();
        cluster.script.reject_next_write(status);
        cluster.run(&["node", "cordon", "a1"]).expect_failure(code, &[&message]);
    }
    cluster.kill(0);
    let address = cluster.address(0);
    cluster
        .run(&["get", "nodes", "--timeout", SHORT_TIMEOUT])
        .expect_failure(3, &[&address, "wharf context ls"]);
}

#[test]
fn a_cluster_without_disk_space_is_not_unreachable() {
    let cluster = Cluster::start(1);
    let full = "the leader's disk is nearly full";
    // The client repeats the write until the timeout, and each attempt needs its own error. In this time,
    // there are far fewer than 50 attempts.
    (0..50).for_each(|_| cluster.script.reject_next_write(Status::resource_exhausted(full)));
    cluster.run(&["node", "cordon", "a1", "--timeout", SHORT_TIMEOUT]).expect_failure(1, &[full]);
}

#[test]
fn commands_that_need_confirmation_fail_without_a_terminal() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
    for args in [
        &["rm", "stack", "shop"][..],
        &["node", "rm", "a1"],
        &["node", "down", "a1"],
        &["controller", "rm", "c1"],
    ] {
        cluster.run(args).expect_failure(2, &["--yes"]);
    }
    assert_eq!(cluster.script.writes(), []);
    // Several nodes are declared down in a single write.
    cluster.run(&["node", "down", "a1", "a2", "--yes"]).expect_success();
    assert_eq!(cluster.script.writes().len(), 1);
}

#[test]
fn a_failed_plan_of_a_removal_does_not_mean_that_nothing_is_lost() {
    let cluster = Cluster::start(1);
    let warning = "it is unknown what is lost with unplannable: the planning has failed";
    cluster.run(&["node", "rm", "unplannable"]).expect_failure(2, &[warning, "--yes"]);
}

#[test]
fn a_write_is_retried_with_the_same_request_id() {
    let cluster = Cluster::start(1);
    for _ in 0..2 {
        cluster.script.reject_next_write(Status::unavailable("no leader is known yet"));
    }
    cluster.run(&["node", "cordon", "a1"]).expect_success();
    cluster.run(&["node", "cordon", "a1"]).expect_success();
    let ids: Vec<Vec<u8>> = cluster.script.writes().into_iter().map(|(_, id)| id).collect();
    // Three attempts of the first command, and one of the second. An id has 16 bytes.
    assert_eq!(ids.len(), 4);
    assert_eq!(ids.iter().map(Vec::len).collect::<BTreeSet<_>>(), [16].into());
    assert_eq!(ids[..3].iter().collect::<BTreeSet<_>>().len(), 1, "retries have the same id");
    assert_ne!(ids[2], ids[3], "another write has another id");
}

#[test]
fn a_write_is_retried_at_another_controller() {
    let mut cluster = Cluster::start(2);
    // The first controller receives the write, but is killed before it responds.
    cluster.script.withholds_responses.send_replace(true);
    let run = cluster.background(&["node", "cordon", "a1"]);
    wait_for("the write", || cluster.script.writes().len() == 1);
    cluster.kill(0);
    wait_for("the retry", || cluster.script.writes().len() >= 2);
    cluster.script.withholds_responses.send_replace(false);
    let outcome = run.finish();
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    let writes = cluster.script.writes();
    assert_eq!(writes.iter().collect::<BTreeSet<_>>().len(), 1, "the same write each time: {writes:?}");
}

#[test]
fn unreachable_controllers_are_skipped() {
    let mut cluster = Cluster::start(3);
    cluster.script.set_objects(vec![node("a1", "ready")]);
    cluster.kill(0);
    cluster.kill(2);
    assert!(cluster.run(&["get", "nodes"]).expect_success().contains("a1"));
    let reachable = cluster.address(1);
    assert!(cluster.run(&["get", "nodes", "--controller", &reachable]).expect_success().contains("a1"));
}

#[test]
fn controllers_of_another_cluster_are_rejected() {
    let cluster = Cluster::start(1);
    let other = Cluster::start(1);
    let outcome =
        cluster.run(&["get", "nodes", "--timeout", SHORT_TIMEOUT, "--controller", &other.address(0)]);
    outcome.expect_failure(3, &["belongs to another cluster"]);
}

#[test]
fn only_the_token_is_printed_to_standard_output() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.run(&["token", "show", "--role", "agent"]).expect_success(), "wharf-agent-secret\n");
}

#[test]
fn ctrl_c_exits_with_130_and_reports_a_pending_change() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![node("a1", "ready")]);
    let mut watching = cluster.background(&["get", "nodes", "-w", "-o", "name"]);
    assert_eq!(watching.read_line(), "a1");
    kill(Pid::from_raw(watching.pid()), Signal::SIGINT).unwrap();
    let outcome = watching.finish();
    assert_eq!((outcome.code, outcome.err.as_str()), (130, ""));

    cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
    // After the write, only 1 of 3 tasks runs, so the command waits until it is interrupted.
    cluster.script.on_next_write(|objects| {
        objects.send_replace(vec![service("shop/web", 1, 3)]);
    });
    let scaling = cluster.background(&["scale", "shop/web=3"]);
    wait_for("the write", || cluster.script.writes().len() == 1);
    kill(Pid::from_raw(scaling.pid()), Signal::SIGINT).unwrap();
    scaling.finish().expect_failure(130, &["continues"]);
}

#[test]
fn a_closed_output_is_no_failure() {
    let cluster = Cluster::start(1);
    // With 2000 nodes, the lists are long, so that they are still being written when the output is closed.
    cluster.script.set_objects((0..2000).map(|number| node(&format!("node-{number}"), "ready")).collect());
    for args in
        [&["completion", "bash"][..], &["get", "nodes", "-o", "json"], &["get", "nodes", "-o", "name"]]
    {
        let (status, errors) = cluster.background(args).close_output();
        assert!(status.success() && errors.is_empty(), "{args:?}: {status} {errors}");
    }
}
