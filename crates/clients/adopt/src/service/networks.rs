//! Translates a service's networks, names and ports.

use std::net::Ipv4Addr;

use serde_json::{Map, Value};
use wharf_model::MTU_OPTION;

use super::Service;
use crate::api::{Config, Container, Endpoint, Network, PortBinding, find_value};
use crate::docker;
use crate::document::{put, to_object};
use crate::draft::Draft;

/// `image` is the `Config` of the image. `settings` already has a `network_mode` other than `bridge`.
pub(super) fn add(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    image: &Config,
    settings: &mut Map<String, Value>,
) {
    let container = service.container;
    let name = container.name();
    if service.replicas.len() == 1
        && (!has_generated_name(container)
            || service.own.and_then(|own| own.container_name.as_deref()) == Some(name))
    {
        put(settings, "container_name", name);
    }
    report_addresses(draft, service);
    let config = &container.host_config;
    let mode = config.network_mode.as_str();
    if mode.starts_with("container:") {
        return;
    }
    add_names(draft, service, settings);
    if ["host", "none"].contains(&mode) {
        return;
    }
    add_ports(draft, service, image, settings);
    let endpoints = docker::list_endpoints(container);
    if endpoints.is_empty() {
        put(settings, "network_mode", "bridge");
    } else if container.network_settings.networks.contains_key("bridge") {
        draft.note(format!("{} leaves the default bridge, and keeps its other networks", service.name));
    }
    if ["bridge", "default"].contains(&mode) && !config.links.is_empty() {
        draft.refuse(format!("{name} has links on the default bridge: connect both containers to a network"));
    }
    let mut networks = Map::new();
    for (network, endpoint) in endpoints {
        let mut attachment = Map::new();
        put(&mut attachment, "aliases", list_aliases(draft, service, network, endpoint));
        let fixed = endpoint.fixed.clone().unwrap_or_default();
        put(&mut attachment, "ipv4_address", fixed.ipv4);
        put(&mut attachment, "gw_priority", endpoint.gw_priority);
        // Wharf warns that these have no effect.
        put(&mut attachment, "ipv6_address", fixed.ipv6);
        put(&mut attachment, "link_local_ips", fixed.link_local);
        put(&mut attachment, "driver_opts", to_object(&endpoint.driver_opts));
        // New engines do not show whether an address was chosen or generated.
        if let Some(mac_address) = service.own.and_then(|own| own.container.mac_address.as_deref())
            && mac_address.eq_ignore_ascii_case(&endpoint.mac_address)
        {
            put(settings, "mac_address", mac_address);
        }
        networks.insert(declare(draft, network), Value::Object(attachment));
    }
    put(settings, "networks", networks);
}

/// Names the settings with an address in a subnet that Docker has chosen, such as `172.17.0.1`.
fn report_addresses(draft: &mut Draft<'_>, service: &Service<'_>) {
    let (host, container) = (draft.context.host, service.container);
    let mut values = Vec::from_iter(container.config.list_variables());
    for (key, list) in
        [("command", &container.config.cmd), ("extra_hosts", &container.host_config.extra_hosts)]
    {
        values.extend(list.iter().map(|value| (key, value.as_str())));
    }
    for network in &host.networks {
        let name = network.name.as_str();
        let is_kept = draft.has_chosen_subnet(name);
        let Some(subnet) = network.find_subnet().filter(|_| !is_kept) else { continue };
        for (key, _) in values.iter().filter(|(_, value)| has_address_in(value, subnet)) {
            draft.warn(format!(
                "{key} of {} has an address in Docker's network {name} ({subnet}), which changes: use a name",
                service.name
            ));
        }
    }
}

fn has_address_in(value: &str, subnet: &str) -> bool {
    let Some((base, length)) = subnet.split_once('/') else { return false };
    let (Ok(base), Ok(length)) = (base.parse::<Ipv4Addr>(), length.parse::<u32>()) else { return false };
    let words = value.split(|c: char| !c.is_ascii_digit() && c != '.');
    let mut addresses = words.filter_map(|word| word.parse::<Ipv4Addr>().ok());
    addresses.any(|address| (address.to_bits() ^ base.to_bits()).leading_zeros() >= length)
}

