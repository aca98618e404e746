//! Finds out whether nftables chains of other programs block containers, by simulating a typical packet (a
//! `Probe`) against their rules. The input is the JSON of `nft` (libnftables-json(5)). This module does no
//! I/O.
//!
//! A false alarm would take a working node out of service. So conditions are evaluated in three-valued logic:
//! a condition that is not understood is `Maybe`, and both of its branches are followed. A chain counts as
//! blocking only if it drops the packet on every branch.

use std::collections::BTreeMap;

use serde_json::Value;

/// Start of the names of the links to containers. The rest of a name is unknown.
const LINK_PREFIX: &str = "wh";
/// Largest number of nested jumps, as in the kernel.
const MAX_DEPTH: usize = 16;

/// First packet of a connection that a container opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// TCP to an unknown port of another container on the node.
    Forward { ipv6: bool },
    /// UDP to the node's DNS server, which listens on this port.
    Dns { port: u16 },
}

/// Truth value of a condition. The conjunction of two values is their minimum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TruthValue {
    No,
    Maybe,
    Yes,
}

impl From<bool> for TruthValue {
    fn from(holds: bool) -> Self {
        if holds { TruthValue::Yes } else { TruthValue::No }
    }
}

/// What may happen to a packet in a chain. Both flags are unset if it is certainly dropped.
#[derive(Debug, Clone, Copy, Default)]
struct Outcomes {
    is_accepted: bool,
    /// The packet leaves the chain without a verdict.
    returns: bool,
}

#[derive(Debug, Default)]
struct Chain {
    /// Netfilter hook, such as `input`, of a base chain. It is empty for a chain that is only reached by
    /// jumps.
    hook: String,
    drops_by_default: bool,
    /// Statements of each rule.
    rules: Vec<Vec<Value>>,
}

/// Chains by their table, such as `inet filter`, and their name.
#[derive(Debug, Default)]
pub(super) struct Ruleset(BTreeMap<(String, String), Chain>);

impl Ruleset {
    pub(super) fn parse(json: &str) -> serde_json::Result<Self> {
        let listing: Value = serde_json::from_str(json)?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let format_table = |object: &Value| format!("{} {}", text(&object["family"]), text(&object["table"]));
        let mut chains = BTreeMap::<_, Chain>::new();
        for object in list_items(&listing["nftables"]) {
            if let Some(chain) = object.get("chain") {
                let entry = chains.entry((format_table(chain), text(&chain["name"]))).or_default();
                entry.hook = text(&chain["hook"]);
                entry.drops_by_default = chain["policy"] == "drop";
            } else if let Some(rule) = object.get("rule") {
                let entry = chains.entry((format_table(rule), text(&rule["chain"]))).or_default();
                entry.rules.push(list_items(&rule["expr"]).to_vec());
            }
        }
        Ok(Ruleset(chains))
    }

    pub(super) fn has_chain(&self, table: &str, name: &str) -> bool {
        self.find_chain(table, name).is_some()
    }

    /// Returns the table of each chain that a probe may pass.
    pub(super) fn list_filtering_tables(&self) -> impl Iterator<Item = &str> {
        // The port is irrelevant here, because only the hook and the address family are compared.
        let probes = [Probe::Forward { ipv6: false }, Probe::Forward { ipv6: true }, Probe::Dns { port: 0 }];
        let chains = self.0.iter();
        chains
            .filter(move |((table, _), chain)| probes.iter().any(|probe| probe.enters(table, chain)))
            .map(|((table, _), _)| table.as_str())
    }

    /// Returns the name of a base chain that certainly drops the packet.
    pub(super) fn find_blocking_chain(&self, probe: Probe) -> Option<&str> {
        let mut entered = self.0.iter().filter(|((table, _), chain)| probe.enters(table, chain));
        let blocking = entered.find(|((table, _), chain)| {
            let Outcomes { is_accepted, returns } = self.follow_chain(table, chain, probe, 0);
            // A packet that leaves a base chain without a verdict gets the chain's policy.
            let may_pass = is_accepted || (returns && !chain.drops_by_default);
            !may_pass
        });
        blocking.map(|((_, name), _)| name.as_str())
    }

    /// Returns whether a rule requires that the route to a packet's source uses the interface that the packet
    /// came from.
    pub(super) fn has_strict_reverse_path_filter(&self) -> bool {
        let statements = self.0.values().flat_map(|chain| &chain.rules).flatten();
        let mut flags =
            statements.flat_map(|statement| list_items(&statement["match"]["left"]["fib"]["flags"]));
        flags.any(|flag| flag == "iif")
    }

    fn find_chain(&self, table: &str, name: &str) -> Option<&Chain> {
        self.0.get(&(table.to_owned(), name.to_owned()))
    }

