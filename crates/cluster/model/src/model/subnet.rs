//! IPv4 subnets of networks, and of the parts of a network that its nodes get; the IPv6 addresses that belong
//! to their addresses.

use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};
use thiserror::Error;

/// IPv4 subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Subnet {
    network: u32,
    prefix: u8,
}

/// Error for a string that is not a subnet for containers.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a subnet for containers: write it as 10.1.2.0/24, with 8 to 29 bits")]
pub struct SubnetError(String);

impl Subnet {
    /// Returns the subnet with this prefix length that contains `address`.
    #[must_use]
    pub fn new(address: Ipv4Addr, prefix: u8) -> Self {
        let prefix = prefix.min(32);
        // A shift by all 32 bits is not defined, so it returns `None`.
        let mask = u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0);
        Subnet { network: address.to_bits() & mask, prefix }
    }

    /// Returns the prefix length in bits.
    #[must_use]
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns the network address, which no container has.
    #[must_use]
    pub fn network_address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network)
    }

    /// Returns the first host address, which is the node's own.
    #[must_use]
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network + 1)
    }

    /// Returns the last (broadcast) address, which no container has.
    #[must_use]
    pub fn last_address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network | u32::MAX.checked_shr(u32::from(self.prefix)).unwrap_or(0))
    }

    /// Returns whether the subnet contains `address`.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.network_address()..=self.last_address()).contains(&address)
    }

    /// Returns whether the subnets have an address in common.
    #[must_use]
    pub fn overlaps(self, other: Subnet) -> bool {
        self.network_address() <= other.last_address() && other.network_address() <= self.last_address()
    }

    /// Splits the subnet into subnets with a longer prefix, in order. Returns none if `prefix` is shorter
    /// than the prefix of this subnet.
    pub fn split(self, prefix: u8) -> impl Iterator<Item = Subnet> {
        let size = 1u64 << (32 - u32::from(prefix.min(32)));
        let first = u64::from(self.network);
        let last = u64::from(self.last_address().to_bits());
        let count = if prefix < self.prefix { 0 } else { (last + 1 - first) / size };
        // The sum is an address of the subnet, so it fits in 32 bits.
        (0..count).map(move |n| Subnet { network: (first + n * size) as u32, prefix })
    }
}

impl FromStr for Subnet {
    type Err = SubnetError;

    fn from_str(text: &str) -> Result<Self, SubnetError> {
        let invalid = || SubnetError(text.chars().take(50).collect());
        let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let address: Ipv4Addr = address.parse().map_err(|_| invalid())?;
        let prefix: u8 = prefix.parse().map_err(|_| invalid())?;
        if !(8..=29).contains(&prefix) || address.is_loopback() || address.is_multicast() {
            return Err(invalid());
        }
        Ok(Subnet::new(address, prefix))
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network_address(), self.prefix)
    }
}

/// Number of bits that all IPv6 addresses of containers and services have in common. The remaining 32 bits
/// are the IPv4 address.
pub const IPV6_PREFIX_LENGTH: u8 = 96;

/// Returns the IPv6 address that belongs to an IPv4 address. IPv4 addresses are unique among the cluster's
/// networks, so the IPv6 addresses are unique as well and need no allocation
/// (docs/adr/0014-ipv6-addresses-follow-ipv4.md). They are in a unique local range (RFC 4193), which consists
/// of `fd` and "wharf" in ASCII.
#[must_use]
pub fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [a, b, c, d] = address.octets();
    Ipv6Addr::new(0xfd77, 0x6861, 0x7266, 1, 0, 0, u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]))
}
