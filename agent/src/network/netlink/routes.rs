//! Builds the messages for routes that [`Netlink`](super::Netlink) sends, and reads the route messages of the
//! kernel.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteScope, RouteType,
};

use crate::network::address::{Cidr, Subnet};

const MAIN_TABLE: u32 = libc::RT_TABLE_MAIN as u32;

/// Route of the node. Routes without a gateway are ordered first, because a gateway may need such a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) struct Route {
    pub(in crate::network) gateway: Option<IpAddr>,
    pub(in crate::network) table: u32,
    pub(in crate::network) destination: Cidr,
    /// Index of the link.
    pub(in crate::network) link: u32,
    /// Source address for the node's own connections.
    pub(in crate::network) source: Option<IpAddr>,
    pub(in crate::network) mtu: Option<u32>,
}

impl Route {
    /// Returns the route to addresses that are directly on a link.
    pub(in crate::network) fn on_link(destination: Cidr, link: u32) -> Self {
        Route { gateway: None, table: MAIN_TABLE, destination, link, source: None, mtu: None }
    }

    /// Returns the route through a gateway on a link.
    pub(in crate::network) fn through(gateway: IpAddr, destination: Cidr, link: u32) -> Self {
        Route { gateway: Some(gateway), ..Route::on_link(destination, link) }
    }

    pub(super) fn build_message(self) -> RouteMessage {
        let mut route = match self.gateway {
            Some(gateway) => build_gateway_route(self.destination, gateway, self.link),
            None => link_route(self.destination, self.link),
        };
        route.attributes.push(RouteAttribute::Table(self.table));
        route.attributes.extend(self.source.map(|source| RouteAttribute::PrefSource(source.into())));
        route.attributes.extend(self.mtu.map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])));
        route
    }

    /// Returns the route that the kernel has listed, if it forwards packets through a single link.
    pub(super) fn from_message(message: &RouteMessage) -> Option<Self> {
        let (table, destination) = find_route_destination(message)?;
        let mut route = Route { table, ..Route::on_link(destination, find_route_link(message)?) };
        let find_mtu =
            |metric: &RouteMetric| if let RouteMetric::Mtu(mtu) = metric { Some(*mtu) } else { None };
        for attribute in &message.attributes {
            match attribute {
                RouteAttribute::Gateway(address) => route.gateway = read_route_address(address),
                RouteAttribute::PrefSource(address) => route.source = read_route_address(address),
                RouteAttribute::Metrics(metrics) => route.mtu = metrics.iter().find_map(find_mtu),
                _ => {}
            }
        }
        (message.header.kind == RouteType::Unicast).then_some(route)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the route to {}", self.destination)?;
        if self.table == MAIN_TABLE { Ok(()) } else { write!(f, " in table {}", self.table) }
    }
}

/// Returns the table and the destination of a route.
pub(super) fn find_route_destination(route: &RouteMessage) -> Option<(u32, Cidr)> {
    // A default route has no `Destination` attribute.
    let mut address = match route.header.address_family {
        AddressFamily::Inet => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        AddressFamily::Inet6 => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        _ => return None,
    };
    // The header has only 8 bits for the table, so the `Table` attribute takes precedence.
    let mut table = u32::from(route.header.table);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(destination) => address = read_route_address(destination)?,
            RouteAttribute::Table(number) => table = *number,
            _ => {}
        }
    }
    Some((table, Cidr { address, prefix_length: route.header.destination_prefix_length }))
}

/// Returns the index of a route's link, unless it has none or several.
pub(super) fn find_route_link(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(link) => Some(*link),
        _ => None,
    })
}

fn read_route_address(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

/// Builds a route to addresses that are directly on a link.
pub(super) fn link_route(to: Cidr, link_index: u32) -> RouteMessage {
    let mut route = build_route(to, Some(link_index));
    route.header.scope = RouteScope::Link;
    route
}

/// Builds a message that selects the route to addresses on any link, for its deletion.
pub(super) fn build_route_on_any_link(to: Cidr) -> RouteMessage {
    let mut route = build_route(to, /* link_index */ None);
    route.header.scope = RouteScope::Link;
    route
}

/// Builds a route through a gateway on a link.
pub(super) fn build_gateway_route(to: Cidr, gateway: IpAddr, link_index: u32) -> RouteMessage {
    let mut route = build_route(to, Some(link_index));
    // The gateway is on this link, whatever other routes say.
    route.header.flags |= RouteFlags::Onlink;
    route.attributes.push(RouteAttribute::Gateway(gateway.into()));
    route
}

/// Sets the source address for connections that programs in the route's own network namespace open.
pub(super) fn with_preferred_source(mut route: RouteMessage, source: IpAddr) -> RouteMessage {
    route.attributes.push(RouteAttribute::PrefSource(source.into()));
    route
}

fn build_route(to: Cidr, link_index: Option<u32>) -> RouteMessage {
    let mut route = match to.address {
        IpAddr::V4(_) => RouteMessageBuilder::<Ipv4Addr>::new().build(),
        IpAddr::V6(_) => RouteMessageBuilder::<Ipv6Addr>::new().build(),
    };
    if to.prefix_length > 0 {
        route.header.destination_prefix_length = to.prefix_length;
        route.attributes.push(RouteAttribute::Destination(to.address.into()));
    }
    route.attributes.extend(link_index.map(RouteAttribute::Oif));
    route
}

/// Returns the subnet that an IPv4 route leads to, or `None` for a default route or an IPv6 route.
pub(super) fn find_route_subnet(route: &RouteMessage) -> Option<Subnet> {
    // Lists also contain what the kernel has cached about single addresses after ICMP messages, such as a
    // redirect. These entries last for minutes, and say nothing about the use of the address.
    if route.header.flags.contains(RouteFlags::Cloned) {
        return None;
    }
    let prefix = route.header.destination_prefix_length;
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) if prefix > 0 => {
            Some(Subnet::new(*address, prefix))
        }
        _ => None,
    })
}
