//! Networks that a Compose file declares with `driver: bridge`. The tests run in a simulated cluster
//! (`World`).

use crate::world::{
    World,
    spec::{modify, replicated, with_volume},
};
use wharf_leader::preview::preview;
use wharf_model::{NetworkDriver, NetworkSpec, NetworkUse, ServiceSpec, StackSpec, level::Level};
use wharf_replicated::command::Command;

/// Returns a stack with a database and web servers in a bridge network, as the leader prepares it.
fn create_stack(world: &World, network: &str, subnet: Option<&str>, replicas: u32) -> StackSpec {
    let join = |spec: ServiceSpec| {
        modify(spec, |spec| {
            spec.template.container.networks = [(network.to_owned(), NetworkUse::default())].into();
        })
    };
    let subnet = subnet.map(|text| text.parse().unwrap());
    let bridge = NetworkSpec { driver: NetworkDriver::Bridge, subnet, ..NetworkSpec::default() };
    let mut spec = StackSpec {
        name: "shop".to_owned(),
        services: [
            ("db".to_owned(), join(with_volume(replicated("db:1", 1)))),
            ("web".to_owned(), join(replicated("web:1", replicas))),
        ]
        .into(),
        networks: [(network.to_owned(), bridge)].into(),
        ..StackSpec::default()
    };
    // The leaders of older levels have kept bridge networks.
    if world.state.level() >= Level::PREVIOUS {
        world.state.replace_bridge_networks(&mut spec);
    }
    spec
}

fn apply(world: &mut World, network: &str, subnet: Option<&str>, replicas: u32) {
    let spec = create_stack(world, network, subnet, replicas);
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_until_idle();
}

#[test]
fn an_old_bridge_network_stays_until_it_gets_a_new_name() {
    let mut world = World::with_nodes(3);
    world.propose(Command::RaiseLevel { to: Level::SEVENTH }).unwrap();
    apply(&mut world, "shop_app", None, 3);
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    let version = world.state.stack("shop").unwrap().version;
    apply(&mut world, "shop_app", None, 3);
    assert_eq!(world.state.stack("shop").unwrap().version, version, "the same file changes nothing");
    assert_eq!(world.state.network("shop_app").unwrap().spec.driver, NetworkDriver::Bridge);
    assert!(world.state.find_split_network("shop").is_some());
    let warnings = preview(&world.state, &create_stack(&world, "shop_app", None, 3)).unwrap().notes;
    assert!(warnings[0].text.ends_with("(name: shop_app_2)"), "{warnings:?}");

    let node_with_data = world.running("shop/db")[0].node;
    apply(&mut world, "shop_app_2", None, 3);
    assert_eq!(world.state.network("shop_app_2").unwrap().spec.driver, NetworkDriver::Overlay);
    assert!(world.state.find_split_network("shop").is_none());
    assert_eq!((world.running("shop/db")[0].node, world.running("shop/web").len()), (node_with_data, 3));
}

#[test]
fn a_small_subnet_holds_the_replicas_on_one_node() {
    for (subnet, replicas) in [("172.22.1.0/24", 40), ("172.22.1.0/25", 20)] {
        let mut world = World::at_newest_level(1);
        apply(&mut world, "shop_app", Some(subnet), replicas);
        assert_eq!(world.state.network("shop_app").unwrap().spec.driver, NetworkDriver::Overlay);
        assert_eq!(
            world.running("shop/web").len(),
            replicas as usize,
            "{}",
            world.unplaced_reason("shop/web")
        );
    }
}
