//! Tests a plain network between two sites, of which one is behind NAT. A kernel with WireGuard takes other
//! code than one without.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use wharf_proto::v1::{NetworkPeer, RelayPartners};

use super::{
    Attachment, Host, NetworkNews, Router, create_lan, create_nodes, in_own_network, inside, networks,
    read_answer, remove_all, run, serve_connections,
};

/// Describes the other node of the pair 1 and 2. Node 2 is not at the address that it reports.
fn describe_other(node_number: u8, key: &str, has_relay: bool) -> NetworkNews {
    let (other, address, way, partner_way) = match node_number {
        1 => ("2", "192.168.7.99", "inward", "client"),
        _ => ("1", "192.168.7.1", "outward", "relay"),
    };
    let mut networks = networks(node_number);
    for peer in networks.iter_mut().flat_map(|network| &mut network.peers).filter(|peer| peer.node == other) {
        peer.address = address.to_owned();
        peer.way = way.to_owned();
        peer.wireguard_key = key.to_owned();
    }
    let peer = networks[0].peers.iter().find(|peer| peer.node == other && has_relay).cloned();
    let nodes = peer.map(|peer| NetworkPeer { way: partner_way.to_owned(), ..peer }).into_iter().collect();
    NetworkNews { networks, relay_partners: Some(RelayPartners { nodes }), ..Default::default() }
}

/// Sends each node the key of the other node. The first round may replace the keys.
async fn share_keys(nodes: [(&Host, &Arc<Router>); 2], has_relay: bool) {
    for ((host, router), (_, other)) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])].repeat(2) {
        let key = other.public_keys().unwrap().borrow().unwrap().to_string();
        host.apply_update(router, describe_other(host.number, &key, has_relay)).await;
    }
}

fn check_connection(from: &Attachment, to: &Attachment, port: u16) {
    serve_connections(to, port, 1);
    let server = SocketAddr::from((to.address, port));
    let answer = inside(&from.netns, move || read_answer(server, Duration::from_secs(60))).unwrap();
    assert_eq!(answer.trim(), from.address.to_string());
}

#[test]
fn a_node_behind_nat_is_reached_where_its_packets_come_from() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let describe = |number| describe_other(number, "", false).networks;
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), describe).await;
        let router = "table ip router {
            chain out { type nat hook postrouting priority 90; oifname eth0 udp sport 7482 masquerade to :40000; }
            chain in { type filter hook input priority 0; iifname eth0 ct state != established drop; }
        }";
        b.inside(move || run("nft", &[router]));
        let task_a = a.attach(&router_a, 1, &["shop"]).await;
        let task_b = b.attach(&router_b, 2, &["shop"]).await;
        let nodes = [(&a, &router_a), (&b, &router_b)];
        share_keys(nodes, false).await;
        check_connection(&task_a, &task_b, 80);

        // The next agent leaves the learned address alone.
        drop(router_a);
        let router_a = a.open_router(dir.path()).await;
        check_connection(&task_a, &task_b, 81);

        // Relays and their clients change to the encryption process.
        share_keys([(&a, &router_a), (&b, &router_b)], true).await;
        assert!(a.inside(|| run("ip", &["-d", "link", "show", "wharf-wg"])).contains("tun type tun"));
        check_connection(&task_a, &task_b, 82);
        check_connection(&task_b, &task_a, 83);

        remove_all([(&a, router_a, &[1]), (&b, router_b, &[2])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
