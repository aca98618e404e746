//! Tries an encrypted tunnel that no route uses yet.
//!
//! The agent builds the VXLAN packet of an echo request itself, and sends it through the WireGuard device. It
//! takes the way that the containers' packets will take: through both firewalls, and into the peer's VXLAN
//! device. The reply returns by the peer's present route, so a trial proves only this direction.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use tokio::net::UdpSocket;
use wharf_model::ids::NodeId;

use super::ping::{IP_HEADER, build_request, calculate_checksum, open_socket, wait_for_replies};
use crate::network::netlink::derive_mac_address;
use crate::network::rules::VXLAN_PORT;
use crate::network::view::ClusterView;
use crate::network::wireguard::derive_tunnel_address;

/// Size of the request. A raw socket also gets the replies to the checks of the plain path, which prove
/// nothing here. Their requests have at least 576 bytes.
const REQUEST_SIZE: u32 = 500;

/// Trial of the tunnel to one node.
#[derive(Debug, Clone, Copy)]
pub(in crate::network) struct Trial {
    node: NodeId,
    vni: u32,
    /// Addresses of this node and of the peer in the network.
    source: Ipv4Addr,
    destination: Ipv4Addr,
}

/// Returns the VNIs of the networks with peers that await encryption, and a trial for each such peer whose
/// key is known, in the order of their ids.
pub(in crate::network) fn list_trials(view: &ClusterView) -> (BTreeSet<u32>, Vec<Trial>) {
    let mut networks = BTreeSet::new();
    let mut trials = BTreeMap::new();
    for (vni, network) in &view.networks {
        for (node, peer) in network.peers.iter().filter(|(_, peer)| peer.awaits_encryption) {
            networks.insert(*vni);
            if peer.keys.is_some() {
                let source = network.node_subnet.network_address();
                let destination = peer.subnet.network_address();
                trials.entry(*node).or_insert(Trial { node: *node, vni: *vni, source, destination });
            }
        }
    }
    (networks, trials.into_values().collect())
}

/// Returns the trial's node if it has answered.
pub(in crate::network) async fn try_tunnel(trial: Trial) -> Option<NodeId> {
    let is_answered = exchange_packets(trial).await.unwrap_or_else(|error| {
        tracing::debug!(node = %trial.node, %error, "cannot try the encrypted tunnel to a node");
        false
    });
    is_answered.then_some(trial.node)
}

async fn exchange_packets(trial: Trial) -> io::Result<bool> {
    let replies = open_socket()?;
    replies.connect((trial.destination, 0)).await?;
    let tunnel = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?;
    tunnel.send_to(&build_packet(trial), (derive_tunnel_address(trial.node), VXLAN_PORT)).await?;
    Ok(wait_for_replies(&replies, &[REQUEST_SIZE].into()).await.is_some())
}

/// Builds the headers of VXLAN (RFC 7348), Ethernet and IPv4 (RFC 791), and the request.
fn build_packet(Trial { vni, source, destination, .. }: Trial) -> Vec<u8> {
    let mut ip_header = [0; IP_HEADER as usize];
    // Version 4 with five words, and the total length.
    ip_header[0] = 0x45;
    ip_header[2..4].copy_from_slice(&(REQUEST_SIZE as u16).to_be_bytes());
    // Time to live, and the protocol ICMP.
    ip_header[8..10].copy_from_slice(&[64, 1]);
    ip_header[12..16].copy_from_slice(&source.octets());
    ip_header[16..].copy_from_slice(&destination.octets());
    let checksum = calculate_checksum(&ip_header);
    ip_header[10..12].copy_from_slice(&checksum.to_be_bytes());

    // The flag says that the header has a VNI.
    let mut packet = vec![0x08, 0, 0, 0];
    packet.extend((vni << 8).to_be_bytes());
    packet.extend(derive_mac_address(destination));
    packet.extend(derive_mac_address(source));
    // The EtherType of IPv4.
    packet.extend([0x08, 0]);
    packet.extend(ip_header);
    packet.extend(build_request(REQUEST_SIZE));
    packet
}
