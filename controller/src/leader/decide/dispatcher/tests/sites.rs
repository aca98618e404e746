//! Ways between nodes of different sites, and their relays.

use super::networks::{apply_stack, find_network_update, start_cluster};
use super::*;
use wharf_model::{NetworkSpec, level::Level};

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
        (("10.0.0.1", ""), ("192.168.0.1", ""), "direct"),
        (("100.64.0.1", ""), ("100.127.0.1", ""), "direct"),
        (("10.0.0.1", "192.0.2.1"), ("10.0.0.2", "192.0.2.1"), "direct"),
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

/// Creates the cluster's own record, which stores the private ranges.
fn found_cluster(cluster: &mut TestCluster) {
    let (ca_cert, ca_key, tokens) = Default::default();
    cluster.execute(Command::InitCluster { id: "test".to_owned(), ca_cert, ca_key, tokens });
}

fn name_site(cluster: &mut TestCluster, node: NodeId, site: &str) {
    let set = [("wharf.site".to_owned(), site.to_owned())].into();
    cluster.execute(Command::SetNodeLabels { node, set, remove: Vec::new() });
}

fn declare_private(cluster: &mut TestCluster, ranges: &[&str]) {
    let ranges = ranges.iter().map(|range| range.parse().unwrap()).collect();
    cluster.execute(Command::SetPrivateRanges { ranges });
}

/// Changes the description of a node.
fn report(cluster: &mut TestCluster, node: NodeId, change: impl Fn(&mut v1::NodeDescription)) {
    let mut description = v1::NodeDescription::from(&*cluster.state.node(node).unwrap().description);
    change(&mut description);
    cluster.send(node, agent_message::Message::Description(description));
    cluster.apply_proposals();
}

fn report_tunnels(cluster: &mut TestCluster, node: NodeId, peers: &[NodeId]) {
    report(cluster, node, |own| own.working_tunnels = peers.iter().map(ToString::to_string).collect());
}

/// Returns how a node is told to reach its peers, in the update that waits for it.
fn take_protections(cluster: &mut TestCluster, node: NodeId) -> Vec<&'static str> {
    let messages = cluster.take_messages(node);
    assert!(find_network_update(&messages).is_some(), "{messages:?}");
    let peers = &cluster.peers[&node];
    let name = |peer: &v1::NetworkPeer| match (peer.way.as_str(), peer.awaits_encryption) {
        ("", true) => "pending",
        ("", false) => "plain",
        _ => "encrypted",
    };
    peers.iter().map(name).collect()
}

#[test]
fn only_a_private_range_or_a_vpn_makes_traffic_plain() {
    let (mut cluster, _) = start_cluster(0);
    found_cluster(&mut cluster);
    let nodes = ["10.0.0.1", "10.0.0.2", "10.0.1.3"].map(|address| add_node(&mut cluster, address, ""));
    for node in nodes {
        cluster.place(node);
        name_site(&mut cluster, node, "office");
    }
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["encrypted", "encrypted"]);
    declare_private(&mut cluster, &["10.0.0.1", "10.0.0.0/24"]);
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["plain", "encrypted"]);
    report(&mut cluster, nodes[2], |own| own.is_in_vpn = true);
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["plain", "encrypted"]);
    report(&mut cluster, nodes[0], |own| own.is_in_vpn = true);
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["plain", "plain"]);
    // The firewall may never have admitted encrypted packets.
    declare_private(&mut cluster, &[]);
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["pending", "plain"]);
    name_site(&mut cluster, nodes[2], "elsewhere");
    assert_eq!(take_protections(&mut cluster, nodes[0]), ["pending", "encrypted"]);
}

#[test]
fn after_an_upgrade_a_pair_switches_once_when_both_ends_have_a_working_tunnel() {
    let (mut cluster, old) = TestCluster::new(4);
    found_cluster(&mut cluster);
    cluster.execute(Command::RaiseLevel { to: Level::NINTH });
    apply_stack(&mut cluster, NetworkSpec::default());
    for (number, node) in (1..).zip(&old) {
        set_addresses(&mut cluster, *node, &format!("10.0.0.{number}"), "");
        cluster.place(*node);
    }
    old[..2].iter().for_each(|node| name_site(&mut cluster, *node, "rack"));
    assert_eq!(take_protections(&mut cluster, old[0]), ["plain"; 3]);
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let new = add_node(&mut cluster, "10.0.0.9", "");
    cluster.place(new);
    assert_eq!(take_protections(&mut cluster, old[0]), ["plain", "pending", "pending", "encrypted"]);

    let is_pending =
        |cluster: &TestCluster, peer| cluster.state.node(old[0]).unwrap().plain_peers.contains(&peer);
    report_tunnels(&mut cluster, old[0], &old[2..]);
    assert!(is_pending(&cluster, old[2]), "one direction is not enough");
    report_tunnels(&mut cluster, old[2], &old[..1]);
    assert_eq!(take_protections(&mut cluster, old[0]), ["plain", "encrypted", "pending", "encrypted"]);
    assert_eq!(take_protections(&mut cluster, old[2]), ["encrypted", "pending", "pending", "encrypted"]);
    declare_private(&mut cluster, &["10.0.0.0/24"]);
    declare_private(&mut cluster, &[]);
    assert!(!is_pending(&cluster, old[2]), "the agents have had no time to change their reports");
    [old[0], old[2]].into_iter().for_each(|node| report_tunnels(&mut cluster, node, &[]));
    assert!(!is_pending(&cluster, old[2]), "a broken tunnel brings no plain packets back");

    // A node without its agent could not follow.
    report_tunnels(&mut cluster, old[3], &old[..1]);
    let set_state = |state| Command::SetNodeStates { nodes: vec![(old[3], state, String::new())] };
    cluster.execute(set_state(NodeState::Down));
    let working_tunnels = vec![old[3]];
    let description = NodeDescription {
        working_tunnels,
        ..NodeDescription::clone(&cluster.state.node(old[0]).unwrap().description)
    };
    cluster.execute(Command::DescribeNode { node: old[0], description });
    assert!(is_pending(&cluster, old[3]));
    cluster.execute(set_state(NodeState::Ready));
    assert!(!is_pending(&cluster, old[3]));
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

#[test]
fn nodes_learn_which_peers_are_near_and_keep_encrypting() {
    let (mut cluster, _) = start_cluster(0);
    let nodes = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(|address| add_node(&mut cluster, address, ""));
    for (node, site) in nodes.into_iter().zip(["east", "east", "west"]) {
        cluster.place(node);
        name_site(&mut cluster, node, site);
    }
    let take_distant_peers = |cluster: &mut TestCluster| -> Vec<String> {
        assert_eq!(take_protections(cluster, nodes[0]), ["encrypted", "encrypted"]);
        let distant = cluster.peers[&nodes[0]].iter().filter(|peer| peer.is_in_other_site);
        distant.map(|peer| peer.node.clone()).collect()
    };
    assert_eq!(take_distant_peers(&mut cluster), [nodes[2].to_string()]);
    name_site(&mut cluster, nodes[0], "west");
    assert_eq!(take_distant_peers(&mut cluster), [nodes[1].to_string()]);
}
