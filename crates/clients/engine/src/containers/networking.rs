//! Networks, addresses and published ports of containers in the forms that clients expect.
//!
//! A container is either in networks that the cluster stores, or in one of the predefined networks that every
//! node has: `bridge`, `host` and `none`. An endpoint, as in Docker, is a container's membership in a
//! network. The full name of a network that was created at a node's socket includes the node: `net@node`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Map, Value, json};
use wharf_model::{IPV6_PREFIX_LENGTH, PortMode, Subnet, ipv6_of, keywords::Keyword, local_name::local_name};
use wharf_proto::v1::{self, Live};

use super::{
    container::Container,
    definition::Definition,
    request::{Endpoint, IpamConfig},
    spec::is_predefined,
};
use crate::{engine::Engine, error::ApiError, ids, networks, version::ApiVersion};

/// Cluster networks by full name.
pub(super) type Networks = BTreeMap<String, v1::Network>;

/// Address of a published port that clients expect if the port is published on all addresses.
const ALL_ADDRESSES: &str = "0.0.0.0";

/// Reads the cluster's networks, if one of the containers uses any.
pub(super) async fn read_networks(
    engine: &Engine,
    containers: impl IntoIterator<Item = &Container>,
) -> Result<Networks, ApiError> {
    if containers.into_iter().all(|container| network_names(container).is_empty()) {
        return Ok(Networks::new());
    }
    let networks = networks::read(engine).await?;
    Ok(networks.into_iter().map(|network| (network.name.clone(), network)).collect())
}

/// Returns the full names of the cluster networks of a container.
pub(super) fn network_names(container: &Container) -> BTreeSet<&str> {
    let mut names: BTreeSet<&str> = container.task.networks.keys().map(String::as_str).collect();
    // A standalone container can join and leave networks later, so the networks in its spec may be outdated.
    if !container.is_standalone() {
        names.extend(container.spec().networks.keys().map(String::as_str));
    }
    names.retain(|name| container.shows_network(name));
    names.extend(container.addresses().map(|address| address.network.as_str()));
    names
}

/// Details of a container that inspect shows, but lists do not.
#[derive(Clone, Copy)]
pub(super) struct Details<'a> {
    pub(super) definition: &'a Definition,
    /// Properties that only the node knows; `None` if it cannot be reached.
    pub(super) live: Option<&'a Live>,
}

impl<'a> Details<'a> {
    /// Returns the settings in a network as the client sent them. The client may have named the network by
    /// its full name, by its name without `@node`, or by a prefix of its id.
    fn endpoint(self, name: &str, id: &str) -> Option<&'a Endpoint> {
        let is_id_prefix = |key: &str| key.len() >= ids::SHORT_LENGTH && id.starts_with(key);
        let requested = &self.definition.networks;
        let by_id = || requested.iter().find(|(key, _)| is_id_prefix(key)).map(|(_, endpoint)| endpoint);
        requested.get(name).or_else(|| requested.get(local_name(name))).or_else(by_id)
    }

    /// Returns the hardware address. A running container has one interface for all networks.
    fn mac_address(self, requested: Option<&'a Endpoint>) -> &'a str {
        let live = self.live.map_or("", |live| &live.mac_address);
        let requested = requested.map_or("", |endpoint| &endpoint.mac_address);
        [live, requested, &self.definition.config.mac_address]
            .into_iter()
            .find(|address| !address.is_empty())
            .unwrap_or_default()
    }
}

