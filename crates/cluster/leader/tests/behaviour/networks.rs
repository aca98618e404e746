//! Networks, their addresses, and ports that are published on every node. The tests run in a simulated
//! cluster (`World`). `request` executes a command of a client, and `propose` one of the leader. Tasks with
//! an image `failing…` fail.

use crate::world::{
    World,
    spec::{global, host_port, job, modify, replicated, update_config},
};
use std::collections::BTreeMap;
use wharf_model::{
    EndpointMode, FailureAction, INGRESS_NETWORK, NetworkDriver, NetworkSpec, NetworkUse, NodeDescription,
    Order, Port, PortMode, PortRange, Preference, RolloutState, Run, ServiceName, ServiceSpec, StackSpec,
    ids::Millis,
};
use wharf_replicated::{
    command::Command,
    state::{Outcome, Rejection, Reply},
};

const NETWORK: &str = "shop_back";

/// Returns the spec of a service that is also in `network`.
fn with_network(spec: ServiceSpec, network: &str) -> ServiceSpec {
    modify(spec, |spec| {
        drop(spec.template.container.networks.insert(network.to_owned(), NetworkUse::default()));
    })
}

/// Returns the spec with port 80 published on every node.
fn with_ingress_port(spec: ServiceSpec, published: Option<u16>) -> ServiceSpec {
    let port = Port { target: 80, published, mode: PortMode::Ingress, ..Port::default() };
    modify(spec, |spec| spec.template.container.ports.push(port))
}

/// Applies a stack that declares one network.
fn apply(world: &mut World, network: NetworkSpec, services: Vec<(&str, ServiceSpec)>) -> Outcome {
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    let networks = [(NETWORK.to_owned(), network)].into();
    let spec = StackSpec { name: "shop".to_owned(), services, networks, ..StackSpec::default() };
    world.request(Command::ApplyStack { spec, expected_version: None })
}

/// Returns the spec of a network with this subnet.
fn create_network(text: &str) -> NetworkSpec {
    NetworkSpec { subnet: Some(text.parse().unwrap()), ..NetworkSpec::default() }
}

fn create(name: &str, spec: NetworkSpec) -> Command {
    Command::CreateNetwork { name: name.to_owned(), spec }
}

fn expect_error(outcome: Outcome) -> String {
    outcome.unwrap_err().to_string()
}

#[test]
fn a_network_assigns_addresses_and_is_removed_with_its_stack() {
    let mut world = World::at_newest_level(3);
    let services = || {
        vec![
            ("web", with_network(replicated("web:1", 2), NETWORK)),
            ("db", with_network(replicated("db:1", 1), NETWORK)),
        ]
    };
    apply(&mut world, NetworkSpec::default(), services()).unwrap();
    let network = world.state.network(NETWORK).unwrap();
    // The first VNI and the first subnet that the cluster assigns.
    assert_eq!((network.vni, network.subnet.to_string().as_str()), (4096, "10.64.0.0/18"));
    let addresses: Vec<String> = network.services.values().map(ToString::to_string).collect();
    // The first two addresses are not assigned, because they could be mistaken for the addresses of the
    // network itself.
    assert_eq!(addresses, ["10.64.0.2", "10.64.0.3"]);
    assert!(network.nodes.is_empty(), "no node has tasks in the network");
    world.run_until_idle();
    let subnets: Vec<String> =
        world.state.network(NETWORK).unwrap().nodes.values().map(ToString::to_string).collect();
    // The first sixteenth of the network, up to 10.64.3.255, is for addresses of services.
    assert_eq!(subnets, ["10.64.4.0/24", "10.64.5.0/24", "10.64.6.0/24"]);
    // The same stack again changes nothing.
    assert_eq!(apply(&mut world, NetworkSpec::default(), services()).unwrap(), Reply::Version(1));

    // The subnet of a removed node is released.
    let removed = world.node(0);
    world.request(Command::RemoveNode { node: removed, force: true }).unwrap();
    assert_eq!(world.state.network(NETWORK).unwrap().nodes.len(), 2);
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();
    world.run_until_idle();

    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    assert!(world.state.network(NETWORK).unwrap().removing, "tasks of the network are running");
    let message = expect_error(world.request(Command::RemoveNetwork { name: NETWORK.to_owned() }));
    assert!(message.contains("in use by shop/db, shop/web"), "{message}");
    world.run_until_idle();
    assert_eq!(world.state.networks().count(), 0);
}

