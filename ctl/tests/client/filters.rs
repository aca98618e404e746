//! The filters of `wharf get`, in lists and watches. The controllers are fakes.

use crate::support::{Cluster, network, node, service, stack, task};
use std::collections::BTreeMap;
use wharf_proto::{
    kinds::FromObject,
    v1::{
        Node, NodeDescription, Object, Reservation, Resources, Service, ServiceSpec, Task, Volume, WaitLink,
    },
};

fn edit<T: FromObject + Into<Object>>(object: Object, change: impl FnOnce(&mut T)) -> Object {
    let mut message = T::from_object(object).unwrap();
    change(&mut message);
    message.into()
}

fn label(key: &str, value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(key.to_owned(), value.to_owned())])
}

fn place(name: &str, state: &str, node: &str, node_state: &str) -> Object {
    edit(task(name, name, state, ""), |task: &mut Task| {
        node.clone_into(&mut task.node);
        node_state.clone_into(&mut task.node_state);
    })
}

/// `shop/web` runs on a1, `shop/db` on the lost node a2, and `blog/web` has failed on a3.
fn list_objects() -> Vec<Object> {
    let create_volume = |name: &str, user: &str| {
        Object::from(Volume { name: name.to_owned(), used_by: vec![user.to_owned()], ..Volume::default() })
    };
    vec![
        edit(node("a1", "ready"), |node: &mut Node| node.labels = label("zone", "north")),
        edit(node("a2", "down"), |node: &mut Node| node.labels = label("zone", "south")),
        edit(node("a3", "ready"), |node: &mut Node| node.availability = "drained".to_owned()),
        stack("shop"),
        stack("blog"),
        service("shop/web", 1, 1),
        edit(service("shop/db", 1, 1), |service: &mut Service| {
            service.spec = Some(ServiceSpec { labels: label("tier", "data"), ..ServiceSpec::default() });
        }),
        service("blog/web", 0, 1),
        place("shop/web.1", "running", "a1", "ready"),
        place("shop/db.1", "running", "a2", "down"),
        place("blog/web.1", "failed", "a3", "ready"),
        create_volume("shop_data", "shop/db"),
        create_volume("shop_uploads", "shop/web"),
        network("shop_back", "shop", &["shop/db", "shop/web"]),
        network("shop_front", "shop", &["shop/web"]),
    ]
}

fn start_cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(list_objects());
    cluster
}

#[test]
fn each_filter_selects() {
    let cluster = start_cluster();
    for (query, expected) in [
        ("services --node a1", "shop/web"),
        ("services --node a3", ""),
        ("services -l tier=data", "shop/db"),
        ("services --state starting", "blog/web"),
        ("stacks --node a2", "shop"),
        ("stacks --service blog/web", "blog"),
        ("stacks --state running", "shop"),
        ("nodes --stack shop", "a1 a2"),
        ("nodes --service shop/db", "a2"),
        ("nodes -l zone", "a1 a2"),
        ("nodes -l zone -l zone=south", "a2"),
        ("nodes --state down,Drained", "a2 a3"),
        ("tasks -l tier=data", "shop/db.1"),
        ("tasks --state running", "shop/web.1"),
        ("tasks --state unknown", "shop/db.1"),
        ("volumes --service shop/db", "shop_data"),
        ("networks --service shop/db", "shop_back"),
    ] {
        let words = Vec::from_iter(["get", "-o", "name"].into_iter().chain(query.split(' ')));
        let names = cluster.run(&words).expect_success();
        assert_eq!(Vec::from_iter(names.lines()).join(" "), expected, "{query}");
    }
}

#[test]
fn a_filter_that_cannot_select_says_so() {
    let cluster = start_cluster();
    let outcome = cluster.run(&["get", "networks", "--state", "ready", "-o", "name"]);
    assert!(outcome.err.starts_with("warning: --state means nothing for networks"), "{}", outcome.err);
    assert_eq!(outcome.expect_success(), "shop_back\nshop_front\n");
    let outcome = cluster.run(&["get", "tasks", "--state", "runing"]);
    assert!(outcome.err.contains("the states in this list are: failed, running, unknown"), "{}", outcome.err);
    let outcome = cluster.run(&["get", "nodes", "-l", "zone=north,disk=ssd"]);
    assert!(outcome.err.contains("to require several labels, repeat -l"), "{}", outcome.err);
    let outcome = cluster.run(&["get", "events", "--node", "a1"]);
    assert!(outcome.err.contains("not those of its tasks"), "{}", outcome.err);
    cluster.run(&["get", "nodes", "-l", "zone!=north"]).expect_failure(2, &["no other operators"]);
}

