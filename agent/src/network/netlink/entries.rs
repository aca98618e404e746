//! Addresses, routes, neighbour entries and routing rules as values, which can be added to the kernel and
//! compared with what the kernel has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol};

use super::{Link, Netlink, ReplyRule, Route, failed, format_mac_address};
use crate::network::NetworkError;
use crate::network::address::Cidr;
use crate::network::sysctl::supports_ipv6;

/// Entry in a table of the kernel. `link` is the index of a link. Entries are ordered so that each comes
/// after the entries that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) enum Entry {
    Address {
        link: u32,
        address: IpAddr,
        prefix_length: u8,
    },
    /// Forwarding entry of a VXLAN device: the node that gets the packets for a hardware address.
    TunnelEndpoint {
        link: u32,
        mac_address: [u8; 6],
        endpoint: IpAddr,
    },
    /// Permanent neighbour entry.
    Neighbour {
        link: u32,
        address: IpAddr,
        mac_address: [u8; 6],
    },
    Route(Route),
    Rule(ReplyRule),
}

impl Entry {
    /// Returns the entry for a single address, without its subnet.
    pub(in crate::network) fn host_address(link: u32, address: IpAddr) -> Self {
        Entry::Address { link, address, prefix_length: Cidr::host(address).prefix_length }
    }

    /// Returns the index of the link that the entry belongs to.
    pub(in crate::network) fn link(&self) -> Option<u32> {
        match self {
            Entry::Address { link, .. }
            | Entry::TunnelEndpoint { link, .. }
            | Entry::Neighbour { link, .. }
            | Entry::Route(Route { link, .. }) => Some(*link),
            Entry::Rule(_) => None,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Entry::Address { address, .. } => write!(f, "the address {address}"),
            Entry::TunnelEndpoint { mac_address, endpoint, .. } => {
                write!(f, "the tunnel endpoint {endpoint} of {}", format_mac_address(*mac_address))
            }
            Entry::Neighbour { address, .. } => write!(f, "the neighbour entry for {address}"),
            Entry::Route(route) => route.fmt(f),
            Entry::Rule(rule) => rule.fmt(f),
        }
    }
}

/// Links and entries that the kernel has.
#[derive(Debug, Default)]
pub(in crate::network) struct KernelConfig {
    /// All links, by name.
    pub(in crate::network) links: BTreeMap<String, Link>,
    pub(in crate::network) entries: BTreeSet<Entry>,
}

impl KernelConfig {
    /// Returns the link with this index.
    pub(in crate::network) fn find_link(&self, index: u32) -> Option<&Link> {
        self.links.values().find(|link| link.index == index)
    }
}

impl Netlink {
    /// Adds an entry, or replaces the entry for the same destination.
    pub(in crate::network) async fn add_entry(&self, entry: Entry) -> Result<(), NetworkError> {
        let added = match entry {
            Entry::Address { link, address, prefix_length } => {
                let mut add = self.handle.address().add(link, address, prefix_length).replace();
                if address.is_ipv6() {
                    // No other node can have this address, so duplicate address detection would only cause a
                    // delay.
                    add.message_mut().header.flags |= AddressHeaderFlags::Nodad;
                }
                add.execute().await
            }
            Entry::TunnelEndpoint { link, mac_address, endpoint } => {
                let add = self.handle.neighbours().add_bridge(link, &mac_address).destination(endpoint);
                // `Own` puts the entry into the table of the VXLAN device itself, not into the table of a
                // bridge.
                add.flags(NeighbourFlags::Own).replace().execute().await
            }
            Entry::Neighbour { link, address, mac_address } => {
                let add = self.handle.neighbours().add(link, address);
                add.link_layer_address(&mac_address).replace().execute().await
            }
            Entry::Route(route) => self.handle.route().add(route.build_message()).replace().execute().await,
            Entry::Rule(rule) => self.add_rule(rule).await,
        };
        added.map_err(|error| failed(format!("add {entry}"))(error))
    }

    /// Adds entries in the given order, until one fails.
    pub(in crate::network) async fn add_entries(&self, entries: Vec<Entry>) -> Result<(), NetworkError> {
        for entry in entries {
            self.add_entry(entry).await?;
        }
        Ok(())
    }

