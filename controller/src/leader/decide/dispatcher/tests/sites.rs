//! Ways between nodes of different sites, and their relays.

use super::networks::{find_network_update, start_cluster};
use super::*;
use wharf_cluster::level::Level;

/// Sets the address of a node, and the address of its router.
fn set_addresses(cluster: &mut TestCluster, node: NodeId, address: &str, router: &str) {
    let address = address.to_owned();
    let translated_address = router.to_owned();
    let description = v1::NodeDescription { address, translated_address, ..cluster.describe(node) };
    cluster.send(node, agent_message::Message::Description(description));
    cluster.apply_proposals();
}

fn add_node(cluster: &mut TestCluster, address: &str, router: &str) -> NodeId {
    let node = cluster.register("new");
    cluster.open_session(node).unwrap();
    set_addresses(cluster, node, address, router);
    node
}

/// Returns the ways to the peers of a node's network, and its relays or clients, as a new session gets them.
fn read_ways(cluster: &mut TestCluster, node: NodeId) -> (Vec<String>, Vec<String>) {
    cluster.dispatcher.update_outbox(node, |outbox| outbox.all_networks = true);
    let messages = cluster.take_messages(node);
    let update = find_network_update(&messages).unwrap();
    let peers = update.networks.iter().flat_map(|network| &network.peers).map(|peer| peer.way.clone());
    let partners = update.relay_partners.iter().flat_map(|partners| &partners.nodes);
    (peers.collect(), partners.map(|partner| partner.node.clone()).collect())
}

#[test]
fn the_way_between_two_nodes_follows_from_their_addresses() {
    for (own, other, way) in [
        (("10.0.0.1", ""), ("192.168.0.1", ""), ""),
        (("100.64.0.1", ""), ("100.127.0.1", ""), ""),
        (("10.0.0.1", "192.0.2.1"), ("10.0.0.2", "192.0.2.1"), ""),
        (("192.0.2.1", ""), ("192.0.2.2", ""), "direct"),
        (("10.0.0.1", ""), ("192.0.2.2", ""), "outward"),
        (("10.0.0.1", ""), ("10.0.0.2", "192.0.2.1"), "inward"),
        (("10.0.0.1", "192.0.2.1"), ("10.0.0.2", "192.0.2.2"), "relayed"),
        (("10.0.2.15", "192.0.2.1"), ("10.0.2.15", "192.0.2.1"), "relayed"),
    ] {
        let (mut cluster, _) = start_cluster(0);
        let nodes = [own, other].map(|(address, router)| add_node(&mut cluster, address, router));
        nodes.iter().for_each(|node| _ = cluster.place(*node));
        assert_eq!(
            read_ways(&mut cluster, nodes[0]),
            (vec![way.to_owned()], Vec::new()),
            "{own:?} to {other:?}"
        );
    }
}

#[test]
fn an_upgrade_changes_no_way_but_labels_and_new_nodes_do() {
    // These nodes have joined before the level was raised.
    let (mut cluster, old) = start_cluster(2);
    assert_eq!(cluster.state.level(), Level::NEWEST);
    set_addresses(&mut cluster, old[0], "192.0.2.1", "");
    set_addresses(&mut cluster, old[1], "192.0.2.2", "");
    let new = add_node(&mut cluster, "192.0.2.3", "");
    [old[0], old[1], new].into_iter().for_each(|node| _ = cluster.place(node));
    assert_eq!(read_ways(&mut cluster, old[0]).0, ["", "direct"]);
    for (node, site) in [(old[0], "east"), (old[1], "west"), (new, "east")] {
        let set = [("wharf.site".to_owned(), site.to_owned())].into();
        cluster.execute(Command::SetNodeLabels { node, set, remove: Vec::new() });
    }
    assert!(find_network_update(&cluster.take_messages(old[0])).is_some());
    assert_eq!(read_ways(&mut cluster, old[0]).0, ["direct", ""]);
}

#[test]
fn two_nodes_become_relays_when_two_sites_need_them() {
    let (mut cluster, _) = start_cluster(0);
    let public = [1, 2, 3].map(|last| add_node(&mut cluster, &format!("192.0.2.{last}"), ""));
    let home = add_node(&mut cluster, "10.0.0.1", "192.0.2.9");
    let neighbour = add_node(&mut cluster, "10.0.0.2", "192.0.2.9");
    assert_eq!(read_ways(&mut cluster, home).1, [""; 0]);
    let take_partners = |cluster: &mut TestCluster, node| -> Vec<NodeId> {
        let messages = cluster.take_messages(node);
        let partners = find_network_update(&messages).unwrap().relay_partners.as_ref().unwrap();
        partners.nodes.iter().map(|partner| partner.node.parse().unwrap()).collect()
    };
    let office = add_node(&mut cluster, "10.0.0.1", "192.0.2.8");
    assert_eq!(take_partners(&mut cluster, home), public[..2]);
    assert_eq!(take_partners(&mut cluster, public[1]), [home, neighbour, office]);
    cluster.execute(Command::SetNodeStates { nodes: vec![(public[0], NodeState::Down, String::new())] });
    assert_eq!(take_partners(&mut cluster, home), public[1..]);
    cluster.remove_node(office);
    assert_eq!(take_partners(&mut cluster, home), []);
}

#[test]
fn a_broken_path_informs_no_other_node_and_a_lost_node_changes_no_description() {
    let (mut cluster, nodes) = start_cluster(3);
    nodes.iter().for_each(|node| _ = cluster.place(*node));
    cluster.advance(seconds(10), &nodes[..2]);
    cluster.take_messages(nodes[1]);
    let unreached_nodes = nodes[1..].iter().map(ToString::to_string).collect();
    let description = v1::NodeDescription { unreached_nodes, ..cluster.describe(nodes[0]) };
    cluster.send(nodes[0], agent_message::Message::Description(description));
    cluster.apply_proposals();
    assert_eq!(cluster.state.node(nodes[0]).unwrap().description.unreached_nodes, [nodes[1]]);
    assert_eq!(cluster.take_messages(nodes[1]), []);
}
