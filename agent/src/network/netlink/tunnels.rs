//! Tunnels to other nodes: VXLAN devices and the kernel's WireGuard device.
//!
//! Each node has its own subnet of a network. The first address of that subnet belongs to the node itself,
//! and is the gateway in the other nodes' routes to the subnet. Each IPv4 address has an IPv6 address that is
//! derived from it; `both_addresses` yields the two.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::{LinkUnspec, LinkVxlan, LinkWireguard};

use super::routes::build_gateway_route;
use super::{Entry, Netlink, Route, derive_mac_address, failed, has_errno, ignore_missing};
use crate::network::address::{Cidr, Subnet, both_addresses};
use crate::network::sysctl::enable_ipv6;
use crate::network::{NetworkError, wireguard};

/// Way in which a VXLAN device sends packets to other nodes.
#[derive(Debug, Clone, Copy)]
pub(in crate::network) enum VxlanTransport {
    /// Unencrypted, from this address of the node.
    Direct(Ipv4Addr),
    /// Through the WireGuard device, which determines the source address.
    Wireguard,
}

/// Properties of a VXLAN device.
#[derive(Debug, Clone, Copy)]
pub(in crate::network) struct Vxlan<'a> {
    pub(in crate::network) name: &'a str,
    /// VXLAN network identifier.
    pub(in crate::network) vni: u32,
    pub(in crate::network) transport: VxlanTransport,
    /// UDP port of the tunnel.
    pub(in crate::network) port: u16,
    pub(in crate::network) mtu: u32,
    /// Link group of the device, by which the agent finds its tunnels again.
    pub(in crate::network) group: u32,
    /// This node's address in the network.
    pub(in crate::network) address: Ipv4Addr,
}

/// Result of a request for a kernel WireGuard device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::network) enum KernelWireguard {
    Created,
    Existing,
    /// The kernel has no WireGuard, or the node needs a feature that only the agent's userspace WireGuard
    /// process has.
    Unavailable,
}

impl Netlink {
    /// Creates the VXLAN device of a network. Returns its index.
    pub(in crate::network) async fn create_vxlan(&self, device: Vxlan<'_>) -> Result<u32, NetworkError> {
        let Vxlan { name, vni, transport, port, mtu, group, address } = device;
        // A device left by a previous agent has routes that this agent doesn't know.
        self.delete_link(name).await?;
        let message = match transport {
            // The inner packets have checksums of their own, and few network cards can offload both the inner
            // and the outer checksum (RFC 7348, section 5).
            VxlanTransport::Direct(local) => LinkVxlan::new(name, vni).local(local).udp_csum(false),
            // The VXLAN device is bound to the WireGuard device, and the kernel deletes both together. The
            // remote address `::` only selects IPv6: the forwarding database (FDB) entries contain the nodes'
            // addresses.
            VxlanTransport::Wireguard => LinkVxlan::new(name, vni)
                .remote6(Ipv6Addr::UNSPECIFIED)
                .dev(self.link_index(wireguard::WIREGUARD_DEVICE).await?),
        };
        let message = message
            .port(port)
            // The agent adds all FDB entries for other nodes itself.
            .learning(false)
            .address(derive_mac_address(address).to_vec())
            .link_group(group)
            .mtu(mtu)
            .up()
            .build();
        self.handle.link().add(message).execute().await.map_err(failed(format!("create tunnel {name}")))?;
        self.link_index(name).await
    }

    /// Removes the route through the VXLAN device `device_index` to another node's subnet, and the FDB entry
    /// that maps the peer's MAC address to its tunnel `endpoint`.
    pub(in crate::network) async fn remove_peer_route(
        &self,
        device_index: u32,
        endpoint: IpAddr,
        peer_subnet: Subnet,
    ) -> Result<(), NetworkError> {
        // IPv6 routes are removed in any case. If the network has none, this changes nothing.
        for gateway in both_addresses(peer_subnet.network_address()) {
            let range = Cidr::of_subnet(peer_subnet, gateway);
            self.delete_route(build_gateway_route(range, gateway, device_index), range).await?;
            // An IPv6 gateway also has a host route of its own.
            if gateway.is_ipv6() {
                self.remove_route(Cidr::host(gateway)).await?;
            }
        }
        // Netlink represents an FDB entry as a neighbour of the bridge family. `Own` is `NTF_SELF`: the entry
        // belongs to the VXLAN device itself, not to a bridge.
        let mut entry = NeighbourMessage::default();
        entry.header.family = AddressFamily::Bridge;
        entry.header.ifindex = device_index;
        entry.header.state = NeighbourState::Permanent;
        entry.header.flags = NeighbourFlags::Own;
        let mac_address = derive_mac_address(peer_subnet.network_address()).to_vec();
        entry.attributes.push(NeighbourAttribute::LinkLayerAddress(mac_address));
        entry.attributes.push(NeighbourAttribute::Destination(match endpoint {
            IpAddr::V4(address) => NeighbourAddress::Inet(address),
            IpAddr::V6(address) => NeighbourAddress::Inet6(address),
        }));
        let removed = self.handle.neighbours().del(entry).execute().await;
        ignore_missing(removed, &format!("remove the tunnel endpoint {endpoint}"))
    }

