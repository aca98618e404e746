//! Creates and changes the links between the node and its containers (pairs of virtual Ethernet devices),
//! with their addresses and routes.
//!
//! A container has an address in each of its networks, all on one interface. Each [`SourceRoute`] says which
//! of these addresses is the source of connections to a range of destinations. All routes lead through the
//! node.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::path::Path;

use futures::TryStreamExt;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};

use super::routes::{build_gateway_route, link_route, with_preferred_source};
use super::{Entry, Netlink, Route, derive_mac_address, failed, has_errno};
use crate::network::NetworkError;
use crate::network::address::{Cidr, DOCKER_DNS_ADDRESS, both_addresses, dual_stack_addresses};
use crate::network::attachment::SourceRoute;
use crate::network::sysctl::{disable_ipv6, enable_ipv6, supports_ipv6, write_sysctl};

/// Name of the interface inside a container, as container images expect it.
pub(in crate::network) const CONTAINER_INTERFACE: &str = "eth0";
/// Index of the loopback interface, which is the same in every network namespace.
const LOOPBACK_INDEX: u32 = 1;
/// Kernel parameter that lets packets with loopback addresses use this interface. Containers reach the DNS
/// server at such an address ([`DOCKER_DNS_ADDRESS`]).
const ROUTE_LOCALNET: &str = "ipv4/conf/eth0/route_localnet";

/// Both ends of a container's link.
#[derive(Debug, Clone, Copy)]
pub(in crate::network) struct ContainerLink<'a> {
    /// Name of the node's end.
    pub(in crate::network) name: &'a str,
    /// Link group of the node's end, by which the agent finds its own links again.
    pub(in crate::network) group: u32,
    /// The container's network namespace.
    pub(in crate::network) namespace: &'a Path,
    /// Hardware address of the container's end.
    pub(in crate::network) mac_address: [u8; 6],
    /// The node's address, which is the container's default gateway.
    pub(in crate::network) gateway: Ipv4Addr,
    /// MTU of both ends.
    pub(in crate::network) mtu: u32,
}

