//! Parses the networks of the project, and the connections of services to them.

use std::net::{Ipv4Addr, Ipv6Addr};

use indexmap::IndexMap;
use ipnet::Ipv4Net;
use wharf_model::{MTU_OPTION, NetworkDriver, NetworkUse, keywords::Keyword, parse_mtu};

use super::field::{Field, Object};
use super::isolation::NamespaceValue;
use super::names::is_host_name;
use super::{is_valid_name, isolation, parse_named_entries, stored_files};
use crate::model::{Network, NetworkMode, Service};
use crate::report::Report;
use crate::schema::{find_similar, join_path};
use crate::session::Session;

/// Key of the network for services that do not list any.
const DEFAULT_NETWORK: &str = "default";

/// Entry of the top-level section `networks`.
pub(super) enum DeclaredNetwork {
    Network(Network),
    /// One of Docker's predefined networks, `host`, `none` or `bridge`. Nothing is created for it: a service
    /// that joins it gets this network mode.
    Mode(NetworkMode),
}

/// Parses the project's networks, always including the default network.
pub(super) fn parse_networks(
    session: &mut Session<'_>,
    root: &Object<'_>,
    project: &str,
) -> IndexMap<String, DeclaredNetwork> {
    let mut networks = IndexMap::new();
    for (key, field) in parse_named_entries(session, root, "networks") {
        let name = format!("{project}_{key}");
        let network = match field.parse_optional_object(&mut session.report) {
            Some(object) => parse_network(&object, key, name, &mut session.report),
            None => DeclaredNetwork::Network(Network::named(name)),
        };
        networks.insert(key.to_owned(), network);
    }
    let default = || DeclaredNetwork::Network(Network::named(format!("{project}_{DEFAULT_NETWORK}")));
    networks.entry(DEFAULT_NETWORK.to_owned()).or_insert_with(default);
    networks
}

/// Parses a network. `key` is its name in the file, and `default_name` the default for its name in the
/// cluster.
fn parse_network(
    object: &Object<'_>,
    key: &str,
    default_name: String,
    report: &mut Report,
) -> DeclaredNetwork {
    // Networks have the same keys `external` and `name` as secrets and configs, so they use the same parsers.
    let external = object.parse("external", report, stored_files::parse_external);
    let given_name = stored_files::parse_name(object, "network", report);
    if external.is_external {
        let name = given_name.or(external.name).unwrap_or_else(|| key.to_owned());
        return parse_external_network(object, name, report);
    }
    let addresses = object.field("ipam").map(|field| parse_ipam(&field, report)).unwrap_or_default();
    let mut network = Network {
        attachable: object.parse_flag("attachable", report),
        enable_ipv6: object.parse_flag("enable_ipv6", report),
        internal: object.parse_flag("internal", report),
        subnet: addresses.subnet,
        ip_range: addresses.ip_range,
        gateway: addresses.gateway,
        labels: object.field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default(),
        ..Network::named(given_name.unwrap_or(default_name))
    };
    if let Some(field) = object.field("enable_ipv4")
        && field.parse_boolean(report) == Some(false)
    {
        field.warn(report, "has no effect", "every network has IPv4 addresses");
    }
    if let Some(field) = object.field("driver") {
        match field.raw_text() {
            Some("host") => return DeclaredNetwork::Mode(NetworkMode::Host),
            Some("none") => return DeclaredNetwork::Mode(NetworkMode::None),
            Some(driver @ ("macvlan" | "ipvlan")) => {
                let hint =
                    "use driver: cni, with a CNI configuration list on the nodes that contains this plugin";
                field.error_hint(report, format_args!("the network driver {driver} is not supported"), hint);
            }
            _ => network.driver = field.parse_choice(report, NetworkDriver::KEYWORDS).unwrap_or_default(),
        }
    }
    parse_driver_settings(object, &mut network, report);
    DeclaredNetwork::Network(network)
}

/// Returns the existing network `name`, and warns about the keys that would configure it.
fn parse_external_network(object: &Object<'_>, name: String, report: &mut Report) -> DeclaredNetwork {
    for key in ["attachable", "driver", "driver_opts", "enable_ipv6", "internal", "ipam", "labels"] {
        if let Some(field) = object.field(key).filter(|field| !field.is_empty_value()) {
            field.warn(report, "has no effect", "the network already exists and is not changed");
        }
    }
    match name.as_str() {
        // Docker's predefined networks, which exist on every node.
        "host" => DeclaredNetwork::Mode(NetworkMode::Host),
        "none" => DeclaredNetwork::Mode(NetworkMode::None),
        "bridge" => DeclaredNetwork::Mode(NetworkMode::Bridge),
        _ => DeclaredNetwork::Network(Network { external: true, ..Network::named(name) }),
    }
}

