//! Firewall rules that restrict the client addresses which may connect to a service's published ports: the
//! Compose key `x-wharf-allow`, and the label `wharf.allow`, which Docker's clients can send too.

use super::{ContainerSpec, PortMode, PortRange, Service, ServiceSpec, is_default};
use crate::error::InvalidValue;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// Label of a service or of its containers with the rules, such as `203.0.113.7,10.1.0.0/16` for all ports,
/// or `80=everybody,22=203.0.113.7` for ports of the container.
pub const ALLOW_LABEL: &str = "wharf.allow";
/// Word in that label for a rule without addresses.
const NOBODY: &str = "nobody";

/// Largest number of address ranges in all rules of a service, and of its rules.
const MAX_RANGES: usize = 128;

/// IPv4 or IPv6 addresses with a common prefix. A range sorts before the ranges that it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange {
    first: IpAddr,
    prefix_length: u8,
}

impl AddressRange {
    /// All IPv4 addresses, and all IPv6 addresses.
    pub const EVERYBODY: [AddressRange; 2] = [
        AddressRange { first: IpAddr::V4(Ipv4Addr::UNSPECIFIED), prefix_length: 0 },
        AddressRange { first: IpAddr::V6(Ipv6Addr::UNSPECIFIED), prefix_length: 0 },
    ];

    /// Returns the first address.
    #[must_use]
    pub fn first(self) -> IpAddr {
        self.first
    }

    /// Returns the number of bits that all addresses have in common.
    #[must_use]
    pub fn prefix_length(self) -> u8 {
        self.prefix_length
    }

    /// Returns whether an address is in the range.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        clear_host_bits(address, self.prefix_length) == self.first
    }
}

fn count_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Sets the bits after the prefix to 0: `10.1.2.3` with length 8 becomes `10.0.0.0`.
fn clear_host_bits(address: IpAddr, prefix_length: u8) -> IpAddr {
    let prefix_length = u32::from(prefix_length);
    // A shift by the full width overflows. A prefix of that length leaves no host bits, hence `unwrap_or(0)`.
    match address {
        IpAddr::V4(address) => {
            Ipv4Addr::from_bits(address.to_bits() & !u32::MAX.checked_shr(prefix_length).unwrap_or(0)).into()
        }
        IpAddr::V6(address) => {
            Ipv6Addr::from_bits(address.to_bits() & !u128::MAX.checked_shr(prefix_length).unwrap_or(0)).into()
        }
    }
}

impl FromStr for AddressRange {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || {
            InvalidValue(format!(
                "{text:?} is not an address or a range: write 203.0.113.7, 10.0.0.0/8 or 2001:db8::/32"
            ))
        };
        let (address, length) =
            text.split_once('/').map_or((text, None), |(left, right)| (left, Some(right)));
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let prefix_length = length.map_or(Some(count_bits(address)), |length| length.parse().ok());
        let prefix_length =
            prefix_length.filter(|length| *length <= count_bits(address)).ok_or_else(invalid)?;
        // An IPv4-mapped address, such as `::ffff:203.0.113.7`, is not the source address of any packet.
        if address.to_canonical() != address {
            return Err(InvalidValue(format!("{text} matches no client: write its IPv4 address instead")));
        }
        let range = AddressRange { first: clear_host_bits(address, prefix_length), prefix_length };
        // Rounding down would turn a mistyped `203.0.113.7/2` into a quarter of the internet.
        if range.first != address {
            return Err(InvalidValue(format!(
                "{text} is not the beginning of its range: write {range}, or {address} for one address"
            )));
        }
        Ok(range)
    }
}

impl From<IpAddr> for AddressRange {
    fn from(address: IpAddr) -> Self {
        let first = address.to_canonical();
        AddressRange { first, prefix_length: count_bits(first) }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.prefix_length == count_bits(self.first) {
            return self.first.fmt(f);
        }
        write!(f, "{}/{}", self.first, self.prefix_length)
    }
}

impl TryFrom<String> for AddressRange {
    type Error = InvalidValue;

    fn try_from(text: String) -> Result<Self, InvalidValue> {
        text.parse()
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

/// Addresses that may connect to some published ports of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRule {
    /// Ports of the container, for TCP and UDP.
    pub targets: PortRange,
    /// Allowed source addresses.
    pub sources: BTreeSet<AddressRange>,
    /// True if the rule is Wharf's default for a service that names no clients. Only agents get such rules.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_implied: bool,
}

impl SourceRule {
    /// Targets of a rule for all ports of a service.
    pub const ALL_PORTS: PortRange = PortRange { first: 1, last: u16::MAX };

    /// Creates a rule that a user has written.
    #[must_use]
    pub fn new(targets: PortRange, sources: BTreeSet<AddressRange>) -> Self {
        SourceRule { targets, sources, is_implied: false }
    }
}

/// Rules for the published ports of a service. Without any rule, only those of databases are limited.
/// Otherwise, a port is closed unless a rule opens it, so that a port which is added without its rule is not
/// exposed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AllowedSources(Vec<SourceRule>);

impl AllowedSources {
    /// Creates the rules, after checking their size. A rule without a range counts as one range.
    ///
    /// # Errors
    /// If there are too many rules or address ranges.
    pub fn new(rules: Vec<SourceRule>) -> Result<Self, InvalidValue> {
        if rules.iter().map(|rule| rule.sources.len().max(1)).sum::<usize>() > MAX_RANGES {
            return Err(InvalidValue(format!("has more than {MAX_RANGES} address ranges: combine them")));
        }
        Ok(AllowedSources(rules))
    }

