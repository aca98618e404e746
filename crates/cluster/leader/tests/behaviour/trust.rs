//! Trusted nodes: the rule, the work that needs trust, and the keys that a node may claim.

use crate::{
    docker_socket::{list_nodes, with_socket},
    route_settings::change_settings,
    world::{World, spec::global},
};
use wharf_leader::routing::runs_proxy;
use wharf_model::{Node, NodeDescription, ids::NodeId, level::Level};
use wharf_replicated::{
    command::Command,
    peer_paths::Relays,
    state::Reply,
    trust::{TRUST_LABEL, choose_trusted_nodes},
};

fn set_label(world: &mut World, node: NodeId, name: &str, value: &str) {
    let set = [(name.to_owned(), value.to_owned())].into();
    world.propose(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
}

pub fn distrust(world: &mut World, node: NodeId) {
    set_label(world, node, TRUST_LABEL, "false");
}

fn describe(world: &mut World, node: NodeId, change: impl FnOnce(&mut NodeDescription)) {
    let mut description = NodeDescription::clone(&world.state.node(node).unwrap().description);
    change(&mut description);
    world.propose(Command::DescribeNode { node, description }).unwrap();
}

/// Returns the trusted nodes, the newest first.
fn list_trusted(world: &World) -> Vec<NodeId> {
    choose_trusted_nodes(&world.state, |node| Some(node.id)).iter().map(|node| node.id).collect()
}

fn list_proxies(world: &World) -> Vec<NodeId> {
    world.state.nodes().filter(|node| runs_proxy(&world.state, node)).map(|node| node.id).collect()
}

#[test]
fn all_nodes_are_trusted_until_an_admin_labels_some() {
    let mut world = World::at_newest_level(3);
    let [first, second, third] = [0, 1, 2].map(|index| world.node(index));
    describe(&mut world, third, |own| drop(own.labels.insert(TRUST_LABEL.to_owned(), "true".to_owned())));
    assert_eq!(list_trusted(&world), [third, second, first]);
    set_label(&mut world, first, TRUST_LABEL, "false");
    assert_eq!(list_trusted(&world), [third, second]);
    set_label(&mut world, second, TRUST_LABEL, "true");
    world.recreate_replica();
    assert_eq!(list_trusted(&world), [second]);
    assert!(choose_trusted_nodes(&world.state, |node: &Node| (node.id != second).then_some(0)).is_empty());
}

#[test]
fn only_an_admin_who_removes_the_last_label_trusts_all_nodes_again() {
    let unlabel = |world: &mut World, node: NodeId| {
        let remove = vec![TRUST_LABEL.to_owned()];
        world.propose(Command::SetNodeLabels { node, set: [].into(), remove }).unwrap();
    };
    for way in ["removal", "restore", "distrust", "level 8"] {
        let mut world = World::with_nodes(2);
        let to = if way == "level 8" { Level::EIGHTH } else { Level::NINTH };
        world.propose(Command::RaiseLevel { to }).unwrap();
        let [id, ca_cert, ca_key] = ["home", "certificate", "key"].map(str::to_owned);
        world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
        let (own, rented) = (world.node(0), world.node(1));
        set_label(&mut world, own, TRUST_LABEL, "true");
        if way == "restore" {
            world.restore_backup(world.state.clone());
        }
        if way == "distrust" {
            distrust(&mut world, own);
            unlabel(&mut world, own);
        }
        world.propose(Command::RemoveNode { node: own, force: true }).unwrap();
        if way == "level 8" {
            assert_eq!(list_trusted(&world), [rented], "old logs replay the same");
            continue;
        }
        world.recreate_replica();
        let new = world.add_node(4_000_000_000, 1_000);
        assert_eq!(list_trusted(&world), [], "{way}");
        set_label(&mut world, new, TRUST_LABEL, "true");
        assert_eq!(list_trusted(&world), [new]);
        unlabel(&mut world, new);
        assert_eq!(list_trusted(&world), [new, rented]);
    }
}

#[test]
fn trust_and_keys_are_not_checked_before_all_controllers_can() {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
    let nodes = [world.node(0), world.node(1)];
    for node in nodes {
        set_label(&mut world, node, TRUST_LABEL, "false");
        describe(&mut world, node, |own| own.wireguard_key = "a".to_owned());
        assert_eq!(world.state.node(node).unwrap().description.wireguard_key, "a");
    }
    assert_eq!(list_trusted(&world).len(), 2);
}

#[test]
fn proxies_and_sockets_need_trust_unless_their_own_switches_are_set() {
    let mut world = World::at_newest_level(3);
    let trusted = world.node(0);
    let other = world.node(1);
    set_label(&mut world, trusted, TRUST_LABEL, "true");
    world.apply("first", vec![("all", with_socket(global("a:1")))]).unwrap();
    world.run_until_idle();
    assert_eq!((list_proxies(&world), list_nodes(&world, "first/all")), (vec![trusted], [trusted].into()));

    set_label(&mut world, other, "wharf.cluster-socket", "allow");
    change_settings(&mut world, |settings| settings.node_label = "wharf.cluster-socket".to_owned());
    world.apply("second", vec![("all", with_socket(global("a:1")))]).unwrap();
    world.run_until_idle();
    assert_eq!((list_proxies(&world), list_nodes(&world, "second/all")), (vec![other], [other].into()));
}

#[test]
fn a_distrusted_node_relays_only_if_no_trusted_node_can() {
    let mut world = World::at_newest_level(4);
    let [home, office, private, public] = [0, 1, 2, 3].map(|index| world.node(index));
    for (node, address, translated) in [
        (home, "192.168.0.1", "192.0.2.1"),
        (office, "192.168.0.1", "192.0.2.2"),
        (private, "10.0.0.1", ""),
        (public, "192.0.2.3", ""),
    ] {
        set_label(&mut world, node, "wharf.site", &node.to_string());
        describe(&mut world, node, |own| {
            address.clone_into(&mut own.address);
            translated.clone_into(&mut own.translated_address);
        });
    }
    assert_eq!(Relays::choose(&world.state).nodes, [public].into());
    set_label(&mut world, public, TRUST_LABEL, "false");
    assert_eq!(Relays::choose(&world.state).nodes, [private].into());
    set_label(&mut world, private, TRUST_LABEL, "false");
    assert_eq!(Relays::choose(&world.state).nodes, [public].into());
}

#[test]
fn a_node_cannot_claim_the_wireguard_key_of_another() {
    let mut world = World::at_newest_level(2);
    let owner = world.node(0);
    let thief = world.node(1);
    let claim = |world: &mut World, node: NodeId, keys: &str| {
        describe(world, node, |own| keys.clone_into(&mut own.wireguard_key));
        world.state.node(node).unwrap().description.wireguard_key.clone()
    };
    assert_eq!(claim(&mut world, owner, "a b"), "a b");
    assert_eq!(claim(&mut world, thief, "x y"), "x y");
    world.recreate_replica();
    for keys in ["a", "b y", "x a"] {
        assert_eq!(claim(&mut world, thief, keys), "x y", "{keys}");
    }
    let description = NodeDescription { wireguard_key: "b".to_owned(), ..NodeDescription::default() };
    let Ok(Reply::Node(new)) = world.propose(Command::RegisterNode { description }) else {
        panic!("the node cannot join")
    };
    assert_eq!(world.state.node(new).unwrap().description.wireguard_key, "");

    // These keys would lead to the same address.
    claim(&mut world, owner, "a 0123456789own");
    assert_eq!(claim(&mut world, thief, "0123456789other"), "x y");

    // A key is free once its node has replaced it, or was removed.
    assert_eq!(claim(&mut world, owner, "b c"), "b c");
    assert_eq!(claim(&mut world, thief, "a"), "a");
    world.propose(Command::RemoveNode { node: owner, force: true }).unwrap();
    assert_eq!(claim(&mut world, thief, "b c"), "b c");
}
