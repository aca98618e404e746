//! Follows the kernel's notifications about links, addresses, routes, neighbours, routing rules and some
//! sysctls.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::entries::find_local_address;
use super::routes::{find_route_destination, find_route_link};
use crate::network::address::Cidr;

/// Multicast groups of the notifications. The groups of `NETCONF` report changes of `forwarding` and
/// `rp_filter`.
const GROUPS: [u32; 10] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_NEIGH,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV4_NETCONF,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_RULE,
    libc::RTNLGRP_IPV6_NETCONF,
];
/// Size of the largest notification that is read completely. A larger one counts as relevant.
const MAX_NOTIFICATION_BYTES: usize = 4096;

/// Selects the notifications that may concern the agent. Other links renew their addresses, routes and
/// neighbours all the time.
#[derive(Debug, Default)]
pub(in crate::network) struct NotificationFilter {
    /// Indexes of the agent's links.
    pub(in crate::network) links: BTreeSet<u32>,
    /// Tables and destinations of the agent's routes, which a route through another link can replace.
    pub(in crate::network) routes: BTreeSet<(u32, Cidr)>,
    /// Address of the node, which can move to a link with another MTU.
    pub(in crate::network) node_address: Option<IpAddr>,
}

impl NotificationFilter {
    fn is_relevant(&self, notification: &[u8]) -> bool {
        use RouteNetlinkMessage as Message;
        let message = NetlinkMessage::<Message>::deserialize(notification).map(|message| message.payload);
        match message {
            Ok(NetlinkPayload::InnerMessage(Message::NewAddress(address) | Message::DelAddress(address))) => {
                self.links.contains(&address.header.index)
                    || find_local_address(&address) == self.node_address
            }
            Ok(NetlinkPayload::InnerMessage(Message::NewRoute(route) | Message::DelRoute(route))) => {
                find_route_link(&route).is_some_and(|link| self.links.contains(&link))
                    || find_route_destination(&route).is_some_and(|to| self.routes.contains(&to))
            }
            Ok(NetlinkPayload::InnerMessage(
                Message::NewNeighbour(entry) | Message::DelNeighbour(entry) | Message::GetNeighbour(entry),
            )) => self.links.contains(&entry.header.ifindex),
            // Links, rules and sysctls rarely change.
            _ => true,
        }
    }
}

/// Socket for the notifications of the network namespace in which it was opened.
#[derive(Debug)]
pub(in crate::network) struct Notifications(AsyncFd<OwnedFd>);

impl Notifications {
    pub(in crate::network) fn open() -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
        // In the mask, bit 0 stands for group 1.
        let groups = GROUPS.iter().fold(0, |mask, group| mask | (1 << (group - 1)));
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        // SAFETY: `OwnedFd` owns its descriptor and never changes it.
        Ok(Notifications(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?))
    }

    /// Drops the notifications that have arrived, without waiting for more.
    pub(in crate::network) fn discard(&self) {
        // Reading one byte of a datagram drops the rest. `ENOBUFS` only reports that notifications were lost,
        // and more may follow it.
        while matches!(recv(self.0.as_raw_fd(), &mut [0], MsgFlags::empty()), Ok(_) | Err(Errno::ENOBUFS)) {}
    }

    /// Waits for a notification that passes the filter, or for the loss of notifications.
    pub(in crate::network) async fn wait_for_change(&self, filter: &NotificationFilter) {
        let mut buffer = vec![0; MAX_NOTIFICATION_BYTES];
        loop {
            let receive = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?);
            match self.0.async_io(Interest::READABLE, receive).await {
                Ok(length) if !filter.is_relevant(&buffer[..length]) => {}
                // The notification is relevant, or an error such as `ENOBUFS` means that one may have been
                // lost.
                _ => return,
            }
        }
    }
}
