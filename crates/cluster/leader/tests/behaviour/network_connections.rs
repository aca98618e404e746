//! Running tasks that are connected to networks and disconnected from them. [`World`] simulates a cluster
//! with a given number of nodes.

use crate::world::{
    World,
    spec::{job, modify, replicated},
};
use wharf_model::{DesiredState, NetworkMode, NetworkSpec, NetworkUse, Run, StackSpec, Task, ids::TaskId};
use wharf_replicated::{
    command::Command,
    state::{Outcome, Rejection},
};

/// Returns a cluster with the attachable network `open`, the network `closed`, and a stack whose network is
/// used by `web` but not by `db`.
fn create_world_with_networks() -> World {
    let mut world = World::at_newest_level(2);
    let web = modify(replicated("web:1", 2), |spec| {
        spec.template.container.networks.insert("shop_back".to_owned(), NetworkUse::default());
    });
    let services = [("web".to_owned(), web), ("db".to_owned(), replicated("db:1", 2))].into();
    let networks = [("shop_back".to_owned(), NetworkSpec::default())].into();
    let spec = StackSpec { name: "shop".to_owned(), services, networks, ..StackSpec::default() };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    for (name, attachable) in [("open", true), ("closed", false)] {
        let spec = NetworkSpec { attachable, ..NetworkSpec::default() };
        world.request(Command::CreateNetwork { name: name.to_owned(), spec }).unwrap();
    }
    world.run_until_idle();
    world
}

fn connect(world: &mut World, task: TaskId, network: &str) -> Outcome {
    let aliases = vec!["store".to_owned()];
    world.request(Command::ConnectTask { task, network: network.to_owned(), aliases, address: None })
}

fn disconnect(world: &mut World, task: TaskId, network: &str) -> Outcome {
    world.request(Command::DisconnectTask { task, network: network.to_owned() })
}

fn list_networks(world: &World, task: TaskId) -> Vec<String> {
    let task = world.state.task(task).unwrap();
    let template = world.state.template_of(task).unwrap();
    task.network_names(&template.container).map(str::to_owned).collect()
}

fn find_first_task(world: &World, service: &str) -> Task {
    world.running(service).remove(0)
}

#[test]
fn connecting_a_task_does_not_affect_other_tasks() {
    let mut world = create_world_with_networks();
    let db = find_first_task(&world, "shop/db");
    connect(&mut world, db.id, "open").unwrap();
    connect(&mut world, db.id, "shop_back").unwrap();
    assert_eq!(list_networks(&world, db.id), ["open", "shop_back"]);
    let others = world.running("shop/db").into_iter().filter(|task| task.id != db.id);
    assert!(others.map(|other| list_networks(&world, other.id)).all(|networks| networks.is_empty()));
    let open = world.state.network("open").unwrap();
    assert!(open.nodes.contains_key(&db.node.unwrap()), "the task's node has a subnet");
    assert_eq!(open.services.len(), 1, "the service has an address");
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();

    // A network in use cannot be removed.
    let rejection = world.request(Command::RemoveNetwork { name: "open".to_owned() }).unwrap_err();
    assert!(rejection.to_string().contains("in use by shop/db"), "{rejection}");
    disconnect(&mut world, db.id, "open").unwrap();
    assert!(world.state.network("open").unwrap().services.is_empty());
    world.request(Command::RemoveNetwork { name: "open".to_owned() }).unwrap();

    // A task can be disconnected from a network of its template, and connected again.
    let web = find_first_task(&world, "shop/web");
    disconnect(&mut world, web.id, "shop_back").unwrap();
    assert_eq!(list_networks(&world, web.id), [""; 0]);
    connect(&mut world, web.id, "shop_back").unwrap();
    assert_eq!(list_networks(&world, web.id), ["shop_back"]);

    // The successor uses only the networks of its service.
    world.request(Command::SetDesired { tasks: vec![(db.id, DesiredState::Shutdown)] }).unwrap();
    world.run_until_idle();
    assert!(world.running("shop/db").iter().all(|task| list_networks(&world, task.id).is_empty()));
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    assert_eq!(
        world.state.networks().map(|network| network.name.to_string()).collect::<Vec<_>>(),
        ["closed"]
    );
}

#[test]
fn rejected_connections_name_the_next_step() {
    let mut world = create_world_with_networks();
    let web = find_first_task(&world, "shop/web").id;
    let db = find_first_task(&world, "shop/db").id;
    let run = modify(job("web:1", 1, 1), |spec| spec.run = Some(Run::default()));
    world.request(Command::Run { name: "one".to_owned(), spec: run.into(), node: None }).unwrap();
    let host = modify(replicated("web:1", 1), |spec| {
        spec.template.container.network_mode = NetworkMode::Host;
    });
    world.apply("blog", vec![("host", host)]).unwrap();
    world.run_until_idle();
    let run = find_first_task(&world, "run/one").id;
    let host = find_first_task(&world, "blog/host").id;
    for (task, network, expected) in [
        (db, "closed", "--attachable"),
        (run, "shop_back", "--attachable"),
        (web, "shop_back", "is already in network shop_back"),
        (web, "ingress", "is reserved"),
        (host, "open", "network_mode host"),
        (web, "other", "wharf network create other"),
        (TaskId(9999), "open", "there is no task"),
    ] {
        let message = connect(&mut world, task, network).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
    connect(&mut world, run, "open").unwrap();
    let rejection = disconnect(&mut world, db, "open").unwrap_err();
    assert!(
        matches!(&rejection, Rejection::NotFound(message) if message.to_string().contains("is not in network open")),
        "{rejection}"
    );
    world.request(Command::RemoveStack { stack: "blog".to_owned() }).unwrap();
    let message = connect(&mut world, host, "open").unwrap_err().to_string();
    assert!(message.contains("is not running"), "{message}");
}

#[test]
fn a_full_network_accepts_a_task_after_another_is_disconnected() {
    let mut world = World::at_newest_level(1);
    // Each node has addresses for five tasks in this network.
    let subnet = Some("10.9.0.0/25".parse().unwrap());
    let spec = NetworkSpec { attachable: true, subnet, ..NetworkSpec::default() };
    world.request(Command::CreateNetwork { name: "small".to_owned(), spec }).unwrap();
    world.apply("shop", vec![("web", replicated("web:1", 6))]).unwrap();
    world.run_until_idle();
    let tasks: Vec<TaskId> = world.running("shop/web").iter().map(|task| task.id).collect();
    for task in &tasks[..5] {
        connect(&mut world, *task, "small").unwrap();
    }
    let message = connect(&mut world, tasks[5], "small").unwrap_err().to_string();
    assert!(message.contains("all 5 addresses of network small are in use"), "{message}");
    disconnect(&mut world, tasks[0], "small").unwrap();
    connect(&mut world, tasks[5], "small").unwrap();
}
