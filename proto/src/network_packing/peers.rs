//! Packs and unpacks the peers of a network update (`NetworkNews`): the other nodes in each network of the
//! receiving node.
//!
//! Consecutive peers that differ only in their id, their IPv4 address and their subnet form a *run*. A run
//! has their common part once, and one *column* for each kind of number, which `encode_column` encodes as
//! differences. A peer with a key of its own, as in an encrypted network, is a run by itself.

use std::{mem::take, net::Ipv4Addr};

use wharf_model::ids::NodeId;

use super::{InvalidPacking, decode_column, encode_column, take_u32};
use crate::v1::{NetworkNews, NetworkPeer, PeerRun};

/// Peer, split into its own numbers and the part that it may share with others.
struct PeerRow {
    node: NodeId,
    address: Ipv4Addr,
    subnet: Ipv4Addr,
    prefix_length: u32,
    /// The message with empty `node`, `address` and `subnet`.
    common: NetworkPeer,
}

/// Returns the lists of peers in an update, with the VNIs of their networks. A network has at most one list:
/// it is sent either whole or as changes.
pub(super) fn list_peer_lists(
    update: &mut NetworkNews,
) -> impl Iterator<Item = (u32, &mut Vec<NetworkPeer>)> {
    let whole_networks = update.networks.iter_mut().map(|network| (network.vni, &mut network.peers));
    whole_networks.chain(update.peer_changes.iter_mut().map(|changes| (changes.vni, &mut changes.peers)))
}

/// Moves the peers of an update to runs. A peer whose address is not an IPv4 address stays in its plain list.
pub(super) fn take_runs(update: &mut NetworkNews) -> Vec<PeerRun> {
    let mut runs = Vec::new();
    for (vni, peers) in list_peer_lists(update) {
        let mut rows = Vec::with_capacity(peers.len());
        for mut peer in take(peers) {
            match take_row(&mut peer) {
                Some(row) => rows.push(row),
                None => peers.push(peer),
            }
        }
        let groups =
            rows.chunk_by(|row, next| row.prefix_length == next.prefix_length && row.common == next.common);
        runs.extend(groups.map(|rows| PeerRun {
            vni,
            common: Some(rows[0].common.clone()),
            prefix_length: rows[0].prefix_length,
            nodes: encode_column(rows.iter().map(|row| row.node.0)),
            addresses: encode_column(rows.iter().map(|row| row.address.to_bits().into())),
            subnets: encode_column(rows.iter().map(|row| row.subnet.to_bits().into())),
        }));
    }
    runs
}

/// Converts a peer to a row. Returns `None`, and leaves the peer unchanged, if a field has no numeric form.
fn take_row(peer: &mut NetworkPeer) -> Option<PeerRow> {
    let (subnet, prefix_length) = peer.subnet.split_once('/')?;
    Some(PeerRow {
        node: peer.node.parse().ok()?,
        address: peer.address.parse().ok()?,
        subnet: subnet.parse().ok()?,
        prefix_length: prefix_length.parse().ok()?,
        common: NetworkPeer {
            node: String::new(),
            address: String::new(),
            subnet: String::new(),
            ..take(peer)
        },
    })
}

/// Adds the peers of a run to the plain list of their network.
pub(super) fn expand_run(run: &PeerRun, update: &mut NetworkNews) -> Result<(), InvalidPacking> {
    let (_, peers) = list_peer_lists(update).find(|(vni, _)| *vni == run.vni).ok_or(InvalidPacking)?;
    let common = run.common.as_ref().ok_or(InvalidPacking)?;
    let mut addresses = decode_column(&run.addresses);
    let mut subnets = decode_column(&run.subnets);
    for node in decode_column(&run.nodes) {
        peers.push(NetworkPeer {
            node: NodeId(node).to_string(),
            address: Ipv4Addr::from_bits(take_u32(&mut addresses)?).to_string(),
            subnet: format!("{}/{}", Ipv4Addr::from_bits(take_u32(&mut subnets)?), run.prefix_length),
            ..common.clone()
        });
    }
    Ok(())
}
