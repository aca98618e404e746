//! Subnets and addresses of containers, and the IPv6 addresses that belong to their IPv4 addresses. This
//! module performs no I/O.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use wharf_model::{IPV6_PREFIX_LENGTH, Subnet, ipv6_of};

/// IPv6 addresses of containers and services, as [`ipv6_of`] returns them.
pub const IPV6_NETWORK: &str = "fd77:6861:7266:1::/96";

/// Additional address of the node's DNS server inside containers. Docker's DNS server has the same address,
/// and many configurations contain it.
pub const DOCKER_DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Returns the IPv4 address that an IPv6 address belongs to, if it was made by [`ipv6_of`], which puts the
/// IPv4 address into the last 32 bits.
pub fn ipv4_of(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let ipv4 = Ipv4Addr::from_bits(address.to_bits() as u32);
    (ipv6_of(ipv4) == address).then_some(ipv4)
}

/// Returns an IPv4 address, followed by its IPv6 address.
pub fn both_addresses(address: Ipv4Addr) -> impl Iterator<Item = IpAddr> {
    let has_ipv6 = true;
    dual_stack_addresses(address, has_ipv6)
}

/// Returns an IPv4 address, followed by its IPv6 address if `has_ipv6` is set.
pub fn dual_stack_addresses(address: Ipv4Addr, has_ipv6: bool) -> impl Iterator<Item = IpAddr> {
    std::iter::once(IpAddr::V4(address)).chain(has_ipv6.then(|| ipv6_of(address).into()))
}

/// Range of IPv4 or IPv6 addresses with a common prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    /// First address of the range.
    pub address: IpAddr,
    /// Number of bits that all addresses have in common.
    pub prefix_length: u8,
}

impl Cidr {
    /// Returns the range that consists of one address.
    pub fn host(address: IpAddr) -> Self {
        Cidr { address, prefix_length: if address.is_ipv4() { 32 } else { 128 } }
    }

    /// Returns the range of all addresses, which is the destination of a default route. `same_family` is any
    /// address of the wanted family.
    pub fn default_route(same_family: IpAddr) -> Self {
        let address = match same_family {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        Cidr { address, prefix_length: 0 }
    }

    /// Returns a subnet's range in the address family of `address`.
    pub fn of_subnet(subnet: Subnet, address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => {
                Cidr { address: subnet.network_address().into(), prefix_length: subnet.prefix() }
            }
            IpAddr::V6(_) => Cidr {
                address: ipv6_of(subnet.network_address()).into(),
                prefix_length: IPV6_PREFIX_LENGTH + subnet.prefix(),
            },
        }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_length)
    }
}

/// Returns the subnets that the agent chooses from for the node's bridge, in order of preference:
/// `10.201.0.0/20`, `10.201.16.0/20` and so on. This range is rarely used in local networks.
pub fn subnet_candidates() -> impl Iterator<Item = Subnet> {
    let first = Ipv4Addr::new(10, 201, 0, 0).to_bits();
    // Each subnet has a prefix of 20 bits, and therefore 2^12 addresses.
    (0..64u32).map(move |n| Subnet::new(Ipv4Addr::from_bits(first + (n << 12)), 20))
}

/// Allocates the addresses of a subnet in turn, so that a released address is not assigned again at once.
#[derive(Debug)]
pub struct AddressPool {
    subnet: Subnet,
    /// Addresses in use, as numbers.
    allocated: BTreeSet<u32>,
    /// Addresses that containers have kept when they moved to other nodes.
    lent: BTreeSet<u32>,
    /// Address at which the search for a free one starts.
    next: u32,
}

impl AddressPool {
    /// Creates a pool in which these addresses are in use.
    pub fn new(subnet: Subnet, allocated: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        let allocated: BTreeSet<u32> = allocated.into_iter().map(Ipv4Addr::to_bits).collect();
        let next = allocated.last().map_or(subnet.gateway().to_bits() + 1, |last| last + 1);
        AddressPool { subnet, allocated, lent: BTreeSet::new(), next }
    }