#[test]
fn an_undeclared_network_is_removed_by_the_first_command_after_its_last_task() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, NetworkSpec::default(), vec![("web", with_network(replicated("web:1", 1), NETWORK))])
        .unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    assert!(world.state.network(NETWORK).unwrap().removing);
    world.run_until_idle();
    // No task uses the network any more, but only the next update of the stack removes it. A rollback can
    // still use it.
    let web = ServiceName::new("shop", "web");
    world.request(Command::UndoRollout { service: web.clone(), to: None }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 1);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    world.run_until_idle();
    // The network is unused again, and this time an update follows.
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    assert_eq!(world.state.networks().count(), 0);
    // The release that has dropped the network knows its settings.
    world.request(Command::UndoRollout { service: web, to: None }).unwrap();
    assert_eq!(world.state.network(NETWORK).unwrap().stack.as_deref(), Some("shop"));
}

#[test]
fn a_network_that_becomes_external_outlives_its_stack() {
    for is_used in [false, true] {
        let mut world = World::at_newest_level(1);
        let web = replicated("web:1", 1);
        let web = || if is_used { with_network(web.clone(), NETWORK) } else { web.clone() };
        apply(&mut world, NetworkSpec::default(), vec![("web", web())]).unwrap();
        world.run_until_idle();
        let external = NetworkSpec { external: true, ..NetworkSpec::default() };
        apply(&mut world, external, vec![("web", web())]).unwrap();
        world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
        world.run_until_idle();
        let network = world.state.network(NETWORK).expect("the network exists");
        assert!(network.stack.is_none() && !network.removing && !network.spec.external, "{network:?}");
        world.request(Command::RemoveNetwork { name: NETWORK.to_owned() }).unwrap();
    }
}

#[test]
fn rejected_networks_name_the_cause() {
    let mut world = World::at_newest_level(1);
    let web = || vec![("web", with_network(replicated("web:1", 1), NETWORK))];
    let external = NetworkSpec { external: true, ..NetworkSpec::default() };
    let message = expect_error(apply(&mut world, external.clone(), web()));
    assert!(message.contains("wharf network create shop_back"), "{message}");
    let message = expect_error(world.apply("shop", web()));
    assert!(message.contains("service shop/web uses network shop_back"), "{message}");

    let description = NodeDescription { address: "10.7.0.1".to_owned(), ..NodeDescription::default() };
    world.propose(Command::RegisterNode { description }).unwrap();
    world.request(create("other", create_network("10.1.0.0/16"))).unwrap();
    for (requested, expected) in [
        ("10.1.128.0/24", "overlaps 10.1.0.0/16 of network other"),
        ("10.7.0.0/16", "contains 10.7.0.1, the address of node node"),
        ("10.9.0.0/26", "too small"),
    ] {
        let message = expect_error(apply(&mut world, create_network(requested), web()));
        assert!(message.contains(expected), "{message}");
    }
    assert!(expect_error(world.request(create("other", NetworkSpec::default()))).contains("already"));
    let attachable = NetworkSpec { attachable: true, ..NetworkSpec::default() };
    assert!(expect_error(world.request(create(INGRESS_NETWORK, attachable))).contains("is reserved"));

    apply(&mut world, create_network("10.8.0.0/16"), web()).unwrap();
    world.run_until_idle();
    for changed in [
        create_network("10.9.0.0/16"),
        NetworkSpec { driver: NetworkDriver::Bridge, ..create_network("10.8.0.0/16") },
    ] {
        let message = expect_error(apply(&mut world, changed, web()));
        assert!(message.contains("while services use it (shop/web)"), "{message}");
    }
    // Settings that do not affect addresses can change.
    let internal = NetworkSpec { internal: true, ..NetworkSpec::default() };
    apply(&mut world, internal, web()).unwrap();
    assert!(world.state.network(NETWORK).unwrap().spec.internal);
    // Another stack must declare the network as external.
    let networks: BTreeMap<_, _> = [(NETWORK.to_owned(), NetworkSpec::default())].into();
    let spec = StackSpec { name: "blog".to_owned(), networks, ..StackSpec::default() };
    let message = expect_error(world.request(Command::ApplyStack { spec, expected_version: None }));
    assert!(message.contains("which stack shop declares: declare it with external: true"), "{message}");
}

