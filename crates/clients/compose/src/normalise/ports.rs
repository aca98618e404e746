//! Expands short port forms such as `127.0.0.1:8000-8001:80-81/udp` to the long form, with one entry per
//! port.

use std::ops::RangeInclusive;

use anyhow::{Result, bail};
use wharf_model::PortRange;

use crate::model::parse_port_range;
use crate::report::{Pos, Report};
use crate::tree::{Budget, Node, Value};

/// Cost of one expanded port, a mapping with up to four keys. It counts against the budget that limits the
/// size of a project.
const PORT_COST: usize = 8;

/// Hint for malformed short forms.
const FORM_HINT: &str =
    "write [[address:]published:]target[/protocol], such as 8080:80 or 127.0.0.1:53:53/udp";

/// Expands the short forms in a list of ports.
pub(crate) fn expand_short_forms(node: &mut Node, path: &str, report: &mut Report, budget: &Budget) {
    let Value::List(items) = &mut node.value else { return };
    let mut long = Vec::with_capacity(items.len());
    for (index, item) in std::mem::take(items).into_iter().enumerate() {
        let Some(text) = item.as_text() else {
            long.push(item);
            continue;
        };
        match ShortPort::parse(text) {
            Ok(short) => {
                if budget.spend(short.published.len() * PORT_COST) {
                    long.extend(short.ports(item.pos));
                } else {
                    report.error(item.pos, "the project is too large after expanding port ranges");
                }
            }
            Err(problem) => report.error_hint(item.pos, format!("{path}[{index}]: {problem:#}"), FORM_HINT),
        }
    }
    node.value = Value::List(long);
}

/// Parts of a short form.
struct ShortPort<'a> {
    address: Option<&'a str>,
    /// For each port of `target`: the published port, or the range from which a free one is chosen. `None`
    /// means any free port.
    published: Vec<Option<PortRange>>,
    target: RangeInclusive<u16>,
    protocol: &'a str,
}

impl<'a> ShortPort<'a> {
    /// Parses `[[address:]published:]target[/protocol]`. The text is split from the right, because an IPv6
    /// address contains colons.
    fn parse(text: &'a str) -> Result<Self> {
        let (rest, protocol) = text.rsplit_once('/').unwrap_or((text, "tcp"));
        let (host_part, target_text) = match rest.rsplit_once(':') {
            Some((host_part, target_text)) => (Some(host_part), target_text),
            None => (None, rest),
        };
        let (address, published_text) = match host_part.and_then(|host_part| host_part.rsplit_once(':')) {
            Some((address, published_text)) => (Some(address), Some(published_text)),
            None => (None, host_part),
        };
        let target = parse_port_range(target_text)?.numbers();
        let published_range = match published_text {
            // The published port is empty in `127.0.0.1::80`, or if it results from a variable without a
            // value.
            None | Some("") => None,
            Some(published_text) => Some(parse_port_range(published_text)?),
        };
        let published: Vec<Option<PortRange>> = match published_range {
            // `8000-8010:80`: the published port is one free port of the range.
            Some(range) if target.len() == 1 => vec![Some(range)],
            // `8000-8001:80-81`: the ports are paired in order.
            Some(range) if range.numbers().len() == target.len() => {
                range.numbers().map(|port| Some(port.into())).collect()
            }
            Some(range) => {
                bail!(
                    "the port ranges differ in length: {} published and {} target ports",
                    range.numbers().len(),
                    target.len()
                );
            }
            None => vec![None; target.len()],
        };
        let address = address.map(|address| address.trim_start_matches('[').trim_end_matches(']'));
        Ok(ShortPort { address, published, target, protocol })
    }

    /// Returns each port in the long form.
    fn ports(self, pos: Pos) -> impl Iterator<Item = Node> {
        let ShortPort { address, published, target, protocol } = self;
        target.zip(published).map(move |(target, published)| {
            let mut keys = vec![("target", Node::text(pos, target.to_string()))];
            if let Some(published) = published {
                keys.push(("published", Node::text(pos, published.to_string())));
            }
            if let Some(address) = address {
                keys.push(("host_ip", Node::text(pos, address)));
            }
            keys.push(("protocol", Node::text(pos, protocol)));
            Node::object(pos, keys)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short(text: &str) -> Result<Vec<String>> {
        let format_port = |node: Node| -> String {
            let map = node.as_map().unwrap();
            let get = |key: &str| map.get(key).and_then(|e| e.value.as_text()).unwrap_or("-").to_owned();
            format!("{} {} {} {}", get("host_ip"), get("published"), get("target"), get("protocol"))
        };
        ShortPort::parse(text).map(|short| short.ports(Pos::UNKNOWN).map(format_port).collect())
    }

    #[test]
    fn short_forms_are_expanded() {
        let cases: [(&str, &[&str]); 10] = [
            ("80", &["- - 80 tcp"]),
            ("8080:80", &["- 8080 80 tcp"]),
            ("8080:80/udp", &["- 8080 80 udp"]),
            ("127.0.0.1:8080:80", &["127.0.0.1 8080 80 tcp"]),
            ("127.0.0.1::80", &["127.0.0.1 - 80 tcp"]),
            ("[::1]:8080:80", &["::1 8080 80 tcp"]),
            ("::1:8080:80", &["::1 8080 80 tcp"]),
            ("3000-3001", &["- - 3000 tcp", "- - 3001 tcp"]),
            ("9000-9001:80", &["- 9000-9001 80 tcp"]),
            ("9000-9001:80-81", &["- 9000 80 tcp", "- 9001 81 tcp"]),
        ];
        for (text, expected) in cases {
            assert_eq!(short(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn malformed_short_forms_are_rejected() {
        let cases = [
            ("", "not a port number"),
            ("http", "not a port number"),
            ("70000", "not a port number"),
            ("+80", "not a port number"),
            ("8001-8000", "is reversed"),
            ("8000-8002:80-81", "differ in length"),
            ("1-65535", "more than 1000 ports"),
        ];
        for (text, part) in cases {
            let message = short(text).unwrap_err().to_string();
            assert!(message.contains(part), "{text}: {message}");
        }
    }
}
