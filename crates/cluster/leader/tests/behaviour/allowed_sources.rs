//! Limits of published ports: what keeps them, which nodes get their tasks, and what users are told.

use crate::world::{
    World,
    spec::{host_port, modify, replicated},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::preview::check_firewalls;
use wharf_model::{
    ALLOW_LABEL, AllowedSources, ClosedPorts, NodeDescription, Port, PortMode, PortRange, Protocol,
    ServiceName, ServiceSpec, SourceRule,
    exposure::{DatabaseHints, Exposure, list_exposures, list_opened_ports, warn_of_allowed_containers},
    level::Level,
};
use wharf_replicated::command::Command;

fn allow(source: &str) -> AllowedSources {
    let sources = [source.parse().unwrap()].into();
    AllowedSources::new(vec![SourceRule::new(SourceRule::ALL_PORTS, sources)]).unwrap()
}

fn create_db(image: &str, source: Option<&str>) -> ServiceSpec {
    modify(replicated(image, 1), |spec| {
        spec.template.container.ports = vec![host_port(5432)];
        spec.allowed_sources = source.map(allow).unwrap_or_default();
    })
}

fn deploy(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("db", spec)]).unwrap();
    world.run_until_idle();
}

fn upgrade_agent(world: &mut World) {
    let node = world.node(0);
    let description = NodeDescription::clone(&world.state.node(node).unwrap().description);
    let description = NodeDescription { limits_sources: true, ..description };
    assert_eq!(description.lowered_to(Level::SIXTH).level().max(Level::SIXTH), Level::SIXTH);
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

#[test]
fn old_agents_get_no_limited_port_of_their_own() {
    let mut world = World::at_newest_level(1);
    let limited = create_db("db:1", Some("10.0.0.0/8"));
    assert_eq!(limited.level(), Level::SEVENTH);
    deploy(&mut world, limited.clone());
    let reasons = format!("{:?}", world.service("shop/db").unplaced);
    assert!(reasons.contains("its agent is too old for x-wharf-allow"), "{reasons}");

    // The agent would keep the port of a running task open.
    deploy(&mut world, create_db("db:1", None));
    let refusal = world.apply("shop", vec![("db", limited.clone())]).unwrap_err().to_string();
    assert!(refusal.contains("whose agent is too old for x-wharf-allow"), "{refusal}");
    upgrade_agent(&mut world);
    deploy(&mut world, limited);
    assert_eq!(world.service("shop/db").template_version, 1);
}

#[test]
fn a_rollback_opens_no_port() {
    let mut world = World::at_newest_level(1);
    upgrade_agent(&mut world);
    let undo = |world: &mut World| {
        world.request(Command::UndoRollout { service: ServiceName::new("shop", "db"), to: Some(1) }).unwrap();
        world.run_until_idle();
        world.service("shop/db").spec.allowed_sources.clone()
    };
    deploy(&mut world, create_db("db:1", None));
    deploy(&mut world, create_db("db:2", Some("10.0.0.0/8")));
    assert_eq!(undo(&mut world), allow("10.0.0.0/8"));

    // The port and its limit are removed together. The old task keeps both, and a rollback restores both.
    deploy(&mut world, replicated("db:1", 1));
    assert_eq!(*world.service("shop/db").find_allowed_sources(1), allow("10.0.0.0/8"));
    assert_eq!(undo(&mut world), allow("10.0.0.0/8"));

    deploy(&mut world, create_db("db:1", None));
    assert!(world.service("shop/db").find_allowed_sources(1).is_empty());
}

#[test]
fn a_rollback_restores_only_a_narrower_label() {
    let (narrow, wide) = ("10.1.0.0/16", "10.0.0.0/8");
    for (first, second) in [(narrow, wide), (wide, narrow)] {
        let mut world = World::at_newest_level(1);
        upgrade_agent(&mut world);
        for (image, source) in [("db:1", first), ("db:2", second)] {
            let mut spec = create_db(image, Some(source));
            spec.labels.insert(ALLOW_LABEL.to_owned(), source.to_owned());
            deploy(&mut world, spec);
        }
        world.request(Command::UndoRollout { service: ServiceName::new("shop", "db"), to: Some(1) }).unwrap();
        assert_eq!(world.service("shop/db").spec.allowed_sources, allow(narrow), "from {second} to {first}");
    }
}

#[test]
fn users_are_told_which_ports_are_open() {
    let ingress = |target, published| Port { target, published, mode: PortMode::Ingress, ..Port::default() };
    let local = Port { target: 6379, host_ip: Some("127.0.0.1".to_owned()), ..host_port(6379) };
    let ports = vec![ingress(80, Some(8080)), ingress(81, Some(8081)), ingress(5432, None), local];
    let open = modify(replicated("a", 1), |spec| spec.template.container.ports.clone_from(&ports));
    let none = BTreeSet::new();
    let describe = |found: Vec<Exposure>| Vec::from_iter(found.iter().map(ToString::to_string));
    let hints = DatabaseHints::new("a", &BTreeMap::new());
    assert_eq!(
        describe(list_exposures(&ports, &hints, &allow("10.0.0.0/8"), &none)),
        [
            "port 8080-8081/tcp (to 80-81) of every node is open to 10.0.0.0/8",
            "a free port (to 5432/tcp) of every node is open to 10.0.0.0/8",
            "port 6379/tcp at 127.0.0.1 of each task's node is open to that node only",
        ]
    );
    let opened = list_opened_ports(None, &open, &none);
    let inherited = list_opened_ports(None, &open, &BTreeSet::from([5432]));
    assert!(opened[1].to_string().contains("open to the cluster's machines only"), "{}", opened[1]);
    assert_eq!(
        wharf_model::exposure::describe_together(&inherited),
        ["port 8080-8081/tcp (to 80-81) of every node is open to everybody; also a free port (to 5432/tcp)"]
    );

    let numbered = modify(open.clone(), |spec| spec.template.container.ports[2].published = Some(30_000));
    let with_limit = |source| modify(open.clone(), |spec| spec.allowed_sources = allow(source));
    assert_eq!(list_opened_ports(Some(&numbered), &open, &none), []);
    assert_eq!(list_opened_ports(None, &with_limit("10.0.0.0/8"), &none), []);
    assert_eq!(list_opened_ports(Some(&with_limit("10.0.0.0/8")), &open, &none), opened);
    assert_eq!(list_opened_ports(None, &with_limit("::/0"), &none).len(), 2);
}

#[test]
fn a_port_that_the_environment_names_belongs_to_the_database() {
    for (image, variable, value, expected) in [
        ("postgres:16", "PGPORT", "8080", &[5433_u16, 8080][..]),
        ("postgres:16", "PORT", "8080", &[5433][..]),
        ("own:1", "PGPORT", "5433", &[5433][..]),
        ("own:1", "MYSQL_TCP_PORT", "8080", &[8080][..]),
        ("own:1", "PGPORT", "5432", &[][..]),
        ("own:1", "PGPORT", "none", &[][..]),
    ] {
        let spec = modify(replicated(image, 1), |spec| {
            let publish = |target| Port { target, ..host_port(target) };
            spec.template.container.ports = vec![publish(5433), publish(8080)];
            spec.template.container.environment.insert(variable.to_owned(), value.to_owned());
        });
        let found = Vec::from_iter(spec.list_unlimited_database_ports());
        assert_eq!(found, expected, "{image} with {variable}={value}");
    }
}

#[test]
fn a_label_has_the_rules_of_the_key() {
    let create_labels = |value: &str| BTreeMap::from([(ALLOW_LABEL.to_owned(), value.to_owned())]);
    let parse = |value: &str| AllowedSources::from_labels(&BTreeMap::new(), &create_labels(value));
    assert_eq!(parse("10.1.0.0/16"), Ok(Some(allow("10.1.0.0/16"))));
    let text = "22=203.0.113.7,22=2001:db8::/32,80-81=0.0.0.0/0,80-81=::/0,53=nobody";
    let rules = parse(text).unwrap().unwrap();
    let counts = [22, 81, 53, 9].map(|port| rules.find_limit(port).map(|ranges| ranges.len()));
    assert_eq!(counts, [Some(2), None, Some(0), Some(0)]);
    for invalid in ["", "22=", "0=everybody", "9-8=everybody", "example.org", "10.0.0.1,"] {
        assert!(parse(invalid).is_err(), "{invalid}");
    }
    assert!(AllowedSources::from_labels(&create_labels("everybody"), &create_labels("nobody")).is_err());
}

#[test]
fn plans_name_the_ranges_that_admit_containers() {
    let limit = |source: &str| {
        modify(replicated("a", 1), |spec| {
            spec.template.container.ports = vec![host_port(80)];
            spec.allowed_sources = allow(source);
        })
    };
    let pool = "10.64.0.0/10".parse().unwrap();
    let sources = ["10.0.0.0/8", "10.65.0.7", "10.1.0.0/16", "0.0.0.0/0", "2001:db8::/32"];
    let is_warned = sources.map(|source| warn_of_allowed_containers(&limit(source), pool).is_some());
    assert_eq!(is_warned, [true, true, false, false, false]);
    let asks_for_less =
        |source| warn_of_allowed_containers(&limit(source), pool).unwrap().contains("narrower");
    assert_eq!(["10.0.0.0/8", "10.65.0.7"].map(asks_for_less), [true, false]);
}

#[test]
fn a_known_database_is_private_at_any_port_but_those_of_web_interfaces() {
    let mut world = World::at_newest_level(1);
    let targets = [1, 80, 5433, 5434, 8080, u16::MAX];
    let spec = modify(replicated("postgres:17", 1), |spec| {
        let ports =
            targets.into_iter().zip(7000..).map(|(target, number)| Port { target, ..host_port(number) });
        spec.template.container.ports = ports.collect();
    });
    world.apply("shop", vec![("db", spec)]).unwrap();
    let service = world.service("shop/db");
    let sources = world.state.find_effective_sources(service, service.template_version);
    let is_private = targets.map(|target| sources.find_limit(target).is_some());
    assert_eq!(is_private, [true, false, true, true, false, true]);
}

#[test]
fn an_upgrade_leaves_a_database_open_until_it_names_its_clients() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    let find_limit = |world: &World, name: &str, target: u16| {
        let service = world.service(name);
        world.state.find_effective_sources(service, service.template_version).find_limit(target)
    };
    let publish = |first: u16| {
        modify(replicated("db:1", 1), |spec| {
            let database = Port { target: 5432, ..host_port(first) };
            spec.template.container.ports = vec![database, Port { target: 5433, ..host_port(first + 1) }];
        })
    };
    world.apply("old", vec![("db", publish(7000))]).unwrap();
    assert_eq!(find_limit(&world, "old/db", 5432), None);
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    world.apply("new", vec![("db", publish(8000))]).unwrap();
    let machines = Some(Vec::from_iter(world.state.list_machine_addresses()));
    assert_eq!(find_limit(&world, "new/db", 5432), machines);
    assert_eq!(find_limit(&world, "new/db", 5433), None);

    world.apply("old", vec![("db", publish(7002))]).unwrap();
    assert_eq!(find_limit(&world, "old/db", 5432), None);
    let named = modify(publish(7002), |spec| spec.allowed_sources = allow("203.0.113.7"));
    world.apply("old", vec![("db", named)]).unwrap();
    world.apply("old", vec![("db", publish(7002))]).unwrap();
    assert_eq!(find_limit(&world, "old/db", 5432), machines);
}

