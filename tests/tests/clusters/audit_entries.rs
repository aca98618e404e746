//! Checks of the audit log, which tests on other topics add to the actions that they perform anyway.

use serde_json::Value;
use wharf_tests::{Cluster, wait_until};

/// Waits until each text is part of an entry in the form `USER: ACTION OBJECT RESULT DETAIL`.
pub(crate) fn expect_entries(cluster: &Cluster, expected: &[&str]) {
    let describe = |line: &str| {
        let entry: Value = serde_json::from_str(line).expect("each line is JSON");
        let [user, action, object, result, detail] = ["user", "action", "object", "result", "detail"]
            .map(|name| entry[name].as_str().expect("each entry has all fields"));
        format!("{user}: {action} {object} {result} {detail}")
    };
    wait_until(
        &format!("the audit log has {expected:?}"),
        30,
        || cluster.run_ok(&["audit", "-o", "json"]).lines().map(describe).collect::<Vec<_>>(),
        |entries| expected.iter().all(|text| entries.iter().any(|entry| entry.contains(text))),
    );
}

/// Filters the log with the options of `wharf audit`, and turns a log server on and off.
pub(crate) fn check_audit_commands(cluster: &Cluster) {
    for filter in [["--user", "nobody"], ["--stack", "nothing"], ["--until", "24h"]] {
        assert_eq!(cluster.run_ok(&["audit", "-o", "json", filter[0], filter[1]]), "", "{filter:?}");
    }
    // Nothing listens at this port of the controller's host.
    let url = "http://127.0.0.1:1/log";
    let header = cluster.write_file("header", "Bearer hunter2\n");
    cluster.run_ok(&["audit", "server", url, "--authorization-file", &header]);
    let status = wait_until(
        "the server's problem is shown",
        30,
        || cluster.run_ok(&["audit", "server"]),
        |status| status.contains("Problem:"),
    );
    assert!(status.contains(url) && status.contains("Waiting:") && !status.contains("hunter2"), "{status}");
    cluster.run_ok(&["audit", "server", "--off"]);
    assert!(cluster.run_ok(&["audit", "server"]).contains("sent to no server"));
}
