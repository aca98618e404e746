//! Conversion and checks of networks, and of the settings of services in them.

use super::keywords::parse_keyword;
use super::{Invalid, check_labels};
use crate::{limits, v1};
use std::{collections::BTreeMap, net::Ipv4Addr};
use wharf_model::{NetworkSpec, NetworkUse, keywords::Keyword, parse_mtu};

/// Converts and checks the settings of a network.
///
/// # Errors
/// When a field is invalid.
pub fn convert_network_spec(message: v1::NetworkSpec) -> Result<NetworkSpec, Invalid> {
    check_labels(&message.labels)?;
    // Name of the list of CNI plugins that creates the network.
    if !message.conf_list.is_empty() {
        limits::check_name("conf_list", &message.conf_list)?;
    }
    let subnet = (!message.subnet.is_empty()).then(|| message.subnet.parse()).transpose();
    Ok(NetworkSpec {
        driver: parse_keyword("driver", &message.driver)?,
        internal: message.internal,
        attachable: message.attachable,
        ipv6: message.ipv6,
        encrypted: message.encrypted,
        subnet: subnet
            .map_err(|error: wharf_model::SubnetError| Invalid::new("subnet", error.to_string()))?,
        external: message.external,
        labels: message.labels,
        conf_list: message.conf_list,
        // `parse_mtu` checks the range, and returns `None` for 0, which means the default.
        mtu: parse_mtu(&message.mtu.to_string()).map_err(|cause| Invalid::new("mtu", cause))?,
    })
}

/// Checks the name of a new network. As in Docker, it may contain spaces, except at its beginning and end.
///
/// # Errors
/// When a name is invalid.
pub fn check_network_name(name: &str) -> Result<(), Invalid> {
    if name.ends_with(' ') {
        return Err(Invalid::new("network", format!("{name:?} must not end with a space")));
    }
    // Spaces are checked as `_`. No name may start with `_`, so this also rejects a space at the beginning.
    limits::check_long_name("network", &name.replace(' ', "_"))
}

/// Checks the name of an existing network, which may end with the node of its creation (`back@a2`).
///
/// # Errors
/// When a name is invalid.
pub fn check_stored_network_name(name: &str) -> Result<(), Invalid> {
    limits::check_stored_name("network", &name.replace(' ', "_"))
}

impl From<&NetworkSpec> for v1::NetworkSpec {
    fn from(network: &NetworkSpec) -> Self {
        v1::NetworkSpec {
            driver: network.driver.keyword().to_owned(),
            internal: network.internal,
            attachable: network.attachable,
            ipv6: network.ipv6,
            encrypted: network.encrypted,
            subnet: network.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
            external: network.external,
            labels: network.labels.clone(),
            conf_list: network.conf_list.clone(),
            mtu: network.mtu.map_or(0, u32::from),
        }
    }
}

/// Checks additional names of a service or task in a network.
///
/// # Errors
/// When a name is invalid.
pub fn check_aliases(names: &[String]) -> Result<(), Invalid> {
    limits::check_count("networks.aliases", names.len())?;
    names.iter().try_for_each(|alias| limits::check_long_name("networks.aliases", alias))
}

/// Converts and checks a container's networks, by full name.
pub(super) fn convert_network_uses(
    message: BTreeMap<String, v1::NetworkUse>,
) -> Result<BTreeMap<String, NetworkUse>, Invalid> {
    limits::check_count("networks", message.len())?;
    let checked = message.into_iter().map(|(name, message)| {
        check_stored_network_name(&name)?;
        check_aliases(&message.aliases)?;
        let address =
            (!message.address.is_empty()).then(|| parse_address("networks.ipv4_address", &message.address));
        let aliases = message.aliases;
        let priority = message.priority;
        Ok((name, NetworkUse { aliases, address: address.transpose()?, priority }))
    });
    checked.collect()
}

impl From<&NetworkUse> for v1::NetworkUse {
    fn from(network: &NetworkUse) -> Self {
        v1::NetworkUse {
            aliases: network.aliases.clone(),
            address: network.address.map(|address| address.to_string()).unwrap_or_default(),
            priority: network.priority,
            // Only the networks of a task can be marked as removed, not the networks of a spec.
            removed: false,
        }
    }
}

/// Parses an IPv4 address.
///
/// # Errors
/// When the text is not an IPv4 address.
pub fn parse_address(field: &str, text: &str) -> Result<Ipv4Addr, Invalid> {
    text.parse().map_err(|_| {
        let text: String = text.chars().take(50).collect();
        Invalid::new(field, format!("{text:?} is not an IPv4 address"))
    })
}
