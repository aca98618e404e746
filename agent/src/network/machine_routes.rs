//! Watches the routes of the machine that the agent has not added, such as a VPN's routes. New networks avoid
//! their subnets. If a network overlaps such a route, the node reports a limitation.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

use super::address::Subnet;
pub use super::netlink::MachineRoute;
use super::netlink::Netlink;

/// Routes with this or a shorter prefix work like a default route. They do not tell which addresses are in
/// use.
const SUMMARY_PREFIX: u8 = 8;
/// Longest prefix that is reported. Routes to single machines are widened to it, so that they share an entry.
const MAX_PREFIX: u8 = 24;
/// Largest number of subnets that are reported.
const MAX_SUBNETS: usize = 100;
/// Shortest and longest pause between two readings. After a slow reading, the pause is `PAUSE_FACTOR` times
/// its duration.
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(20);
const PAUSE_FACTOR: u32 = 100;

/// The machine's routes, divided into the agent's own routes and foreign routes.
#[derive(Debug, Default)]
pub struct RouteTable {
    own: BTreeSet<Subnet>,
    foreign: Vec<MachineRoute>,
}

impl RouteTable {
    /// Replaces the routes with a new list from the kernel. A foreign route that the agent has overwritten
    /// with its own route to the same subnet is remembered, so that the conflict is still reported.
    pub fn update(&mut self, routes: Vec<MachineRoute>) {
        let (own, foreign): (Vec<_>, Vec<_>) = routes.into_iter().partition(|route| route.is_own);
        self.own = own.into_iter().map(|route| route.subnet).collect();
        // Of the previous foreign routes, only the overwritten ones stay: they are missing from the new list,
        // and the agent now has a route to the same subnet.
        self.foreign
            .retain(|old| old.is_replaceable && self.own.contains(&old.subnet) && !foreign.contains(old));
        self.foreign.extend(foreign.into_iter().filter(|route| route.subnet.prefix() > SUMMARY_PREFIX));
    }

    /// Returns the subnets that new networks should avoid. Private subnets come first and so survive the
    /// truncation, because networks get their subnets from private ranges.
    #[must_use]
    pub fn list_foreign_subnets(&self) -> Vec<Subnet> {
        let widen = |subnet: Subnet| Subnet::new(subnet.network_address(), subnet.prefix().min(MAX_PREFIX));
        let sorted: BTreeSet<Subnet> = self.foreign.iter().map(|route| widen(route.subnet)).collect();
        let mut subnets = Vec::from_iter(sorted);
        // In sorted order, a subnet comes directly before the smaller subnets inside it, which are dropped.
        subnets.dedup_by(|part, whole| whole.overlaps(*part));
        subnets.sort_by_key(|subnet| !subnet.network_address().is_private());
        subnets.truncate(MAX_SUBNETS);
        subnets
    }

    /// Describes a foreign route whose addresses containers use too, if there is one.
    #[must_use]
    pub fn describe_conflict(&self) -> Option<String> {
        let find_own = |foreign: Subnet| Some((foreign, *self.own.iter().find(|own| own.overlaps(foreign))?));
        let (foreign, own) = self.foreign.iter().filter_map(|route| find_own(route.subnet)).min()?;
        Some(format!(
            "its machine routes {foreign} elsewhere, but containers use {own}, so one of the two is out of reach: find the \
             network with wharf network ls, and create it again with another subnet"
        ))
    }
}

/// Reads the machine's routes after each change.
#[derive(Debug)]
pub(crate) struct RouteWatcher {
    netlink: Netlink,
    /// Socket for the kernel's notifications, whose content does not matter.
    notifications: AsyncFd<OwnedFd>,
    bridge: String,
    table: RouteTable,
}

impl RouteWatcher {
    /// Reads the routes. This comes before the agent adds its own, which may replace some.
    pub(crate) async fn open(bridge: &str) -> Result<Self> {
        let netlink = Netlink::open().context("cannot open a netlink socket")?;
        let notifications = subscribe().context("cannot follow the machine's routes")?;
        let table = RouteTable::default();
        let mut watcher = RouteWatcher { netlink, notifications, bridge: bridge.to_owned(), table };
        watcher.read().await?;
        Ok(watcher)
    }

    /// Calls `report` at once, and after each change of the routes.
    pub(crate) async fn run(mut self, report: impl Fn(&RouteTable)) {
        report(&self.table);
        loop {
            let Ok(mut ready) = self.notifications.readable().await else { return };
            let socket = self.notifications.as_raw_fd();
            // Discard all queued notifications. `ENOBUFS` stands for those that did not fit into the queue.
            while matches!(recv(socket, &mut [0; 16], MsgFlags::empty()), Ok(_) | Err(Errno::ENOBUFS)) {}
            ready.clear_ready();
            drop(ready);
            let started = Instant::now();
            if let Err(error) = self.read().await {
                tracing::debug!(%error, "cannot read this machine's routes");
            }
            let pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            report(&self.table);
            sleep(pause).await;
        }
    }

    async fn read(&mut self) -> Result<()> {
        let is_own_link = |name: &str| {
            // Tunnels are named `vx` or `vxe` (encrypted), followed by the number of their network.
            let is_tunnel = ["vx", "vxe"]
                .iter()
                .any(|prefix| name.strip_prefix(prefix).is_some_and(|vni| vni.parse::<u32>().is_ok()));
            // The links to containers and the device for encryption begin with these letters.
            is_tunnel || name == self.bridge || name.starts_with("wh")
        };
        let routes = self.netlink.list_machine_routes(is_own_link).await?;
        self.table.update(routes);
        Ok(())
    }
}

/// Gives the link of another program its routes back, which a network with the same subnet has replaced.
/// Returns false while such a network still exists.
pub(crate) async fn restore_link_routes(link: &str) -> Result<bool> {
    let netlink = Netlink::open().context("cannot open a netlink socket")?;
    Ok(netlink.restore_link_routes(link).await?)
}

fn subscribe() -> std::io::Result<AsyncFd<OwnedFd>> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
    // When a link or an address disappears, the kernel removes its routes without a notification. So changes
    // of links and addresses are subscribed to as well.
    let groups = libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_LINK;
    bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups.cast_unsigned()))?;
    // SAFETY: the socket owns its descriptor and never changes it.
    Ok(unsafe { AsyncFd::register(socket) }?)
}
