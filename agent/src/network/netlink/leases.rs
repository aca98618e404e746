//! Netlink operations for the floating address, an IPv4 address that one node at a time holds, and that
//! another node takes over if that node fails.
//!
//! They find the machine's addresses and links, and add an address with a lifetime, which the kernel removes
//! unless it is renewed.

use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::address::{AddressAttribute, CacheInfo};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags};

use super::{Netlink, NetworkError, failed};

impl Netlink {
    /// Returns the machine's IPv4 addresses, each with the length of its prefix and the index of its link.
    pub(in crate::network) async fn list_addresses(&self) -> Result<Vec<(Ipv4Addr, u8, u32)>, NetworkError> {
        let mut found = Vec::new();
        for message in self.list("addresses", || self.handle.address().get().execute()).await? {
            for attribute in message.attributes {
                if let AddressAttribute::Local(IpAddr::V4(address)) = attribute {
                    found.push((address, message.header.prefix_len, message.header.index));
                }
            }
        }
        Ok(found)
    }

    /// Returns the hardware address of a link if it is connected, and uses ARP.
    pub(in crate::network) async fn find_mac_address(
        &self,
        link: u32,
    ) -> Result<Option<[u8; 6]>, NetworkError> {
        let found = self.handle.link().get().match_index(link).execute().try_next().await;
        let found = found.map_err(failed("read the link of the floating address"))?.filter(|link| {
            link.header.flags.contains(LinkFlags::LowerUp) && !link.header.flags.contains(LinkFlags::Noarp)
        });
        Ok(found.into_iter().flat_map(|link| link.attributes).find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => bytes.try_into().ok(),
            _ => None,
        }))
    }

    /// Adds an address to a link for some seconds, or renews it. The address is added as a /32, without a
    /// subnet, so the kernel never chooses it as the source of the machine's own connections.
    pub(in crate::network) async fn lease_address(
        &self,
        link: u32,
        address: Ipv4Addr,
        seconds: u32,
    ) -> Result<(), NetworkError> {
        let mut lifetime = CacheInfo::default();
        lifetime.ifa_preferred = seconds;
        lifetime.ifa_valid = seconds;
        let mut add = self.handle.address().add(link, address.into(), 32).replace();
        let attributes = &mut add.message_mut().attributes;
        // The library adds a broadcast address, but an address without a subnet has none.
        attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        attributes.push(AddressAttribute::CacheInfo(lifetime));
        add.execute().await.map_err(failed(format!("add address {address}")))
    }
}