    /// Removes the route to a fixed address: the address of another node's container that lies outside of
    /// `peer_subnet`, that node's subnet.
    pub(in crate::network) async fn remove_address_route(
        &self,
        device_index: u32,
        peer_subnet: Subnet,
        address: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        // The IPv6 route is removed in any case. If there is none, this changes nothing.
        for (gateway, address) in both_addresses(peer_subnet.network_address()).zip(both_addresses(address)) {
            let range = Cidr::host(address);
            self.delete_route(build_gateway_route(range, gateway, device_index), range).await?;
        }
        Ok(())
    }

    /// Creates a kernel WireGuard device unless it exists.
    pub(in crate::network) async fn create_wireguard(
        &self,
        name: &str,
    ) -> Result<KernelWireguard, NetworkError> {
        let found = self.handle.link().get().match_name(name).execute().try_next().await;
        let is_wireguard = |link: &LinkMessage| {
            link.attributes.iter().any(|attribute| match attribute {
                LinkAttribute::LinkInfo(infos) => infos.contains(&LinkInfo::Kind(InfoKind::Wireguard)),
                _ => false,
            })
        };
        match found {
            Ok(Some(link)) if is_wireguard(&link) => return Ok(KernelWireguard::Existing),
            // A device of another kind belongs to the userspace WireGuard process on nodes whose kernel has
            // no WireGuard. This function is only called if that process doesn't respond. Deleting its device
            // makes the process exit.
            Ok(_) => {
                self.delete_link(name).await?;
            }
            Err(error) if has_errno(&error, libc::ENODEV) => {}
            Err(error) => return Err(failed(format!("find link {name}"))(error)),
        }
        match self.handle.link().add(LinkWireguard::new(name).build()).execute().await {
            Ok(()) => Ok(KernelWireguard::Created),
            Err(error) if has_errno(&error, libc::EOPNOTSUPP) => Ok(KernelWireguard::Unavailable),
            Err(error) => Err(failed(format!("create link {name}"))(error)),
        }
    }

    /// Sets the WireGuard device up, with this node's addresses and the route to the addresses of other
    /// nodes.
    pub(in crate::network) async fn configure_wireguard(
        &self,
        name: &str,
        device: wireguard::WireguardDevice,
    ) -> Result<(), NetworkError> {
        let index = self.link_index(name).await?;
        enable_ipv6(name)?;
        let message = LinkUnspec::new_with_index(index).mtu(device.mtu).up().build();
        self.handle.link().set(message).execute().await.map_err(failed(format!("set {name} up")))?;
        self.add_entries(list_wireguard_entries(device, index)).await
    }
}

/// Returns the node's addresses on the WireGuard device, and the routes to the addresses of other nodes.
pub(in crate::network) fn list_wireguard_entries(
    device: wireguard::WireguardDevice,
    link: u32,
) -> Vec<Entry> {
    let route =
        Route { source: Some(device.source.into()), ..Route::on_link(wireguard::node_addresses(), link) };
    // With the kernel's WireGuard, a node sends from an address that is derived from its current key. Nothing
    // is sent to these key addresses. They still need a route, because a reverse path filter, as firewalld
    // has by default, drops packets from an address to which no route leads back.
    let reverse_route = Route::on_link(wireguard::key_addresses(), link);
    let addresses = [device.address, device.source].map(|address| Entry::host_address(link, address.into()));
    addresses.into_iter().chain([route, reverse_route].map(Entry::Route)).collect()
}
