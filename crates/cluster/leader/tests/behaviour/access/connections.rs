//! Servers that users may make a controller call. These tests only decide; they open no connection.

use super::{add_user, parse_rights, permit};
use crate::world::World;
use wharf_model::{AccessKind, ids::ControllerId};
use wharf_replicated::{
    access::{Privilege, Reach, Rights, check_connection, check_registry_call, list_metadata_services},
    command::Command,
};

#[test]
fn a_permit_names_its_server_and_a_star_allows_only_public_addresses() {
    let mut world = World::at_newest_level(0);
    permit(
        &mut world,
        "shop",
        &["connect:Forge.lan", "connect:10.0.0.5:8080", "connect:[fd00:0::1]", "connect:*.example.org"],
    );
    permit(&mut world, "blog", &["all"]);
    let check =
        |roles, stack, host, port| check_connection(&world.state, &parse_rights(roles), stack, host, port);
    for (host, port, expected) in [
        ("forge.lan.", 22, Some(Reach::Any)),
        ("10.0.0.5", 8080, Some(Reach::Any)),
        ("[fd00::1]", 443, Some(Reach::Any)),
        ("git.example.org", 443, Some(Reach::Public)),
        ("10.0.0.5", 80, None),
        ("example.org", 443, None),
        ("badexample.org", 443, None),
        ("forge.lan.example.com", 443, None),
    ] {
        for stack in [Some("shop"), None] {
            assert_eq!(check("deploy:shop", stack, host, port).ok(), expected, "{host}:{port}");
        }
    }
    assert_eq!(check("deploy:blog", None, "forge.lan", 22), Ok(Reach::Public));
    assert_eq!(check("admin", None, "other.lan", 22), Ok(Reach::Any));
    assert!(check("operate:shop", None, "forge.lan", 22).is_err());
    let refusal = check("deploy:*", Some("wiki"), "forge.lan", 22).unwrap_err().0;
    assert!(refusal.ends_with("wharf permit add wiki connect:forge.lan:22"), "{refusal}");
    for entry in [
        "connect:",
        "connect:https://a.example",
        "connect:a*",
        "connect:::1",
        "connect:a:70000",
        "connect:*.",
    ] {
        assert!(Privilege::check_entry(entry).is_err(), "{entry}");
    }
}

#[test]
fn private_addresses_and_those_of_the_cluster_are_not_public() {
    let mut world = World::at_newest_level(0);
    let name = "c1".to_owned();
    let address = "203.0.113.1:7400".to_owned();
    world.propose(Command::SetControllerAddress { controller: ControllerId(9), name, address }).unwrap();
    let is_public = |address: &str| Reach::Public.includes(&world.state, address.parse().unwrap());
    let others = "0.0.0.0 127.0.0.2 10.1.2.3 100.127.0.1 169.254.0.9 172.31.0.1 192.168.0.1 224.0.0.1 255.255.255.255 \
                  :: ::1 ::ffff:127.0.0.1 64:ff9b::a00:1 2002:a00:1:: fd00::1 fe80::1 203.0.113.1";
    assert_eq!(others.split(' ').find(|address| is_public(address)), None);
    assert!(["203.0.113.2", "172.32.0.1", "2001:db8::1"].into_iter().all(is_public));
}

#[test]
fn an_owner_has_the_current_roles_of_its_account() {
    let mut world = World::at_newest_level(0);
    add_user(&mut world, "ann", "deploy:shop", &[]);
    add_user(&mut world, "ann", "view:shop", &[]);
    assert_eq!(
        Rights::of_owner(&world.state, &wharf_model::Principal::Account("ann".into())),
        parse_rights("view:shop")
    );
    world.request(Command::RemoveAccess { kind: AccessKind::Account, name: "ann".to_owned() }).unwrap();
    assert_eq!(
        Rights::of_owner(&world.state, &wharf_model::Principal::Account("ann".into())),
        Rights::default()
    );
}

#[test]
fn no_metadata_service_is_public() {
    let world = World::at_newest_level(0);
    assert_eq!(list_metadata_services().count(), 9, "an entry is not an address");
    for service in list_metadata_services() {
        assert!(!Reach::Public.includes(&world.state, service.addresses.first()), "{service:?}");
    }
}

#[test]
fn a_registry_on_the_node_itself_needs_a_setting_or_a_permit() {
    let mut world = World::at_newest_level(0);
    let host = "localhost:5000".to_owned();
    let set =
        Command::SetRegistry { host, mirrors: None, plain_http: Some(true), default: None, cache: None };
    world.request(set).unwrap();
    permit(&mut world, "blog", &["host-network"]);
    let allows =
        |roles: &str, host: &str| check_registry_call(&world.state, &parse_rights(roles), host).is_ok();
    for host in ["localhost", "127.0.0.2:9100", "[::1]:5000", "http://localhost:80/", "::1:1@a.test"] {
        assert!(!allows("deploy:shop", host), "{host}");
        assert!(allows("deploy:blog", host) && allows("admin", host), "{host}");
    }
    for host in ["localhost:5000", "10.0.0.20:5000", "registry.lan", "localhost.example.org"] {
        assert!(allows("deploy:shop", host), "{host}");
    }
}
