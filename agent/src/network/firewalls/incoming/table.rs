//! Renders the nftables table that repeats the firewall's rules for published ports. This module does no I/O.
//!
//! The table sees packets after their destination has been translated, so it compares the connection's
//! original address and port. Thus it needs no list of published ports, and a new port is never unprotected.

use std::fmt::Display;

use wharf_model::Protocol;

use super::filter::{Action, Addresses, Condition, Filter, Test};
use super::policy::{Audience, Policy, PublishedPorts};
use crate::network::ports::{NodePort, protocol_name};
use crate::network::rules::BridgeConfig;

const PORT: &str = "ct original proto-dst";

pub(super) fn format_name(bridge: &BridgeConfig) -> String {
    format!("{}-firewall", bridge.name)
}

/// Returns the script that creates the table. It is empty if the machine has no firewall.
pub(super) fn render_table(bridge: &BridgeConfig, policy: &Policy, published: &PublishedPorts) -> String {
    if !policy.has_firewall() {
        return String::new();
    }
    let history = policy.history();
    let own_links = format!("{{ {}, {} }}", bridge.group, bridge.tunnel_group());
    // Only connections from the outside are checked. Another node has checked those in its tunnel.
    let mut entry = format!(
        "chain forward {{
  type filter hook forward priority filter - 10; policy accept;
  ct state != new accept
  ct status & dnat == 0 accept
  iifgroup {own_links} accept
  oifgroup != {own_links} accept\n"
    );
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        if let Some(ports) = format_ports(history.inherited.iter(), protocol) {
            entry += &format!("  meta l4proto {} {PORT} {ports} accept\n", protocol_name(protocol));
        }
    }
    let mut chains = String::new();
    for (index, filter) in policy.list_filters().enumerate() {
        let admitted = history.admitted.iter().filter(|(protocol, _)| *protocol == filter.protocol);
        let named = published.iter().filter(|(_, audience)| **audience == Audience::Named);
        let exception = format_ports(named.map(|(port, _)| port), filter.protocol);
        let exception = exception.map(|ports| format!("{PORT} != {ports} ")).unwrap_or_default();
        let by_default = format_set(admitted.map(|(_, range)| range))
            .map(|ports| format!("{exception}{PORT} {ports} drop"));
        entry += &format!("  jump filter{index}\n");
        chains += &format!("chain filter{index} {{\n{}}}\n", render_filter(filter, by_default.as_deref()));
    }
    format!("table inet {} {{\n{chains}{entry}}}\n}}\n", format_name(bridge))
}

/// Renders the rules of a filter. `by_default` drops the ports for which the rejection by default holds.
fn render_filter(filter: &Filter, by_default: Option<&str>) -> String {
    let family = if filter.ipv6 { "ipv6" } else { "ipv4" };
    let mut lines = String::new();
    for rule in &filter.rules {
        // `nft` needs the protocol in each rule to know the type of a port.
        let mut start = format!("  meta nfproto {family} meta l4proto {} ", protocol_name(filter.protocol));
        start.extend(rule.conditions.iter().filter_map(|condition| render_condition(condition, filter.ipv6)));
        if let (Action::RejectByDefault, Some(statement)) = (rule.action, by_default) {
            lines += &format!("{start}{statement}\n");
        }
        let verdict = match rule.action {
            Action::Admit | Action::RejectByDefault => "return",
            Action::Drop => "drop",
            Action::Reject => "reject",
        };
        lines += &format!("{start}{verdict}\n");
    }
    lines
}

fn render_condition(condition: &Condition, ipv6: bool) -> Option<String> {
    let header = if ipv6 { "ip6" } else { "ip" };
    let format_addresses =
        |list: &[Addresses]| {
            format_set(list.iter().map(|Addresses { first, last }| {
                if first == last { first.to_string() } else { format!("{first}-{last}") }
            }))
        };
    let (property, value) = match &condition.test {
        Test::Ports(ports) => (PORT.to_owned(), format_set(ports.iter())?),
        Test::Sources(list) => (format!("{header} saddr"), format_addresses(list)?),
        Test::Destinations(list) => (format!("ct original {header} daddr"), format_addresses(list)?),
        Test::Interface(pattern) => ("iifname".to_owned(), format!("\"{pattern}\"")),
        // A filter has none of these.
        Test::Constant(_) | Test::Unknown | Test::Family { .. } | Test::Protocol(_) => return None,
    };
    let operator = if condition.is_negated { "!= " } else { "" };
    Some(format!("{property} {operator}{value} "))
}

fn format_ports<'a>(ports: impl Iterator<Item = &'a NodePort>, protocol: Protocol) -> Option<String> {
    format_set(ports.filter(|(own, _)| *own == protocol).map(|(_, number)| number))
}

/// Returns an anonymous set, or `None` if it would be empty, which `nft` does not accept.
fn format_set(items: impl Iterator<Item = impl Display>) -> Option<String> {
    let items = Vec::from_iter(items.map(|item| item.to_string()));
    (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
}
