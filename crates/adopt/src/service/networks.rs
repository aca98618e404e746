//! Translates a service's networks, names and ports.

use std::net::Ipv4Addr;

use serde_json::{Map, Value};
use wharf_cluster::model::MTU_OPTION;

use super::Service;
use crate::docker::{self, entries, is_set, items, put, text, texts};
use crate::draft::Draft;

/// `image` is the `Config` of the image. `settings` already has a `network_mode` other than `bridge`.
pub(super) fn add(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    image: &Value,
    settings: &mut Map<String, Value>,
) {
    let container = service.container;
    let name = docker::name(container);
    if service.replicas.len() == 1
        && (!has_generated_name(container) || text(&service.own["container_name"]) == name)
    {
        put(settings, "container_name", name);
    }
    report_addresses(draft, service);
    let config = &container["HostConfig"];
    let mode = text(&config["NetworkMode"]);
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
    } else if !container["NetworkSettings"]["Networks"]["bridge"].is_null() {
        draft.note(format!("{} leaves the default bridge, and keeps its other networks", service.name));
    }
    if ["bridge", "default"].contains(&mode) && is_set(&config["Links"]) {
        draft.refuse(format!("{name} has links on the default bridge: connect both containers to a network"));
    }
    let mut networks = Map::new();
    for (network, endpoint) in endpoints {
        let mut attachment = Map::new();
        put(&mut attachment, "aliases", list_aliases(draft, service, network, endpoint));
        put(&mut attachment, "ipv4_address", endpoint["IPAMConfig"]["IPv4Address"].clone());
        put(&mut attachment, "gw_priority", endpoint["GwPriority"].clone());
        // Wharf warns that these have no effect.
        put(&mut attachment, "ipv6_address", endpoint["IPAMConfig"]["IPv6Address"].clone());
        put(&mut attachment, "link_local_ips", endpoint["IPAMConfig"]["LinkLocalIPs"].clone());
        put(&mut attachment, "driver_opts", endpoint["DriverOpts"].clone());
        // New engines do not show whether an address was chosen or generated.
        let mac_address = text(&service.own["mac_address"]);
        if !mac_address.is_empty() && mac_address.eq_ignore_ascii_case(text(&endpoint["MacAddress"])) {
            put(settings, "mac_address", mac_address);
        }
        networks.insert(declare(draft, network), Value::Object(attachment));
    }
    put(settings, "networks", networks);
}

