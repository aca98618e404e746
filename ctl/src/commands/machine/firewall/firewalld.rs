//! Simulates what the zones of firewalld do with the first packet of a connection. It reads only these facts
//! of the machine, and has no side effects:
//!
//! ```text
//! default_zone=public
//! zone=public interfaces: eth0
//! zone=public ports: 7481-7483/udp
//! service=https 443/tcp
//! ```

use super::{Packet, covers_address, covers_port};
use crate::commands::machine::facts::Facts;

/// Patterns of the links to containers and of the tunnels. They also cover the link of WireGuard.
pub(super) const CONTAINER_LINKS: [&str; 2] = ["wh+", "vx+"];

/// The output of `firewall-cmd --list-all-zones`, with the zone's name before each line.
pub(super) struct Zones<'a>(pub(super) &'a Facts);

impl<'a> Zones<'a> {
    /// Returns the zone that decides on a packet. A zone for its source has precedence over the zone of its
    /// link.
    pub(super) fn find_zone(&self, packet: &Packet) -> &'a str {
        let by_source = self.list("sources:").find(|(_, range)| covers_address(range, packet.source));
        let by_link = || self.list("interfaces:").find(|(_, link)| *link == packet.link);
        by_source.or_else(by_link).map_or(self.0.get("default_zone"), |(zone, _)| zone)
    }

    /// Returns whether the links of containers are in a zone that accepts all packets.
    pub(super) fn trusts_containers(&self) -> bool {
        let is_trusted = |pattern: &&str| {
            self.list("interfaces:").any(|(zone, link)| link == *pattern && self.accepts_all(zone))
        };
        CONTAINER_LINKS.iter().all(is_trusted)
    }

    pub(super) fn accepts(&self, packet: &Packet) -> bool {
        let zone = self.find_zone(packet);
        let list = |key| self.list(key).filter(move |(found, _)| *found == zone).map(|(_, value)| value);
        let rules = self.0.list("zone").filter_map(|line| line.strip_prefix(zone)?.strip_prefix(" rule "));
        let verdicts: Vec<bool> = rules.filter_map(|rule| self.apply_rich_rule(rule, packet)).collect();
        // Matching rich rules decide before the zone's ports and services. The packet passes if all of them
        // accept it.
        if !verdicts.is_empty() {
            return verdicts.iter().all(|is_accepted| *is_accepted);
        }
        self.accepts_all(zone)
            || list("ports:").any(|port| covers(port, packet))
            || list("services:").any(|service| self.has_port(service, packet))
    }

    fn accepts_all(&self, zone: &str) -> bool {
        self.list("target:").any(|found| found == (zone, "ACCEPT"))
    }

    fn has_port(&self, service: &str, packet: &Packet) -> bool {
        let mut ports = self.0.list("service").filter_map(|line| line.split_once(' '));
        ports.any(|(name, port)| name == service && covers(port, packet))
    }

    /// Returns whether a rich rule accepts the packet. Returns `None` if the rule does not match, or has a
    /// condition that is unknown here. The words before the action are conditions, which must all match:
    ///
    /// ```text
    /// family="ipv4" source address="10.0.0.2" port port="7400" protocol="tcp" accept
    /// ```
    fn apply_rich_rule(&self, rule: &str, packet: &Packet) -> Option<bool> {
        for word in rule.split(' ') {
            let (key, value) = word
                .split_once('=')
                .map_or((word, None), |(key, value)| (key, Some(value.trim_matches('"'))));
            let matches = match (key, value) {
                ("accept", None) => return Some(true),
                ("drop" | "reject", None) => return Some(false),
                // These words only introduce a condition, or set the priority or the logging.
                ("source" | "port" | "service" | "log", None) | ("priority" | "prefix" | "level", _) => true,
                ("family", Some(family)) => (family == "ipv4") == packet.source.is_ipv4(),
                ("address", Some(range)) => covers_address(range, packet.source),
                ("port", Some(range)) => covers_port(range, packet.port.number),
                ("protocol", Some(protocol)) => protocol == packet.port.protocol,
                ("name", Some(service)) => self.has_port(service, packet),
                _ => false,
            };
            if !matches {
                break;
            }
        }
        None
    }

    /// Returns each value of a setting, with its zone. For the key `ports:`, the line `public ports: 80/tcp
    /// 443/tcp` gives `("public", "80/tcp")` and `("public", "443/tcp")`.
    fn list(&self, key: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let lines = self.0.list("zone").filter_map(|line| line.split_once(' '));
        lines.flat_map(move |(zone, line)| {
            line.strip_prefix(key).unwrap_or_default().split_whitespace().map(move |value| (zone, value))
        })
    }
}

/// Returns whether `ports`, such as `7481-7483/udp`, contains the packet's port.
fn covers(ports: &str, packet: &Packet) -> bool {
    let range = ports.strip_suffix(packet.port.protocol).and_then(|rest| rest.strip_suffix('/'));
    range.is_some_and(|range| covers_port(range, packet.port.number))
}
