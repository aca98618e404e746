//! Tests sessions between nodes behind routers, with a clock that the tests advance.

use super::*;
use std::collections::BTreeSet;

const RELAYS: [usize; 2] = [0, 1];
const HOMES: [usize; 2] = [2, 3];

/// Two relays, and two nodes behind routers that admit only answers.
struct World {
    nodes: Vec<Sessions>,
    now: Instant,
    /// Set if the routers choose another port for each destination, so that no direct way can be opened.
    changes_ports: bool,
    /// Ways that routers keep open: the node behind the router, the router's address for it, and the other
    /// end.
    open: BTreeSet<(usize, SocketAddrV4, SocketAddrV4)>,
    lost: BTreeSet<usize>,
    /// Number of datagrams that have asked a relay to pass them on.
    relayed: usize,
}

fn router(node: usize, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new([192, 0, 2, node as u8].into(), port)
}

impl World {
    fn new(changes_ports: bool) -> Self {
        let mut nodes: Vec<Sessions> = (0..4).map(|node| Sessions::new(address(node)).unwrap()).collect();
        let keys: Vec<Key> = nodes.iter().map(|node| node.public_key().unwrap()).collect();
        for (own, sessions) in nodes.iter_mut().enumerate() {
            let describe = |other: usize| {
                let way = match (HOMES.contains(&own), HOMES.contains(&other)) {
                    (true, true) => PeerPath::Relayed,
                    (true, false) => PeerPath::Relay,
                    (false, true) => PeerPath::Client,
                    (false, false) => PeerPath::Direct,
                };
                let router_endpoint = HOMES.contains(&other).then(|| router(other, 7482));
                Peer {
                    tunnel_address: address(other),
                    endpoint: endpoint(other),
                    keys: keys[other].into(),
                    way,
                    router_endpoint,
                }
            };
            let peers: Vec<Peer> = (0..4).filter(|other| *other != own).map(describe).collect();
            sessions.set_peers(&peers, &mut Batch::default());
        }
        let open = BTreeSet::new();
        let lost = BTreeSet::new();
        let mut world = World { nodes, now: Instant::now(), changes_ports, open, lost, relayed: 0 };
        world.advance(3);
        world
    }

    fn advance(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for node in 0..4 {
                let mut out = Batch::default();
                self.nodes[node].run_timers(self.now, &mut out);
                self.deliver(node, &out);
            }
        }
    }

    /// Delivers datagrams and the responses to them until none are left. Returns the packets that arrive,
    /// with their nodes.
    fn deliver(&mut self, sender: usize, out: &Batch) -> Vec<(usize, Vec<u8>)> {
        let mut arrived = Vec::new();
        for (to, datagram) in out.datagrams() {
            let receiver = usize::from(to.ip().octets()[3]);
            let mut from = endpoint(sender);
            if HOMES.contains(&sender) {
                from = router(sender, if self.changes_ports { 4000 + receiver as u16 } else { 7482 });
                self.open.insert((sender, from, to));
            }
            let is_admitted = RELAYS.contains(&receiver) || self.open.contains(&(receiver, to, from));
            if !is_admitted || self.lost.contains(&sender) || self.lost.contains(&receiver) {
                continue;
            }
            self.relayed += usize::from(RELAYS.contains(&receiver) && datagram[TAG_BYTES] != NO_TAG);
            let mut buffer = [0; 2000];
            let mut responses = Batch::default();
            let packet =
                self.nodes[receiver].decrypt(&mut datagram.to_vec(), from, &mut buffer, &mut responses);
            arrived.extend(packet.map(|packet| (receiver, packet.to_vec())));
            arrived.extend(self.deliver(receiver, &responses));
        }
        arrived
    }

    /// Checks that a packet arrives at its node only. Returns whether it took a relay.
    fn send(&mut self, from: usize, to: usize) -> bool {
        let mut out = Batch::default();
        let before = self.relayed;
        self.nodes[from].encrypt(&packet(from, to, "hello"), &mut out);
        assert_eq!(self.deliver(from, &out), [(to, packet(from, to, "hello"))], "{from} to {to}");
        self.relayed > before
    }
}

#[test]
fn a_relay_connects_nodes_behind_routers_and_the_second_one_replaces_it() {
    let mut world = World::new(true);
    assert!(!world.send(0, 2) && !world.send(3, 1));
    assert!(world.send(2, 3) && world.send(3, 2));
    world.lost.insert(0);
    world.advance(7);
    assert!(world.send(2, 3) && world.send(3, 2));
}

#[test]
fn nodes_find_a_direct_way_while_they_exchange_packets() {
    let mut world = World::new(false);
    // An idle pair sends nothing to each other.
    world.advance(10);
    assert_eq!(world.open.len(), 4);
    assert!(world.send(2, 3));
    world.advance(5);
    assert!(!world.send(2, 3) && !world.send(3, 2));
    // The routers restart with other rules.
    world.changes_ports = true;
    world.open.clear();
    world.advance(7);
    assert!(world.send(2, 3) && world.send(3, 2));
}

#[test]
fn strangers_neither_use_a_relay_nor_attract_packets() {
    let mut world = World::new(true);
    world.send(2, 3);
    let stranger = router(9, 7482);
    // Copies of datagrams for the relay itself and for another client, and all their beginnings.
    for to in [0, 3] {
        let mut sent = Batch::default();
        world.nodes[2].encrypt(&packet(2, to, "hello"), &mut sent);
        world.deliver(2, &sent);
        for (_, datagram) in sent.datagrams() {
            for length in 0..=datagram.len() {
                let mut buffer = [0; 2000];
                let mut out = Batch::default();
                let packet =
                    world.nodes[0].decrypt(&mut datagram[..length].to_vec(), stranger, &mut buffer, &mut out);
                assert!(packet.is_none() && out.datagrams().count() == 0);
            }
        }
    }
    assert!(!world.send(0, 2));
}