/// Settings and addresses of a container in one of its networks, in the form that clients expect. Lists have
/// one for each container, so this is a struct: a `serde_json::Value` would take longer to create and encode.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct JoinedNetwork {
    #[serde(rename = "IPAMConfig")]
    ipam_config: Option<IpamConfig>,
    links: Option<Vec<String>>,
    aliases: Option<Vec<String>>,
    pub(super) mac_address: String,
    driver_opts: Option<BTreeMap<String, String>>,
    gw_priority: i32,
    #[serde(rename = "NetworkID")]
    pub(super) network_id: String,
    #[serde(rename = "EndpointID")]
    pub(super) endpoint_id: String,
    pub(super) gateway: String,
    #[serde(rename = "IPAddress")]
    pub(super) ip_address: String,
    #[serde(rename = "IPPrefixLen")]
    pub(super) ip_prefix_len: u8,
    #[serde(rename = "IPv6Gateway")]
    ipv6_gateway: String,
    #[serde(rename = "GlobalIPv6Address")]
    global_ipv6_address: String,
    #[serde(rename = "GlobalIPv6PrefixLen")]
    global_ipv6_prefix_len: u8,
    #[serde(rename = "DNSNames")]
    dns_names: Option<Vec<String>>,
}

/// Networks of a container, by the name that clients see. The values are boxed to save memory: a `BTreeMap`
/// allocates space for eleven entries at once, and most containers have one network.
pub(super) type JoinedNetworks = BTreeMap<String, Box<JoinedNetwork>>;

/// Returns the settings and addresses of a container in each of its networks.
pub(super) fn describe_endpoints(
    container: &Container,
    networks: &Networks,
    details: Option<Details<'_>>,
    version: ApiVersion,
) -> JoinedNetworks {
    let id = container.id();
    let mut endpoints = JoinedNetworks::new();
    let joined = network_names(container);
    for name in &joined {
        let endpoint = describe_cluster_endpoint(container, &id, name, networks.get(*name), details, version);
        // A node's socket shows `net@node` as `net`. If the container is also in the cluster-wide network
        // `net`, which is sorted first, the full name is kept to tell the two apart.
        let short_name = container.shown_name(name);
        let shown_name = if endpoints.contains_key(short_name) { *name } else { short_name };
        endpoints.insert(shown_name.to_owned(), Box::new(endpoint));
    }
    let mode = container.summary().network_mode.as_str();
    if joined.is_empty() && is_predefined(mode) {
        let name = if matches!(mode, "" | "default") { "bridge" } else { mode };
        let endpoint = describe_predefined_endpoint(name, &id, details, container.is_running());
        endpoints.insert(name.to_owned(), Box::new(endpoint));
    }
    endpoints
}