#[test]
fn a_firewall_that_rejects_by_default_refuses_only_new_public_ports() {
    let mut world = World::at_newest_level(1);
    let publish = |port: Port| modify(replicated("a", 1), |spec| spec.template.container.ports = vec![port]);
    world.apply("shop", vec![("web", publish(host_port(8080)))]).unwrap();
    let node = world.node(0);
    let closed_ports = vec![ClosedPorts {
        protocol: Protocol::Tcp,
        ports: PortRange { first: 1, last: 8999 },
        is_denied: false,
    }];
    let known = NodeDescription::clone(&world.state.node(node).unwrap().description);
    world
        .propose(Command::DescribeNode { node, description: NodeDescription { closed_ports, ..known } })
        .unwrap();

    let local = Port { host_ip: Some("127.0.0.1".to_owned()), ..host_port(8081) };
    let named = modify(publish(host_port(8081)), |spec| spec.allowed_sources = allow("0.0.0.0/0"));
    for (spec, is_refused) in [
        (publish(host_port(8081)), true),
        (publish(Port { published: None, ..host_port(8081) }), false),
        (publish(Port { target: 81, published: None, ..host_port(8081) }), true),
        (publish(host_port(8080)), false),
        (publish(host_port(9000)), false),
        (publish(Port { protocol: Protocol::Udp, ..host_port(8081) }), false),
        (publish(Port { target: 5432, ..host_port(5432) }), false),
        (publish(local), false),
        (named, false),
    ] {
        let ports = spec.template.container.ports.clone();
        let service = ServiceName::new("shop", "web");
        let command = Command::ApplyService { service, spec: spec.into(), expected_version: 1 };
        assert_eq!(check_firewalls(&world.state, &command).is_err(), is_refused, "{ports:?}");
    }
}