    /// Sets the addresses of this subnet that containers on other nodes use. `allocate_next` skips them, but
    /// `allocate_specific` does not.
    pub fn set_lent(&mut self, addresses: impl Iterator<Item = Ipv4Addr>) {
        self.lent = addresses.map(Ipv4Addr::to_bits).collect();
    }

    /// Returns the subnet of the pool.
    pub fn subnet(&self) -> Subnet {
        self.subnet
    }

    /// Allocates this address. Returns false if it is in use, or is the subnet's network, gateway or
    /// broadcast address. An address outside of the subnet is accepted, because the controllers reserve such
    /// an address for one container of the cluster.
    pub fn allocate_specific(&mut self, address: Ipv4Addr) -> bool {
        let usable = !self.subnet.contains(address)
            || (address > self.subnet.gateway() && address < self.subnet.last_address());
        usable && self.allocated.insert(address.to_bits())
    }

    /// Allocates the next free address. Returns `None` if all addresses are in use.
    pub fn allocate_next(&mut self) -> Option<Ipv4Addr> {
        // Search from `next` to the end of the subnet, and then wrap around. The gateway and the last address
        // (broadcast) are excluded.
        let first = self.subnet.gateway().to_bits() + 1;
        let end = self.subnet.last_address().to_bits();
        let start = if (first..end).contains(&self.next) { self.next } else { first };
        let free = (start..end)
            .chain(first..start)
            .find(|address| !self.allocated.contains(address) && !self.lent.contains(address))?;
        self.allocated.insert(free);
        self.next = free + 1;
        Some(Ipv4Addr::from_bits(free))
    }

    /// Releases an address.
    pub fn release(&mut self, address: Ipv4Addr) {
        self.allocated.remove(&address.to_bits());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn each_address_is_allocated_once() {
        // The subnet ends with the broadcast address 10.1.2.7. The node has the address 10.1.2.1, and
        // 10.1.2.3 is in use.
        let mut pool = AddressPool::new(subnet("10.1.2.0/29"), ["10.1.2.3".parse().unwrap()]);
        let mut addresses: Vec<String> =
            std::iter::from_fn(|| pool.allocate_next()).map(|address| address.to_string()).collect();
        addresses.sort();
        assert_eq!(addresses, ["10.1.2.2", "10.1.2.4", "10.1.2.5", "10.1.2.6"]);
        pool.release("10.1.2.4".parse().unwrap());
        assert_eq!(pool.allocate_next(), "10.1.2.4".parse().ok());
    }

    #[test]
    fn a_released_address_is_not_the_next_one_allocated() {
        let mut pool = AddressPool::new(subnet("10.1.2.0/24"), []);
        let first = pool.allocate_next().unwrap();
        pool.release(first);
        assert_ne!(pool.allocate_next(), Some(first));
    }

    #[test]
    fn the_address_of_a_moved_container_is_kept_for_its_return() {
        let mut pool = AddressPool::new(Subnet::new(Ipv4Addr::new(10, 1, 2, 0), 30), []);
        let moved = pool.allocate_next().unwrap();
        pool.set_lent([moved].into_iter());
        pool.release(moved);
        assert_eq!(pool.allocate_next(), None);
        assert!(pool.allocate_specific(moved));
    }

    #[test]
    fn each_ipv4_address_has_an_ipv6_address() {
        let ipv4: Ipv4Addr = "10.64.1.2".parse().unwrap();
        let ipv6 = ipv6_of(ipv4);
        assert_eq!(ipv6.to_string(), "fd77:6861:7266:1::a40:102");
        assert_eq!(ipv4_of(ipv6), Some(ipv4));
        assert_eq!(ipv4_of("fd77:6861:7266::a40:102".parse().unwrap()), None);
        let range = Cidr::of_subnet(subnet("10.64.1.0/24"), ipv6.into());
        assert_eq!(range.to_string(), "fd77:6861:7266:1::a40:100/120");
        assert_eq!(both_addresses(ipv4).count(), 2);
    }

    #[test]
    fn subnet_candidates_do_not_overlap() {
        let all: Vec<Subnet> = subnet_candidates().collect();
        assert!(all.len() == 64 && all.windows(2).all(|pair| !pair[0].overlaps(pair[1])));
    }
}
