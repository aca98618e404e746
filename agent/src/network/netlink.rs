//! Changes the kernel's links, addresses, routes and neighbour entries through netlink. The
//! [`router`](super::router) decides what to change.

mod containers;
mod entries;
mod leases;
mod machine_routes;
mod notifications;
mod reply_routes;
mod routes;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::{TryStream, TryStreamExt};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressScope};
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::{AddressMessageBuilder, Handle, LinkBridge, LinkUnspec, RouteMessageBuilder};
use tokio::sync::Mutex;

use super::address::{Cidr, Subnet};
use super::{NetworkError, netns};
pub(super) use containers::{CONTAINER_INTERFACE, ContainerLink, list_container_entries};
use entries::find_local_address;
pub(super) use entries::{Entry, KernelConfig};
pub use machine_routes::MachineRoute;
pub(super) use notifications::{NotificationFilter, Notifications};
pub(super) use reply_routes::{REPLY_MARK, ReplyRule, RuleKind, calculate_reply_table};
pub(super) use routes::Route;
use routes::{build_route_on_any_link, find_route_subnet};
pub(super) use tunnels::{KernelWireguard, Vxlan, VxlanTransport, list_wireguard_entries};

/// Largest number of attempts to request a list of objects. The kernel refuses a request with `EBUSY` while
/// it is still sending an earlier list, which happens if the future that read that list was cancelled.
const MAX_LIST_ATTEMPTS: u32 = 10;

/// Netlink connection to one network namespace: the namespace of the thread that opens the connection.
#[derive(Debug, Clone)]
pub(super) struct Netlink {
    handle: Handle,
    /// Held while a list arrives. The kernel sends one list at a time on a connection, and refuses further
    /// requests for lists meanwhile.
    listing: Arc<Mutex<()>>,
}

/// Link, as the kernel has it.
#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) mtu: u32,
    pub(super) group: u32,
    pub(super) mac_address: Option<[u8; 6]>,
    pub(super) is_up: bool,
    /// Set if it is a port of a bridge, or part of another link.
    pub(super) has_master: bool,
    /// Address from which the link sends, if it is a VXLAN device with a local IPv4 address. That is a tunnel
    /// without encryption.
    pub(super) source: Option<Ipv4Addr>,
}

/// Settings that a link should have. `None` stands for any value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LinkSettings {
    pub(super) mac_address: Option<[u8; 6]>,
    pub(super) mtu: Option<u32>,
    pub(super) group: Option<u32>,
}

impl Link {
    fn from_message(message: LinkMessage) -> Self {
        let find_source = |info: &LinkInfo| match info {
            LinkInfo::Data(InfoData::Vxlan(settings)) => settings.iter().find_map(|setting| match setting {
                InfoVxlan::Local(address) => Some(*address),
                _ => None,
            }),
            _ => None,
        };
        let index = message.header.index;
        let is_up = message.header.flags.contains(LinkFlags::Up);
        let mut link = Link { index, is_up, ..Link::default() };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Group(group) => link.group = group,
                LinkAttribute::Address(bytes) => link.mac_address = bytes.try_into().ok(),
                LinkAttribute::Controller(_) => link.has_master = true,
                LinkAttribute::LinkInfo(infos) => link.source = infos.iter().find_map(find_source),
                _ => {}
            }
        }
        link
    }
}

/// Returns a function that adds the attempted action to an error.
fn failed(action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
    let action = action.into();
    move |error| {
        let cause = match error {
            rtnetlink::Error::NetlinkError(message) => message.to_io().to_string(),
            other => other.to_string(),
        };
        NetworkError::Other(format!("cannot {action}: {cause}"))
    }
}

/// Returns whether the kernel responded with this error number.
fn has_errno(error: &rtnetlink::Error, code: i32) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(message) if message.raw_code() == -code)
}

