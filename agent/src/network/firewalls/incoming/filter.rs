//! Reduces the chains of a firewall to a list of rules for the first packet of a connection, and finds what
//! such a list does with a port. This module does no I/O.
//!
//! A condition that is not understood, such as a rate limit, never closes a port: its rule is left out,
//! unless it admits particular ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use wharf_model::{ClosedPorts, PortRange, Protocol};

/// Largest number of nested jumps, as in the kernel.
const MAX_DEPTH: usize = 16;

/// Consecutive addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Addresses {
    pub(super) first: IpAddr,
    pub(super) last: IpAddr,
}

impl Addresses {
    /// Returns the addresses that begin with the first `length` bits of `first`.
    pub(super) fn with_prefix(first: IpAddr, length: u32) -> Self {
        let last = match first {
            IpAddr::V4(first) => {
                Ipv4Addr::from_bits(first.to_bits() | u32::MAX.checked_shr(length).unwrap_or(0)).into()
            }
            IpAddr::V6(first) => {
                Ipv6Addr::from_bits(first.to_bits() | u128::MAX.checked_shr(length).unwrap_or(0)).into()
            }
        };
        Addresses { first, last }
    }
}

/// Property that a rule requires of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Test {
    /// The result is the same for all new connections from the outside to the machine.
    Constant(bool),
    Unknown,
    Family {
        ipv6: bool,
    },
    Protocol(Protocol),
    Ports(Vec<PortRange>),
    Sources(Vec<Addresses>),
    Destinations(Vec<Addresses>),
    /// Name of the incoming interface, or its beginning followed by `*`.
    Interface(String),
}

impl Test {
    /// Returns the test for a protocol with this name or number.
    pub(super) fn of_protocol(name: &str) -> Self {
        match name {
            "tcp" | "6" => Test::Protocol(Protocol::Tcp),
            "udp" | "17" => Test::Protocol(Protocol::Udp),
            _ => Test::Constant(false),
        }
    }

    /// Returns the test for an interface. Packets from the outside do not arrive at the loopback interface.
    pub(super) fn of_interface(pattern: &str) -> Self {
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        // The name becomes part of a script.
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.:@".contains(letter));
        match pattern {
            "lo" => Test::Constant(false),
            "*" => Test::Constant(true),
            _ if is_plain && !name.is_empty() => Test::Interface(pattern.to_owned()),
            _ => Test::Unknown,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) test: Test,
    pub(super) is_negated: bool,
}

impl Condition {
    /// Returns whether the condition holds, if the family and the protocol of a packet decide that.
    fn decide(&self, ipv6: bool, protocol: Protocol) -> Option<bool> {
        let passes = match &self.test {
            Test::Constant(passes) => *passes,
            Test::Family { ipv6: wanted } => *wanted == ipv6,
            Test::Protocol(wanted) => *wanted == protocol,
            Test::Ports(ports) if ports.is_empty() => false,
            Test::Sources(list) | Test::Destinations(list) if list.is_empty() => false,
            // A condition on a header that the packet lacks is false, even if it is negated.
            Test::Sources(list) | Test::Destinations(list) if list[0].first.is_ipv6() != ipv6 => {
                return Some(false);
            }
            Test::Destinations(list) if list.iter().all(|addresses| addresses.first.is_multicast()) => false,
            _ => return None,
        };
        Some(passes != self.is_negated)
    }

    /// Returns whether the condition holds for a sender that no rule names. `None` stands for a port that no
    /// rule names.
    fn holds_for_stranger(&self, port: Option<u16>, uplink: &str) -> bool {
        let passes = match &self.test {
            Test::Ports(ports) => port.is_some_and(|port| contains_port(ports, port)),
            Test::Sources(list) => list.contains(&Addresses::with_prefix(Ipv4Addr::UNSPECIFIED.into(), 0)),
            Test::Interface(pattern) => match pattern.strip_suffix('*') {
                Some(prefix) => uplink.starts_with(prefix),
                None => uplink == pattern,
            },
            // The stranger may connect to any address of the machine.
            _ => return port.is_some(),
        };
        passes != self.is_negated
    }
}

fn contains_port(ports: &[PortRange], port: u16) -> bool {
    ports.iter().any(|range| range.numbers().contains(&port))
}

/// End of a rule as the firewall has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Accept,
    Drop,
    Reject,
    Return,
    Jump(String),
    Goto(String),
}

/// Rules of each chain, by its name.
pub(super) type Chains = BTreeMap<String, Vec<(Vec<Condition>, Target)>>;

/// Returns whether a chain, or one that it calls, admits particular ports.
fn admits_ports(chains: &Chains, name: &str, depth: usize) -> bool {
    let mut rules = chains.get(name).filter(|_| depth < MAX_DEPTH).into_iter().flatten();
    rules.any(|(conditions, target)| match target {
        Target::Accept => conditions.iter().any(|condition| matches!(condition.test, Test::Ports(_))),
        Target::Jump(called) | Target::Goto(called) => admits_ports(chains, called, depth + 1),
        Target::Drop | Target::Reject | Target::Return => false,
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Admit,
    /// The rule denies a port or a sender silently.
    Drop,
    /// The rule denies a port or a sender, and tells the client.
    Reject,
    /// The rule rejects what no other rule has admitted.
    RejectByDefault,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    /// Conditions on ports, addresses and interfaces.
    pub(super) conditions: Vec<Condition>,
    pub(super) action: Action,
}

impl Rule {
    /// Returns the ports that the rule admits for somebody, if it names any.
    fn list_admitted_ports(&self) -> &[PortRange] {
        let ports = self.conditions.iter().find_map(|condition| match &condition.test {
            Test::Ports(ports) if self.action == Action::Admit && !condition.is_negated => Some(ports),
            _ => None,
        });
        ports.map(Vec::as_slice).unwrap_or_default()
    }
}

/// What a firewall does with the connections of strangers to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) action: Action,
    /// Set if a rule admits the port for some senders.
    pub(super) has_clients: bool,
}

/// Rules of a firewall for one address family and protocol. The first one that applies decides, and a packet
/// to which none applies is admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Filter {
    pub(super) ipv6: bool,
    pub(super) protocol: Protocol,
    pub(super) rules: Vec<Rule>,
}