    /// Returns what may happen to the probe in a chain. `depth` is the number of jumps that have led to the
    /// chain.
    fn follow_chain(&self, table: &str, chain: &Chain, probe: Probe, depth: usize) -> Outcomes {
        let mut outcomes = Outcomes::default();
        for (applies, verdict) in chain.rules.iter().flat_map(|rule| list_verdicts(rule, probe)) {
            // `continues` is set if a packet that matches this rule may still reach the next rule.
            let (of_rule, continues) = match verdict {
                Verdict::Accept => (Outcomes { is_accepted: true, returns: false }, false),
                Verdict::Drop => (Outcomes::default(), false),
                Verdict::Return => (Outcomes { is_accepted: false, returns: true }, false),
                // After a `goto`, a packet that returns leaves this chain, too.
                Verdict::Goto(name) => (self.follow_called_chain(table, name, probe, depth), false),
                // After a `jump`, a packet that returns continues with the next rule of this chain.
                Verdict::Jump(name) => {
                    let called = self.follow_called_chain(table, name, probe, depth);
                    (Outcomes { returns: false, ..called }, called.returns)
                }
            };
            outcomes.is_accepted |= of_rule.is_accepted;
            outcomes.returns |= of_rule.returns;
            // One way to be accepted shows that the chain does not block. And if the rule certainly ends the
            // chain, no later rule is reached.
            let certainly_ends = applies == TruthValue::Yes && !continues;
            if outcomes.is_accepted || certainly_ends {
                return outcomes;
            }
        }
        // The packet may reach the end of the chain.
        Outcomes { returns: true, ..outcomes }
    }

    /// Returns what may happen to the probe in the chain `name`, which a chain at `depth` calls.
    fn follow_called_chain(&self, table: &str, name: &str, probe: Probe, depth: usize) -> Outcomes {
        match self.find_chain(table, name) {
            Some(chain) if depth < MAX_DEPTH => self.follow_chain(table, chain, probe, depth + 1),
            // The chain cannot be examined, so anything may happen.
            _ => Outcomes { is_accepted: true, returns: true },
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Verdict<'a> {
    Accept,
    Drop,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

/// Returns the verdicts that a rule may give, each with whether it applies to the packet. A rule is a list of
/// statements, and a verdict applies if all conditions before it hold. For example, `tcp dport 22 accept` is:
///
/// ```text
/// [{"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": 22}},
///  {"accept": null}]
/// ```
fn list_verdicts(rule: &[Value], probe: Probe) -> Vec<(TruthValue, Verdict<'_>)> {
    let mut applies = TruthValue::Yes;
    let mut verdicts = Vec::new();
    for statement in rule {
        if let Some(verdict) = parse_verdict(statement) {
            verdicts.push((applies, verdict));
        } else if let Some(condition) = statement.get("match") {
            let operator = condition["op"].as_str().unwrap_or_default();
            applies = applies.min(probe.compare(&condition["left"], operator, &condition["right"]));
        } else if let Some(map) = statement.get("vmap") {
            // A verdict map has `[value, verdict]` pairs. The listing lacks the elements of a named map, so
            // such a map may accept the packet.
            if map["data"].is_string() {
                verdicts.push((applies.min(TruthValue::Maybe), Verdict::Accept));
            }
            for element in list_items(&map["data"]["set"]) {
                let is_selected = applies.min(probe.compare(&map["key"], "==", &element[0]));
                if let Some(verdict) = parse_verdict(&element[1]) {
                    verdicts.push((is_selected, verdict));
                }
            }
        } else if statement.get("counter").is_none() && statement.get("log").is_none() {
            // Counting and logging have no effect, but any other statement may be a condition.
            applies = applies.min(TruthValue::Maybe);
        }
    }
    verdicts.retain(|(applies, _)| *applies != TruthValue::No);
    verdicts
}

fn parse_verdict(statement: &Value) -> Option<Verdict<'_>> {
    let (kind, details) = statement.as_object()?.iter().next()?;
    match kind.as_str() {
        // A program decides about queued packets, so they may be accepted. `xt` is a target of iptables.
        "accept" | "queue" => Some(Verdict::Accept),
        "drop" | "reject" => Some(Verdict::Drop),
        "xt" if details["name"] == "REJECT" => Some(Verdict::Drop),
        "xt" if details["name"] == "NFQUEUE" => Some(Verdict::Accept),
        "return" => Some(Verdict::Return),
        "jump" => Some(details["target"].as_str().map_or(Verdict::Accept, Verdict::Jump)),
        "goto" => Some(details["target"].as_str().map_or(Verdict::Accept, Verdict::Goto)),
        _ => None,
    }
}

/// Returns the items of an array. `nft` prints an array of one item as that item.
pub(super) fn list_items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        item => std::slice::from_ref(item),
    }
}