/// Returns the spec with a fixed address in the stack's network.
fn with_address(spec: ServiceSpec, address: &str) -> ServiceSpec {
    let network_use = NetworkUse { address: Some(address.parse().unwrap()), ..NetworkUse::default() };
    modify(spec, |spec| drop(spec.template.container.networks.insert(NETWORK.to_owned(), network_use)))
}

#[test]
fn a_service_gets_its_requested_address() {
    let mut world = World::at_newest_level(3);
    let plain = || with_network(replicated("app:1", 1), NETWORK);
    let services = || {
        vec![("app", plain()), ("db", with_address(replicated("db:1", 1), "172.28.0.2")), ("web", plain())]
    };
    // Subnets of nodes have 16 addresses each. The third one would contain 172.28.0.50, so no node gets it.
    let all_services =
        || [services(), vec![("dns", with_address(replicated("dns:1", 2), "172.28.0.50"))]].concat();
    apply(&mut world, create_network("172.28.0.0/24"), all_services()).unwrap();
    world.run_until_idle();
    let address = |world: &World, service: &str| {
        let id = world.service(service).id;
        world.state.network(NETWORK).unwrap().services[&id].to_string()
    };
    assert_eq!(
        (address(&world, "shop/db"), address(&world, "shop/dns")),
        ("172.28.0.2".into(), "172.28.0.50".into())
    );
    assert_ne!(address(&world, "shop/app"), "172.28.0.2");
    let subnets: Vec<String> =
        world.state.network(NETWORK).unwrap().nodes.values().map(ToString::to_string).collect();
    assert_eq!(subnets, ["172.28.0.16/28", "172.28.0.32/28", "172.28.0.64/28"]);

    // The address can be changed to one that is not in use.
    let with_dns_address =
        |address: &str| [services(), vec![("dns", with_address(replicated("dns:1", 2), address))]].concat();
    for (address, expected) in [
        ("172.28.0.2", "it is the address of service shop/db"),
        ("172.28.0.20", "assigns the addresses of 172.28.0.16/28 to its tasks; choose one of 172.28.0.0/28"),
        ("172.28.1.7", "its subnet is 172.28.0.0/24"),
        ("172.28.0.255", "its subnet is 172.28.0.0/24"),
    ] {
        let message =
            expect_error(apply(&mut world, create_network("172.28.0.0/24"), with_dns_address(address)));
        assert!(message.contains(expected), "{address}: {message}");
    }
    apply(&mut world, create_network("172.28.0.0/24"), with_dns_address("172.28.0.60")).unwrap();
    world.run_until_idle();
    assert_eq!(address(&world, "shop/dns"), "172.28.0.60");
    assert_eq!(world.running("shop/dns").len(), 2);
    let without_virtual_address = modify(with_address(replicated("dns:1", 1), "172.28.0.9"), |spec| {
        spec.endpoint_mode = EndpointMode::Dnsrr;
    });
    let message = expect_error(apply(
        &mut world,
        create_network("172.28.0.0/24"),
        vec![("dns", without_virtual_address)],
    ));
    assert!(message.contains("dnsrr"), "{message}");
}

#[test]
fn a_node_runs_no_task_in_a_network_without_a_subnet_for_it() {
    let mut world = World::at_newest_level(15);
    // This network has subnets for 15 nodes, but no node gets the one with the address of `dns`.
    let services = vec![
        ("dns", with_address(replicated("dns:1", 1), "172.28.0.50")),
        ("web", with_network(global("web:1"), NETWORK)),
    ];
    apply(&mut world, create_network("172.28.0.0/24"), services).unwrap();
    world.run_until_idle();
    assert_eq!(world.state.network(NETWORK).unwrap().nodes.len(), 14);
    assert_eq!(world.running("shop/web").len(), 14);
    let reason = world.unplaced_reason("shop/web");
    assert!(reason.contains("has no subnet left for another node"), "{reason}");
}