    /// Reads all links, and all entries of the kinds that the agent adds. The connection must come from
    /// [`Netlink::open_filtering`].
    pub(in crate::network) async fn read_config(&self) -> Result<KernelConfig, NetworkError> {
        let links = self.list_links().await?.into_iter().map(|link| (link.name.clone(), link)).collect();
        let addresses = self.list("addresses", || self.handle.address().get().execute()).await?;
        let mut entries: BTreeSet<Entry> = addresses.iter().filter_map(read_address).collect();
        // `Unspec` lists the IPv4 and IPv6 neighbour entries. `Bridge` lists the forwarding entries.
        for family in [AddressFamily::Unspec, AddressFamily::Bridge] {
            let request = || self.handle.neighbours().get().set_address_family(family).execute();
            entries.extend(self.list("neighbours", request).await?.iter().filter_map(read_neighbour));
        }
        // A routing daemon may have added a million routes, so request only the routes with these protocols:
        // `Static` for the routes that the agent adds, and `Kernel` for the route to the subnet of the
        // bridge, which the kernel adds.
        let kinds = [
            (AddressFamily::Inet, RouteProtocol::Kernel),
            (AddressFamily::Inet, RouteProtocol::Static),
            (AddressFamily::Inet6, RouteProtocol::Static),
        ];
        let has_ipv6 = supports_ipv6();
        for (family, protocol) in kinds {
            if family == AddressFamily::Inet6 && !has_ipv6 {
                continue;
            }
            let mut filter = RouteMessage::default();
            filter.header.address_family = family;
            filter.header.protocol = protocol;
            let routes = self.list("routes", || self.handle.route().get(filter.clone()).execute()).await?;
            entries.extend(routes.iter().filter_map(Route::from_message).map(Entry::Route));
        }
        entries.extend(self.list_rules().await?.iter().filter_map(ReplyRule::from_message).map(Entry::Rule));
        Ok(KernelConfig { links, entries })
    }
}

/// Returns the link's own address in a message.
pub(super) fn find_local_address(message: &AddressMessage) -> Option<IpAddr> {
    // `Address` can be the other end of a point-to-point link. Most IPv6 addresses have no `Local`.
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) => Some(*address),
        AddressAttribute::Address(address @ IpAddr::V6(_)) => Some(*address),
        _ => None,
    })
}

fn read_address(message: &AddressMessage) -> Option<Entry> {
    let link = message.header.index;
    let prefix_length = message.header.prefix_len;
    Some(Entry::Address { link, address: find_local_address(message)?, prefix_length })
}

/// Converts a forwarding entry or a permanent neighbour entry. Returns `None` for neighbour entries that the
/// kernel has learned, and for entries that lack an IP address or a hardware address.
fn read_neighbour(message: &NeighbourMessage) -> Option<Entry> {
    let mut address = None;
    let mut mac_address = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(destination) => address = read_destination(destination),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac_address = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }
    let link = message.header.ifindex;
    let address = address?;
    let mac_address = mac_address?;
    if message.header.family == AddressFamily::Bridge {
        return Some(Entry::TunnelEndpoint { link, mac_address, endpoint: address });
    }
    (message.header.state == NeighbourState::Permanent).then_some(Entry::Neighbour {
        link,
        address,
        mac_address,
    })
}

fn read_destination(destination: &NeighbourAddress) -> Option<IpAddr> {
    match destination {
        NeighbourAddress::Inet(address) => Some((*address).into()),
        NeighbourAddress::Inet6(address) => Some((*address).into()),
        // In a forwarding entry, only the length tells the address family.
        NeighbourAddress::Other(bytes) => {
            let ipv4 = <[u8; 4]>::try_from(bytes.as_slice()).map(|bytes| Ipv4Addr::from(bytes).into());
            let ipv6 = <[u8; 16]>::try_from(bytes.as_slice()).map(|bytes| Ipv6Addr::from(bytes).into());
            ipv4.or(ipv6).ok()
        }
        _ => None,
    }
}
