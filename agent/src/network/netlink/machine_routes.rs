//! Lists the IPv4 routes of all tables, whoever has added them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteType};

use super::Netlink;
use super::routes::{Route, find_route_subnet};
use crate::network::NetworkError;
use crate::network::address::{Cidr, Subnet};

/// IPv4 route in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineRoute {
    /// Destination of the route.
    pub subnet: Subnet,
    /// True if it uses a link of the agent.
    pub is_own: bool,
    /// True if a route of the agent with the same destination would replace it, because table and metric are
    /// the same.
    pub is_replaceable: bool,
}

impl Netlink {
    /// Returns the routes that lead to other machines or to containers. `is_own_link` recognises the agent's
    /// links by name.
    pub(in crate::network) async fn list_machine_routes(
        &self,
        is_own_link: impl Fn(&str) -> bool,
    ) -> Result<Vec<MachineRoute>, NetworkError> {
        let request = || self.handle.route().get(RouteMessageBuilder::<Ipv4Addr>::new().build()).execute();
        let routes = self.list("routes", request).await?;
        let links = self.list("links", || self.handle.link().get().execute()).await?;
        let mut own_links = BTreeSet::new();
        let mut other_links = BTreeSet::new();
        for link in links {
            let has_own_name = link.attributes.iter().any(|attribute| match attribute {
                LinkAttribute::IfName(name) => is_own_link(name),
                _ => false,
            });
            if has_own_name {
                own_links.insert(link.header.index);
            } else {
                other_links.insert(link.header.index);
            }
        }
        let convert = |route: &RouteMessage| {
            let mut is_own = false;
            let mut has_metric = false;
            for attribute in &route.attributes {
                match attribute {
                    RouteAttribute::Oif(link) if own_links.contains(link) => is_own = true,
                    // The link is in neither set, so it was deleted between the two lists, and this route
                    // with it.
                    RouteAttribute::Oif(link) if !other_links.contains(link) => return None,
                    RouteAttribute::Priority(metric) => has_metric = *metric != 0,
                    _ => {}
                }
            }
            // The agent adds its routes to the main table, with metric 0.
            let is_replaceable = route.header.table == RouteHeader::RT_TABLE_MAIN && !has_metric;
            Some(MachineRoute { subnet: find_route_subnet(route)?, is_own, is_replaceable })
        };
        Ok(routes
            .iter()
            .filter(|route| route.header.kind == RouteType::Unicast)
            .filter_map(convert)
            .collect())
    }

    /// Adds the missing routes to the IPv4 subnets of a link. Returns false if another link has one of them.
    pub(in crate::network) async fn restore_link_routes(&self, name: &str) -> Result<bool, NetworkError> {
        let Some(link) = self.find_link(name).await? else { return Ok(true) };
        let request = || self.handle.route().get(RouteMessageBuilder::<Ipv4Addr>::new().build()).execute();
        let routes = self.list("routes", request).await?;
        let mut is_complete = true;
        for subnet in self.subnets(link).await? {
            let destination =
                Cidr { address: subnet.network_address().into(), prefix_length: subnet.prefix() };
            let wanted = Route::on_link(destination, link);
            let rivals = routes.iter().filter_map(Route::from_message);
            let rivals =
                rivals.filter(|route| route.table == wanted.table && route.destination == destination);
            let links = Vec::from_iter(rivals.map(|route| route.link));
            if links.is_empty() {
                self.replace_route(wanted.build_message(), &wanted.to_string()).await?;
            } else {
                is_complete &= links.contains(&link);
            }
        }
        Ok(is_complete)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

    use super::*;
    use crate::network::filter::tests::run_in_own_network;

    /// ICMP message "fragmentation needed, MTU 1200", about an echo reply from 10.9.0.1 to 10.64.4.0.
    const TOO_LARGE: [u8; 36] = [
        3, 4, 0x15, 0x24, 0, 0, 4, 176, 0x45, 0, 5, 220, 0, 0, 0x40, 0, 64, 1, 0, 0, 10, 9, 0, 1, 10, 64, 4,
        0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];

    fn run_shell(script: &str) {
        assert!(
            Command::new("timeout").args(["60", "sh", "-ec", script]).status().unwrap().success(),
            "{script}"
        );
    }

    #[test]
    fn a_cached_path_is_not_a_route_of_the_machine() {
        run_in_own_network(async {
            run_shell(
                "ip link set lo up; ip link add uplink up type bridge; \
                 ip address add 10.9.0.1/24 dev uplink; ip route add default via 10.9.0.2",
            );
            let raw = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Icmp);
            std::net::UdpSocket::from(raw.unwrap()).send_to(&TOO_LARGE, "10.9.0.1:0").unwrap();
            run_shell("until ip route show cache | grep -q 10.64.4.0; do sleep 0.05; done");
            let routes = Netlink::open().unwrap().list_machine_routes(|_| false).await.unwrap();
            assert_eq!(Vec::from_iter(routes.iter().map(|route| route.subnet.to_string())), ["10.9.0.0/24"]);
        });
    }
}
