//! Reads the chain `INPUT` of iptables, in which ufw has its rules. This module does no I/O.

use wharf_model::PortRange;

use super::filter::{Addresses, Chains, Condition, Filter, Target, Test};
use crate::network::firewalls::jumps::{CHAIN_PREFIX, Listing, split_words};

/// Returns the filters of the output of `iptables -S` or `ip6tables -S`.
pub(super) fn read_filters(listing: &Listing<'_>, ipv6: bool) -> Vec<Filter> {
    let mut chains = Chains::new();
    for (name, rules) in &listing.chains {
        chains.insert((*name).to_owned(), rules.iter().filter_map(|rule| parse_rule(rule)).collect());
    }
    if listing.dropping.contains(&"INPUT") {
        chains.entry("INPUT".to_owned()).or_default().push((Vec::new(), Target::Drop));
    }
    Filter::from_chains(&chains, "INPUT", ipv6)
}

/// Parses a rule such as `-s 10.9.0.0/16 -p tcp -m tcp --dport 82 -j DROP`. Returns `None` if it has no
/// effect on published ports.
fn parse_rule(rule: &str) -> Option<(Vec<Condition>, Target)> {
    let mut words = split_words(rule).peekable();
    let mut conditions = Vec::new();
    loop {
        let is_negated = words.next_if_eq(&"!").is_some();
        let option = words.next()?;
        let value = words.next_if(|word| !word.starts_with('-') && *word != "!").unwrap_or_default();
        let test = match option {
            "-j" => return Some((conditions, parse_target(value)?)),
            "-g" => return Some((conditions, Target::Goto(value.to_owned()))),
            "-m" | "--comment" => continue,
            "-p" => Test::of_protocol(value),
            "-i" => Test::of_interface(&value.replace('+', "*")),
            "-s" => parse_addresses(value).map_or(Test::Unknown, Test::Sources),
            "-d" => parse_addresses(value).map_or(Test::Unknown, Test::Destinations),
            "--dport" | "--dports" => parse_ports(value).map_or(Test::Unknown, Test::Ports),
            "--ctstate" | "--state" => Test::Constant(value.split(',').any(|state| state == "NEW")),
            "--dst-type" => Test::Constant(value.split(',').any(|kind| kind == "LOCAL")),
            _ => Test::Unknown,
        };
        conditions.push(Condition { test, is_negated });
    }
}

fn parse_target(name: &str) -> Option<Target> {
    Some(match name {
        "ACCEPT" => Target::Accept,
        "DROP" => Target::Drop,
        "REJECT" => Target::Reject,
        "RETURN" => Target::Return,
        // ufw sends some noisy ports straight to its default, which does not deny them by name.
        _ if name.ends_with("-skip-to-policy-input") || name.starts_with(CHAIN_PREFIX) => return None,
        // A target such as `LOG` is like a chain without rules.
        _ => Target::Jump(name.to_owned()),
    })
}

fn parse_addresses(text: &str) -> Option<Vec<Addresses>> {
    let (address, length) = text.split_once('/')?;
    Some(vec![Addresses::with_prefix(address.parse().ok()?, length.parse().ok()?)])
}

/// Parses a list such as `90:95,97`.
fn parse_ports(text: &str) -> Option<Vec<PortRange>> {
    let parse_range = |range: &str| {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        Some(PortRange { first: first.parse().ok()?, last: last.parse().ok()? })
    };
    text.split(',').map(parse_range).collect()
}