/// Returns whether Compose has derived the name of a container from its project, service and number.
pub(crate) fn has_generated_name(container: &Container) -> bool {
    let parts = ["project", "service", "container-number"]
        .map(|key| container.label(&format!("com.docker.compose.{key}")));
    ["-", "_"].into_iter().any(|separator| parts.join(separator) == container.name())
}

fn add_names(draft: &Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let (config, host_config) = (&service.container.config, &service.container.host_config);
    let hostname = config.hostname.as_str();
    // RabbitMQ finds its data by the host name, and would start empty with another one.
    let is_generated = docker::is_id(hostname, 12) && !config.image.contains("rabbitmq");
    let is_of_machine = host_config.network_mode == "host" && hostname == draft.context.host.info.name;
    if host_config.uts_mode != "host" {
        if !is_generated && !is_of_machine {
            put(settings, "hostname", hostname);
        }
        put(settings, "domainname", config.domainname.as_str());
    }
    put(settings, "mac_address", config.mac_address.as_str());
    put(settings, "dns", host_config.dns.clone());
    put(settings, "dns_opt", host_config.dns_options.clone());
    put(settings, "dns_search", host_config.dns_search.clone());
    let hosts = host_config.extra_hosts.iter().filter_map(|entry| entry.split_once(['=', ':']));
    put(settings, "extra_hosts", Vec::from_iter(hosts.map(|(name, address)| format!("{name}={address}"))));
}

fn add_ports(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    image: &Config,
    settings: &mut Map<String, Value>,
) {
    let config = &service.container.host_config;
    let exposed = Vec::from_iter(service.container.config.exposed_ports.keys());
    let is_bound = |port: &str| config.port_bindings.get(port).is_some_and(|list| !list.is_empty());
    let unbound = PortBinding::default();
    let mut bindings = Vec::new();
    for (port, list) in &config.port_bindings {
        bindings.extend(list.iter().map(|binding| (port, binding)));
    }
    if config.publish_all_ports {
        bindings.extend(exposed.iter().copied().filter(|port| !is_bound(port)).map(|port| (port, &unbound)));
    }
    let mut ports = Vec::new();
    for (port, binding) in bindings {
        let (target, protocol) = port.split_once('/').unwrap_or((port.as_str(), "tcp"));
        let published = binding.host_port.trim_start_matches('0');
        if published.is_empty() || published.contains('-') {
            draft.note(format!(
                "{} may get another published port for {port}, which has no fixed one",
                service.name
            ));
        }
        let mut entry = Map::new();
        put(&mut entry, "target", target.parse::<u16>().unwrap_or(0));
        put(&mut entry, "published", published);
        put(&mut entry, "protocol", protocol);
        put(&mut entry, "host_ip", binding.host_ip.as_str());
        if draft.context.survey.cluster_nodes > 1 && binding.host_ip.is_empty() {
            draft.note(format!("every node publishes the ports of {}", service.name));
        }
        ports.push(Value::Object(entry));
    }
    put(settings, "ports", ports);
    let own = exposed
        .into_iter()
        .filter(|port| !is_bound(port) && !image.exposed_ports.contains_key(port.as_str()));
    put(settings, "expose", Vec::from_iter(own.cloned()));
}

