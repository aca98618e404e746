//! Tests `wharf logs` with fake controllers. `cluster.script` has their answers, and records the requests.

use crate::support::{Cluster, service};
use wharf_proto::logs::{Line, pack_lines};
use wharf_proto::v1::LogEntry;

/// Returns a log line that was written `seconds` after the start of 1970.
fn entry(task: &str, stream: &str, seconds: u64, line: &str) -> LogEntry {
    LogEntry {
        task: task.to_owned(),
        task_id: task.to_owned(),
        node: "a1".to_owned(),
        stream: stream.to_owned(),
        at: seconds * 1_000_000_000,
        line: line.as_bytes().to_vec().into(),
        ..LogEntry::default()
    }
}

#[test]
fn lines_start_with_the_task_and_go_to_standard_output() {
    let cluster = Cluster::start(1);
    // `1, 1`: one task is running, and one is desired.
    cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
    cluster.script.logs.lock().unwrap().push_back(vec![
        entry("shop/web.1", "stdout", 1, "up"),
        entry("shop/web.2", "stderr", 2, "oh no"),
        entry("shop/web.3", "wharf", 3, "cannot read the log"),
    ]);
    let times = ["--since", "1970-01-01T00:00:01Z", "--until", "1970-01-01T00:00:09Z"];
    let outcome = cluster.run(&[&["logs", "web", "-t", "--tail", "5"], &times[..]].concat());
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    let expected = "shop/web.1 | 1970-01-01T00:00:01.000000000Z up\n\
                    shop/web.2 | 1970-01-01T00:00:02.000000000Z oh no\n";
    assert_eq!(outcome.out, expected);
    assert_eq!(outcome.err, "wharf: shop/web.3: cannot read the log\n");
    // The time in the request is in milliseconds.
    let request = &cluster.script.log_requests.lock().unwrap()[0];
    assert_eq!((request.target.as_str(), request.tail, request.since), ("shop/web", Some(5), 1000));
    assert_eq!(request.until, 9000);
    cluster.run(&["logs", "web", "--since", "yesterday"]).expect_failure(2, &["yesterday"]);
}

#[test]
fn a_broken_log_stream_continues_after_the_last_lines() {
    let cluster = Cluster::start(1);
    let lines = [
        entry("shop/web.1", "stdout", 1, "one"),
        entry("shop/web.2", "stdout", 2, "two"),
        entry("shop/web.1", "stdout", 3, "three"),
        entry("shop/web.2", "stdout", 4, "four"),
    ];
    // The lines of each stream that the fake controllers return. All but the last stream break.
    let mut logs = cluster.script.logs.lock().unwrap();
    logs.push_back(lines[..2].to_vec());
    // The second request starts at the first task's last line, so its batch repeats printed lines.
    logs.push_back(pack_lines(lines.map(Line::from).to_vec(), /* accepts_batches */ true));
    drop(logs);
    let printed = cluster.run(&["logs", "-f", "--tail", "2", "shop/web"]).expect_success();
    let expected = "shop/web.1 | one\nshop/web.2 | two\nshop/web.1 | three\nshop/web.2 | four\n";
    assert_eq!(printed, expected);
    let requests = cluster.script.log_requests.lock().unwrap();
    assert_eq!((requests[0].tail, requests[0].since), (Some(2), 0));
    assert!(requests[0].accepts_batches);
}

#[test]
fn a_broken_log_stream_continues_each_task_after_its_own_last_line() {
    let cluster = Cluster::start(1);
    // The first two tasks fill the same slot, so they have the same name.
    let line = |id: &str, seconds, text| LogEntry {
        task_id: id.to_owned(),
        ..entry(if id == "t3" { "shop/web.2" } else { "shop/web.1" }, "stdout", seconds, text)
    };
    let mut logs = cluster.script.logs.lock().unwrap();
    logs.push_back(vec![line("t1", 5, "old"), line("t2", 9, "new")]);
    logs.push_back(vec![line("t1", 5, "old"), line("t1", 6, "last"), line("t3", 1, "other")]);
    drop(logs);
    let printed = cluster.run(&["logs", "-f", "--tail", "2", "shop/web"]).expect_success();
    // The two tasks of a slot have two lines together.
    assert_eq!(printed, "shop/web.1 | new\nshop/web.1 | last\nshop/web.2 | other\n");
    let requests = cluster.script.log_requests.lock().unwrap();
    let continuation = requests[1].continuation.as_ref().unwrap();
    assert_eq!((continuation.tail, continuation.since), (Some(2), 0));
    let last_received = [("t1".to_owned(), 5_000_000_000), ("t2".to_owned(), 9_000_000_000)];
    assert_eq!(continuation.last_received, last_received.into());
}

#[test]
fn logs_of_several_services_are_merged_by_time() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 1, 1),
        service("shop/db", 1, 1),
        service("blog/api", 1, 1),
    ]);
    let lines = |task: &str, times: &[u64]| {
        times.iter().map(|seconds| entry(task, "stdout", *seconds, &seconds.to_string())).collect::<Vec<_>>()
    };
    // `logs_of` contains the log of each service, and `logs` the streams of consecutive requests.
    let mut logs = cluster.script.logs_of.lock().unwrap();
    logs.insert("shop/web".to_owned(), lines("shop/web.1", &[1, 4]));
    logs.insert("shop/db".to_owned(), lines("shop/db.1", &[2, 3]));
    logs.insert("blog/api".to_owned(), lines("blog/api.1", &[5]));
    drop(logs);
    let shop = "shop/web.1 | 1\nshop/db.1 | 2\nshop/db.1 | 3\nshop/web.1 | 4\n";
    assert_eq!(cluster.run(&["logs", "shop"]).expect_success(), shop);
    assert_eq!(cluster.run(&["logs", "web", "shop/db"]).expect_success(), shop);
    assert_eq!(cluster.run(&["logs", "api", "shop"]).expect_success(), format!("{shop}blog/api.1 | 5\n"));
    // With `-f`, lines are printed as they arrive, so their order can differ.
    let followed = cluster.run(&["logs", "-f", "shop"]).expect_success();
    let mut followed: Vec<&str> = followed.lines().collect();
    let mut shop: Vec<&str> = shop.lines().collect();
    followed.sort_unstable();
    shop.sort_unstable();
    assert_eq!(followed, shop);
}

#[test]
fn only_the_log_of_a_single_service_or_task_waits_for_its_start() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 0, 1)]);
    for (target, waits) in [("shop", false), ("web", true), ("shop/web", true), ("shop/web.1", true)] {
        cluster.script.logs.lock().unwrap().push_back(Vec::new());
        cluster.run(&["logs", target]).expect_success();
        assert_eq!(cluster.script.log_requests.lock().unwrap().pop().unwrap().no_wait, !waits, "{target}");
    }
}
