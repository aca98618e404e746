//! Simulates what the zones of firewalld do with the first packet of a connection. It reads only these facts
//! of the machine, and has no side effects:
//!
//! ```text
//! default_zone=public
//! zone=public interfaces: eth0
//! zone=public ports: 7481-7483/udp
//! service=https 443/tcp
//! permanent_zones=public trusted
//! ```
//!
//! The links of containers get a zone of their own. Its target `ACCEPT` lets firewalld forward their packets.
//! Rich rules apply only to packets for the machine itself, and the last one rejects these. In the zone
//! `trusted`, that rule would also lock out the admin's own networks.

use super::{Packet, covers_address, covers_port, split_words};
use crate::facts::Facts;

/// Patterns of the links to containers and of the tunnels. They also cover the link of WireGuard.
pub(super) const CONTAINER_LINKS: [&str; 2] = ["wh+", "vx+"];
/// Zone of these links.
pub(super) const CONTAINER_ZONE: &str = "wharf";
/// Rich rules of that zone, as firewalld prints them. Nodes check their tunnels with pings, and IPv6 finds
/// neighbours with ICMP. DNS needs no rule: firewalld accepts connections with a translated destination.
const CONTAINER_RULES: [&str; 3] = [
    r#"rule protocol value="icmp" accept"#,
    r#"rule protocol value="ipv6-icmp" accept"#,
    r#"rule priority="32767" reject"#,
];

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

    /// Returns whether the links of containers are in their own zone, and that zone is complete.
    pub(super) fn confines_containers(&self) -> bool {
        self.accepts_all(CONTAINER_ZONE) && self.list_missing_container_options().is_empty()
    }

    /// Returns the commands that create the zone of containers, if it is missing. firewalld creates zones and
    /// sets their targets only in its permanent settings, so this needs a reload.
    pub(super) fn list_zone_creation(&self) -> Vec<Vec<String>> {
        let mut lines = Vec::new();
        if !self.accepts_all(CONTAINER_ZONE) {
            if !self.0.get("permanent_zones").split(' ').any(|zone| zone == CONTAINER_ZONE) {
                lines.push(format!("firewall-cmd --permanent --new-zone={CONTAINER_ZONE}"));
            }
            lines.push(format!("firewall-cmd --permanent --zone={CONTAINER_ZONE} --set-target=ACCEPT"));
            lines.push("firewall-cmd --reload".to_owned());
        }
        lines.iter().map(String::as_str).map(split_words).collect()
    }

    /// Returns the options of `firewall-cmd` that add the rules and links which the zone of containers lacks.
    /// Unlike `--add-interface`, `--change-interface` also takes a link from another zone.
    pub(super) fn list_missing_container_options(&self) -> Vec<String> {
        let has_rule =
            |rule: &str| self.0.list("zone").any(|line| line.split_once(' ') == Some((CONTAINER_ZONE, rule)));
        let has_link = |link: &str| self.list("interfaces:").any(|found| found == (CONTAINER_ZONE, link));
        let rules = CONTAINER_RULES.into_iter().filter(|rule| !has_rule(rule));
        let links = CONTAINER_LINKS.into_iter().filter(|link| !has_link(link));
        rules
            .map(|rule| format!("--add-rich-rule={rule}"))
            .chain(links.map(|link| format!("--change-interface={link}")))
            .collect()
    }

    pub(super) fn accepts(&self, packet: &Packet) -> bool {
        let zone = self.find_zone(packet);
        let list = |key| self.list(key).filter(move |(found, _)| *found == zone).map(|(_, value)| value);
        let rules = self.0.list("zone").filter_map(|line| line.strip_prefix(zone)?.strip_prefix(" rule "));
        // The matching rule with the lowest priority decides. Among equal ones, a refusal comes first.
        let verdict =
            rules.filter_map(|rule| Some((parse_priority(rule), self.apply_rich_rule(rule, packet)?))).min();
        let is_listed = list("ports:").any(|port| covers(port, packet))
            || list("services:").any(|service| self.has_port(service, packet));
        match verdict {
            // A rule with a positive priority comes after the zone's ports and services.
            Some((priority, is_accepted)) => is_accepted || (priority > 0 && is_listed),
            None => is_listed || self.accepts_all(zone),
        }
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

/// Returns the priority of a rich rule, which firewalld prints first unless it is 0.
fn parse_priority(rule: &str) -> i32 {
    let number = rule.strip_prefix("priority=\"").and_then(|rest| rest.split('"').next());
    number.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns whether `ports`, such as `7481-7483/udp`, contains the packet's port.
fn covers(ports: &str, packet: &Packet) -> bool {
    let range = ports.strip_suffix(packet.port.protocol).and_then(|rest| rest.strip_suffix('/'));
    range.is_some_and(|range| covers_port(range, packet.port.number))
}