/// Returns the names of a service in a network, other than its own name, `container_name` and host name.
fn list_aliases(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    network: &str,
    endpoint: &Endpoint,
) -> Vec<String> {
    let host = draft.context.host;
    let names = Vec::from_iter(service.replicas.iter().copied().map(Container::name));
    let mut aliases = Vec::from_iter(endpoint.aliases.iter().map(String::as_str));
    // A link is `CONTAINER:ALIAS`, and is recorded with the container that uses it.
    for other in host.containers.iter().filter_map(|other| other.network_settings.networks.get(network)) {
        let links = other.links.iter().filter_map(|link| link.split_once(':'));
        aliases.extend(links.filter(|(target, _)| names.contains(target)).map(|(_, alias)| alias));
    }
    let hostname = service.container.config.hostname.as_str();
    // Compose adds `SERVICE-NUMBER` for each link.
    let is_numbered = |alias: &str| {
        let number = alias.strip_prefix(service.name).and_then(|rest| rest.strip_prefix(['-', '_']));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
            && !endpoint.aliases.iter().any(|own| own == alias)
    };
    aliases.retain(|alias| {
        !docker::is_id(alias, 12)
            && ![service.name, hostname].contains(alias)
            && !names.contains(alias)
            && !is_numbered(alias)
    });
    // Wharf's name server knows the names that Compose 2 and later generate.
    let is_known = |name: &str| {
        (1..=names.len()).any(|slot| name == format!("{}-{}-{slot}", draft.stack.name, service.name))
    };
    let lost = names.iter().copied().find(|name| !is_known(name));
    if let Some(lost) = lost.filter(|_| names.len() > 1) {
        draft.note(format!("the replicas of {} lose their own names, such as {lost}", service.name));
    } else if lost.is_some() && has_generated_name(service.container) {
        aliases.extend(names.iter().copied().filter(|name| name.len() <= 63));
    }
    aliases.sort_unstable();
    aliases.dedup();
    aliases.into_iter().map(str::to_owned).collect()
}

/// Declares a network, and returns its key.
fn declare(draft: &mut Draft<'_>, name: &str) -> String {
    let host = draft.context.host;
    // A worker of Swarm knows an overlay network only while a container runs in it.
    let unknown = Network::default();
    let network = docker::find_network(host, name).unwrap_or(&unknown);
    let key = draft.choose_key(name, "com.docker.compose.network", |name| {
        docker::find_network(host, name).map(|found| &found.labels)
    });
    let driver = network.driver.as_str();
    if !["", "bridge", "overlay"].contains(&driver) {
        draft.refuse(format!(
            "the network {name} has the driver {driver}: move it by hand, with a CNI plugin"
        ));
    }

    let is_external = find_value(&network.labels, "com.docker.compose.project") != draft.project.name
        || draft.find_own_network(name).is_some_and(|own| own.external);
    let mut settings = Map::new();
    put(&mut settings, "name", name);
    draft.stack.used_networks.insert(name.to_owned());
    let mut lost = Vec::from_iter(network.options.keys().map(String::as_str));
    lost.retain(|option| !option.starts_with("com.docker.network.enable_ipv") && !option.contains("vxlanid"));
    if is_external {
        put(&mut settings, "external", true);
        draft.stack.external_networks.insert(name.to_owned());
        lost.extend(network.enable_ipv6.then_some("IPv6"));
    } else {
        put(&mut settings, "internal", network.internal);
        put(&mut settings, "enable_ipv6", network.enable_ipv6);
        put(&mut settings, "labels", docker::list_own_labels(&network.labels));
        let mut options = Map::new();
        put(&mut options, MTU_OPTION, find_value(&network.options, MTU_OPTION));
        put(&mut settings, "driver_opts", options);
        lost.retain(|option| *option != MTU_OPTION);
        let is_chosen = draft.has_chosen_subnet(name);
        if let Some(subnet) = network.find_subnet().filter(|_| is_chosen) {
            put(&mut settings, "ipam", serde_json::json!({"config": [{"subnet": subnet}]}));
        }
    }
    // A network that another project has created comes with that project's file.
    let creator = find_value(&network.labels, "com.docker.compose.project");
    let context = draft.context;
    let others = context.projects.iter().filter(|project| is_external && project.name == creator);
    let has_other_owner = others
        .flat_map(|project| project.services.values().flatten())
        .any(|member| !context.is_replaced(member) && member.network_settings.networks.contains_key(name));
    if !lost.is_empty() && !has_other_owner {
        draft.note(format!("the network {name} loses {}", lost.join(", ")));
    }
    draft.declare("networks", &key, settings);
    key
}