#[test]
fn a_bridge_network_has_addresses_for_tasks_and_services() {
    let mut world = World::at_newest_level(2);
    let bridge = || NetworkSpec { driver: NetworkDriver::Bridge, ..create_network("172.28.0.0/24") };
    // The first address is in the range of tasks, so each task of `web` has it on its node. The second one
    // becomes the virtual IP of `dns`.
    let services = vec![
        ("web", with_address(global("web:1"), "172.28.0.10")),
        ("dns", with_address(global("dns:1"), "172.28.0.200")),
    ];
    apply(&mut world, bridge(), services).unwrap();
    world.run_until_idle();
    assert_eq!((world.running("shop/web").len(), world.running("shop/dns").len()), (2, 2));
    let network = world.state.network(NETWORK).unwrap();
    assert_eq!(network.services[&world.service("shop/dns").id].to_string(), "172.28.0.200");
    assert_ne!(network.services[&world.service("shop/web").id].to_string(), "172.28.0.10");
}

#[test]
fn tasks_wait_for_addresses_of_a_full_network() {
    let mut world = World::at_newest_level(1);
    // The node gets addresses for five tasks in this network, because the service has only one at first.
    for replicas in [1, 7] {
        let web = with_network(replicated("web:1", replicas), NETWORK);
        apply(&mut world, create_network("10.9.0.0/25"), vec![("web", web)]).unwrap();
        world.run_until_idle();
    }
    assert_eq!(world.running("shop/web").len(), 5);
    let reason = |world: &World| world.unplaced_reason("shop/web");
    assert!(reason(&world).contains("all 5 addresses of network shop_back are in use"), "{}", reason(&world));
    // With these nodes of four CPUs and 1,000 bytes of memory, the cluster has 16: one more than the network
    // has subnets for.
    for _ in 0..15 {
        world.add_node(4_000_000_000, 1_000);
    }
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 7);

    // The network has subnets for only 15 of the 16 nodes.
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    apply(&mut world, create_network("10.9.0.0/25"), vec![("web", with_network(global("web:2"), NETWORK))])
        .unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 15);
    assert!(reason(&world).contains("needs a larger one"), "{}", reason(&world));
    let first = world.node(0);
    world.request(Command::RemoveNode { node: first, force: true }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 15);
    assert_eq!(reason(&world), "");
}

#[test]
fn nodes_without_a_subnet_do_not_count_as_used_when_tasks_are_spread() {
    // The first node is alone in zone `a`. The next 13 are labelled as full, and four nodes of zone `b`
    // remain.
    let mut world = World::at_newest_level(18);
    for index in 0..18 {
        let zone = if index == 0 { "a" } else { "b" };
        let full = (index < 14 && index > 0).to_string();
        let set = BTreeMap::from([("zone".to_owned(), zone.to_owned()), ("full".to_owned(), full)]);
        let node = world.node(index);
        world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
    }
    let with_constraint = |spec: ServiceSpec, constraint: &str| {
        modify(with_network(spec, NETWORK), |spec| {
            spec.template.placement.constraints.push(constraint.parse().unwrap());
        })
    };
    // The network has subnets for 15 nodes. This service uses 13 of them.
    let other = with_constraint(global("other:1"), "node.labels.full==true");
    apply(&mut world, create_network("10.9.0.0/25"), vec![("other", other.clone())]).unwrap();
    world.run_until_idle();
    let spread = modify(with_constraint(replicated("web:1", 4), "node.labels.full==false"), |spec| {
        spec.template.placement.preferences =
            vec![Preference { spread: "node.labels.zone".parse().unwrap() }];
    });
    apply(&mut world, create_network("10.9.0.0/25"), vec![("other", other), ("web", spread)]).unwrap();
    world.run_until_idle();
    let first = world.node(0);
    let tasks = world.running("shop/web");
    assert_eq!(tasks.len(), 4);
    // Half of the tasks go to zone `a`, which has only the first node.
    assert_eq!(tasks.iter().filter(|task| task.node == Some(first)).count(), 2);
}

