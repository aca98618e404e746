//! `wharf status` with fake controllers.

use crate::support::{Cluster, controller, node, service};

#[test]
fn problems_are_printed_with_quoted_commands() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        node("a1", "ready"),
        controller("c1", "leader"),
        service("shop/web", 1, 1),
    ]);
    let printed = cluster.run(&["status"]).expect_success();
    assert!(printed.starts_with("everything is all right"), "{printed}");

    cluster.script.set_objects(vec![node("a\u{1b}1", "down"), controller("c1", "leader")]);
    let outcome = cluster.run(&["status"]);
    let expected = r#"critical: Node a\u{1b}1 is down (node-lost:a\u{1b}1)
    its agent is not connected
    On its machine, check: systemctl status wharf-agent
    If the machine is gone: wharf node rm "$(printf 'a\0331')"

1 problem needs attention"#;
    assert!(outcome.code == 1 && outcome.out.starts_with(expected), "{outcome:#?}");
    assert!(outcome.err.starts_with("the loss of c1 would stop the cluster"), "{outcome:#?}");
    let list: serde_json::Value = serde_json::from_str(&cluster.run(&["status", "-o", "json"]).out).unwrap();
    assert_eq!(list["problems"][0]["kind"], "node-lost");
}