/// Treats the removal of something that doesn't exist as a success.
fn ignore_missing(result: Result<(), rtnetlink::Error>, action: &str) -> Result<(), NetworkError> {
    // `ENXIO` is the answer for an IPv6 address of a link whose MTU has become too small for IPv6.
    const MISSING: [i32; 5] = [libc::ENOENT, libc::ESRCH, libc::EADDRNOTAVAIL, libc::ENODEV, libc::ENXIO];
    match result {
        Err(error) if !MISSING.iter().any(|code| has_errno(&error, *code)) => Err(failed(action)(error)),
        _ => Ok(()),
    }
}

impl Netlink {
    pub(super) fn open() -> std::io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        // This task ends when the last handle is dropped.
        tokio::spawn(connection);
        Ok(Netlink { handle, listing: Arc::default() })
    }

    /// Opens a connection on which the kernel lists only the objects that match a request.
    pub(super) fn open_filtering() -> std::io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection_with_strict_check()?;
        tokio::spawn(connection);
        Ok(Netlink { handle, listing: Arc::default() })
    }

    /// Opens a netlink connection to another namespace.
    fn open_in(namespace: &Path) -> Result<Self, NetworkError> {
        Self::configure_and_open_in(namespace, || Ok(()))
    }

    /// Runs `configure` in another namespace, and opens a connection there. Both share a thread, because
    /// starting a thread is costly.
    fn configure_and_open_in(
        namespace: &Path,
        configure: impl FnOnce() -> Result<(), NetworkError> + Send,
    ) -> Result<Self, NetworkError> {
        let runtime = tokio::runtime::Handle::current();
        netns::run_in_namespace(namespace, move || {
            configure().map_err(std::io::Error::other)?;
            let _entered = runtime.enter();
            Netlink::open()
        })
    }

    /// Returns the index of a link if the link exists.
    pub(super) async fn find_link(&self, name: &str) -> Result<Option<u32>, NetworkError> {
        match self.handle.link().get().match_name(name).execute().try_next().await {
            Ok(found) => Ok(found.map(|link| link.header.index)),
            Err(error) if has_errno(&error, libc::ENODEV) => Ok(None),
            Err(error) => Err(failed(format!("find link {name}"))(error)),
        }
    }

    /// Returns the index of a link, or an error if the link is missing.
    pub(super) async fn link_index(&self, name: &str) -> Result<u32, NetworkError> {
        let missing = || NetworkError::Other(format!("cannot find link {name}: it does not exist"));
        self.find_link(name).await?.ok_or_else(missing)
    }

    /// Returns the links in a group. The agent assigns group numbers to its own links, to find them again.
    pub(super) async fn links_in_group(&self, group: u32) -> Result<Vec<Link>, NetworkError> {
        Ok(self.list_links().await?.into_iter().filter(|link| link.group == group).collect())
    }

    pub(super) async fn list_links(&self) -> Result<Vec<Link>, NetworkError> {
        let all = self.list("links", || self.handle.link().get().execute()).await?;
        Ok(all.into_iter().map(Link::from_message).collect())
    }

    /// Returns the whole answer to a request for a list of `objects`.
    async fn list<S: TryStream<Error = rtnetlink::Error>>(
        &self,
        objects: &str,
        request: impl Fn() -> S,
    ) -> Result<Vec<S::Ok>, NetworkError> {
        let _listing = self.listing.lock().await;
        let mut attempts = 1;
        loop {
            match request().try_collect().await {
                Err(error) if has_errno(&error, libc::EBUSY) && attempts < MAX_LIST_ATTEMPTS => attempts += 1,
                listed => return listed.map_err(failed(format!("list {objects}"))),
            }
        }
    }

    /// Returns the MTU of the link that has this address. Returns `None` if no link has the address, or if
    /// the link is the loopback interface.
    pub(super) async fn link_mtu(&self, address: Ipv4Addr) -> Result<Option<u32>, NetworkError> {
        let request = || self.handle.address().get().set_address_filter(address.into()).execute();
        let found = self.list("addresses", request).await?;
        let Some(index) = found.first().map(|message| message.header.index) else { return Ok(None) };
        let link = self.handle.link().get().match_index(index).execute().try_next().await;
        let link = link.map_err(failed(format!("read the link of {address}")))?;
        // A node can have its address on the loopback interface, and announce it to routers. Packets to other
        // nodes then use another interface, whose MTU is lower, so the loopback interface's MTU is of no use.
        let link = link.filter(|link| !link.header.flags.contains(LinkFlags::Loopback));
        Ok(link.map(|link| Link::from_message(link).mtu))
    }

    pub(super) async fn set_mtu(&self, name: &str, mtu: u32) -> Result<(), NetworkError> {
        let message = LinkUnspec::new_with_index(self.link_index(name).await?).mtu(mtu).build();
        self.handle.link().set(message).execute().await.map_err(failed(format!("set the MTU of {name}")))
    }

    /// Creates a bridge, or updates an existing one. Its hardware address is fixed: otherwise the kernel
    /// would change it with every interface that is added.
    pub(super) async fn add_bridge(&self, name: &str, subnet: Subnet) -> Result<(), NetworkError> {
        let action = format!("create bridge {name}");
        let message = LinkBridge::new(name).address(derive_mac_address(subnet.gateway()).to_vec()).build();
        match self.handle.link().add(message).execute().await {
            Err(error) if !has_errno(&error, libc::EEXIST) => return Err(failed(action)(error)),
            _ => {}
        }
        let deleted = || NetworkError::Other(format!("cannot {action}: it was deleted immediately"));
        let index = self.find_link(name).await?.ok_or_else(deleted)?;
        let address = subnet.gateway().into();
        let prefix_length = subnet.prefix();
        self.add_entry(Entry::Address { link: index, address, prefix_length }).await?;
        self.enable_link(index, name).await
    }

    /// Sets a link up, with these settings and without a master.
    pub(super) async fn restore_link(&self, link: &Link, settings: LinkSettings) -> Result<(), NetworkError> {
        let mut message = LinkUnspec::new_with_index(link.index).nocontroller().up().build();
        message
            .attributes
            .extend(settings.mac_address.map(|address| LinkAttribute::Address(address.to_vec())));
        message.attributes.extend(settings.mtu.map(LinkAttribute::Mtu));
        message.attributes.extend(settings.group.map(LinkAttribute::Group));
        self.handle.link().set(message).execute().await.map_err(failed(format!("set {} up", link.name)))
    }

    async fn enable_link(&self, index: u32, name: &str) -> Result<(), NetworkError> {
        let message = LinkUnspec::new_with_index(index).up().build();
        self.handle.link().set(message).execute().await.map_err(failed(format!("set {name} up")))
    }

    /// Deletes a link. Returns whether it existed.
    pub(super) async fn delete_link(&self, name: &str) -> Result<bool, NetworkError> {
        let Some(index) = self.find_link(name).await? else { return Ok(false) };
        match self.handle.link().del(index).execute().await {
            Err(error) if !has_errno(&error, libc::ENODEV) => {
                Err(failed(format!("delete link {name}"))(error))
            }
            _ => Ok(true),
        }
    }

    /// Deletes the link that now has this name after a delay, unless the kernel has done that by then.
    pub(super) async fn delete_link_later(&self, name: String, delay: Duration) -> Result<(), NetworkError> {
        // A new link of the same name has another index.
        let Some(index) = self.find_link(&name).await? else { return Ok(()) };
        let handle = self.handle.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            if let Err(error) = ignore_missing(handle.link().del(index).execute().await, "delete a link") {
                tracing::warn!(link = name, %error, "the link of an ended container stays");
            }
        });
        Ok(())
    }

    /// Returns the IPv4 subnets of a link.
    pub(super) async fn subnets(&self, link: u32) -> Result<Vec<Subnet>, NetworkError> {
        let addresses = self.list_addresses().await?;
        let of_link = addresses.into_iter().filter(|(_address, _prefix_length, index)| *index == link);
        Ok(of_link.map(|(address, prefix_length, _index)| Subnet::new(address, prefix_length)).collect())
    }

    /// Returns the addresses that this machine may use as the source of connections to other machines.
    /// Ignores links whose names start with an excluded prefix, and temporary IPv6 addresses, which change
    /// too often to be reported.
    pub(super) async fn source_addresses(&self, excluded: &[&str]) -> Result<BTreeSet<IpAddr>, NetworkError> {
        let mut by_link: BTreeMap<u32, Vec<IpAddr>> = BTreeMap::new();
        for message in self.list("addresses", || self.handle.address().get().execute()).await? {
            // Linux uses one flag for temporary IPv6 addresses and for secondary IPv4 addresses. Routes and
            // programs may choose a secondary IPv4 address as the source, so the flag only excludes IPv6
            // addresses.
            let is_temporary = message.header.family == AddressFamily::Inet6
                && message.header.flags.contains(AddressHeaderFlags::Secondary);
            if message.header.scope == AddressScope::Universe && !is_temporary {
                by_link.entry(message.header.index).or_default().extend(find_local_address(&message));
            }
        }
        let mut sources = BTreeSet::new();
        for (index, addresses) in by_link {
            let link = self.handle.link().get().match_index(index).execute().try_next().await;
            // A link that was deleted meanwhile is skipped.
            let name = link.ok().flatten().map(|link| Link::from_message(link).name);
            if name.is_some_and(|name| !excluded.iter().any(|prefix| name.starts_with(prefix))) {
                sources.extend(addresses);
            }
        }
        Ok(sources)
    }

    /// Returns the IPv4 subnets that already have a route. The default route doesn't count.
    pub(super) async fn routed_subnets(&self) -> Result<Vec<Subnet>, NetworkError> {
        let request = || self.handle.route().get(RouteMessageBuilder::<Ipv4Addr>::new().build()).execute();
        Ok(self.list("routes", request).await?.iter().filter_map(find_route_subnet).collect())
    }

    /// Removes a single address (/32 or /128) from the link with this index. Succeeds if the address is
    /// missing.
    pub(super) async fn remove_address(&self, index: u32, address: IpAddr) -> Result<(), NetworkError> {
        let message = match address {
            IpAddr::V4(ipv4) => {
                AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(ipv4, 32).build()
            }
            IpAddr::V6(ipv6) => {
                AddressMessageBuilder::<Ipv6Addr>::new().index(index).address(ipv6, 128).build()
            }
        };
        let removed = self.handle.address().del(message).execute().await;
        ignore_missing(removed, &format!("remove address {address}"))
    }

    /// Removes the route to addresses that are directly on a link.
    pub(super) async fn remove_route(&self, range: Cidr) -> Result<(), NetworkError> {
        self.delete_route(build_route_on_any_link(range), range).await
    }

    async fn replace_route(&self, route: RouteMessage, description: &str) -> Result<(), NetworkError> {
        let added = self.handle.route().add(route).replace().execute().await;
        added.map_err(failed(format!("add {description}")))
    }

    async fn delete_route(&self, route: RouteMessage, range: Cidr) -> Result<(), NetworkError> {
        let deleted = self.handle.route().del(route).execute().await;
        ignore_missing(deleted, &format!("remove the route to {range}"))
    }
}

/// Derives a hardware address from an IP address, so that neighbour entries stay valid when a container is
/// replaced. The first byte marks a locally administered address, and the second one is "W" in ASCII.
pub(crate) fn derive_mac_address(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x57, a, b, c, d]
}

/// Formats a hardware address as `ip` and `nft` expect it.
pub(crate) fn format_mac_address([a, b, c, d, e, f]: [u8; 6]) -> String {
    format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn several_tasks_can_list_addresses_at_once() {
        let netlink = Netlink::open().unwrap();
        for listed in futures::future::join_all((0..30).map(|_| netlink.list_addresses())).await {
            assert!(listed.unwrap().iter().any(|(address, ..)| address.is_loopback()));
        }
    }
}
