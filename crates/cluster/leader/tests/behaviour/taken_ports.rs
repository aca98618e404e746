//! Services that publish a port of the proxies, and the routes of other stacks. The tests run in a simulated
//! cluster (`World`).

use crate::{
    routes::{apply, change_services, create_stack},
    world::{World, spec::host_port},
};
use wharf_leader::{
    preview::{check_taken_ports, describe_taken_ports},
    routing::Routing,
};
use wharf_model::{Port, PortMode, ServiceName};
use wharf_replicated::{access::Rights, command::Command};

/// Returns the stack `own`, whose service publishes a port.
fn publish(image: &str, number: u16, mode: PortMode) -> Command {
    change_services(create_stack("own", ""), |spec| {
        image.clone_into(&mut spec.template.container.image);
        spec.template.container.ports = vec![Port { mode, ..host_port(number) }];
    })
}

/// Returns the refusal for an admin, or an empty text.
fn refuse(world: &World, command: &Command) -> String {
    let refusal = check_taken_ports(&world.state, &Rights::ADMIN, command).err();
    refusal.map(|rejection| rejection.to_string()).unwrap_or_default()
}

#[test]
fn a_port_on_every_node_is_refused_if_a_route_needs_it() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "wharf.route=shop.test");
    let command = publish("dns:1", 443, PortMode::Ingress);
    let refusal = refuse(&world, &command);
    assert!(refusal.contains("port 443") && refusal.contains("shop.test of shop/web"), "{refusal}");
    assert_eq!(refuse(&world, &publish("dns:1", 80, PortMode::Ingress)), "");

    let rights: Rights = ["deploy:own"].into_iter().map(|role| role.parse().unwrap()).collect();
    let refusal = check_taken_ports(&world.state, &rights, &command).unwrap_err().to_string();
    assert!(!refusal.contains("shop"), "{refusal}");

    // A stack that has the port takes nothing, but its rollback can.
    world.request(command).unwrap();
    world.run_until_idle();
    assert_eq!(refuse(&world, &publish("dns:2", 443, PortMode::Ingress)), "");
    world.request(publish("dns:2", 8443, PortMode::Ingress)).unwrap();
    world.run_until_idle();
    let undo = Command::UndoRollout { service: ServiceName::new("own", "web"), to: Some(1) };
    assert!(refuse(&world, &undo).contains("shop.test"));
    assert!(refuse(&world, &world.prepare(undo).unwrap()).contains("shop.test"));
}

#[test]
fn a_host_port_takes_only_its_nodes_and_never_the_last_one() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "wharf.route=shop.test");
    let command = publish("dns:1", 443, PortMode::Host);
    assert_eq!(refuse(&world, &command), "");
    let warnings = describe_taken_ports(&world.state, &Rights::ADMIN, &command);
    assert!(warnings[0].1.ends_with("shop.test of shop/web"), "{warnings:?}");
    world.request(command).unwrap();
    world.run_until_idle();
    let scale = Command::ScaleServices { replicas: vec![(ServiceName::new("own", "web"), 2)] };
    assert!(refuse(&world, &scale).contains("shop.test"));
}

#[test]
fn an_own_traefik_takes_over_the_routes_of_its_labels_only() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "~routers.a.rule=Host(`a`)\n~routers.a.tls=true");
    assert_ne!(refuse(&world, &publish("traefik/whoami:1", 443, PortMode::Ingress)), "");
    assert_eq!(refuse(&world, &publish("traefik:3", 443, PortMode::Ingress)), "");
    world.request(publish("traefik:3", 443, PortMode::Host)).unwrap();
    world.run_until_idle();
    let count_taken = |world: &World| {
        let routing = Routing::derive(&world.state);
        world.state.nodes().filter(|node| routing.find_port_owner(443, node.id).is_some()).count()
    };
    assert_eq!(count_taken(&world), 2);
    apply(&mut world, "blog", "wharf.route=blog.test");
    assert_eq!(count_taken(&world), 1);
}