impl Netlink {
    /// Creates a container's link: one end in this namespace and the other in the container's. Adds these
    /// routes and their source addresses to the container.
    pub(in crate::network) async fn connect_container(
        &self,
        link: &ContainerLink<'_>,
        routes: &[SourceRoute],
    ) -> Result<(), NetworkError> {
        let file = std::fs::File::open(link.namespace).map_err(NetworkError::io("open", link.namespace))?;
        let container_end = LinkMessageBuilder::<LinkUnspec>::new()
            .name(CONTAINER_INTERFACE)
            .address(link.mac_address.to_vec())
            .mtu(link.mtu)
            .setns_by_fd(file.as_raw_fd())
            .build();
        let message = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(link.name)
            .address(derive_mac_address(link.gateway).to_vec())
            .mtu(link.mtu)
            .link_group(link.group)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(container_end)))
            .up()
            .build();
        let mut created = self.handle.link().add(message.clone()).execute().await;
        // The kernel deletes the link of a removed namespace some time later. The link of the container's
        // previous start may still exist.
        if created.as_ref().is_err_and(|error| has_errno(error, libc::EEXIST)) {
            if !self.delete_link(link.name).await? {
                // Another program has renamed the node's end. Deleting either end deletes the pair.
                Self::open_in(link.namespace)?.delete_link(CONTAINER_INTERFACE).await?;
            }
            created = self.handle.link().add(message).execute().await;
        }
        created.map_err(failed(format!("create link {}", link.name)))?;
        // Without IPv6, the kernel generates no addresses when the container's end is set up, and sends no
        // packets to check and announce them. `update_container` turns it on for a later network with IPv6.
        let ipv6 = if needs_ipv6(routes) { Some(true) } else { supports_ipv6().then_some(false) };
        let container = Self::set_parameters_and_open(link, ipv6)?;
        container.enable_link(LOOPBACK_INDEX, "lo").await?;
        let interface = container.link_index(CONTAINER_INTERFACE).await?;
        // The kernel sets an end up only after the other end exists.
        container.enable_link(interface, CONTAINER_INTERFACE).await?;
        self.add_container_routes(link, &container, interface, routes).await
    }

    /// Sets the kernel parameters of both ends of a link, and opens a connection to the container's
    /// namespace. `ipv6` turns IPv6 on or off; `None` leaves it.
    fn set_parameters_and_open(link: &ContainerLink<'_>, ipv6: Option<bool>) -> Result<Self, NetworkError> {
        let set_ipv6 = |name| match ipv6 {
            Some(true) => enable_ipv6(name),
            Some(false) => disable_ipv6(name),
            None => Ok(()),
        };
        set_ipv6(link.name)?;
        Self::configure_and_open_in(link.namespace, || {
            set_ipv6(CONTAINER_INTERFACE)?;
            write_sysctl(ROUTE_LOCALNET, "1")
        })
    }

    /// Adds a container's addresses, and the routes on both ends of its link. `interface` is the index of the
    /// container's end.
    async fn add_container_routes(
        &self,
        link: &ContainerLink<'_>,
        container: &Netlink,
        interface: u32,
        routes: &[SourceRoute],
    ) -> Result<(), NetworkError> {
        let node_end = self.link_index(link.name).await?;
        // Each IPv4 address of the cluster has an IPv6 address that is derived from it. The container gets a
        // route and a permanent neighbour entry for the gateway's IPv4 address and, if it uses IPv6, for the
        // derived address. With permanent entries, no ARP request is needed, and no reply can be forged.
        for gateway in dual_stack_addresses(link.gateway, needs_ipv6(routes)) {
            let mac_address = derive_mac_address(link.gateway);
            container.add_entry(Entry::Neighbour { link: interface, address: gateway, mac_address }).await?;
            let route = link_route(Cidr::host(gateway), interface);
            container.replace_route(route, "the route to the node").await?;
        }
        for SourceRoute { source, destination } in routes {
            self.add_entries(list_container_entries(node_end, *source, link.mac_address)).await?;
            container.add_entry(Entry::host_address(interface, *source)).await?;
            // The gateway must have the same address family as the source address.
            let gateways = both_addresses(link.gateway);
            for gateway in gateways.filter(|gateway| gateway.is_ipv6() == source.is_ipv6()) {
                let route =
                    with_preferred_source(build_gateway_route(*destination, gateway, interface), *source);
                container.replace_route(route, "a route of the container").await?;
            }
            // Queries to the DNS server have the same source address as IPv4 connections to the outside.
            let is_ipv4_default_route = *destination == Cidr::default_route(link.gateway.into());
            if is_ipv4_default_route {
                let route = build_dns_route(link.gateway, interface, *source);
                container.replace_route(route, "the route to the DNS server").await?;
            }
        }
        Ok(())
    }

    /// Adds addresses to the loopback interface of a container, or removes them.
    pub(in crate::network) async fn set_loopback_addresses(
        namespace: &Path,
        addresses: &[IpAddr],
        is_added: bool,
    ) -> Result<(), NetworkError> {
        let container = Self::open_in(namespace)?;
        for address in addresses {
            if is_added {
                container.add_entry(Entry::host_address(LOOPBACK_INDEX, *address)).await?;
            } else {
                container.remove_address(LOOPBACK_INDEX, *address).await?;
            }
        }
        Ok(())
    }

    /// Returns the hardware address of a container's interface.
    pub(in crate::network) async fn read_container_mac_address(
        &self,
        namespace: &Path,
    ) -> Result<[u8; 6], NetworkError> {
        let container = Self::open_in(namespace)?;
        let links = container.handle.link().get().match_name(CONTAINER_INTERFACE.to_owned());
        let link = links.execute().try_next().await;
        let link = link.map_err(failed(format!("find link {CONTAINER_INTERFACE} of a container")))?;
        let address =
            link.into_iter().flat_map(|link| link.attributes).find_map(|attribute| match attribute {
                LinkAttribute::Address(address) => address.try_into().ok(),
                _ => None,
            });
        let action = format!("find the hardware address of link {CONTAINER_INTERFACE} of a container");
        address.ok_or_else(|| NetworkError::Other(format!("cannot {action}: it has none")))
    }

    /// Sets the MTU of both ends of a container's link. The node's end, `name`, is set last, so if it has the
    /// new MTU, both ends have it.
    pub(in crate::network) async fn set_container_mtu(
        &self,
        name: &str,
        namespace: &Path,
        mtu: u32,
    ) -> Result<(), NetworkError> {
        Self::open_in(namespace)?.set_mtu(CONTAINER_INTERFACE, mtu).await?;
        self.set_mtu(name, mtu).await
    }

    /// Changes the addresses and routes of a connected container to the values that
    /// [`Netlink::connect_container`] would set, and removes the addresses in `removed`.
    pub(in crate::network) async fn update_container(
        &self,
        link: &ContainerLink<'_>,
        routes: &[SourceRoute],
        removed: &[IpAddr],
    ) -> Result<(), NetworkError> {
        // The MTU depends on the container's networks: the tunnels between nodes need space for their
        // headers.
        self.set_container_mtu(link.name, link.namespace, link.mtu).await?;
        let container = Self::set_parameters_and_open(link, needs_ipv6(routes).then_some(true))?;
        let interface = container.link_index(CONTAINER_INTERFACE).await?;
        self.add_container_routes(link, &container, interface, routes).await?;
        for address in removed {
            container.remove_address(interface, *address).await?;
            self.remove_route(Cidr::host(*address)).await?;
        }
        Ok(())
    }
}

/// Builds the route that sends a container's queries to the node, although the DNS server has a loopback
/// address.
fn build_dns_route(gateway: Ipv4Addr, interface: u32, source: IpAddr) -> RouteMessage {
    let dns_server = Cidr::host(DOCKER_DNS_ADDRESS.into());
    let mut route = with_preferred_source(build_gateway_route(dns_server, gateway.into(), interface), source);
    // The kernel consults the local routing table first, and finds a route for all loopback addresses there.
    // So this route must be in the same table, where it takes precedence because it is more specific.
    route.attributes.push(RouteAttribute::Table(libc::RT_TABLE_LOCAL.into()));
    route
}

fn needs_ipv6(routes: &[SourceRoute]) -> bool {
    routes.iter().any(|route| route.source.is_ipv6())
}

/// Returns the node's entries for an address of the container behind `link`. The neighbour entry is
/// permanent, so no ARP request is needed, and no reply can be forged.
pub(in crate::network) fn list_container_entries(
    link: u32,
    address: IpAddr,
    mac_address: [u8; 6],
) -> Vec<Entry> {
    vec![
        Entry::Neighbour { link, address, mac_address },
        Entry::Route(Route::on_link(Cidr::host(address), link)),
    ]
}
