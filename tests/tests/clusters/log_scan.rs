//! The harness fails a test whose programs have logged a panic, or an error that the test has not declared.

use std::{
    fs::OpenOptions,
    io::Write,
    panic::{AssertUnwindSafe, catch_unwind},
    process::Command,
};
use wharf_tests::{Cluster, Options, compile_guest, wait_until};

const METRICS_ERROR: &str = "cannot serve metrics";

/// Starts a cluster whose controller logs an error, because its metrics get an address of another host.
fn start_faulty_cluster() -> Cluster {
    let controller_args = vec!["--metrics-listen".to_owned(), "10.88.0.2:7480".to_owned()];
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 0, controller_args, ..Options::default() });
    wait_until("the error is logged", 30, || cluster.read_log("c1"), |log| log.contains(METRICS_ERROR));
    cluster
}

fn expect_failure_at_end(cluster: Cluster) -> String {
    let failure = catch_unwind(AssertUnwindSafe(|| drop(cluster))).expect_err("the end of the cluster fails");
    *failure.downcast().expect("the failure has a message")
}

#[test]
fn an_undeclared_error_fails_the_test() {
    let cluster = start_faulty_cluster();
    cluster.allow_error("another error");
    let failure = expect_failure_at_end(cluster);
    assert!(failure.contains("c1.log") && failure.contains(METRICS_ERROR), "{failure}");
}

#[test]
fn a_panic_fails_the_test_even_if_it_is_declared() {
    let cluster = start_faulty_cluster();
    cluster.allow_error(METRICS_ERROR);
    cluster.allow_error("panicked");
    let mut log = OpenOptions::new().append(true).open(cluster.path("registry.log")).expect("it has a log");
    // No input makes Wharf's programs panic.
    let panic = Command::new(compile_guest("panic")).output().expect("the guest runs").stderr;
    log.write_all(&panic).expect("the log can be written");
    let failure = expect_failure_at_end(cluster);
    assert!(failure.contains("a background task has died") && !failure.contains(METRICS_ERROR), "{failure}");
}