/// Returns the entry for the cluster network with the full name `name`. `network` is `None` if the cluster's
/// list of networks does not have it.
fn describe_cluster_endpoint(
    container: &Container,
    container_id: &str,
    name: &str,
    network: Option<&v1::Network>,
    details: Option<Details<'_>>,
    version: ApiVersion,
) -> JoinedNetwork {
    let settings = container.task.networks.get(name).or_else(|| container.spec().networks.get(name));
    let settings = settings.cloned().unwrap_or_default();
    let network_id = match network {
        // As in Docker, a network that was removed while the container was stopped has no id.
        _ if settings.removed => String::new(),
        Some(network) => networks::id_of(network),
        // Clients expect an id, so one is derived from the name alone.
        None => networks::id_of_predefined(name),
    };

    let assigned = container.addresses().find(|assigned| assigned.network == name);
    let address = assigned.map_or("", |assigned| &assigned.address);
    // Gateway and prefix length are shown only together with an address.
    let subnet = match network {
        Some(network) if !address.is_empty() => find_node_subnet(network, &container.task.node_id),
        _ => None,
    };
    // An IPv6 address consists of a fixed prefix of `IPV6_PREFIX_LENGTH` bits and the IPv4 address.
    let has_ipv6 = network.and_then(|network| network.spec.as_ref()).is_some_and(|spec| spec.ipv6);
    let ipv6_subnet = if has_ipv6 { subnet } else { None };
    let ipv6_address = if has_ipv6 { address.parse().ok().map(ipv6_of) } else { None };

    let short_id = ids::short(container_id);
    let mut aliases = settings.aliases;
    let mut dns_names = vec![local_name(&container.name()).to_owned()];
    dns_names.extend(aliases.iter().cloned());
    dns_names.push(short_id.to_owned());
    // Clients before API version 1.45 expect the short id among the aliases.
    if version < ApiVersion(45) {
        aliases.push(short_id.to_owned());
    }

    let requested = details.and_then(|details| details.endpoint(name, &network_id));
    // `settings.address` is the address that the user has chosen, if any.
    let ipam_config = IpamConfig { ipv4_address: settings.address, ..IpamConfig::default() };
    JoinedNetwork {
        ipam_config: Some(ipam_config).filter(|config| !config.ipv4_address.is_empty()),
        links: requested.and_then(|endpoint| endpoint.links.clone()),
        aliases: Some(aliases).filter(|aliases| !aliases.is_empty()),
        mac_address: details.map_or("", |details| details.mac_address(requested)).to_owned(),
        driver_opts: requested.and_then(|endpoint| endpoint.driver_opts.clone()),
        gw_priority: settings.priority,
        endpoint_id: match address {
            "" => String::new(),
            _ => ids::endpoint_id(container_id, &network_id),
        },
        network_id,
        gateway: subnet.map(|subnet| subnet.gateway().to_string()).unwrap_or_default(),
        ip_address: address.to_owned(),
        ip_prefix_len: subnet.map_or(0, Subnet::prefix),
        ipv6_gateway: ipv6_subnet.map(|subnet| ipv6_of(subnet.gateway()).to_string()).unwrap_or_default(),
        global_ipv6_address: ipv6_address.map(|address| address.to_string()).unwrap_or_default(),
        global_ipv6_prefix_len: ipv6_subnet.map_or(0, |subnet| IPV6_PREFIX_LENGTH + subnet.prefix()),
        dns_names: Some(dns_names),
    }
}

/// Returns the entry of a predefined network. Only the node knows the addresses there, so they are empty
/// without `details`.
fn describe_predefined_endpoint(
    name: &str,
    container: &str,
    details: Option<Details<'_>>,
    is_running: bool,
) -> JoinedNetwork {
    let network_id = networks::id_of_predefined(name);
    let live = details.and_then(|details| details.live);
    let requested = details.and_then(|details| details.endpoint(name, &network_id));
    let ip_address = live.map(|live| live.address.clone()).unwrap_or_default();
    JoinedNetwork {
        mac_address: live.map(|live| live.mac_address.clone()).unwrap_or_default(),
        driver_opts: requested.and_then(|endpoint| endpoint.driver_opts.clone()),
        endpoint_id: if is_running { ids::endpoint_id(container, &network_id) } else { String::new() },
        network_id,
        gateway: live.map(|live| live.gateway.clone()).unwrap_or_default(),
        ip_prefix_len: if ip_address.is_empty() { 0 } else { BRIDGE_PREFIX },
        ip_address,
        ..JoinedNetwork::default()
    }
}

/// Prefix length of the subnets from which nodes choose the subnet of their bridge.
pub(super) const BRIDGE_PREFIX: u8 = 20;

/// Returns the part of a network's address range that belongs to a node.
fn find_node_subnet(network: &v1::Network, node: &str) -> Option<Subnet> {
    network.parts.iter().find(|part| part.node_id == node)?.subnet.parse().ok()
}

/// Returns the published ports of a running container. There are two kinds:
///
/// * Ports that only its node publishes. The node reports them in the task.
/// * Ports with the mode `ingress`, which every node publishes. The cluster chose their numbers when the
///   container was created, and stored them in the spec.
fn published_ports(container: &Container) -> Vec<v1::PublishedPort> {
    let on_every_node = container.spec().ports.iter().filter_map(|port| {
        // As in a swarm, such ports of a service are shown for the service, and not for its containers.
        let is_shown = container.is_standalone() && port.mode == PortMode::Ingress.keyword();
        if !is_shown {
            return None;
        }
        let published = port.published?;
        let protocol = port.protocol.clone();
        Some(v1::PublishedPort { published, target: port.target, protocol, ..v1::PublishedPort::default() })
    });
    container.task.ports.iter().cloned().chain(on_every_node).collect()
}

