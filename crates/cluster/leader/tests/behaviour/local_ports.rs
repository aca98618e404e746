//! Ports at a loopback address, or at the address of one node. The tests run in a simulated cluster
//! (`World`).

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated, volume_mount},
};
use wharf_leader::preview::preview;
use wharf_model::{Port, ServiceName, ServiceSpec, StackSpec, ids::NodeId};
use wharf_replicated::command::Command;

fn with_port(spec: ServiceSpec, address: &str, number: u16) -> ServiceSpec {
    let port = Port { host_ip: Some(address.to_owned()), ..host_port(number) };
    modify(spec, |spec| spec.template.container.ports.push(port))
}

fn with_data(spec: ServiceSpec, volume: &str) -> ServiceSpec {
    modify(spec, |spec| spec.template.container.mounts = vec![volume_mount(volume)])
}

fn local(image: &str, number: u16) -> ServiceSpec {
    with_port(replicated(image, 1), "127.0.0.1", number)
}

fn apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) {
    world.apply("shop", services).unwrap();
    world.run_for(60_000);
}

fn list_nodes(world: &World, service: &str) -> Vec<NodeId> {
    world.running(&format!("shop/{service}")).iter().filter_map(|task| task.node).collect()
}

fn add_address(world: &mut World, node: NodeId, address: &str) {
    let mut description = (*world.state.node(node).unwrap().description).clone();
    description.addresses.push(address.to_owned());
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[test]
fn loopback_ports_share_a_node_and_keep_it_through_updates() {
    let mut world = World::at_newest_level(3);
    // `b` gets its node between the two others, and decides the node of the volume.
    let services = |image: &str| {
        vec![
            ("a", local(image, 4000)),
            ("b", with_data(replicated("worker:1", 1), "shop_files")),
            ("c", with_data(local(image, 3000), "shop_files")),
        ]
    };
    apply(&mut world, services("web:1"));
    let node = list_nodes(&world, "a");
    assert_eq!((node.len(), &list_nodes(&world, "c")), (1, &node));
    apply(&mut world, services("web:2"));
    assert_eq!(world.running_images("shop/a"), ["web:2"]);
    assert_eq!((&list_nodes(&world, "a"), &list_nodes(&world, "c")), (&node, &node));
}

#[test]
fn a_port_at_the_address_of_a_node_brings_the_others_there() {
    let mut world = World::at_newest_level(3);
    let node = world.node(2);
    add_address(&mut world, node, "10.0.0.3");
    let services = vec![
        ("a", local("web:1", 3000)),
        ("all", with_port(global("web:1"), "10.0.0.3", 5000)),
        ("b", with_port(replicated("web:1", 1), "10.0.0.3", 4000)),
    ];
    apply(&mut world, services);
    for service in ["a", "all", "b"] {
        assert_eq!(list_nodes(&world, service), [node], "{service}");
    }
    assert_eq!(world.tasks("shop/all").len(), 1);
}

#[test]
fn replicas_share_the_node_unless_they_need_the_same_port() {
    let mut world = World::at_newest_level(3);
    let any_number = modify(with_port(replicated("web:1", 3), "127.0.0.1", 1), |spec| {
        spec.template.container.ports[0].published = None;
    });
    let fixed = with_port(replicated("web:1", 3), "127.0.0.1", 4000);
    apply(&mut world, vec![("any", any_number), ("fixed", fixed), ("one", local("web:1", 3000))]);
    assert_eq!(list_nodes(&world, "any"), list_nodes(&world, "one").repeat(3));
    assert_eq!(list_nodes(&world, "fixed").len(), 3);
    assert!(world.state.find_split_ports("shop").is_none());
}

#[test]
fn the_ports_leave_a_lost_node_together_or_wait_together() {
    for has_data in [false, true] {
        let mut world = World::at_newest_level(3);
        let web = if has_data { with_data(local("web:1", 3000), "shop_files") } else { local("web:1", 3000) };
        apply(&mut world, vec![("streaming", local("web:1", 4000)), ("web", web)]);
        let node = list_nodes(&world, "web")[0];
        world.lose_node(node);
        world.run_for(300_000);
        assert_eq!(list_nodes(&world, "streaming").len(), usize::from(!has_data));
        world.return_node(node);
        world.run_for(60_000);
        let nodes = list_nodes(&world, "web");
        assert_eq!((nodes.len(), &list_nodes(&world, "streaming")), (1, &nodes), "with data: {has_data}");
    }
}

#[test]
fn data_on_another_node_comes_first_and_is_reported() {
    let mut world = World::at_newest_level(2);
    let plain = |volume: &str| with_data(replicated("web:1", 1), volume);
    apply(&mut world, vec![("a", plain("shop_a")), ("b", plain("shop_b"))]);
    let nodes = [list_nodes(&world, "a"), list_nodes(&world, "b")];
    assert_ne!(nodes[0], nodes[1]);
    let services = vec![
        ("a", with_data(local("web:1", 3000), "shop_a")),
        ("b", with_data(local("web:1", 4000), "shop_b")),
    ];
    apply(&mut world, services);
    assert_eq!([list_nodes(&world, "a"), list_nodes(&world, "b")], nodes);
    assert!(!world.state.find_split_ports("shop").unwrap().can_move);
}

#[test]
fn a_restart_joins_ports_that_are_apart() {
    let mut world = World::at_newest_level(2);
    let elsewhere = modify(local("web:1", 4000), |spec| {
        spec.template.placement.constraints = vec!["node.hostname == node-2".parse().unwrap()];
    });
    apply(&mut world, vec![("a", local("web:1", 3000))]);
    let task = world.running("shop/a")[0].id;
    apply(&mut world, vec![("a", local("web:1", 3000)), ("b", elsewhere)]);
    assert_eq!(world.running("shop/a")[0].id, task, "a running task stays");
    let split = world.state.find_split_ports("shop").unwrap();
    assert_eq!((&*split.service.name.service, split.can_move), ("a", true));

    world.request(Command::RestartService { service: ServiceName::new("shop", "a") }).unwrap();
    world.run_for(60_000);
    assert_eq!(list_nodes(&world, "a"), [world.node(1)]);
    assert!(world.state.find_split_ports("shop").is_none());
}

#[test]
fn the_address_of_an_untrusted_node_excludes_no_other_node() {
    let mut world = World::at_newest_level(3);
    let liar = world.node(2);
    crate::trust::distrust(&mut world, liar);
    add_address(&mut world, liar, "172.17.0.1");
    apply(&mut world, vec![("all", with_port(global("web:1"), "172.17.0.1", 5000))]);
    assert_eq!(list_nodes(&world, "all").len(), 3);
}

#[test]
fn an_unreported_address_is_named_unless_it_is_dockers_gateway() {
    let world = World::at_newest_level(1);
    for (address, is_named) in [("172.17.0.1", false), ("10.9.9.9", true)] {
        let services = [("db".to_owned(), with_port(replicated("db:1", 1), address, 5433))].into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        let notes = preview(&world.state, &spec).unwrap().notes;
        assert_eq!(notes.iter().any(|note| note.text.contains("no node reports")), is_named, "{address}");
    }
}
