//! Names of stacks, services and tasks as arguments, and suggestions for misspelled names. Exit code 2 means
//! incorrect usage, and 4 that an object does not exist.

use crate::support::{Cluster, node, service, stack, task};
use wharf_proto::v1::object;

/// Starts a fake controller that returns these objects to the client.
fn start_shop_cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        stack("shop"),
        service("shop/web", 2, 2),
        service("shop/db", 1, 1),
        service("blog/api", 1, 1),
        task("shop/web.1", "t1", "running", ""),
        task("shop/web.2", "t2", "running", ""),
        task("shop/db.1", "t3", "running", ""),
        task("blog/api.1", "t4", "running", ""),
        node("worker-1", "ready"),
    ]);
    cluster
}

#[test]
fn get_accepts_the_names_of_stacks_and_services() {
    let cluster = start_shop_cluster();
    let names = |args: &[&str]| {
        let all = [args, &["-o", "name"]].concat();
        cluster.run(&all).expect_success().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(names(&["get", "tasks", "shop/web"]), ["shop/web.1", "shop/web.2"]);
    assert_eq!(names(&["get", "tasks", "shop"]), ["shop/web.1", "shop/web.2", "shop/db.1"]);
    assert_eq!(names(&["get", "tasks", "db.1", "web"]), ["shop/db.1", "shop/web.1", "shop/web.2"]);
    assert_eq!(names(&["get", "services", "shop"]), ["shop/db", "shop/web"]);
    assert_eq!(names(&["get", "services", "shop", "shop/db", "api"]), ["blog/api", "shop/db", "shop/web"]);
    cluster.run(&["get", "tasks", "-w", "web", "db"]).expect_failure(2, &["--watch"]);
    cluster.run(&["exec", "shop", "ls"]).expect_failure(2, &["shop is a stack", "shop/db, shop/web"]);
}

/// `wharf run --name my.app` creates the service `run/my.app`, because container names can contain dots.
#[test]
fn names_of_services_can_contain_dots() {
    let cluster = Cluster::start(1);
    // `wharf wait` prints this exit code, which shows that the name was resolved to the task.
    let mut ended = task("run/my.app.1", "t1", "complete", "");
    if let Some(object::Object::Task(task)) = &mut ended.object {
        task.exit_code = Some(3);
    }
    cluster.script.set_objects(vec![service("run/my.app", 0, 1), ended]);
    for name in ["my.app", "run/my.app", "my.app.1", "run/my.app.1"] {
        assert_eq!(cluster.run(&["wait", name]).expect_success(), "3\n", "{name}");
        let tasks = cluster.run(&["get", "tasks", "--all", name, "-o", "name"]).expect_success();
        assert_eq!(tasks, "run/my.app.1\n", "{name}");
    }
    assert_eq!(cluster.run(&["get", "services", "my.app", "-o", "name"]).expect_success(), "run/my.app\n");
    cluster.run(&["wait", "my.ap"]).expect_failure(4, &["did you mean run/my.app?"]);
}

#[test]
fn inspect_finds_other_objects_whose_name_looks_like_that_of_a_task() {
    let cluster = Cluster::start(1);
    // The part before the dot is the name of no service, of one, and of two.
    let nodes = ["a1.example.com", "db.example.com", "web.example.com"];
    let services = ["shop/db", "shop/web", "blog/web"].map(|name| service(name, 1, 1));
    cluster.script.set_objects(services.into_iter().chain(nodes.map(|name| node(name, "ready"))).collect());
    for name in nodes {
        let shown = cluster.run(&["inspect", name]).expect_success();
        assert!(shown.contains(&format!("\"name\": \"{name}\"")), "{shown}");
    }
    cluster.run(&["inspect", "a2.example.com"]).expect_failure(4, &["a2.example.com"]);
    cluster.run(&["inspect", "web"]).expect_failure(2, &["blog/web or shop/web"]);
}

#[test]
fn the_kind_is_optional_in_inspect_and_describe() {
    let cluster = start_shop_cluster();
    for (name, field) in [
        ("shop/web", "\"mode\": \"replicated\""),
        ("service/shop/web", "\"mode\": \"replicated\""),
        ("shop", "\"version\": 3"),
        ("worker-1", "\"availability\": \"active\""),
    ] {
        let text = cluster.run(&["inspect", name]).expect_success();
        assert!(text.contains(field), "{name}: {text}");
    }
    assert!(cluster.run(&["describe", "shop/web"]).expect_success().contains("Mode:"));
    assert!(cluster.run(&["describe", "web.1"]).expect_success().contains("Task:           shop/web.1"));
    cluster.run(&["describe", "thing", "web"]).expect_failure(2, &["unknown kind thing"]);
}

#[test]
fn the_most_similar_name_is_suggested() {
    let cluster = start_shop_cluster();
    for (args, suggestion) in [
        (&["get", "services", "shop/wbe"][..], "did you mean shop/web?"),
        (&["scale", "wbe=3"], "did you mean shop/web?"),
        (&["get", "tasks", "shop/db.2"], "did you mean shop/db.1?"),
        (&["describe", "node", "wroker-1"], "did you mean worker-1?"),
        (&["inspect", "shpo"], "did you mean shop?"),
        (&["get", "nodes", "--context", "tset"], "did you mean test?"),
    ] {
        cluster.run(args).expect_failure(4, &[suggestion]);
    }
    cluster.run(&["lgos", "web"]).expect_failure(2, &["'logs'"]);
    let unknown = cluster.run(&["get", "nodes", "elsewhere"]);
    assert!(unknown.code == 4 && !unknown.err.contains("did you mean"), "{unknown:#?}");
}
