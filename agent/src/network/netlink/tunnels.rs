//! Tunnels to other nodes: VXLAN devices and the kernel's WireGuard device.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMetric};
use rtnetlink::{LinkUnspec, LinkVxlan, LinkWireguard};

use super::routes::{build_gateway_route, link_route};
use super::{Netlink, derive_mac_address, failed, has_errno, ignore_missing};
use crate::network::address::{Cidr, Subnet, both_addresses, dual_stack_addresses};
use crate::network::mtu::fit_route_mtu;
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

impl Netlink {
    /// Creates the VXLAN device of a network. Returns its index.
    pub(in crate::network) async fn create_vxlan(&self, device: Vxlan<'_>) -> Result<u32, NetworkError> {
        let Vxlan { name, vni, transport, port, mtu, group, address } = device;
        // A device left by a previous agent has routes that this agent doesn't know.
        self.delete_link(name).await?;
        let message = match transport {
            // The inner packets have checksums of their own, and few network cards can compute both (RFC 7348, section
            // 5).
            VxlanTransport::Direct(local) => LinkVxlan::new(name, vni).local(local).udp_csum(false),
            // The VXLAN device is bound to the WireGuard device, and the kernel deletes both together. The remote
            // address `::` only selects IPv6: the forwarding entries contain the nodes' addresses.
            VxlanTransport::Wireguard => LinkVxlan::new(name, vni)
                .remote6(Ipv6Addr::UNSPECIFIED)
                .dev(self.link_index(wireguard::WIREGUARD_DEVICE).await?),
        };
        let message = message
            .port(port)
            // The agent adds all entries for other nodes itself.
            .learning(false)
            .address(derive_mac_address(address).to_vec())
            .link_group(group)
            .mtu(mtu)
            .up()
            .build();
        self.handle.link().add(message).execute().await.map_err(failed(format!("create tunnel {name}")))?;
        self.link_index(name).await
    }

    /// Adds the route through a tunnel to another node's subnet of a network. `device_index` belongs to the network's
    /// VXLAN device. The other node receives the tunnel's packets at `endpoint`, and has the first address of the
    /// subnet itself.
    ///
    /// Three entries lead to a container there: a route to the node's address in the subnet, a neighbour entry with the
    /// hardware address of the node, and a forwarding entry of the VXLAN device with the endpoint for this hardware
    /// address.
    pub(in crate::network) async fn add_peer_route(
        &self,
        device_index: u32,
        endpoint: IpAddr,
        peer_subnet: Subnet,
        ipv6: bool,
        mtu: Option<u32>,
    ) -> Result<(), NetworkError> {
        let mac_address = derive_mac_address(peer_subnet.network_address());
        let neighbours = self.handle.neighbours();
        // `Own` puts the entry into the table of the VXLAN device itself, not into that of a bridge.
        let entry = neighbours
            .add_bridge(device_index, &mac_address)
            .destination(endpoint)
            .flags(NeighbourFlags::Own);
        entry.replace().execute().await.map_err(failed(format!("add the tunnel endpoint {endpoint}")))?;
        for gateway in dual_stack_addresses(peer_subnet.network_address(), ipv6) {
            self.add_neighbour(device_index, gateway, mac_address).await?;
            if gateway.is_ipv6() {
                // Unlike IPv4, IPv6 rejects a gateway that has a better route by another link, even with the onlink
                // flag.
                let route = link_route(Cidr::host(gateway), device_index);
                self.replace_route(route, &format!("the route to {gateway}")).await?;
            }
            let range = Cidr::of_subnet(peer_subnet, gateway);
            let mut route = build_gateway_route(range, gateway, device_index);
            let metric = mtu.map(|mtu| RouteMetric::Mtu(fit_route_mtu(mtu, gateway)));
            route.attributes.extend(metric.map(|metric| RouteAttribute::Metrics(vec![metric])));
            self.replace_route(route, &format!("the route to {range}")).await?;
        }
        Ok(())
    }

    /// Removes what [`Netlink::add_peer_route`] added.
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
            if gateway.is_ipv6() {
                self.remove_route(Cidr::host(gateway)).await?;
            }
        }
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

    /// Adds the route to an address of another node's container that is not in `peer_subnet`, the node's subnet.
    /// [`Netlink::add_peer_route`] has added the node itself.
    pub(in crate::network) async fn add_address_route(
        &self,
        device_index: u32,
        peer_subnet: Subnet,
        address: Ipv4Addr,
        ipv6: bool,
    ) -> Result<(), NetworkError> {
        let gateways = dual_stack_addresses(peer_subnet.network_address(), ipv6);
        for (gateway, address) in gateways.zip(both_addresses(address)) {
            let route = build_gateway_route(Cidr::host(address), gateway, device_index);
            self.replace_route(route, &format!("the route to {address}")).await?;
        }
        Ok(())
    }

    /// Removes what [`Netlink::add_address_route`] added.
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

    /// Creates a device of the kernel's WireGuard unless it exists. Returns whether it was created, or `None` if the
    /// kernel doesn't support WireGuard.
    pub(in crate::network) async fn create_wireguard(
        &self,
        name: &str,
    ) -> Result<Option<bool>, NetworkError> {
        let found = self.handle.link().get().match_name(name).execute().try_next().await;
        let is_wireguard = |link: &LinkMessage| {
            link.attributes.iter().any(|attribute| match attribute {
                LinkAttribute::LinkInfo(infos) => infos.contains(&LinkInfo::Kind(InfoKind::Wireguard)),
                _ => false,
            })
        };
        match found {
            Ok(Some(link)) if is_wireguard(&link) => return Ok(Some(false)),
            // A device of another kind belongs to the process that encrypts on nodes whose kernel has no WireGuard. This
            // function is only called if that process doesn't respond. Deleting its device makes the process exit.
            Ok(_) => drop(self.delete_link(name).await?),
            Err(error) if has_errno(&error, libc::ENODEV) => {}
            Err(error) => return Err(failed(format!("find link {name}"))(error)),
        }
        match self.handle.link().add(LinkWireguard::new(name).build()).execute().await {
            Ok(()) => Ok(Some(true)),
            Err(error) if has_errno(&error, libc::EOPNOTSUPP) => Ok(None),
            Err(error) => Err(failed(format!("create link {name}"))(error)),
        }
    }

    /// Adds this node's address on the WireGuard device, and the route to the addresses of other nodes. Packets on this
    /// route have the source address `source`. If the kernel encrypts, this address belongs to the node's current key;
    /// otherwise it is the same as `address`.
    pub(in crate::network) async fn configure_wireguard(
        &self,
        name: &str,
        address: Ipv6Addr,
        source: Ipv6Addr,
        mtu: u32,
    ) -> Result<(), NetworkError> {
        let index = self.link_index(name).await?;
        enable_ipv6(name)?;
        let message = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
        self.handle.link().set(message).execute().await.map_err(failed(format!("set {name} up")))?;
        self.add_address(index, name, address.into()).await?;
        self.add_address(index, name, source.into()).await?;
        self.add_route(wireguard::node_addresses(), index, source.into()).await
    }
}
