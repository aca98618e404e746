//! Elements and chains of the agent's nftables table that change while the agent runs, and their text for
//! `nft`. `filter/nftables.rs` encodes the same things for netlink.
//!
//! A *target* is the address of a task to which a load-balancing chain sends connections. The targets of all
//! chains are in one map, whose keys are numbers. Each chain counts through its own range of these numbers.

use std::fmt::{self, Display, Formatter};
use std::net::IpAddr;

use wharf_model::{PortRange, Protocol, ids::ServiceId};
use wharf_routes::control::Proximity;

use crate::network::address::Cidr;
use crate::network::netlink::format_mac_address;
use crate::network::ports::protocol_name;

/// Part of a key or of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) enum Field {
    Address(IpAddr),
    /// Addresses in a set with intervals.
    Range(Cidr),
    Protocol(Protocol),
    Port(u16),
    /// First and last port of a range. Used in the keys that also have a `Range`.
    Ports(u16, u16),
    MacAddress([u8; 6]),
    /// Packet mark, or position of a target.
    Number(u32),
    /// Zone of the connection tracking.
    Zone(u16),
}

/// Key of an element, with its map or set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) struct Key {
    /// Name of the map or set, without the `6` that marks its IPv6 variant.
    pub(super) set: &'static str,
    pub(super) ipv6: bool,
    pub(in crate::network) fields: Vec<Field>,
}

impl Key {
    pub(super) fn new(set: &'static str, ipv6: bool, fields: &[Field]) -> Self {
        Key { set, ipv6, fields: fields.to_vec() }
    }

    /// Returns the element by which the kernel records that it has led connections to a task on another node.
    pub(in crate::network) fn of_reached_task(address: IpAddr, protocol: Protocol) -> Self {
        Key::new(super::REACHED_SET, address.is_ipv6(), &[Field::Address(address), Field::Protocol(protocol)])
    }

    pub(in crate::network) fn format_set_name(&self) -> String {
        format!("{}{}", self.set, choose_suffix(self.ipv6))
    }
}

/// Value of an element. If several values are needed for one key, the greatest one wins, so the order of the
/// variants matters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) enum Value {
    /// The element of a set has no value.
    Member,
    Data(Vec<Field>),
    Goto(Chain),
    /// The element must not exist.
    Absent,
}

/// Chain that selects the tasks of a service in turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) struct Chain {
    pub(super) service: ServiceId,
    /// Set if the chain has healthy tasks, and not fallbacks. It sorts after the chains of the fallbacks, and
    /// the greatest value of a map element wins, so these are used only while no task is healthy.
    pub(super) is_healthy: bool,
    pub(in crate::network) entrance: Entrance,
    pub(in crate::network) ipv6: bool,
    /// Place of its tasks, if the service prefers near ones. Nearer chains sort later, so the nearest chain
    /// that exists is used.
    pub(super) proximity: Proximity,
}

impl Chain {
    /// Returns the name of the map that has the targets of this chain.
    pub(in crate::network) fn format_map_name(&self) -> String {
        format!("{}{}", super::TARGETS_MAP, choose_suffix(self.ipv6))
    }
}

/// Way in which connections arrive at a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) enum Entrance {
    /// At the virtual IP in the network with this VNI.
    VirtualIp(u32),
    /// At a published port that leads to this port of the containers.
    Port(Protocol, u16),
}

/// Keys in the map of targets among which a chain selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::network) struct Selection {
    pub(in crate::network) first: u32,
    pub(in crate::network) count: u32,
}

/// Step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::network) enum Change {
    DeleteElement(Key),
    AddChain(Chain),
    /// Replace the rules of a chain: the rules that select a target, and a final rule that drops. A packet
    /// that arrives during a transaction may run the old rule, whose target is gone, and so reach the final
    /// rule. Dropping it makes the sender retry, whereas a rejection would report that the service is down.
    SetRules(Chain, Vec<Selection>),
    AddElement(Key, Value),
    DeleteChain(Chain),
}

fn choose_suffix(ipv6: bool) -> &'static str {
    if ipv6 { "6" } else { "" }
}

fn join_fields(fields: &[Field]) -> String {
    fields.iter().map(Field::to_string).collect::<Vec<_>>().join(" . ")
}

/// Returns an element as it appears in a list of `nft`.
pub(super) fn format_element(key: &Key, value: &Value) -> String {
    let key = join_fields(&key.fields);
    match value {
        Value::Member | Value::Absent => key,
        Value::Data(fields) => format!("{key} : {}", join_fields(fields)),
        Value::Goto(chain) => format!("{key} : goto {chain}"),
    }
}

/// Returns the rule that selects a target for each new connection.
pub(super) fn format_rule(chain: &Chain, Selection { first, count }: Selection) -> String {
    let family = choose_suffix(chain.ipv6);
    let map = chain.format_map_name();
    let translation = format!("dnat ip{family} to numgen inc mod {count} offset {first} map @{map}");
    match chain.entrance {
        Entrance::VirtualIp(_) => translation,
        Entrance::Port(protocol, port) => {
            format!("meta l4proto {} {translation} : {port}", protocol_name(protocol))
        }
    }
}

impl Display for Field {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Field::Address(address) => write!(f, "{address}"),
            Field::Range(range) => write!(f, "{range}"),
            Field::Protocol(protocol) => f.write_str(protocol_name(*protocol)),
            Field::Port(number) | Field::Zone(number) => write!(f, "{number}"),
            Field::Ports(first, last) => PortRange { first: *first, last: *last }.fmt(f),
            Field::MacAddress(address) => f.write_str(&format_mac_address(*address)),
            Field::Number(number) => write!(f, "{number}"),
        }
    }
}

impl Display for Chain {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let family = choose_suffix(self.ipv6);
        let service = self.service;
        match self.entrance {
            Entrance::VirtualIp(vni) => write!(f, "service{family}-{vni}-{service}")?,
            Entrance::Port(protocol, port) => {
                write!(f, "port{family}-{service}-{}-{port}", protocol_name(protocol))?;
            }
        }
        f.write_str(if self.is_healthy { "" } else { "-starting" })?;
        f.write_str(match self.proximity {
            Proximity::Anywhere => "",
            Proximity::Site => "-site",
            Proximity::Node => "-local",
        })
    }
}
