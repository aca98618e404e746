//! Converts the network settings of a container: its network mode, the networks that it joins, and its
//! additional entries in `/etc/hosts`.
//!
//! A request names networks in two places: `NetworkMode` can be one network, and `Definition::networks` has
//! the settings for each network, which Docker calls an endpoint.

use std::{collections::BTreeSet, net::Ipv4Addr};

use wharf_proto::v1;

use super::{
    References,
    isolation::{parse_namespace_owner, share_namespace},
    links::add_links,
};
use crate::{
    containers::{definition::Definition, request::Endpoint},
    error::ApiError,
};

/// Prefix of the driver options that have a meaning in Docker. Wharf does not support them and rejects them.
/// All other options are ignored, as in Docker.
const DOCKER_OPTIONS: &str = "com.docker.network.";

/// Returns whether every node has the network of this name. An empty name and `default` mean `bridge`.
pub(in crate::containers) fn is_predefined(name: &str) -> bool {
    matches!(name, "" | "default" | "bridge" | "host" | "none")
}

/// Returns the user-defined networks that a request uses, by the names or ids that it has for them.
pub(in crate::containers) fn requested_networks(definition: &Definition) -> BTreeSet<&str> {
    let mode = definition.host_config.network_mode.as_str();
    // Any mode except `container:NAME` is the name of a network.
    let selected = Some(mode).filter(|mode| parse_namespace_owner(mode).is_none());
    let names = definition.networks.keys().map(String::as_str).chain(selected);
    names.filter(|name| !is_predefined(name)).collect()
}

/// Sets the networks of a container. If it uses the network of another container or links to one, both have
/// to be on the same node. The other container is then added to `beside`, by the name of its service.
pub(super) fn set_networks(
    container: &mut v1::ContainerSpec,
    definition: &Definition,
    references: &References<'_>,
    beside: &mut BTreeSet<String>,
) -> Result<(), ApiError> {
    let config = &definition.config;
    let host = &definition.host_config;
    container.mac_address = super::non_empty(&config.mac_address);
    match host.network_mode.as_str() {
        _ if config.network_disabled => "none".clone_into(&mut container.network_mode),
        mode @ ("host" | "none") => mode.clone_into(&mut container.network_mode),
        mode => {
            if let Some(owner) = parse_namespace_owner(mode) {
                container.network_mode = share_namespace(references.container(owner)?, beside)?;
            } else {
                // In Wharf's spec, `bridge` means that the container has its own network namespace. So it is
                // also the mode of a container in user-defined networks.
                "bridge".clone_into(&mut container.network_mode);
                join_networks(container, definition, references)?;
            }
        }
    }
    let has_extra_hosts = host.extra_hosts.as_ref().is_some_and(|hosts| !hosts.is_empty());
    // `share_namespace` returns `service:NAME`.
    let shares_network = container.network_mode.starts_with("service:");
    if shares_network && (has_extra_hosts || !host.port_bindings.is_empty()) {
        return Err(ApiError::invalid(
            "conflicting options: port publishing and custom host-to-IP mapping cannot be used with the container type \
             network mode",
        ));
    }
    // An entry is `NAME:ADDRESS` or `NAME=ADDRESS`. An IPv6 address may be in brackets.
    for entry in host.extra_hosts.iter().flatten() {
        let (name, address) = entry
            .split_once([':', '='])
            .filter(|(name, address)| !name.is_empty() && !address.is_empty())
            .ok_or_else(|| ApiError::invalid(format!("bad format for add-host: {entry:?}")))?;
        let address = address.trim_start_matches('[').trim_end_matches(']');
        container.extra_hosts.push(v1::HostEntry { name: name.to_owned(), address: address.to_owned() });
    }
    add_links(container, definition, references, beside)
}

/// Adds the user-defined networks of a request to the spec, and sets the MAC address if an endpoint has one.
fn join_networks(
    container: &mut v1::ContainerSpec,
    definition: &Definition,
    references: &References<'_>,
) -> Result<(), ApiError> {
    for name in requested_networks(definition) {
        let full_name = references.networks.get(name);
        let full_name = full_name.ok_or_else(|| ApiError::not_found(format!("network {name} not found")))?;
        // The mode may name a network by its id and the endpoint by its name, or the reverse. The network is
        // then visited twice, and the visit without an endpoint must keep the settings.
        let joined = container.networks.entry(full_name.clone()).or_default();
        let Some(endpoint) = definition.networks.get(name) else { continue };
        *joined = convert_endpoint(name, endpoint)?;
        if !endpoint.mac_address.is_empty() {
            container.mac_address = Some(endpoint.mac_address.clone());
        }
    }
    // Since API version 1.44, clients send the MAC address for the default network only in its endpoint.
    if container.mac_address.is_none() {
        let mut default_endpoints =
            ["default", "bridge"].into_iter().filter_map(|name| definition.networks.get(name));
        container.mac_address =
            default_endpoints.find_map(|endpoint| super::non_empty(&endpoint.mac_address));
    }
    check_predefined_endpoints(definition)
}

/// Rejects aliases, fixed addresses and other settings in predefined networks.
fn check_predefined_endpoints(definition: &Definition) -> Result<(), ApiError> {
    // `docker run --ip` without `--network` sends its settings for `default`. Docker ignores them, so they
    // are not rejected here either.
    let predefined = definition.networks.iter().filter(|(name, _)| is_predefined(name) && *name != "default");
    for (name, endpoint) in predefined {
        let has_settings = convert_endpoint(name, endpoint)? != v1::NetworkUse::default();
        if has_settings {
            return Err(ApiError::invalid(format!(
                "network {name}: aliases and fixed addresses are only supported for user-defined networks"
            )));
        }
    }
    Ok(())
}

/// Converts the settings of a container in a network.
pub(crate) fn convert_endpoint(name: &str, endpoint: &Endpoint) -> Result<v1::NetworkUse, ApiError> {
    let addresses = endpoint.ipam_config.clone().unwrap_or_default();
    let unsupported = [
        ("IPAMConfig.IPv6Address", !addresses.ipv6_address.is_empty()),
        ("IPAMConfig.LinkLocalIPs", addresses.link_local_ips.is_some_and(|list| !list.is_empty())),
        (
            "DriverOpts",
            endpoint.driver_opts.iter().flatten().any(|(name, _)| name.starts_with(DOCKER_OPTIONS)),
        ),
    ];
    if let Some((field, _)) = unsupported.iter().find(|(_, is_set)| *is_set) {
        return Err(ApiError::invalid(format!("network {name}: {field} is not supported by Wharf")));
    }
    if !addresses.ipv4_address.is_empty() && addresses.ipv4_address.parse::<Ipv4Addr>().is_err() {
        return Err(ApiError::invalid(format!(
            "network {name}: invalid IPv4 address: {}",
            addresses.ipv4_address
        )));
    }
    Ok(v1::NetworkUse {
        aliases: endpoint.aliases.clone().unwrap_or_default(),
        address: addresses.ipv4_address,
        priority: endpoint.gw_priority,
        ..v1::NetworkUse::default()
    })
}

/// Returns whether the container has a network of its own, in which it can publish ports. Docker ignores
/// published ports of other containers.
pub(super) fn can_publish_ports(container: &v1::ContainerSpec) -> bool {
    container.network_mode == "bridge"
}
