//! Rule for fixed addresses (`ipv4_address`) below feature level 4. Old logs are replayed with it, so it must
//! not change.

use crate::state::Rejection;
use std::net::Ipv4Addr;
use wharf_model::{Network, ServiceName};

/// Checks that the fixed address of a service is in the range for tasks of the bridge network `name`, and
/// after the gateway. All nodes have the same range in such a network, so the first one is used.
pub(crate) fn check_bridge_address(
    service: &ServiceName,
    name: &str,
    network: &Network,
    address: Ipv4Addr,
) -> Result<(), Rejection> {
    match network.spec.driver.node_subnet(network.subnet, 0) {
        Some(part) if !part.contains(address) || address <= part.gateway() => {
            Err(Rejection::Invalid(format!(
                "service {service} cannot have {address} in network {name}: tasks have the addresses of {part} after {}",
                part.gateway()
            )))
        }
        _ => Ok(()),
    }
}
