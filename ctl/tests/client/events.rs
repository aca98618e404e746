//! `wharf events`.

use crate::support::{Cluster, event};

#[test]
fn events_are_filtered_by_time_count_name_and_action() {
    let cluster = Cluster::start(1);
    // The numbers are the sequence number of an event, and its time in seconds after the start of 1970.
    cluster.script.set_objects(vec![
        event(1, 10, "shop/web.1", "running"),
        event(2, 20, "shop/db.1", "failed"),
        event(3, 30, "shop/web.2", "running"),
        event(4, 40, "a1", "down"),
    ]);
    // `-o name` prints the sequence numbers of events.
    let numbers = |args: &[&str]| {
        let all = [&["events", "-o", "name"], args].concat();
        cluster.run(&all).expect_success().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(numbers(&[]), ["1", "2", "3", "4"]);
    assert_eq!(numbers(&["--since", "1970-01-01T00:00:20Z"]), ["2", "3", "4"]);
    assert_eq!(numbers(&["--tail", "1"]), ["4"]);
    assert_eq!(numbers(&["--since", "1970-01-01T00:00:20Z", "-n", "1", "shop"]), ["3"]);
    assert_eq!(numbers(&["web"]), ["1", "3"]);
    assert_eq!(numbers(&["--action", "failed,down"]), ["2", "4"]);
    cluster.run(&["events", "--since", "yesterday"]).expect_failure(2, &["yesterday"]);

    let mut followed = cluster.background(&["events", "-f", "-o", "name", "--tail", "1", "web"]);
    assert_eq!(followed.read_line(), "3");
    cluster
        .script
        .set_objects(vec![event(5, 50, "shop/db.1", "running"), event(6, 60, "shop/web.3", "running")]);
    assert_eq!(followed.read_line(), "6");
}