/// Parses `driver_opts`, and reports the settings that the network's driver does not support.
fn parse_driver_settings(object: &Object<'_>, network: &mut Network, report: &mut Report) {
    if let Some(field) = object.field("driver_opts") {
        parse_driver_opts(&field, network, report);
        if network.encrypted && network.driver != NetworkDriver::Overlay {
            field.error(report, "only overlay networks can be encrypted");
        }
        if network.conf_list.is_some() && network.driver != NetworkDriver::Cni {
            field.error(report, "conflist requires driver: cni");
        }
        if network.driver == NetworkDriver::Cni && network.mtu.is_some() {
            network.mtu = None;
            let hint = "with driver: cni, the CNI configuration list on the nodes sets the MTU";
            let path = join_path(field.path(), MTU_OPTION);
            report.warn_about(field.pos(), &path, "has no effect", Some(hint.to_owned()));
        }
    }
    if network.driver == NetworkDriver::Cni {
        for (key, is_set) in [("internal", network.internal), ("enable_ipv6", network.enable_ipv6)] {
            if let Some(field) = object.field(key)
                && is_set
            {
                field.error(report, "with driver: cni, the CNI configuration list on the nodes sets this");
            }
        }
    }
}

fn parse_driver_opts(field: &Field<'_>, network: &mut Network, report: &mut Report) {
    for (key, value) in field.parse_pairs(report) {
        match (key.as_str(), value.as_str()) {
            // Docker encrypts the network whatever the value is, so files often contain an empty value.
            ("encrypted", "" | "true" | "yes" | "on" | "1") => network.encrypted = true,
            ("encrypted", "false" | "no" | "off" | "0") => {}
            ("encrypted", _) => {
                field.error(report, format_args!("encrypted must be true or false, not {value:?}"));
            }
            ("conflist", "") => field.error(report, "conflist must be the name of a CNI configuration list"),
            ("conflist", _) => network.conf_list = Some(value),
            (MTU_OPTION, _) => match parse_mtu(&value) {
                Ok(mtu) => network.mtu = mtu,
                Err(cause) => field.error(report, format_args!("{MTU_OPTION} {cause}, not {value:?}")),
            },
            _ => {
                let hint =
                    format!("supported options are encrypted, {MTU_OPTION} and, with driver: cni, conflist");
                let path = join_path(field.path(), &key);
                report.warn_about(field.pos(), &path, "has no effect", Some(hint));
            }
        }
    }
}

/// IPv4 settings in `ipam`.
#[derive(Default)]
struct Ipam {
    subnet: Option<Ipv4Net>,
    ip_range: Option<Ipv4Net>,
    gateway: Option<Ipv4Addr>,
}

/// Parses `ipam`. A network has one IPv4 subnet; the cluster chooses IPv6 addresses.
fn parse_ipam(ipam: &Field<'_>, report: &mut Report) -> Ipam {
    let mut addresses = Ipam::default();
    let Some(object) = ipam.parse_object(report) else { return addresses };
    if let Some(driver) = object.field("driver").filter(|driver| driver.raw_text() != Some("default")) {
        driver.warn(report, "has no effect", "nodes always assign the addresses");
    }
    for item in object.field("config").map(|field| field.parse_items(report)).unwrap_or_default() {
        let Some(config) = item.parse_object(report) else { continue };
        let is_ipv6 = |key: &str| {
            config
                .field(key)
                .and_then(|field| field.raw_text())
                .is_some_and(|text| text.matches(':').count() > 1)
        };
        if is_ipv6("subnet") || is_ipv6("gateway") {
            item.warn(
                report,
                "has no effect",
                "the cluster chooses IPv6 addresses: set enable_ipv6: true to get them",
            );
            continue;
        }
        let subnet = config.field("subnet").and_then(|field| parse_subnet(&field, report));
        if addresses.subnet.is_some() {
            item.warn(report, "has no effect", "a network has one IPv4 subnet: the first one is used");
            continue;
        }
        addresses.subnet = subnet;
        let Some(subnet) = subnet else {
            // If the subnet is invalid instead of absent, that was reported already.
            if config.field("subnet").is_none() {
                for field in ["ip_range", "gateway"].into_iter().filter_map(|key| config.field(key)) {
                    field.error_hint(
                        report,
                        "requires a subnet",
                        "add a subnet, such as subnet: 10.1.2.0/24",
                    );
                }
            }
            continue;
        };
        addresses.ip_range =
            config.field("ip_range").and_then(|field| parse_ip_range(&field, subnet, report));
        addresses.gateway =
            config.field("gateway").and_then(|field| parse_address_in_subnet(&field, subnet, report));
        // Both are checked, and printed by `wharf config`, but the cluster does not use them.
        for (key, meaning) in [
            ("ip_range", "the cluster reserves the addresses that services request with ipv4_address"),
            ("gateway", "each node is the gateway of its containers"),
        ] {
            if let Some(field) = config.field(key) {
                field.warn(report, "has no effect", meaning);
            }
        }
    }
    addresses
}

