//! Rules of older feature levels for the members of networks. Old logs are replayed with them, so they must
//! not change.

use crate::state::{Rejection, State};
use std::net::Ipv4Addr;
use wharf_model::{Network, ServiceName, level::Level};

/// Returns whether a stack's network has to be attachable for `wharf run`, as below level 10.
pub(crate) fn keeps_runs_out(state: &State) -> bool {
    state.level() < Level::RUNS_IN_STACK_NETWORKS
}

/// Checks, below level 4, that the fixed address of a service is in the range for tasks of the bridge network
/// `name`, and after the gateway. All nodes have the same range in such a network, so the first one is used.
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
