//! Packed lists of network updates mean the same as plain lists, in a tenth of their size.

use std::{borrow::Cow, net::Ipv4Addr};

use prost::Message;
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::{
    network_packing::{InvalidPacking, TaskChanges, TaskRow, pack, unpack},
    v1::{CanaryShare, NetworkNews, NetworkPeer, NodeNetwork, PeerChanges, TaskAlias, TaskEndpoint},
};

fn create_task(slot: u32, node: u32) -> TaskRow {
    let row = TaskRow {
        id: TaskId(1_000_000 + u64::from(slot)),
        node: NodeId(node.into()),
        slot,
        addresses: vec![(7, Ipv4Addr::from_bits(0x0a00_0002 + (node << 8) + slot % 2))],
        is_starting: false,
        common: TaskEndpoint {
            service: "lfls".into(),
            hostname: format!("web-{slot}"),
            ..Default::default()
        },
        hostname_ends_with_slot: false,
    };
    row.split_hostname()
}

fn create_peer(node: u32) -> NetworkPeer {
    NetworkPeer {
        node: NodeId(node.into()).to_string(),
        address: Ipv4Addr::from_bits(0xac10_0000 + node).to_string(),
        subnet: format!("{}/24", Ipv4Addr::from_bits(0x0a00_0000 + (node << 8))),
        ..NetworkPeer::default()
    }
}

/// Returns the plain and the packed form of an update.
fn create_forms(mut plain: NetworkNews, tasks: Vec<TaskRow>, gone: Vec<TaskId>) -> [NetworkNews; 2] {
    let changes = TaskChanges { reachable: tasks.into_iter().map(Cow::Owned).collect(), gone };
    let mut packed = plain.clone();
    pack(&mut packed, &changes);
    changes.add_plain(&mut plain);
    [plain, packed]
}

#[test]
fn a_large_network_takes_a_tenth_of_the_bytes() {
    let network = NodeNetwork { vni: 7, peers: (1..=4500).map(create_peer).collect(), ..Default::default() };
    let update = NetworkNews { networks: vec![network], ..NetworkNews::default() };
    let tasks = (1..=9000).map(|slot| create_task(slot, slot % 4500 + 1)).collect();
    let [plain, mut packed] = create_forms(update, tasks, (1..=1000).map(TaskId).collect());
    assert!(packed.encoded_len() * 10 < plain.encoded_len(), "{} bytes", packed.encoded_len());
    assert_eq!(plain.tasks[11].hostname, "web-12");
    unpack(&mut packed).unwrap();
    assert!(packed == plain);
}

fn create_unusual_forms() -> [NetworkNews; 2] {
    let mut tasks: Vec<TaskRow> = (1..=12).map(|slot| create_task(slot, 40 - slot)).collect();
    tasks[1].is_starting = true;
    tasks[3].addresses.push((9, Ipv4Addr::BROADCAST));
    tasks[4].addresses[0].0 = 9;
    tasks[6].common.aliases.push(TaskAlias { vni: 7, name: "www".into() });
    tasks[7].common.canary = Some(CanaryShare { update: 3, percent: 10 });
    tasks[9].id = TaskId(u64::MAX);
    tasks[10].hostname_ends_with_slot = false;
    let mut peers: Vec<NetworkPeer> = (1..=6).map(create_peer).collect();
    peers[0].address = "2001:db8::1".into();
    peers[2].wireguard_key = "key".into();
    peers[4].subnet = "10.9.0.0/26".into();
    let update = NetworkNews {
        networks: vec![NodeNetwork { vni: 7, peers: peers.clone(), ..Default::default() }],
        peer_changes: vec![PeerChanges { vni: 9, peers, gone_nodes: vec!["z".into()] }],
        ..NetworkNews::default()
    };
    create_forms(update, tasks, vec![TaskId(u64::MAX - 1), TaskId(0)])
}

#[test]
fn entries_that_differ_from_their_neighbours_keep_all_their_fields() {
    let [plain, mut packed] = create_unusual_forms();
    assert!(packed.tasks.is_empty());
    unpack(&mut packed).unwrap();
    assert_eq!(packed, plain);
}

#[test]
fn a_short_update_stays_plain() {
    let [plain, packed] = create_forms(NetworkNews::default(), vec![create_task(1, 1)], vec![TaskId(3)]);
    assert_eq!(packed, plain);
}

#[test]
fn damaged_lists_cause_no_panic() {
    let [_, packed] = create_unusual_forms();
    for position in 0..packed.packed.len() * 8 {
        let mut bytes = packed.packed.to_vec();
        bytes[position / 8] ^= 1 << (position % 8);
        // DEFLATE has no checksum, so some changes give other valid lists.
        let _ = unpack(&mut NetworkNews { packed: bytes.into(), ..packed.clone() });
    }
    let mut without_networks = NetworkNews { packed: packed.packed, ..NetworkNews::default() };
    assert_eq!(unpack(&mut without_networks), Err(InvalidPacking));
}

#[test]
fn a_node_learns_nothing_about_other_networks() {
    let mut task = create_task(1, 1);
    task.addresses.push((9, Ipv4Addr::new(10, 9, 0, 2)));
    task.common.aliases.push(TaskAlias { vni: 9, name: "secret".into() });
    assert_eq!(task.restrict(|vni| vni == 7).as_deref(), Some(&create_task(1, 1)));
    assert_eq!(task.restrict(|vni| vni == 8), None);
}
