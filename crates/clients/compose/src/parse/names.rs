//! Parses host names and name resolution of containers.

use std::net::IpAddr;

use wharf_model::ContainerSpec;

use super::field::Field;
use crate::model::NetworkMode;
use crate::report::Report;

/// Docker's placeholder for the address of the node.
const HOST_GATEWAY: &str = "host-gateway";

/// Longest name in DNS, and longest part between its dots.
const MAX_DNS_NAME_LENGTH: usize = 253;
const MAX_DNS_LABEL_LENGTH: usize = 63;

/// Parses the host name, name resolution and MAC address of a service into `container`. `get_field` returns
/// the value of a key, or `None` if the key is absent or has no effect for this service.
pub(super) fn parse_names<'a>(
    get_field: impl Fn(&str) -> Option<Field<'a>>,
    network: &NetworkMode,
    container: &mut ContainerSpec,
    report: &mut Report,
) {
    let dns = &mut container.dns;
    dns.servers = get_field("dns").map(|field| parse_dns_servers(&field, report)).unwrap_or_default();
    dns.options = get_field("dns_opt").map(|field| parse_words(&field, report)).unwrap_or_default();
    dns.search = get_field("dns_search").map(|field| parse_words(&field, report)).unwrap_or_default();
    container.domainname =
        get_field("domainname").and_then(|field| parse_host_name(&field, "domain name", report));
    container.extra_hosts =
        get_field("extra_hosts").map(|field| parse_extra_hosts(&field, report)).unwrap_or_default();
    container.hostname = get_field("hostname").and_then(|field| parse_host_name(&field, "host name", report));
    container.mac_address =
        get_field("mac_address").and_then(|field| parse_mac_address(&field, network, report));
}

fn parse_dns_servers(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut servers = Vec::new();
    for item in field.parse_non_empty_items(report) {
        let Some(text) = item.parse_text(report) else { continue };
        match text.parse::<IpAddr>() {
            Ok(address) => servers.push(address.to_string()),
            Err(_) => item.error(report, format_args!("{text:?} is not an IP address")),
        }
    }
    servers
}

/// Parses strings without white space, because they become words of one line in `/etc/resolv.conf`.
fn parse_words(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut words = Vec::new();
    for item in field.parse_non_empty_items(report) {
        let Some(text) = item.parse_non_empty_text(report) else { continue };
        if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
            item.error(report, format_args!("{text:?} must not contain white space"));
        } else {
            words.push(text);
        }
    }
    words
}

/// Parses `extra_hosts` to names with their addresses. An entry can have several, separated by commas.
pub(super) fn parse_extra_hosts(field: &Field<'_>, report: &mut Report) -> Vec<(String, String)> {
    let mut hosts = Vec::new();
    for item in field.parse_items(report) {
        let Some(text) = item.parse_text(report) else { continue };
        // `normalise::hosts` has converted all forms to `name=address`.
        let Some((host, address)) = text.split_once('=') else { continue };
        if address.is_empty() {
            let hint = "add an address, or remove the entry";
            item.warn(report, "is ignored because it has no address", hint);
        } else if !is_host_name(host) {
            item.error(report, format_args!("{host:?} is not a valid host name"));
        } else if let Some(all) = address.split(',').map(parse_host_address).collect::<Option<Vec<_>>>() {
            hosts.extend(all.into_iter().map(|address| (host.to_owned(), address)));
        } else {
            item.error(report, format_args!("{address:?} is not an IP address"));
        }
    }
    hosts
}

fn parse_host_address(text: &str) -> Option<String> {
    let text = text.trim();
    if text == HOST_GATEWAY {
        return Some(text.to_owned());
    }
    let without_brackets = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    without_brackets.parse::<IpAddr>().ok().map(|address| address.to_string())
}

fn parse_host_name(field: &Field<'_>, what: &str, report: &mut Report) -> Option<String> {
    let name = field.parse_non_empty_text(report)?;
    // A placeholder such as {{.Node.Hostname}} is expanded for each task.
    if has_placeholder(&name) || (is_host_name(name.trim_end_matches('.')) && name.len() <= 63) {
        return Some(name);
    }
    let hint = format!("a {what} consists of at most 63 letters, digits, - and .");
    field.reject_with_hint(report, format_args!("{name:?} is not a valid {what}"), hint)
}

/// Returns whether nodes expand this text separately for each task.
pub(super) fn has_placeholder(text: &str) -> bool {
    text.contains("{{")
        && text.contains("}}")
        && !text.contains(char::is_control)
        && text.len() <= MAX_DNS_NAME_LENGTH
}

pub(super) fn is_host_name(name: &str) -> bool {
    name.len() <= MAX_DNS_NAME_LENGTH
        && name.split('.').all(|label| {
            let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            !label.is_empty()
                && label.len() <= MAX_DNS_LABEL_LENGTH
                && label.chars().all(is_valid)
                && !label.starts_with('-')
                && !label.ends_with('-')
        })
}

fn parse_mac_address(field: &Field<'_>, network: &NetworkMode, report: &mut Report) -> Option<String> {
    let text = field.parse_non_empty_text(report)?.to_ascii_lowercase();
    if !network.has_interface() {
        field.warn(
            report,
            "has no effect",
            "with network_mode: host or none, the container has no interface of its own",
        );
        return None;
    }
    let is_hex_pair = |pair: &str| pair.len() == 2 && pair.bytes().all(|byte| byte.is_ascii_hexdigit());
    let pairs: Vec<&str> = text.split([':', '-']).collect();
    let first_byte = pairs.first().and_then(|pair| u8::from_str_radix(pair, 16).ok());
    if pairs.len() != 6 || !pairs.iter().all(|pair| is_hex_pair(pair)) {
        let hint = "write six pairs of hexadecimal digits, such as 02:42:ac:11:00:02";
        return field.reject_with_hint(report, format_args!("{text:?} is not a valid MAC address"), hint);
    }
    // The lowest bit of the first byte marks a group of interfaces.
    if first_byte.is_some_and(|byte| byte & 1 == 1) {
        field
            .error(report, format_args!("{text:?} is a multicast address: use the address of one interface"));
        return None;
    }
    Some(pairs.join(":"))
}