/// Returns the ports for a list: published ones with their number on the node, and exposed ones.
pub(super) fn list_ports(container: &Container) -> Vec<Value> {
    if !container.is_running() {
        return Vec::new();
    }
    let mut ports: Vec<Value> = Vec::new();
    let mut published = BTreeSet::new();
    for port in &published_ports(container) {
        published.insert(port_name(port));
        ports.push(json!({
            "IP": host_ip(port), "PrivatePort": port.target, "PublicPort": port.published, "Type": protocol(port),
        }));
    }
    for name in container.summary().ports.iter().filter(|name| !published.contains(*name)) {
        let (number, protocol) = name.split_once('/').unwrap_or((name, "tcp"));
        if let Ok(number) = number.parse::<u16>() {
            ports.push(json!({ "PrivatePort": number, "Type": protocol }));
        }
    }
    ports
}

/// Returns the ports for inspect: `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "32768"}]}`. An exposed port
/// that is not published is `null`.
pub(super) fn inspect_ports(container: &Container, definition: &Definition) -> Map<String, Value> {
    let mut ports = Map::new();
    if !container.is_running() {
        return ports;
    }
    for name in definition.config.exposed_ports.iter().flat_map(|ports| ports.keys()) {
        ports.insert(name.clone(), Value::Null);
    }
    for port in &published_ports(container) {
        let binding = json!({ "HostIp": host_ip(port), "HostPort": port.published.to_string() });
        match ports.entry(port_name(port)).or_insert(Value::Null) {
            Value::Array(bindings) => bindings.push(binding),
            missing => *missing = json!([binding]),
        }
    }
    ports
}

fn host_ip(port: &v1::PublishedPort) -> &str {
    if port.host_ip.is_empty() { ALL_ADDRESSES } else { &port.host_ip }
}

fn protocol(port: &v1::PublishedPort) -> &str {
    if port.protocol.is_empty() { "tcp" } else { &port.protocol }
}

