//! `wharf get`, `describe` and other lists. The controllers are fakes, and `script` contains the objects that
//! they return. The first argument of `expect_failure` is the expected exit code: 2 for wrong arguments, 4
//! for missing objects.

use crate::support::{Cluster, controller, node, service, task};

#[test]
fn lists_support_every_output_format() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![node("a1", "ready"), node("a2", "down"), controller("c1", "leader")]);
    let expected = "\
NAME  STATE  AVAILABILITY  TASKS  ADDRESS  AGE  MESSAGE
a1    ready  active        0
a2    down   active        0
";
    assert_eq!(cluster.run(&["get", "nodes"]).expect_success(), expected);
    assert_eq!(cluster.run(&["get", "node", "a2", "-o", "name"]).expect_success(), "a2\n");

    let json: serde_json::Value =
        serde_json::from_str(&cluster.run(&["get", "nodes", "-o", "json"]).expect_success()).unwrap();
    let names: Vec<&str> =
        json.as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["a1", "a2"]);
    assert_eq!(json[1]["state"], "down");

    let printed = cluster.run(&["get", "controllers", "-o", "json"]).expect_success();
    assert!(
        printed.lines().any(|line| line.trim_end_matches(',').trim() == "\"role\": \"leader\""),
        "{printed}"
    );
    assert!(cluster.run(&["get", "nodes", "-o", "yaml"]).expect_success().contains("name: a1"));
    assert_eq!(cluster.run(&["node", "ls", "-o", "name"]).expect_success(), "a1\na2\n");
}

#[test]
fn an_empty_list_prints_no_objects() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.run(&["get", "tasks", "--all", "-o", "name"]).expect_success(), "");
    assert_eq!(cluster.run(&["get", "tasks", "-o", "json"]).expect_success(), "[]\n");
    let table = cluster.run(&["get", "tasks"]);
    assert_eq!((table.code, table.out.as_str(), table.err.as_str()), (0, "", "no objects found\n"));
}

#[test]
fn a_watch_continues_at_another_controller_and_reports_only_changes() {
    let mut cluster = Cluster::start(2);
    cluster.script.set_objects(vec![node("a1", "ready"), node("a2", "ready")]);
    let mut watch = cluster.background(&["get", "nodes", "-w"]);
    assert!(watch.read_line().starts_with("NAME  STATE"));
    assert!(watch.read_line().starts_with("a1    ready"));
    assert!(watch.read_line().starts_with("a2    ready"));
    cluster.script.set_objects(vec![node("a1", "ready"), node("a2", "down")]);
    assert!(watch.read_line().starts_with("a2    down"));

    cluster.kill(0);
    cluster.script.set_objects(vec![node("a1", "down"), node("a3", "ready")]);
    let mut lines = [watch.read_line(), watch.read_line(), watch.read_line()];
    lines.sort();
    assert!(lines[0].starts_with("a1    down"), "{lines:?}");
    assert_eq!(lines[1], "a2 was removed");
    assert!(lines[2].starts_with("a3    ready"), "{lines:?}");
}

#[test]
fn unique_names_of_services_and_tasks_need_no_stack() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 1, 1),
        service("shop/db", 1, 1),
        service("blog/web", 1, 1),
        task("shop/db.1", "t1", "running", ""),
        task("shop/web.1", "t2", "running", ""),
    ]);
    assert_eq!(cluster.run(&["get", "services", "db", "-o", "name"]).expect_success(), "shop/db\n");
    assert_eq!(
        cluster.run(&["get", "tasks", "--service", "db", "-o", "name"]).expect_success(),
        "shop/db.1\n"
    );
    assert_eq!(cluster.run(&["get", "tasks", "db.1", "-o", "name"]).expect_success(), "shop/db.1\n");
    cluster.run(&["get", "tasks", "--service", "web"]).expect_failure(2, &["blog/web or shop/web"]);
    cluster.run(&["scale", "cache=2"]).expect_failure(4, &["cache"]);
}

#[test]
fn descriptions_contain_the_reasons() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 1, 2),
        task("shop/web.1", "t1", "running", ""),
        task("shop/web.2", "t2", "pending", "3 of 3 nodes: not enough memory"),
    ]);
    let text = cluster.run(&["describe", "service", "web"]).expect_success();
    for word in ["shop/web", "1 of 2", "shop/web.2", "3 of 3 nodes: not enough memory"] {
        assert!(text.contains(word), "\"{word}\" is missing: {text}");
    }
    let text = cluster.run(&["describe", "task", "shop/web.2"]).expect_success();
    assert!(text.contains("not enough memory"), "{text}");
    cluster.run(&["describe", "service", "shop/db"]).expect_failure(4, &["shop/db"]);
    // Registries cannot be described, so the message names another command.
    cluster.run(&["describe", "registry", "docker.io"]).expect_failure(2, &["wharf inspect"]);
}