fn parse_ip_range(field: &Field<'_>, subnet: Ipv4Net, report: &mut Report) -> Option<Ipv4Net> {
    let text = field.parse_text(report)?;
    match text.parse::<Ipv4Net>() {
        Ok(range) if subnet.contains(&range) => Some(range.trunc()),
        Ok(range) => field.reject(report, format_args!("{range} is not in the network's subnet {subnet}")),
        Err(_) => field.reject_with_hint(
            report,
            format_args!("{text:?} is not an address range"),
            "write a range such as 10.1.2.128/25",
        ),
    }
}

/// Parses an address that must be in the subnet.
fn parse_address_in_subnet(field: &Field<'_>, subnet: Ipv4Net, report: &mut Report) -> Option<Ipv4Addr> {
    let text = field.parse_text(report)?;
    // Some files append the prefix length of the subnet.
    let Ok(address) = text.split('/').next().unwrap_or_default().parse::<Ipv4Addr>() else {
        return field.reject(report, format_args!("{text:?} is not an IPv4 address"));
    };
    if !subnet.contains(&address) {
        return field.reject(report, format_args!("{address} is not in the network's subnet {subnet}"));
    }
    Some(address)
}

fn parse_subnet(field: &Field<'_>, report: &mut Report) -> Option<Ipv4Net> {
    let text = field.parse_text(report)?;
    let form = "write a subnet such as 10.1.0.0/16, with a prefix of 8 to 29 bits";
    let Ok(subnet) = text.parse::<Ipv4Net>() else {
        return field.reject_with_hint(report, format_args!("{text:?} is not a subnet"), form);
    };
    let first = subnet.network();
    if !(8..=29).contains(&subnet.prefix_len()) || first.is_loopback() || first.is_multicast() {
        return field.reject_with_hint(
            report,
            format_args!("{text} cannot be used as a subnet for containers"),
            form,
        );
    }
    if subnet.addr() != first {
        let hint = format!("write {}", subnet.trunc());
        field.warn(report, "is an address: its subnet is used", hint);
    }
    Some(subnet.trunc())
}

/// Returns the networks to create: all declared ones, except for an unused default network.
pub(super) fn select_used_networks(
    declared: IndexMap<String, DeclaredNetwork>,
    services: &IndexMap<String, Service>,
) -> IndexMap<String, Network> {
    let is_used =
        |key: &str| services.values().any(|service| service.network.networks().any(|(used, _)| used == key));
    let select = |(key, network): (String, DeclaredNetwork)| match network {
        DeclaredNetwork::Network(network) if key != DEFAULT_NETWORK || is_used(&key) => Some((key, network)),
        DeclaredNetwork::Network(_) | DeclaredNetwork::Mode(_) => None,
    };
    declared.into_iter().filter_map(select).collect()
}

/// Parses the network mode and the networks of a service.
pub(super) fn parse_network_mode(
    service: &Object<'_>,
    declared: &IndexMap<String, DeclaredNetwork>,
    report: &mut Report,
) -> NetworkMode {
    let networks = service.field("networks").filter(|field| !field.is_empty_mapping());
    let Some(field) = service.field("network_mode") else {
        return parse_joined_networks(networks.as_ref(), declared, report);
    };
    if field.raw_text() == Some("default") {
        return parse_joined_networks(networks.as_ref(), declared, report);
    }
    if networks.is_some() {
        field.error(report, "cannot be combined with networks");
    }
    match isolation::parse_shared_service(&field, report) {
        NamespaceValue::Service(service) => return NetworkMode::Service(service),
        // An invalid reference was already reported as an error, so the mode does not matter.
        NamespaceValue::InvalidReference => return NetworkMode::Bridge,
        NamespaceValue::Mode => {}
    }
    let modes = [("bridge", NetworkMode::Bridge), ("host", NetworkMode::Host), ("none", NetworkMode::None)];
    // A text that resembles no mode is probably the name of a network.
    if let Some(text) = field.raw_text()
        && find_similar(text, modes.iter().map(|(mode, _)| *mode)).is_none()
        && is_valid_name(text)
    {
        let hint = format!("to join a network, write networks: [{text}]");
        field.error_hint(
            report,
            format_args!("{text:?} is not a network mode: expected bridge, host, none or service:NAME"),
            hint,
        );
        return NetworkMode::Bridge;
    }
    // Whoever has chosen the node of a service knows where it runs.
    let placement = service.field("deploy").and_then(|deploy| deploy.as_object()?.field("placement"));
    let has_constraints =
        placement.and_then(|placement| placement.as_object()?.field("constraints")).is_some();
    if field.raw_text() == Some("bridge") && !has_constraints {
        let hint = "each node has its own bridge: remove the key to reach the other services on any node";
        field.warn(report, "reaches only the containers of the same node", hint);
    }
    field.parse_choice(report, &modes).unwrap_or(NetworkMode::Bridge)
}