impl Filter {
    /// Returns the filters for TCP and UDP that begin at the chain `entry`, unless they admit everything.
    pub(super) fn from_chains(chains: &Chains, entry: &str, ipv6: bool) -> Vec<Filter> {
        let mut filters = Vec::new();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let mut filter = Filter { ipv6, protocol, rules: Vec::new() };
            filter.add_chain(chains, entry, &[], 0);
            if filter.rules.iter().any(|rule| rule.action != Action::Admit) {
                filters.push(filter);
            }
        }
        filters
    }

    /// Adds the rules of a chain, which packets reach under the `outer` conditions. Returns whether it
    /// decides about all of these packets.
    fn add_chain(&mut self, chains: &Chains, name: &str, outer: &[Condition], depth: usize) -> bool {
        let (ipv6, protocol) = (self.ipv6, self.protocol);
        let decide = |condition: &Condition| condition.decide(ipv6, protocol);
        let Some(rules) = chains.get(name).filter(|_| depth < MAX_DEPTH) else { return false };
        // After some packets have left the chain, its denials do not apply to all that they describe.
        let mut may_have_left = false;
        for (own, target) in rules {
            if own.iter().any(|condition| decide(condition) == Some(false)) {
                continue;
            }
            let mut own = Vec::from_iter(own.iter().filter(|condition| decide(condition).is_none()).cloned());
            let is_certain = own.iter().all(|condition| condition.test != Test::Unknown) && !may_have_left;
            let applies_to_all = own.is_empty() && is_certain;
            own.retain(|condition| condition.test != Test::Unknown);
            let conditions = [outer, own.as_slice()].concat();
            let names_ports = conditions.iter().any(|condition| matches!(condition.test, Test::Ports(_)));
            let decides = match target {
                Target::Accept if is_certain || names_ports => {
                    self.rules.push(Rule { conditions, action: Action::Admit });
                    true
                }
                Target::Drop | Target::Reject if is_certain => {
                    let action = match target {
                        // The final rejection of a zone without ports, such as `drop`, denies its senders.
                        _ if own.is_empty()
                            && !names_ports
                            && (outer.is_empty() || admits_ports(chains, name, depth)) =>
                        {
                            Action::RejectByDefault
                        }
                        Target::Drop => Action::Drop,
                        _ => Action::Reject,
                    };
                    self.rules.push(Rule { conditions, action });
                    true
                }
                Target::Jump(called) | Target::Goto(called) if is_certain => {
                    self.add_chain(chains, called, &conditions, depth + 1)
                }
                _ => false,
            };
            let leaves = !decides && matches!(target, Target::Return | Target::Goto(_));
            if applies_to_all && (decides || leaves) {
                return decides;
            }
            may_have_left |= leaves;
        }
        false
    }

    /// Returns what happens to a stranger who connects to `port` through the interface `uplink`.
    pub(super) fn judge(&self, port: Option<u16>, uplink: &str) -> Verdict {
        let mut has_clients = false;
        for rule in &self.rules {
            if rule.conditions.iter().all(|condition| condition.holds_for_stranger(port, uplink)) {
                return Verdict { action: rule.action, has_clients };
            }
            has_clients |= port.is_some_and(|port| contains_port(rule.list_admitted_ports(), port));
        }
        Verdict { action: Action::Admit, has_clients }
    }

    /// Returns the ports that rules admit by their numbers, if the firewall rejects others by default.
    pub(super) fn list_admitted_ports(&self) -> Vec<PortRange> {
        if self.rules.iter().all(|rule| rule.action != Action::RejectByDefault) {
            return Vec::new();
        }
        self.rules.iter().flat_map(Rule::list_admitted_ports).copied().collect()
    }

    /// Returns the ports that are admitted for nobody, if the firewall rejects strangers by default.
    pub(super) fn list_closed_ports(&self, uplink: &str) -> Vec<ClosedPorts> {
        if self.judge(None, uplink).action == Action::Admit {
            return Vec::new();
        }
        // The verdict can only change where a range of a rule begins or has ended.
        let mut starts = BTreeSet::from([1]);
        for condition in self.rules.iter().flat_map(|rule| &rule.conditions) {
            if let Test::Ports(ports) = &condition.test {
                starts.extend(
                    ports.iter().flat_map(|range| [range.first.max(1), range.last.saturating_add(1)]),
                );
            }
        }
        let ends = starts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
        let mut closed: Vec<ClosedPorts> = Vec::new();
        for (first, last) in starts.iter().copied().zip(ends) {
            let verdict = self.judge(Some(first), uplink);
            if verdict.action == Action::Admit || verdict.has_clients {
                continue;
            }
            let is_denied = verdict.action != Action::RejectByDefault;
            match closed.last_mut() {
                Some(previous) if previous.ports.last + 1 == first && previous.is_denied == is_denied => {
                    previous.ports.last = last;
                }
                _ => {
                    let ports = PortRange { first, last };
                    closed.push(ClosedPorts { protocol: self.protocol, ports, is_denied });
                }
            }
        }
        closed
    }
}