/// Names the settings with an address in a subnet that Docker has chosen, such as `172.17.0.1`.
fn report_addresses(draft: &mut Draft<'_>, service: &Service<'_>) {
    let (host, container) = (draft.context.host, service.container);
    let variables = texts(&container["Config"]["Env"]).into_iter().filter_map(|entry| entry.split_once('='));
    let mut values = Vec::from_iter(variables);
    for (key, list) in
        [("command", &container["Config"]["Cmd"]), ("extra_hosts", &container["HostConfig"]["ExtraHosts"])]
    {
        values.extend(texts(list).into_iter().map(|value| (key, value)));
    }
    for network in &host.networks {
        let name = text(&network["Name"]);
        let is_kept =
            is_set(&draft.find_own("networks", name)["ipam"]) || docker::has_fixed_address(host, name);
        let Some(subnet) = docker::find_subnet(network).filter(|_| !is_kept) else { continue };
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
pub(crate) fn has_generated_name(container: &Value) -> bool {
    let parts = ["project", "service", "container-number"]
        .map(|key| docker::label(container, &format!("com.docker.compose.{key}")));
    ["-", "_"].into_iter().any(|separator| parts.join(separator) == docker::name(container))
}

fn add_names(draft: &Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let (config, host_config) = (&service.container["Config"], &service.container["HostConfig"]);
    let hostname = text(&config["Hostname"]);
    // RabbitMQ finds its data by the host name, and would start empty with another one.
    let is_generated = docker::is_id(hostname, 12) && !text(&config["Image"]).contains("rabbitmq");
    let is_of_machine =
        text(&host_config["NetworkMode"]) == "host" && hostname == text(&draft.context.host.info["Name"]);
    if text(&host_config["UTSMode"]) != "host" {
        if !is_generated && !is_of_machine {
            put(settings, "hostname", hostname);
        }
        put(settings, "domainname", config["Domainname"].clone());
    }
    put(settings, "mac_address", config["MacAddress"].clone());
    for (field, key) in [("Dns", "dns"), ("DnsOptions", "dns_opt"), ("DnsSearch", "dns_search")] {
        put(settings, key, host_config[field].clone());
    }
    let hosts =
        texts(&host_config["ExtraHosts"]).into_iter().filter_map(|entry| entry.split_once(['=', ':']));
    put(settings, "extra_hosts", Vec::from_iter(hosts.map(|(name, address)| format!("{name}={address}"))));
}

fn add_ports(draft: &mut Draft<'_>, service: &Service<'_>, image: &Value, settings: &mut Map<String, Value>) {
    let config = &service.container["HostConfig"];
    let exposed = Vec::from_iter(entries(&service.container["Config"]["ExposedPorts"]).map(|(port, _)| port));
    let is_bound = |port: &str| is_set(&config["PortBindings"][port]);
    let mut bindings = Vec::new();
    for (port, list) in entries(&config["PortBindings"]) {
        bindings.extend(items(list).iter().map(|binding| (port, binding)));
    }
    if is_set(&config["PublishAllPorts"]) {
        let unbound: &Value = &Value::Null;
        bindings.extend(exposed.iter().copied().filter(|port| !is_bound(port)).map(|port| (port, unbound)));
    }
    let mut ports = Vec::new();
    for (port, binding) in bindings {
        let (target, protocol) = port.split_once('/').unwrap_or((port.as_str(), "tcp"));
        let published = text(&binding["HostPort"]).trim_start_matches('0');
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
        put(&mut entry, "host_ip", binding["HostIp"].clone());
        if draft.context.survey.cluster_nodes > 1 && !is_set(&binding["HostIp"]) {
            draft.note(format!("every node publishes the ports of {}", service.name));
        }
        ports.push(Value::Object(entry));
    }
    put(settings, "ports", ports);
    let own =
        exposed.into_iter().filter(|port| !is_bound(port) && image["ExposedPorts"][port.as_str()].is_null());
    put(settings, "expose", Vec::from_iter(own.cloned()));
}

/// Returns the names of a service in a network, other than its own name, `container_name` and host name.
fn list_aliases(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    network: &str,
    endpoint: &Value,
) -> Vec<String> {
    let host = draft.context.host;
    let names = Vec::from_iter(service.replicas.iter().copied().map(docker::name));
    let mut aliases = texts(&endpoint["Aliases"]);
    // A link is `CONTAINER:ALIAS`, and is recorded with the container that uses it.
    for other in &host.containers {
        let links = texts(&other["NetworkSettings"]["Networks"][network]["Links"]);
        let links = links.into_iter().filter_map(|link| link.split_once(':'));
        aliases.extend(links.filter(|(target, _)| names.contains(target)).map(|(_, alias)| alias));
    }
    let hostname = text(&service.container["Config"]["Hostname"]);
    // Compose adds `SERVICE-NUMBER` for each link.
    let is_numbered = |alias: &str| {
        let number = alias.strip_prefix(service.name).and_then(|rest| rest.strip_prefix(['-', '_']));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
            && !texts(&endpoint["Aliases"]).contains(&alias)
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
    let network = docker::find_named(&host.networks, name);
    let key = draft.choose_key(&host.networks, name, "com.docker.compose.network");
    let driver = text(&network["Driver"]);
    if !["", "bridge", "overlay"].contains(&driver) {
        draft.refuse(format!(
            "the network {name} has the driver {driver}: move it by hand, with a CNI plugin"
        ));
    }
    let own = draft.find_own("networks", name);
    let is_external = text(&network["Labels"]["com.docker.compose.project"]) != draft.project.name
        || is_set(&own["external"]);
    let mut settings = Map::new();
    put(&mut settings, "name", name);
    draft.stack.used_networks.insert(name.to_owned());
    let mut lost = Vec::from_iter(entries(&network["Options"]).map(|(option, _)| option.as_str()));
    lost.retain(|option| !option.starts_with("com.docker.network.enable_ipv") && !option.contains("vxlanid"));
    if is_external {
        put(&mut settings, "external", true);
        draft.stack.external_networks.insert(name.to_owned());
        lost.extend(is_set(&network["EnableIPv6"]).then_some("IPv6"));
    } else {
        put(&mut settings, "internal", network["Internal"].clone());
        put(&mut settings, "enable_ipv6", network["EnableIPv6"].clone());
        put(&mut settings, "labels", docker::list_own_labels(&network["Labels"]));
        let mut options = Map::new();
        put(&mut options, MTU_OPTION, network["Options"][MTU_OPTION].clone());
        put(&mut settings, "driver_opts", options);
        lost.retain(|option| *option != MTU_OPTION);
        let is_chosen = is_set(&own["ipam"]) || docker::has_fixed_address(host, name);
        if let Some(subnet) = docker::find_subnet(network).filter(|_| is_chosen) {
            put(&mut settings, "ipam", serde_json::json!({"config": [{"subnet": subnet}]}));
        }
    }
    // A network that another project has created comes with that project's file.
    let creator = text(&network["Labels"]["com.docker.compose.project"]);
    let context = draft.context;
    let others = context.projects.iter().filter(|project| is_external && project.name == creator);
    let has_other_owner = others
        .flat_map(|project| project.services.values().flatten())
        .any(|member| !context.is_replaced(member) && !member["NetworkSettings"]["Networks"][name].is_null());
    if !lost.is_empty() && !has_other_owner {
        draft.note(format!("the network {name} loses {}", lost.join(", ")));
    }
    draft.declare("networks", &key, settings);
    key
}
