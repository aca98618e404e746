//! Maximum packet sizes (MTU) of networks, containers and the WireGuard device.

use std::net::IpAddr;

use super::view::ClusterView;
use super::{Attachment, wireguard};

/// Bytes that VXLAN over IPv4 adds to a packet (RFC 7348).
const VXLAN_OVERHEAD: u32 = 50;
/// Bytes that VXLAN over IPv6 adds to a packet. Encrypted networks use it, because the WireGuard device has
/// IPv6 addresses.
const VXLAN_IPV6_OVERHEAD: u32 = 70;
/// Smallest MTU that IPv6 allows (RFC 8200, section 5). If the links between nodes cannot carry such a packet
/// together with the added headers, packets are fragmented.
const MIN_IPV6_MTU: u32 = 1280;
/// MTU of the links between nodes if it cannot be determined.
pub(super) const DEFAULT_MTU: u32 = 1500;

/// Returns the MTU of a network, where `mtu` is the MTU of the links between nodes.
pub(super) fn calculate_network_mtu(mtu: u32, encrypted: bool, ipv6: bool) -> u32 {
    let overhead = if encrypted { VXLAN_IPV6_OVERHEAD + wireguard::OVERHEAD } else { VXLAN_OVERHEAD };
    mtu.saturating_sub(overhead).max(if ipv6 { MIN_IPV6_MTU } else { 0 })
}

/// Returns the MTU of the WireGuard device, where `mtu` is the MTU of the links between nodes. The device
/// always accepts the smallest MTU of IPv6 together with the headers of VXLAN, because encrypted networks may
/// use IPv6.
pub(super) fn calculate_wireguard_mtu(mtu: u32) -> u32 {
    mtu.saturating_sub(wireguard::OVERHEAD).max(MIN_IPV6_MTU + VXLAN_IPV6_OVERHEAD)
}

/// Returns the MTU of a route through `gateway`, on a path that carries packets of the size `mtu`.
pub(super) fn fit_route_mtu(mtu: u32, gateway: IpAddr) -> u32 {
    mtu.max(if gateway.is_ipv6() { MIN_IPV6_MTU } else { 0 })
}

/// Returns the MTU of a container, where `mtu` is the MTU of the links between nodes. A container in no
/// network of the cluster gets `mtu` itself. Any other gets the smallest of these values, but at least the
/// minimum of IPv6 if it uses IPv6:
///
/// * `mtu` less the headers of its tunnels;
/// * the MTU option of each of its networks. The option cannot raise the MTU, because larger packets would
///   not arrive;
/// * the MTU of each path to another node that carries only smaller packets.
pub(super) fn calculate_container_mtu(attached: &Attachment, mtu: u32, view: &ClusterView) -> u32 {
    if attached.addresses.is_empty() {
        return mtu;
    }
    let networks = || attached.addresses.keys().filter_map(|vni| view.networks.get(vni));
    let ipv6 = !attached.ipv6.is_empty();
    let uses_wireguard = networks().any(|network| network.encrypted || network.has_encrypted_paths);
    let tunnel_mtu = calculate_network_mtu(mtu, uses_wireguard, ipv6);
    let configured_mtus = networks().filter_map(|network| network.mtu);
    let path_mtus = networks().flat_map(|network| {
        view.path_faults.keys().filter_map(move |path| view.find_path_mtu(network, path.node))
    });
    let smallest = configured_mtus.chain(path_mtus).fold(tunnel_mtu, u32::min);
    smallest.max(if ipv6 { MIN_IPV6_MTU } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_fit_between_nodes_unless_ipv6_needs_larger_ones() {
        // The arguments are the MTU between nodes, whether the network is encrypted, and whether it has IPv6.
        assert_eq!(calculate_network_mtu(1500, false, true), 1450);
        assert_eq!(calculate_network_mtu(1500, true, true), 1370);
        assert_eq!(
            (calculate_network_mtu(1400, true, false), calculate_network_mtu(1400, true, true)),
            (1270, 1280)
        );
        for mtu in [1300, 1400, 1500, 9000] {
            assert!(
                calculate_network_mtu(mtu, true, true) + VXLAN_IPV6_OVERHEAD <= calculate_wireguard_mtu(mtu)
            );
        }
    }
}