#[test]
fn tasks_of_a_cni_network_run_on_nodes_with_its_plugin_list() {
    let mut world = World::at_newest_level(2);
    let conf_list = "office".to_owned();
    let lan = NetworkSpec { driver: NetworkDriver::Cni, conf_list, ..create_network("10.9.0.0/16") };
    apply(&mut world, lan, vec![("web", with_network(replicated("web:1", 2), NETWORK))]).unwrap();
    world.run_until_idle();
    let reason = world.unplaced_reason("shop/web");
    assert!(reason.contains(r#"there is no CNI plugin list "office""#), "{reason}");
    let node = world.node(1);
    let mut description = (*world.state.node(node).unwrap().description).clone();
    description.conf_lists.push("office".to_owned());
    world.request(Command::DescribeNode { node, description }).unwrap();
    world.run_until_idle();
    let running = world.running("shop/web");
    assert_eq!(running.iter().map(|task| task.node).collect::<Vec<_>>(), [Some(node); 2]);
}

#[test]
fn an_ingress_port_belongs_to_one_service() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", with_ingress_port(replicated("web:1", 1), Some(80)))]).unwrap();
    assert_eq!(world.state.network(INGRESS_NETWORK).unwrap().nodes.len(), 2);
    world.add_node(4_000_000_000, 1_000);
    assert_eq!(world.state.network(INGRESS_NETWORK).unwrap().nodes.len(), 3);
    world.run_until_idle();

    let with_host_port =
        || modify(replicated("web:1", 1), |spec| spec.template.container.ports.push(host_port(80)));
    for spec in [with_ingress_port(replicated("web:1", 1), Some(80)), with_host_port()] {
        let message = expect_error(world.apply("blog", vec![("web", spec)]));
        assert!(message.contains("services blog/web and shop/web both publish port 80/tcp"), "{message}");
    }
    // An update of a stack can move the port to another of its services.
    let api = || ("api", with_ingress_port(replicated("api:1", 1), Some(80)));
    world.apply("shop", vec![api(), ("web", replicated("web:1", 1))]).unwrap();
    world.run_until_idle();
    let web = ServiceName::new("shop", "web");
    let message = expect_error(world.request(Command::UndoRollout { service: web, to: None }));
    assert!(message.contains("shop/api"), "{message}");
    world.apply("shop", vec![]).unwrap();
    world.apply("blog", vec![("web", with_host_port())]).unwrap();
    let message = expect_error(world.apply("shop", vec![api()]));
    assert!(message.contains("shop/api and blog/web"), "{message}");
    world.run_until_idle();
    let names: Vec<&str> = world.state.networks().map(|network| &*network.name).collect();
    assert_eq!(names, [INGRESS_NETWORK]);
    assert!(world.state.network(INGRESS_NETWORK).unwrap().services.is_empty());
}

#[test]
fn the_ingress_network_can_be_encrypted() {
    let mut world = World::at_newest_level(2);
    let encrypted = |encrypted| NetworkSpec { encrypted, ..NetworkSpec::default() };
    world.request(create(INGRESS_NETWORK, encrypted(true))).unwrap();
    world.apply("shop", vec![("web", with_ingress_port(replicated("web:1", 1), Some(80)))]).unwrap();
    let ingress = |world: &World| world.state.network(INGRESS_NETWORK).unwrap().clone();
    let before = ingress(&world);
    assert!(before.spec.encrypted && before.nodes.len() == 2 && before.services.len() == 1);
    // Encryption can be changed while the network is in use, but not the subnet.
    world.request(create(INGRESS_NETWORK, encrypted(false))).unwrap();
    assert!(!ingress(&world).spec.encrypted && ingress(&world).nodes == before.nodes);
    assert!(
        expect_error(world.request(create(INGRESS_NETWORK, create_network("10.9.0.0/16"))))
            .contains("shop/web")
    );
    world.apply("shop", vec![]).unwrap();
    world.run_until_idle();
    world.request(create(INGRESS_NETWORK, create_network("10.9.0.0/16"))).unwrap();
    assert_eq!((ingress(&world).subnet, ingress(&world).nodes.len()), ("10.9.0.0/16".parse().unwrap(), 2));
}

#[test]
fn an_automatic_port_does_not_change() {
    let mut world = World::at_newest_level(1);
    let published = |world: &World, service: &str| {
        world
            .service(service)
            .spec
            .template
            .container
            .ports
            .iter()
            .map(|port| port.published.unwrap())
            .collect::<Vec<_>>()
    };
    let automatic = |image: &str| with_ingress_port(replicated(image, 1), None);
    world.apply("shop", vec![("web", with_ingress_port(replicated("web:1", 1), Some(30_000)))]).unwrap();
    world.apply("blog", vec![("web", automatic("web:1")), ("zoo", automatic("zoo:1"))]).unwrap();
    assert_eq!((published(&world, "blog/web"), published(&world, "blog/zoo")), (vec![30_001], vec![30_002]));
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    // `web` now has two ports without a number. The first keeps its number. The second gets the number of the
    // removed stack.
    world
        .apply(
            "blog",
            vec![("web", with_ingress_port(automatic("web:2"), None)), ("zoo", automatic("zoo:1"))],
        )
        .unwrap();
    assert_eq!(published(&world, "blog/web"), [30_001, 30_000]);
    assert_eq!(published(&world, "blog/zoo"), [30_002]);
    assert_eq!(world.service("blog/zoo").version, 1, "the service is unchanged");
}

#[test]
fn a_free_port_of_a_range_is_assigned() {
    let mut world = World::at_newest_level(1);
    let with_port_range = |spec: ServiceSpec, mode| {
        modify(spec, |spec| {
            let published_range = Some(PortRange { first: 8000, last: 8002 });
            spec.template.container.ports.push(Port { target: 80, mode, published_range, ..Port::default() });
        })
    };
    let ingress_service = |image: &str| with_port_range(replicated(image, 1), PortMode::Ingress);
    world.apply("shop", vec![("web", with_ingress_port(replicated("web:1", 1), Some(8000)))]).unwrap();
    world.apply("blog", vec![("web", ingress_service("web:1"))]).unwrap();
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_until_idle();
    // The service keeps its port when a lower one becomes free.
    world.apply("blog", vec![("web", ingress_service("web:2"))]).unwrap();
    assert_eq!(world.service("blog/web").spec.template.container.ports[0].published, Some(8001));
    // A node may use any port of its range for a task, so that none of them can be an ingress port.
    let outcome = world.apply("near", vec![("web", with_port_range(replicated("web:1", 1), PortMode::Host))]);
    assert!(expect_error(outcome).contains("8001/tcp"));
    world.apply("wiki", vec![("a", ingress_service("a:1")), ("b", ingress_service("b:1"))]).unwrap();
    let outcome = world.apply("last", vec![("web", ingress_service("web:1"))]);
    assert!(expect_error(outcome).contains("no port of 8000-8002 is free"));
}

#[test]
fn a_rollback_does_not_take_a_port_of_another_service() {
    let mut world = World::at_newest_level(1);
    let update = update_config(1, Order::StopFirst, FailureAction::Rollback);
    let web = |spec: ServiceSpec| {
        modify(spec, |spec| {
            spec.update = update.clone();
            spec.template.restart.delay = Millis(5_000);
        })
    };
    world.apply("shop", vec![("web", web(with_ingress_port(replicated("web:1", 1), Some(80))))]).unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("web", web(replicated("failing:1", 1)))]).unwrap();
    // Another service takes the port before the update fails.
    world.apply("blog", vec![("web", with_ingress_port(replicated("web:1", 1), Some(80)))]).unwrap();
    world.run_for(60_000);
    let rollout = world.service("shop/web").rollout.clone().unwrap();
    assert_eq!(rollout.state, RolloutState::Paused);
    assert!(
        rollout.message.contains("it can't go back: services shop/web and blog/web"),
        "{}",
        rollout.message
    );
}

