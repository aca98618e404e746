//! Reads the rules of firewalld for incoming packets from the JSON of `nft` (libnftables-json(5)). This
//! module does no I/O.

use std::collections::BTreeMap;

use serde_json::Value;
use wharf_model::PortRange;

use super::filter::{Addresses, Chains, Condition, Filter, Target, Test};
use crate::network::firewalls::ruleset::{list_items, parse_property};

/// Chain that leads to the zones.
pub(super) const INPUT_CHAIN: &str = "filter_INPUT";

/// Elements of each named set, which firewalld calls an ipset.
type Sets<'a> = BTreeMap<&'a str, &'a [Value]>;

/// Returns the filters of firewalld's table.
pub(super) fn read_filters(json: &str) -> serde_json::Result<Vec<Filter>> {
    let listing: Value = serde_json::from_str(json)?;
    let objects = list_items(&listing["nftables"]);
    let sets: Sets<'_> = objects
        .iter()
        .filter_map(|object| Some((object["set"]["name"].as_str()?, list_items(&object["set"]["elem"]))))
        .collect();
    let mut chains = Chains::new();
    for object in objects {
        if let Some(chain) = object["rule"]["chain"].as_str()
            && let Some(rule) = parse_rule(list_items(&object["rule"]["expr"]), &sets)
        {
            chains.entry(chain.to_owned()).or_default().push(rule);
        }
    }
    Ok([false, true].into_iter().flat_map(|ipv6| Filter::from_chains(&chains, INPUT_CHAIN, ipv6)).collect())
}

/// Parses the statements of a rule. Returns `None` if it has no verdict.
fn parse_rule(statements: &[Value], sets: &Sets<'_>) -> Option<(Vec<Condition>, Target)> {
    let mut conditions = Vec::new();
    for statement in statements {
        let (kind, details) = statement.as_object()?.iter().next()?;
        let target = match kind.as_str() {
            "accept" => Target::Accept,
            "drop" => Target::Drop,
            "reject" => Target::Reject,
            "return" => Target::Return,
            "jump" => Target::Jump(details["target"].as_str()?.to_owned()),
            "goto" => Target::Goto(details["target"].as_str()?.to_owned()),
            "counter" | "log" => continue,
            _ => {
                // `tcp dport 22` also tests the protocol, which no other statement of the rule does.
                if let Some(header) = details["left"]["payload"]["protocol"].as_str()
                    && !["ether", "ip", "ip6", "th"].contains(&header)
                {
                    conditions.push(Condition { test: Test::of_protocol(header), is_negated: false });
                }
                let test = parse_test(details, sets).unwrap_or(Test::Unknown);
                conditions.push(Condition { test, is_negated: details["op"] == "!=" });
                continue;
            }
        };
        return Some((conditions, target));
    }
    None
}

/// Parses a comparison such as `{"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "eth0"}`.
fn parse_test(comparison: &Value, sets: &Sets<'_>) -> Option<Test> {
    if !matches!(comparison["op"].as_str()?, "==" | "!=" | "in") {
        return None;
    }
    let right = &comparison["right"];
    let values = match right.as_str().and_then(|text| text.strip_prefix('@')) {
        Some(name) => *sets.get(name)?,
        None => list_items(right.get("set").unwrap_or(right)),
    };
    let has_word = |word: &str| values.iter().any(|value| value.as_str() == Some(word));
    let addresses = || values.iter().map(parse_addresses).collect::<Option<Vec<_>>>();
    Some(match parse_property(&comparison["left"])? {
        ("ct", "state") => Test::Constant(has_word("new")),
        // firewalld admits all translated connections. The rules for the others are the ones to repeat.
        ("ct", "status") if has_word("dnat") => Test::Constant(false),
        ("meta", "iifname") => Test::of_interface(right.as_str()?),
        ("meta", "nfproto") => Test::Family { ipv6: has_word("ipv6") },
        ("meta", "l4proto") if has_word("tcp") && has_word("udp") => Test::Constant(true),
        ("meta", "l4proto") if has_word("tcp") => Test::of_protocol("tcp"),
        ("meta", "l4proto") if has_word("udp") => Test::of_protocol("udp"),
        ("meta", "l4proto") => Test::Constant(false),
        ("payload", "saddr") => Test::Sources(addresses()?),
        ("payload", "daddr") => Test::Destinations(addresses()?),
        ("payload", "dport") => Test::Ports(values.iter().map(parse_ports).collect::<Option<_>>()?),
        _ => return None,
    })
}

/// Returns the ends of `{"range": [90, 95]}`, or a single value twice.
fn find_ends(value: &Value) -> (&Value, &Value) {
    value.get("range").map_or((value, value), |range| (&range[0], &range[1]))
}

fn parse_addresses(value: &Value) -> Option<Addresses> {
    // An element with a timeout or a comment is wrapped.
    let value = value.get("elem").map_or(value, |element| &element["val"]);
    if let Some(prefix) = value.get("prefix") {
        let length = u32::try_from(prefix["len"].as_u64()?).ok()?;
        return Some(Addresses::with_prefix(prefix["addr"].as_str()?.parse().ok()?, length));
    }
    let (first, last) = find_ends(value);
    Some(Addresses { first: first.as_str()?.parse().ok()?, last: last.as_str()?.parse().ok()? })
}

fn parse_ports(value: &Value) -> Option<PortRange> {
    let (first, last) = find_ends(value);
    Some(PortRange { first: u16::try_from(first.as_u64()?).ok()?, last: u16::try_from(last.as_u64()?).ok()? })
}
