//! Compares and formats the published ports of a service.

use super::{Difference, diff_lists};
use std::collections::BTreeSet;
use wharf_model::{Port, PortMode, Protocol};

/// Name of the setting.
pub(super) const SETTING: &str = "ports";

/// Returns the differences of two lists of ports. A port that is only published elsewhere on the node is one
/// change: a removed `8080:80` and an added `9090:80` become `8080 -> 9090`.
pub(super) fn diff_ports(before: &[Port], after: &[Port]) -> Vec<Difference> {
    let (mut removed, mut added) = (list_missing(before, after), list_missing(after, before));
    if removed.is_empty() && added.is_empty() {
        return diff_lists(SETTING, &format_ports(before), &format_ports(after));
    }
    let identify = |port: &Port| (port.target, port.protocol, port.mode);
    let mut found = Vec::new();
    removed.retain(|old| {
        let Some(from) = format_source(old) else { return true };
        let is_moved = |new: &&Port| identify(new) == identify(old) && format_source(new).is_some();
        let Some(position) = added.iter().position(is_moved) else { return true };
        found.push(Difference::between(SETTING, Some(from), format_source(added.remove(position))));
        false
    });
    found.extend(diff_lists(SETTING, &format_ports(removed), &format_ports(added)));
    found
}

/// Returns the `ports` that users do not see among `others`.
fn list_missing<'a>(ports: &'a [Port], others: &[Port]) -> Vec<&'a Port> {
    let known = BTreeSet::from_iter(format_ports(others));
    ports.iter().filter(|port| !known.contains(&format_port(port))).collect()
}

fn format_ports<'a>(ports: impl IntoIterator<Item = &'a Port>) -> Vec<String> {
    ports.into_iter().map(format_port).collect()
}

/// Formats the address and the port of the node, as far as they are set.
fn format_source(port: &Port) -> Option<String> {
    let published = port.published.map(|number| number.to_string());
    let published = published.or_else(|| port.published_range.map(|range| range.to_string()));
    let parts = Vec::from_iter(port.host_ip.iter().map(ToString::to_string).chain(published));
    (!parts.is_empty()).then(|| parts.join(":"))
}

/// Formats a port as in Compose's short syntax.
pub(super) fn format_port(port: &Port) -> String {
    let source = format_source(port).map(|source| source + ":").unwrap_or_default();
    let protocol = if port.protocol == Protocol::Udp { "/udp" } else { "" };
    let mode = if port.mode == PortMode::Host { " (mode host)" } else { "" };
    format!("{source}{}{protocol}{mode}", port.target)
}