#[test]
fn runs_can_use_only_attachable_networks() {
    let mut world = World::at_newest_level(1);
    world.request(create("closed", NetworkSpec::default())).unwrap();
    world.request(create("open", NetworkSpec { attachable: true, ..NetworkSpec::default() })).unwrap();
    let run = |network: &str| {
        let spec = modify(with_network(job("job", 1, 1), network), |spec| {
            spec.run = Some(Run { remove: true, ..Run::default() });
        });
        Command::Run { name: network.to_owned(), spec: spec.into(), node: None }
    };
    let rejection = world.request(run("closed")).unwrap_err();
    assert!(
        matches!(&rejection, Rejection::Precondition(message) if message.contains("--attachable")),
        "{rejection}"
    );
    world.request(run("open")).unwrap();
    assert_eq!(world.state.network("open").unwrap().services.len(), 1);
    world.run_until_idle();
    assert_eq!(world.state.network("open").unwrap().services.len(), 0);
    world.request(Command::RemoveNetwork { name: "open".to_owned() }).unwrap();
}

#[test]
fn networks_of_a_nodes_users_are_only_for_their_containers() {
    let mut world = World::at_newest_level(2);
    let bridge = |subnet| NetworkSpec { driver: NetworkDriver::Bridge, ..create_network(subnet) };
    // Several nodes can use the same subnet.
    for name in ["back@node-1", "back@node-2"] {
        world.request(create(name, bridge("172.28.0.0/16"))).unwrap();
    }
    for name in ["front@node-1", "front"] {
        let error = expect_error(world.request(create(name, bridge("172.28.16.0/20"))));
        assert!(error.contains("overlaps"), "{error}");
    }
    let node = world.node(1);
    let mut run = |name: &str| {
        let spec = modify(with_network(job("web:1", 1, 1), "back@node-2"), |spec| {
            spec.run = Some(Run::default());
        });
        world.request(Command::Run { name: name.to_owned(), spec: spec.into(), node: Some(node) })
    };
    run("web@node-2").unwrap();
    for name in ["web", "web@node-1"] {
        let error = expect_error(run(name));
        assert!(error.contains("only for containers that users of node node-2 create"), "{error}");
    }
}

