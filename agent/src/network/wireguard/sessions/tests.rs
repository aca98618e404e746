//! Tests sessions between nodes without a network.

mod nat;

use super::*;

/// Nodes that are connected to each other.
struct Lan(Vec<Sessions>);

fn address(node: usize) -> Ipv6Addr {
    Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, node as u16)
}

fn endpoint(node: usize) -> SocketAddrV4 {
    SocketAddrV4::new([10, 0, 0, node as u8].into(), 7482)
}

/// Creates an IPv6 packet that contains only a text (next header 59: none).
fn packet(from: usize, to: usize, text: &str) -> Vec<u8> {
    let mut packet = vec![0x60, 0, 0, 0, 0, text.len() as u8, 59, 64];
    packet.extend(address(from).octets());
    packet.extend(address(to).octets());
    packet.extend(text.bytes());
    packet
}

impl Lan {
    fn new(nodes: usize) -> Self {
        let mut lan = Lan((0..nodes).map(|node| Sessions::new(address(node)).unwrap()).collect());
        (0..nodes).for_each(|node| drop(lan.share_keys(node)));
        lan
    }

    /// Reports the newest keys of the other nodes to a node, as the controllers do. Returns the packets that
    /// arrive at any node as a result.
    fn share_keys(&mut self, node: usize) -> Vec<Vec<u8>> {
        let others = (0..self.0.len()).filter(|other| *other != node);
        let peer = |other: usize| Peer {
            tunnel_address: address(other),
            endpoint: endpoint(other),
            keys: self.0[other].public_key().unwrap().into(),
            way: PeerPath::Plain,
            router_endpoint: None,
        };
        let peers: Vec<Peer> = others.map(peer).collect();
        let mut out = Batch::default();
        self.0[node].set_peers(&peers, &mut out);
        self.deliver(node, &out)
    }

    fn send(&mut self, from: usize, to: usize, text: &str) -> Vec<Vec<u8>> {
        let mut out = Batch::default();
        self.0[from].encrypt(&packet(from, to, text), &mut out);
        self.deliver(from, &out)
    }

    /// Delivers datagrams and the responses to them until none are left. Returns the packets that arrive.
    fn deliver(&mut self, from: usize, out: &Batch) -> Vec<Vec<u8>> {
        let mut arrived = Vec::new();
        for (to, datagram) in out.datagrams() {
            let to = usize::from(to.ip().octets()[3]);
            let mut buffer = [0; 2000];
            let mut responses = Batch::default();
            let packet =
                self.0[to].decrypt(&mut datagram.to_vec(), endpoint(from), &mut buffer, &mut responses);
            arrived.extend(packet.map(<[u8]>::to_vec));
            arrived.extend(self.deliver(to, &responses));
        }
        arrived
    }

    fn check_traffic(&mut self) {
        for (from, to) in [(0, 1), (1, 0), (1, 2)] {
            assert_eq!(self.send(from, to, "hello"), [packet(from, to, "hello")], "{from} to {to}");
        }
    }
}

#[test]
fn packets_arrive_and_forged_source_addresses_are_rejected() {
    let mut lan = Lan::new(3);
    lan.check_traffic();
    let mut out = Batch::default();
    lan.0[0].encrypt(&packet(0, 1, "secret"), &mut out);
    assert!(out.datagrams().all(|(_, datagram)| !datagram.windows(6).any(|window| window == b"secret")));
    // Node 0 claims to be node 2.
    lan.0[0].address = address(2);
    assert!(lan.send(0, 1, "hello").is_empty());
    lan.0[0].encrypt(&packet(2, 1, "hello"), &mut out);
    // Only the packet with the text "secret" arrives, because its source address is the address of node 0.
    // The text follows the IPv6 header of 40 bytes.
    assert!(lan.deliver(0, &out).iter().all(|arrived| arrived[40..] == *b"secret"));
}

#[test]
fn traffic_continues_while_keys_are_replaced_in_any_order() {
    let mut lan = Lan::new(3);
    lan.check_traffic();
    let first_key = lan.0[0].public_key();
    // The key is younger than its lifetime, so it is not replaced.
    lan.0[0].renew_key(Duration::from_secs(60)).unwrap();
    assert_eq!(lan.0[0].public_key(), first_key);
    lan.0[0].renew_key(Duration::ZERO).unwrap();
    assert_ne!(lan.0[0].public_key(), first_key);
    lan.check_traffic();
    // Node 1 replaces its key as well, before either node has learned the other's new key.
    lan.0[1].renew_key(Duration::ZERO).unwrap();
    lan.check_traffic();
    for node in [1, 0, 2] {
        lan.share_keys(node);
        lan.check_traffic();
    }
    let newest = [0, 1].map(|node| lan.0[node].public_key().unwrap());
    let session = find_latest(&mut lan.0[0].nodes.get_mut(&address(1)).unwrap().sessions).unwrap();
    assert_eq!([session.local, session.remote], newest);
    // No new key is generated while another node still uses the previous one.
    let newest = lan.0[0].public_key();
    lan.0[0].renew_key(Duration::ZERO).unwrap();
    assert_eq!(lan.0[0].public_key(), newest);
}

#[test]
fn a_restarted_node_is_reached_once_its_key_is_known() {
    let mut lan = Lan::new(3);
    lan.check_traffic();
    // After its restart, the node has a new key and knows no other nodes.
    lan.0[1] = Sessions::new(address(1)).unwrap();
    assert!(lan.send(0, 1, "hello").is_empty());
    for node in [1, 0, 2] {
        lan.share_keys(node);
    }
    lan.check_traffic();
}

#[test]
fn packets_of_removed_nodes_are_ignored() {
    let mut lan = Lan::new(3);
    lan.check_traffic();
    lan.0[0].set_peers(&[], &mut Batch::default());
    assert!(lan.send(1, 0, "hello").is_empty() && lan.send(0, 1, "hello").is_empty());
    assert!(lan.0[0].nodes_by_index.is_empty());
}