/// Parses the networks that a service lists. The default is the project's default network.
fn parse_joined_networks(
    networks: Option<&Field<'_>>,
    declared: &IndexMap<String, DeclaredNetwork>,
    report: &mut Report,
) -> NetworkMode {
    let mut joined_networks = IndexMap::new();
    // A predefined network such as `host` that the service lists: its mode, and the entry in the list.
    let mut node_network = None;
    // A list of names was already converted to a mapping when its file was read.
    let object = networks.and_then(|field| field.parse_object(report));
    for (key, pos, field) in object.iter().flat_map(Object::entries) {
        match declared.get(key) {
            Some(DeclaredNetwork::Network(network)) => {
                joined_networks.insert(key.to_owned(), parse_attachment(&field, network, report));
            }
            Some(DeclaredNetwork::Mode(mode)) => node_network = Some((mode, field)),
            None => {
                let hint = match find_similar(key, declared.keys().map(String::as_str)) {
                    Some(near) => format!("did you mean {near:?}?"),
                    None => format!("declare it at the top level: networks: {{{key}: {{}}}}"),
                };
                let path = field.path();
                report.error_hint(pos, format!("{path}: the network {key:?} is not declared"), hint);
            }
        }
    }
    if let Some((mode, field)) = node_network {
        let has_options = !field.is_null() && !field.is_empty_mapping();
        if has_options || !joined_networks.is_empty() {
            field.error(
                report,
                "a network of the node cannot be combined with other networks and has no options",
            );
        }
        return mode.clone();
    }
    if joined_networks.is_empty() {
        // The project can declare its default network as a predefined one, such as `host`.
        return match declared.get(DEFAULT_NETWORK) {
            Some(DeclaredNetwork::Mode(mode)) => mode.clone(),
            Some(DeclaredNetwork::Network(_)) | None => {
                NetworkMode::Networks(IndexMap::from([(DEFAULT_NETWORK.to_owned(), NetworkUse::default())]))
            }
        };
    }
    NetworkMode::Networks(joined_networks)
}

/// Parses the settings of a service in one network: aliases, address and priority as the default gateway.
fn parse_attachment(field: &Field<'_>, network: &Network, report: &mut Report) -> NetworkUse {
    let Some(object) = field.parse_optional_object(report) else { return NetworkUse::default() };
    let mut aliases = Vec::new();
    for item in object.field("aliases").map(|field| field.parse_items(report)).unwrap_or_default() {
        let Some(alias) = item.parse_non_empty_text(report) else { continue };
        if !is_host_name(&alias) || alias.len() > 63 {
            item.error(report, format_args!("{alias:?} is not a valid host name"));
        } else if !aliases.contains(&alias) {
            aliases.push(alias);
        }
    }
    // `priority` is the older key. In Docker, `priority` has another meaning, but most files use it to select
    // the default gateway.
    let priority = object.field("gw_priority").or_else(|| object.field("priority"));
    let priority = priority.and_then(|field| field.parse_integer(report, -1_000_000..=1_000_000));
    if let Some(field) = object.field("ipv6_address") {
        check_ipv6_address(&field, report);
    }
    NetworkUse {
        aliases,
        address: object.field("ipv4_address").and_then(|field| parse_ipv4_address(&field, network, report)),
        priority: priority.and_then(|number| i32::try_from(number).ok()).unwrap_or(0),
    }
}

fn parse_ipv4_address(field: &Field<'_>, network: &Network, report: &mut Report) -> Option<Ipv4Addr> {
    match network.subnet {
        Some(subnet) => parse_address_in_subnet(field, subnet, report),
        // The file does not contain the subnet of an external network.
        None if network.external => {
            let text = field.parse_text(report)?;
            let address = text.parse().ok();
            if address.is_none() {
                field.error(report, format_args!("{text:?} is not an IPv4 address"));
            }
            address
        }
        None => {
            let hint = "add a subnet to the network: ipam: {config: [{subnet: 10.1.2.0/24}]}";
            field.reject_with_hint(report, "requires a network with a subnet", hint)
        }
    }
}

/// Checks the IPv6 address that a service requests, which has no effect.
fn check_ipv6_address(field: &Field<'_>, report: &mut Report) {
    let Some(text) = field.parse_text(report) else { return };
    if text.parse::<Ipv6Addr>().is_err() {
        return field.error(report, format_args!("{text:?} is not an IPv6 address"));
    }
    let hint = "IPv6 addresses follow from IPv4 addresses: use the name of the service, or its ipv4_address";
    field.warn(report, "has no effect", hint);
}