#[test]
fn an_mtu_and_the_reports_of_a_nodes_network_need_the_sixth_level() {
    use wharf_model::{NodeDescription, level::Level};
    let spec = NetworkSpec { mtu: Some(1300), ..NetworkSpec::default() };
    assert_eq!(Command::CreateNetwork { name: "narrow".to_owned(), spec }.level(), Level::SIXTH);
    let description = NodeDescription {
        taken_ports: vec!["22/tcp".to_owned()],
        address_lost: true,
        ..NodeDescription::default()
    };
    assert_eq!(description.level(), Level::SIXTH);
    assert_eq!(description.lowered_to(Level::FIFTH), NodeDescription::default());
}

#[test]
fn new_networks_come_from_the_pool_and_avoid_the_routes_of_nodes() {
    use wharf_model::level::Level;
    let mut world = World::at_newest_level(1);
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: BTreeMap::new() }).unwrap();
    let allocate = |world: &mut World, name: &str| {
        world.request(create(name, NetworkSpec::default()))?;
        Ok::<_, Rejection>(world.state.network(name).unwrap().subnet.to_string())
    };
    let routed_subnets = ["10.64.3.0/24", "172.20.0.0/15"].map(|text| text.parse().unwrap()).into();
    let description = NodeDescription { routed_subnets, ..NodeDescription::default() };
    assert_eq!(description.level(), Level::SEVENTH);
    assert_eq!(description.lowered_to(Level::SIXTH), NodeDescription::default());
    world.propose(Command::RegisterNode { description }).unwrap();
    assert_eq!(allocate(&mut world, "first").unwrap(), "10.64.64.0/18");

    let set_pool = |text: &str| Command::SetSubnetPool { pool: text.parse().unwrap() };
    assert!(expect_error(world.request(set_pool("172.20.0.0/20"))).contains("too small"));
    world.request(set_pool("172.20.0.0/16")).unwrap();
    assert!(allocate(&mut world, "second").unwrap_err().to_string().contains("wharf network pool"));
    world.request(set_pool("172.20.0.0/14")).unwrap();
    assert_eq!(allocate(&mut world, "second").unwrap(), "172.22.0.0/18");
    assert_eq!(world.state.network("first").unwrap().subnet.to_string(), "10.64.64.0/18");
}

#[test]
fn many_services_run_in_a_small_subnet() {
    for (driver, nodes, count) in [
        (NetworkDriver::Bridge, 1, 100),
        (NetworkDriver::Overlay, 1, 50),
        (NetworkDriver::Overlay, 5, 18),
        (NetworkDriver::Overlay, 12, 18),
    ] {
        let mut world = World::at_newest_level(nodes);
        let network = NetworkSpec { driver, subnet: "172.22.1.0/24".parse().ok(), ..NetworkSpec::default() };
        let names: Vec<String> = (0..count).map(|number| format!("s{number}")).collect();
        let services =
            names.iter().map(|name| (name.as_str(), with_network(replicated("web:1", 1), NETWORK)));
        apply(&mut world, network, services.collect()).unwrap();
        world.run_for(1000);
        let running: usize = names.iter().map(|name| world.running(&format!("shop/{name}")).len()).sum();
        assert_eq!(running, count, "{:?}", world.state.network(NETWORK));
    }
}
