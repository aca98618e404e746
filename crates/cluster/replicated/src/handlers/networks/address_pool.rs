//! Chooses the virtual IPs of the services that join a network.

use std::{collections::BTreeSet, net::Ipv4Addr};
use wharf_model::{Network, NetworkDriver};

/// The unused addresses of a network. No search passes a used address twice, so a stack costs as much as it
/// has services. The pool is valid as long as the network only gains the addresses that were taken from it.
pub(super) struct AddressPool {
    used: BTreeSet<u32>,
    /// Highest address of a service.
    highest: Option<u32>,
    /// The range for services has no unused address below this one.
    lowest_free: u32,
    /// There is no spare address below this one.
    lowest_spare: u32,
}

impl AddressPool {
    /// Creates the pool of a network. It leaves out the `fixed_addresses` that name this network.
    pub(super) fn new(network: &Network, fixed_addresses: &BTreeSet<(String, Ipv4Addr)>) -> Self {
        let fixed =
            fixed_addresses.iter().filter(|(name, _)| **name == *network.name).map(|(_, address)| address);
        AddressPool {
            used: network.services.values().chain(fixed).map(|address| address.to_bits()).collect(),
            highest: network.services.values().max().map(|address| address.to_bits()),
            lowest_free: 0,
            lowest_spare: 0,
        }
    }

    /// Takes an address for a service. With `may_overflow`, it can be outside of the range for services.
    pub(super) fn take(&mut self, network: &Network, may_overflow: bool) -> Option<Ipv4Addr> {
        let address = match self.find_free(network) {
            None if may_overflow => self.find_spare(network)?,
            free => free?,
        };
        self.used.insert(address);
        self.highest = self.highest.max(Some(address));
        Some(Ipv4Addr::from_bits(address))
    }

    /// Returns a free service address: the one after the highest in use, so that released addresses are not
    /// reused at once. Cached DNS responses may still contain them.
    fn find_free(&mut self, network: &Network) -> Option<u32> {
        let all = network.spec.driver.service_subnet(network.subnet);
        // The first two addresses and the last one are skipped, because they could be mistaken for the
        // network, gateway and broadcast addresses.
        let first = all.network_address().to_bits() + 2;
        let last = all.last_address().to_bits() - 1;
        let next = self.highest.map_or(first, |highest| highest + 1);
        if let Some(address) = (next..=last).find(|address| !self.used.contains(address)) {
            return Some(address);
        }
        // After the last address, the search continues at the first.
        let free = (first.max(self.lowest_free)..last).find(|address| !self.used.contains(address));
        self.lowest_free = free.unwrap_or(last);
        free
    }

    /// Returns an address for a service if the range for services is full: the lowest unused one that is in
    /// no node's part.
    fn find_spare(&mut self, network: &Network) -> Option<u32> {
        let Network { subnet, spec, .. } = network;
        // The search begins after this range: the services of an overlay network, or the tasks of a bridge
        // network.
        let skipped_range = match spec.driver {
            NetworkDriver::Overlay => spec.driver.service_subnet(*subnet),
            NetworkDriver::Bridge => spec.driver.node_subnet(*subnet, 0)?,
            NetworkDriver::Cni => return None,
        };
        let first = self.lowest_spare.max(skipped_range.last_address().to_bits() + 1);
        let is_in_part =
            |address| network.nodes.values().any(|part| part.contains(Ipv4Addr::from_bits(address)));
        let spare = (first..subnet.last_address().to_bits())
            .find(|address| !self.used.contains(address) && !is_in_part(*address))?;
        self.lowest_spare = spare;
        Some(spare)
    }
}