#[test]
fn a_watch_says_what_enters_and_leaves_its_selection() {
    let cluster = start_cluster();
    let mut nodes = cluster.background(&["get", "nodes", "--service", "shop/web", "-w", "-o", "json"]);
    let mut tasks = cluster.background(&["get", "tasks", "--state", "running", "-w", "-o", "json"]);
    let read = |line: String| {
        let record: serde_json::Value = serde_json::from_str(&line).unwrap();
        format!("{} {}", record["name"].as_str().unwrap(), record["removed"])
    };
    assert_eq!(read(nodes.read_line()), "a1 null");
    assert_eq!(read(tasks.read_line()), "shop/web.1 null");
    let replace_task = |task: Option<Object>| {
        let others = list_objects().into_iter().filter(|object| object.name() != "shop/web.1");
        cluster.script.set_objects(others.chain(task).collect());
    };
    replace_task(Some(place("shop/web.1", "starting", "a3", "ready")));
    assert_eq!([read(nodes.read_line()), read(nodes.read_line())], ["a1 true", "a3 null"]);
    assert_eq!(read(tasks.read_line()), "shop/web.1 true");
    replace_task(Some(place("shop/web.1", "running", "a3", "ready")));
    assert_eq!(read(tasks.read_line()), "shop/web.1 null");
    replace_task(None);
    assert_eq!(read(tasks.read_line()), "shop/web.1 true");
}

#[test]
fn a_watch_outlasts_the_service_that_it_selects_by() {
    let cluster = start_cluster();
    let query = ["get", "nodes", "--service", "shop/web", "-w", "-o", "json"];
    let mut nodes = cluster.background(&query);
    let mut read = || {
        let record: serde_json::Value = serde_json::from_str(&nodes.read_line()).unwrap();
        format!("{} {}", record["name"].as_str().unwrap(), record["removed"])
    };
    assert_eq!(read(), "a1 null");
    let removing = edit(service("shop/web", 1, 1), |service: &mut Service| service.removing = true);
    let others = list_objects().into_iter().filter(|object| object.name() != "shop/web");
    cluster.script.set_objects(others.chain([removing]).collect());
    assert_eq!(read(), "a1 true");
    let late = cluster.run(&query);
    assert!(late.err.ends_with("service shop/web is being removed\n"), "{late:?}");
    cluster.script.set_objects(list_objects());
    assert_eq!(read(), "a1 null");
}

#[test]
fn the_wide_list_of_nodes_shows_what_is_reserved() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![edit(node("a1", "ready"), |node: &mut Node| {
        node.description =
            Some(NodeDescription { nano_cpus: 4_000_000_000, memory: 3000, ..NodeDescription::default() });
        node.reserved = Some(Reservation { nano_cpus: 1_000_000_000, memory: 2000 });
        node.free = Some(Reservation { nano_cpus: 3_000_000_000, memory: 1000 });
    })]);
    let table = cluster.run(&["get", "nodes", "-o", "wide"]).expect_success();
    let shares = Vec::from_iter(table.split_whitespace().filter(|word| word.ends_with("%)")));
    assert_eq!(shares, ["(25%)", "(67%)"], "{table}");
    let total = table.lines().last().unwrap();
    assert!(total.starts_with("Total of ready, active nodes: 4 CPUs"), "{table}");
    // The fake controller has no measurements, which is not the same as an idle node.
    assert!(total.contains("; free 3 CPUs") && total.ends_with("; used unknown"), "{table}");
    assert_eq!(
        cluster.run(&["get", "nodes", "-o", "wide", "--no-headers"]).expect_success().lines().count(),
        1
    );
}