fn port_name(port: &v1::PublishedPort) -> String {
    format!("{}/{}", port.target, protocol(port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::{container::tests::container, request::Config};
    use std::sync::Arc;

    fn with_port(phase: &str) -> Container {
        let mut container = container("web", phase);
        let port = v1::PublishedPort { published: 8080, target: 80, ..v1::PublishedPort::default() };
        let local = v1::PublishedPort { published: 81, host_ip: "127.0.0.1".to_owned(), ..port.clone() };
        container.task.ports = vec![port, local];
        container
    }

    #[test]
    fn published_ports_have_the_forms_of_docker() {
        let ports = list_ports(&with_port("running"));
        assert_eq!(
            ports[0],
            json!({ "IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 8080, "Type": "tcp" })
        );
        let exposed = json!({ "80/tcp": {}, "81/udp": {} })
            .as_object()
            .cloned()
            .map(|ports| ports.into_iter().collect());
        let config = Config { exposed_ports: exposed, ..Config::default() };
        let definition = Definition { config, ..Definition::default() };
        let ports = inspect_ports(&with_port("running"), &definition);
        let expected = json!({
            "80/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "8080" }, { "HostIp": "127.0.0.1", "HostPort": "81" }],
            "81/udp": null,
        });
        assert_eq!(Value::Object(ports), expected);
        assert!(list_ports(&with_port("exited")).is_empty());
    }

    #[test]
    fn the_network_for_ports_on_every_node_is_hidden() {
        let mut container = container("web", "running");
        container.task.networks = BTreeMap::from([("ingress".to_owned(), v1::NetworkUse::default())]);
        let address = v1::TaskAddress { network: "ingress".to_owned(), address: "10.64.4.7".to_owned() };
        container.task.addresses = vec![address];
        let endpoints = describe_endpoints(&container, &Networks::new(), None, ApiVersion::MAX);
        assert_eq!(endpoints.keys().collect::<Vec<_>>(), ["bridge"]);
    }

    #[test]
    fn ports_on_every_node_are_shown() {
        let mut container = container("web", "running");
        let port = |mode: &str| v1::Port {
            target: 80,
            published: Some(30000),
            protocol: "tcp".to_owned(),
            mode: mode.to_owned(),
            ..v1::Port::default()
        };
        let mut service = v1::Service::clone(&container.service);
        let template = service.spec.as_mut().and_then(|spec| spec.template.as_mut());
        let spec = template.and_then(|template| template.container.as_mut()).unwrap();
        // Only the first port is shown: the node reports the port with the mode `host` when it has published
        // it.
        spec.ports = vec![port("ingress"), port("host")];
        container.service = Arc::new(service);
        let expected = json!({ "80/tcp": [{ "HostIp": "0.0.0.0", "HostPort": "30000" }] });
        assert_eq!(Value::Object(inspect_ports(&container, &Definition::default())), expected);
        assert_eq!(list_ports(&container).len(), 1);
    }

    #[test]
    fn a_container_is_in_its_networks() {
        let mut container = container("web", "running");
        let in_bridge = describe_endpoints(&container, &Networks::new(), None, ApiVersion::MAX);
        assert_eq!(in_bridge.keys().collect::<Vec<_>>(), ["bridge"]);
        let back = v1::Network {
            name: "back".to_owned(),
            parts: vec![v1::NetworkPart {
                node_id: "a1".to_owned(),
                subnet: "10.64.4.0/24".to_owned(),
                ..v1::NetworkPart::default()
            }],
            ..v1::Network::default()
        };
        "a1".clone_into(&mut container.task.node_id);
        let settings = v1::NetworkUse { aliases: vec!["db".to_owned()], ..v1::NetworkUse::default() };
        container.task.networks = BTreeMap::from([("back".to_owned(), settings.clone())]);
        let address = v1::TaskAddress { network: "back".to_owned(), address: "10.64.4.7".to_owned() };
        container.task.addresses = vec![address];
        let network = back.clone();
        let networks = Networks::from([("back".to_owned(), back)]);
        let joined = describe_endpoints(&container, &networks, None, ApiVersion::MAX);
        let back = &joined["back"];
        assert_eq!((back.gateway.as_str(), back.ip_prefix_len), ("10.64.4.1", 24));
        assert_eq!((back.aliases.clone(), joined.len()), (Some(vec!["db".to_owned()]), 1));
        let id = ids::short(&container.id()).to_owned();
        assert_eq!(json!(back)["DNSNames"], json!(["web", "db", id]));
        let old = describe_endpoints(&container, &networks, None, ApiVersion(44));
        assert_eq!(json!(old)["back"]["Aliases"], json!(["db", id]));

        let spec = v1::NetworkSpec { ipv6: true, ..v1::NetworkSpec::default() };
        let networks = Networks::from([("back".to_owned(), v1::Network { spec: Some(spec), ..network })]);
        let joined = describe_endpoints(&container, &networks, None, ApiVersion::MAX);
        let back = json!(joined["back"]);
        assert_eq!(
            (&back["GlobalIPv6Address"], &back["GlobalIPv6PrefixLen"], &back["IPv6Gateway"]),
            (&json!("fd77:6861:7266:1::a40:407"), &json!(120), &json!("fd77:6861:7266:1::a40:401"))
        );

        container.task.addresses.clear();
        let removed = v1::NetworkUse { removed: true, ..settings };
        container.task.networks = BTreeMap::from([("back".to_owned(), removed)]);
        let joined = describe_endpoints(&container, &networks, None, ApiVersion::MAX);
        assert_eq!(joined["back"].network_id, "");
    }
}
