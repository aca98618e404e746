//! `wharf network`, and the addresses of services and tasks. The cluster is a fake: its `script` contains the
//! objects that it returns, and records the requests. Exit code 2 means wrong usage, and 1 that the command
//! failed.

use crate::support::{Cluster, network, service, task};
use std::{thread, time::Duration};
use wharf_proto::v1::{
    ContainerSpec, NetworkUse, Object, Port, ServiceSpec, TaskAddress, TaskTemplate, object,
};

#[test]
fn networks_are_listed_and_described() {
    let cluster = Cluster::start(1);
    cluster
        .script
        .set_objects(vec![network("lab", "", &[]), network("shop_back", "shop", &["shop/db", "shop/api"])]);
    let expected = "\
NAME       STACK  DRIVER   SUBNET        NODES  SERVICES  AGE
lab               overlay  10.64.0.0/18  1      0
shop_back  shop   overlay  10.64.0.0/18  1      2
";
    assert_eq!(cluster.run(&["network", "ls"]).expect_success(), expected);
    assert_eq!(cluster.run(&["get", "networks"]).expect_success(), expected);
    assert_eq!(
        cluster.run(&["network", "ls", "--stack", "shop", "-o", "name"]).expect_success(),
        "shop_back\n"
    );
    let wide = cluster.run(&["get", "net", "shop_back", "-o", "wide"]).expect_success();
    assert!(wide.contains("4097  internal"), "{wide}");

    let text = cluster.run(&["describe", "network", "shop_back"]).expect_success();
    for words in ["Options:        internal", "shop/api  10.64.0.3", "a1    10.64.4.0/24"] {
        assert!(text.contains(words), "\"{words}\" is missing: {text}");
    }
    assert!(cluster.run(&["network", "inspect", "shop_back"]).expect_success().contains("\"vni\": 4097"));
}

#[test]
fn networks_are_created_and_only_unused_ones_are_pruned() {
    let cluster = Cluster::start(1);
    // `prune` only removes `lab`: the cluster manages `ingress` itself, and a service uses `shop_back`.
    let networks =
        [network("lab", "", &[]), network("ingress", "", &[]), network("shop_back", "shop", &["shop/db"])];
    cluster.script.set_objects(networks.into());
    cluster
        .run(&["network", "create", "new", "--subnet", "10.90.0.0/33"])
        .expect_failure(2, &["10.1.2.0/24"]);
    cluster.run(&["network", "create", "new", "-d", "macvlan"]).expect_failure(2, &["overlay", "bridge"]);
    let created = cluster
        .run(&["network", "create", "--attachable", "--subnet", "10.90.0.0/16", "new"])
        .expect_success();
    assert_eq!(created, "network new created\n");
    cluster.run(&["network", "prune"]).expect_failure(2, &["--yes"]);
    assert_eq!(cluster.run(&["network", "prune", "--yes"]).expect_success(), "network lab removed\n");
    cluster.run(&["network", "rm", "new"]).expect_success();
    cluster.run(&["rm", "network", "new"]).expect_failure(2, &["wharf network rm"]);
    let writes: Vec<_> = cluster.script.writes().into_iter().map(|(what, _)| what).collect();
    assert_eq!(writes, ["network", "remove network", "remove network"]);
}

#[test]
fn services_and_tasks_show_their_addresses() {
    let cluster = Cluster::start(1);
    let port = |published, mode: &str| Port {
        target: 80,
        published,
        protocol: "tcp".to_owned(),
        mode: mode.to_owned(),
        ..Port::default()
    };
    let container = ContainerSpec {
        networks: [("shop_back".to_owned(), NetworkUse::default())].into(),
        ports: vec![port(Some(8080), "ingress"), port(None, "")],
        ..ContainerSpec::default()
    };
    let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
    let mut web = service("shop/web", 1, 1);
    if let Some(object::Object::Service(service)) = &mut web.object {
        service.spec = Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() });
    }
    let mut first = task("shop/web.1", "t1", "running", "");
    if let Object { object: Some(object::Object::Task(task)) } = &mut first {
        task.addresses =
            vec![TaskAddress { network: "shop_back".to_owned(), address: "10.64.4.7".to_owned() }];
    }
    let others = network("other", "", &["blog/web"]);
    cluster.script.set_objects(vec![web, first, others, network("shop_back", "shop", &["shop/web"])]);

    let text = cluster.run(&["describe", "service", "shop/web"]).expect_success();
    for words in [
        "Address:        10.64.0.2 in shop_back\n",
        "Port:           8080 -> 80/tcp on every node\n",
        "Port:           any -> 80/tcp on each task's node\n",
    ] {
        assert!(text.contains(words), "\"{words}\" is missing: {text}");
    }
    assert!(!text.contains("other"), "{text}");
    let services = cluster.run(&["get", "services", "-o", "wide"]).expect_success();
    assert!(services.contains("8080->80"), "{services}");
    let text = cluster.run(&["describe", "task", "shop/web.1"]).expect_success();
    assert!(text.contains("Address:        10.64.4.7 in shop_back\n"), "{text}");
    assert!(cluster.run(&["get", "tasks", "-o", "wide"]).expect_success().contains("10.64.4.7"));
}

/// Returns the running task `shop/web.1` with an address in this network.
fn connected_task(network: Option<&str>, message: &str) -> Object {
    let mut object = task("shop/web.1", "t1", "running", message);
    if let Some(object::Object::Task(task)) = &mut object.object {
        let address =
            |network: &str| TaskAddress { network: network.to_owned(), address: "10.64.4.7".to_owned() };
        task.addresses = network.map(address).into_iter().collect();
    }
    object
}

#[test]
fn connect_waits_until_the_task_has_an_address() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 2, 2),
        connected_task(None, ""),
        task("shop/web.2", "t2", "running", ""),
    ]);
    let several = cluster.run(&["network", "connect", "lab", "shop/web"]);
    several.expect_failure(2, &["several tasks", "shop/web.1"]);
    // The task gets its address after a message that has nothing to do with networks. The delay lets the
    // client see this message alone.
    cluster.script.on_next_write(|objects| {
        let unrelated = "the container's shim does not answer";
        objects.send_replace(vec![connected_task(None, unrelated)]);
        let objects = objects.clone();
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(300));
            objects.send_replace(vec![connected_task(Some("lab"), unrelated)]);
        });
    });
    let output =
        cluster.run(&["network", "connect", "--alias", "store", "lab", "shop/web.1"]).expect_success();
    assert_eq!(output, "task shop/web.1 connected to network lab: 10.64.4.7\n");
    let output = cluster.run(&["network", "disconnect", "lab", "shop/web.1"]).expect_success();
    assert_eq!(output, "task shop/web.1 disconnected from network lab\n");
    let mut full = connected_task(None, "network lab has no address left on this node");
    if let Some(object::Object::Task(task)) = &mut full.object {
        task.lacks_networks = true;
    }
    cluster.script.set_objects(vec![full]);
    let refused = cluster.run(&["network", "connect", "lab", "shop/web.1"]);
    refused.expect_failure(1, &["no address left", "wharf network disconnect lab shop/web.1"]);
    let writes: Vec<_> = cluster.script.writes().into_iter().map(|(what, _)| what).collect();
    assert_eq!(writes, ["connect with aliases", "disconnect", "connect"]);
}