#[test]
fn scripts_choose_columns_and_their_order() {
    let cluster = Cluster::start(1);
    let create = |name: &str, tasks: u32, zone: &str| {
        edit(node(name, "ready"), |node: &mut Node| {
            node.tasks = tasks;
            node.labels = label("example.com/zone", zone);
            let runtimes = vec!["crun".to_owned(), "runc".to_owned()];
            node.description = Some(NodeDescription { runtimes, ..NodeDescription::default() });
        })
    };
    cluster.script.set_objects(vec![create("a10", 9, "east"), create("a2", 10, ""), create("a3", 2, "west")]);
    let run = |line: &str| cluster.run(&Vec::from_iter(["get", "nodes"].into_iter().chain(line.split(' '))));
    assert_eq!(
        run(r"-o custom-columns=NAME:.name,ZONE:{.labels.example\.com/zone} --sort-by .tasks")
            .expect_success(),
        "NAME  ZONE\na3    west\na10   east\na2    <none>\n"
    );
    assert_eq!(run("-o name --sort-by .name").expect_success(), "a2\na3\na10\n");
    let lists =
        "a2 --no-headers -o custom-columns=A:.description.runtimes[*],B:.description.runtimes[1],C:.x";
    assert_eq!(run(lists).expect_success(), "crun,runc  runc  <none>\n");
    assert!(run("--no-headers").expect_success().starts_with("a10  ready"));
    // The commands `ls` have the same options, also for items that are no objects of the cluster.
    let choose = |noun: &str| {
        cluster.run(&[noun, "ls", "-o", "custom-columns=NAME:.name", "--sort-by", ".name", "--no-headers"])
    };
    assert_eq!(choose("node").expect_success(), "a2\na3\na10\n");
    assert_eq!(
        choose("context").expect_success(),
        cluster.run(&["context", "ls", "-o", "name"]).expect_success()
    );
    assert!(run("--sort-by .typo").err.contains("no object has a value"));
    run("-o custom-columns=.name").expect_failure(2, &["NAME:.name"]);
    run("--sort-by .ports[?(@.target==80)]").expect_failure(2, &["is not a path"]);

    let mut watch = cluster.background(&["get", "nodes", "a3", "-w", "-o", "custom-columns=COUNT:.tasks"]);
    assert_eq!([watch.read_line().trim(), watch.read_line().trim()], ["COUNT", "2"]);
}

#[test]
fn a_node_is_described_with_the_reservations_of_its_tasks() {
    let cluster = Cluster::start(1);
    let reserve = |name: &str, state: &str, cpus: u64| {
        edit(place(name, state, "a1", "ready"), |task: &mut Task| {
            let reservations = Some(Reservation { nano_cpus: cpus * 1_000_000_000, memory: 0 });
            task.resources = Some(Resources { reservations, ..Resources::default() });
        })
    };
    cluster.script.set_objects(vec![
        node("a1", "ready"),
        reserve("shop/web.1", "running", 1),
        reserve("shop/db.1", "running", 2),
        reserve("shop/job.1", "complete", 3),
    ]);
    let text = cluster.run(&["describe", "node", "a1"]).expect_success();
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert!(words.ends_with("TASK RESERVED LIMITS shop/db.1 2 CPUs shop/web.1 1 CPUs"), "{text}");
}

#[test]
fn a_chain_of_waits_is_described_link_by_link() {
    let cluster = Cluster::start(1);
    let link = |name: &str, reason: &str| WaitLink { name: name.to_owned(), reason: reason.to_owned() };
    let waits = vec![link("shop/web.1", "waiting for db to start"), link("shop/db", "no nodes")];
    cluster.script.set_objects(vec![
        edit(service("shop/web", 0, 1), |service: &mut Service| service.waits.clone_from(&waits)),
        edit(task("shop/web.1", "t1", "pending", "waiting for db to start"), |task: &mut Task| {
            task.waits.clone_from(&waits);
        }),
    ]);
    for name in ["shop/web", "shop/web.1"] {
        let text = cluster.run(&["describe", name]).expect_success();
        let chain =
            "Waiting:        shop/web.1: waiting for db to start\nBecause:        shop/db: no nodes\n";
        assert!(text.contains(chain) && !text.contains("Message:"), "{text}");
    }
}