    /// Creates rules that the cluster has derived, and has kept small enough.
    pub fn from_implied(rules: Vec<SourceRule>) -> Self {
        AllowedSources(rules)
    }

    /// Returns the rules of the label [`ALLOW_LABEL`], if a service or its container has it.
    ///
    /// # Errors
    /// If the label is invalid, or the two differ.
    pub fn from_labels(
        of_service: &BTreeMap<String, String>,
        of_container: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, InvalidValue> {
        let parsed = match (of_service.get(ALLOW_LABEL), of_container.get(ALLOW_LABEL)) {
            (None, None) => return Ok(None),
            (Some(first), Some(second)) if first != second => Err(InvalidValue(
                "the service and its container have different values: remove one".to_owned(),
            )),
            (Some(text), _) | (None, Some(text)) => Self::parse_label(text),
        };
        parsed.map(Some).map_err(|reason| InvalidValue(format!("label {ALLOW_LABEL}: {reason}")))
    }

    /// An empty label is invalid, so that a variable without a value does not open the ports.
    fn parse_label(text: &str) -> Result<Self, InvalidValue> {
        let mut rules: Vec<SourceRule> = Vec::new();
        for entry in text.split(',') {
            let (targets, source) = match entry.split_once('=') {
                Some((ports, source)) => (parse_targets(ports.trim())?, source),
                None => (SourceRule::ALL_PORTS, entry),
            };
            let ranges: BTreeSet<AddressRange> = match source.trim() {
                "everybody" => AddressRange::EVERYBODY.into(),
                NOBODY => BTreeSet::new(),
                address => BTreeSet::from([address.parse::<AddressRange>()?]),
            };
            match rules.last_mut() {
                Some(last) if last.targets == targets => last.sources.extend(ranges),
                _ => rules.push(SourceRule::new(targets, ranges)),
            }
        }
        Self::new(rules)
    }

    /// Returns the rules.
    #[must_use]
    pub fn rules(&self) -> &[SourceRule] {
        &self.0
    }

    /// Returns whether there is no rule.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ranges that may connect to a port of the container, sorted and without overlaps. Returns
    /// `None` if the port has no limit.
    #[must_use]
    pub fn find_limit(&self, target: u16) -> Option<Vec<AddressRange>> {
        let rules = self.0.iter().filter(|rule| rule.targets.numbers().contains(&target));
        let mut ranges: Vec<AddressRange> = rules.flat_map(|rule| &rule.sources).copied().collect();
        ranges.sort_unstable();
        // A range sorts before the ranges that it contains, so this removes all contained ranges.
        ranges.dedup_by(|later, earlier| earlier.contains(later.first));
        let is_open = self.is_empty() || ranges == AddressRange::EVERYBODY;
        if is_open { None } else { Some(ranges) }
    }

    /// Returns whether a port of the container is open only to the cluster's machines, because its service
    /// names no clients.
    #[must_use]
    pub fn is_private(&self, target: u16) -> bool {
        self.0.iter().any(|rule| rule.is_implied) && self.find_limit(target).is_some()
    }

    /// Returns whether these rules say who may connect to a port of the container, and do not leave that to
    /// the machine's firewall.
    #[must_use]
    pub fn names_clients(&self, target: u16) -> bool {
        self.0.iter().any(|rule| !rule.is_implied) || self.is_private(target)
    }

    /// Returns whether these rules admit nobody to the ports of `container` whom the `other` rules keep out.
    #[must_use]
    pub fn is_within(&self, other: &Self, container: &ContainerSpec) -> bool {
        container.ports.iter().all(|port| {
            let Some(outer) = other.find_limit(port.target) else { return true };
            let is_covered = |range: &AddressRange| {
                outer
                    .iter()
                    .any(|wide| wide.prefix_length <= range.prefix_length && wide.contains(range.first))
            };
            self.find_limit(port.target).is_some_and(|ranges| ranges.iter().all(is_covered))
        })
    }

    /// Returns whether there are rules, and `container` publishes a port on its own node, which then has to
    /// enforce them.
    #[must_use]
    pub fn limits_host_ports(&self, container: &ContainerSpec) -> bool {
        !self.is_empty() && container.ports.iter().any(|port| port.mode == PortMode::Host)
    }
}

/// Parses a port of the container, or a range such as `3000-3001`.
fn parse_targets(text: &str) -> Result<PortRange, InvalidValue> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if (1..=last).contains(&first) => Ok(PortRange { first, last }),
        _ => Err(InvalidValue(format!("{text:?} is not a port of the container: write 22=203.0.113.7"))),
    }
}

impl ServiceSpec {
    /// Returns the value of the label [`ALLOW_LABEL`] of the service or its container.
    #[must_use]
    pub fn find_allow_label(&self) -> Option<&String> {
        self.labels.get(ALLOW_LABEL).or_else(|| self.template.container.labels.get(ALLOW_LABEL))
    }
}

impl Service {
    /// Returns the rules for the tasks of a template version. These are the service's current rules, with one
    /// exception: an update may remove the rules together with the ports. Tasks of older versions still
    /// publish the ports until they are replaced, so they keep the rules that they had.
    #[must_use]
    pub fn find_allowed_sources(&self, version: u64) -> &AllowedSources {
        let current = &self.spec.allowed_sources;
        if !current.is_empty() {
            return current;
        }
        let Some(template) = self.templates.get(&version) else { return current };
        // Tasks of an equivalent version (one that differs only in placement) are never replaced, so they
        // follow the current rules.
        if template.allowed_sources.is_empty()
            || self.has_equivalent_templates(version, self.template_version)
        {
            return current;
        }
        &template.allowed_sources
    }
}