impl Probe {
    /// Returns whether this is a base chain whose hook and address family the packet passes.
    fn enters(self, table: &str, chain: &Chain) -> bool {
        let hook = if matches!(self, Probe::Dns { .. }) { "input" } else { "forward" };
        let family = table.split(' ').next().unwrap_or_default();
        chain.hook == hook && (family == "inet" || family == self.family())
    }

    fn family(self) -> &'static str {
        if self == (Probe::Forward { ipv6: true }) { "ip6" } else { "ip" }
    }

    /// Returns the name and the number of the transport protocol.
    fn protocol(self) -> (&'static str, i32) {
        match self {
            Probe::Forward { .. } => ("tcp", libc::IPPROTO_TCP),
            Probe::Dns { .. } => ("udp", libc::IPPROTO_UDP),
        }
    }

    /// Compares a property of the packet with a value, or with a set of values.
    fn compare(self, property: &Value, operator: &str, values: &Value) -> TruthValue {
        // A condition on a header that the packet lacks is false, even if it is negated. Every packet has an
        // Ethernet header and a transport header (`th`).
        let header = property["payload"]["protocol"].as_str();
        if header.is_some_and(|header| !["ether", "th", self.family(), self.protocol().0].contains(&header)) {
            return TruthValue::No;
        }
        let values = list_items(values.get("set").unwrap_or(values));
        // The packet has to equal one of the values, and the disjunction of truth values is their maximum.
        let is_equal =
            values.iter().map(|value| self.has_value(property, value)).max().unwrap_or(TruthValue::Maybe);
        match (operator, is_equal) {
            ("==" | "in", _) => is_equal,
            ("!=", TruthValue::Yes) => TruthValue::No,
            ("!=", TruthValue::No) => TruthValue::Yes,
            _ => TruthValue::Maybe,
        }
    }

    /// Returns whether a property of the packet, such as `meta iifname`, equals one value.
    fn has_value(self, property: &Value, value: &Value) -> TruthValue {
        let Some(name) = parse_property(property) else { return TruthValue::Maybe };
        let is_forwarded = matches!(self, Probe::Forward { .. });
        match (name, value.as_str()) {
            // The elements of a named set are not listed.
            (_, Some(text)) if text.starts_with('@') => TruthValue::Maybe,
            (("meta", "iifname"), Some(pattern)) => match_link(pattern),
            (("meta", "oifname"), Some(pattern)) if is_forwarded => match_link(pattern),
            // Such a condition names one fixed interface or address, so it cannot cover containers, which
            // come and go.
            (("meta", "iif" | "oif") | ("payload", "saddr"), Some(_)) => TruthValue::No,
            (("meta", "nfproto"), Some(family)) => ((family == "ipv6") == (self.family() == "ip6")).into(),
            (("meta", "l4proto") | ("payload", "protocol" | "nexthdr"), Some(protocol)) => {
                (protocol == self.protocol().0).into()
            }
            (("meta", "l4proto") | ("payload", "protocol" | "nexthdr"), None) if value.is_number() => {
                (*value == self.protocol().1).into()
            }
            (("ct", "state"), Some(state)) => (state == "new").into(),
            // The probe goes directly to the other container, so its destination is not translated.
            (("ct", "status"), Some("dnat")) if is_forwarded => TruthValue::No,
            (("payload", "dport"), None) => self.has_port(value),
            _ => TruthValue::Maybe,
        }
    }

    /// Returns whether the packet's destination port is this number, or in this range.
    fn has_port(self, ports: &Value) -> TruthValue {
        let (first, last) = ports.get("range").map_or((ports, ports), |range| (&range[0], &range[1]));
        match (self, first.as_u64(), last.as_u64()) {
            (Probe::Dns { port }, Some(first), Some(last)) => {
                (first..=last).contains(&u64::from(port)).into()
            }
            _ => TruthValue::Maybe,
        }
    }
}

/// Returns the kind and the name of a packet's property: `("meta", "iifname")` for
/// `{"meta": {"key": "iifname"}}`. Returns `None` for other kinds than `meta`, `ct` and `payload`.
pub(super) fn parse_property(property: &Value) -> Option<(&'static str, &str)> {
    let kinds = [("meta", "key"), ("ct", "key"), ("payload", "field")];
    kinds.into_iter().find_map(|(kind, field)| Some((kind, property[kind][field].as_str()?)))
}

/// Returns whether the name of a container's link matches a pattern: certainly for `wh*` or `w*`, maybe for
/// `wh1*`, and not for `eth*`. A pattern without `*` names one fixed interface, and so counts as no match.
fn match_link(pattern: &str) -> TruthValue {
    match pattern.strip_suffix('*') {
        Some(prefix) if LINK_PREFIX.starts_with(prefix) => TruthValue::Yes,
        Some(prefix) if prefix.starts_with(LINK_PREFIX) => TruthValue::Maybe,
        _ => TruthValue::No,
    }
}
