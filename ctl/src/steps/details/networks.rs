//! Addresses and ports in the details of a service.

use super::add_line;
use crate::{
    client::{Client, into_networks, list_request},
    failure::Result,
};
use wharf_model::{PortMode, keywords::Keyword};
use wharf_proto::v1::{ContainerSpec, Kind, Network, Port, Service};

/// Returns all networks if the service uses one. Otherwise, none are requested.
pub(super) async fn list_networks(client: &Client, service: &Service) -> Result<Vec<Network>> {
    if container_spec(service).is_none_or(|container| container.networks.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(into_networks(client.get(&list_request(Kind::Network)).await?))
}

fn container_spec(service: &Service) -> Option<&ContainerSpec> {
    service.spec.as_ref()?.template.as_ref()?.container.as_ref()
}

/// Appends the addresses of a service in its networks, and its published ports.
pub(super) fn add_service_addresses(service: &Service, networks: &[Network], text: &mut String) {
    let Some(container) = container_spec(service) else { return };
    for network in networks.iter().filter(|network| container.networks.contains_key(&network.name)) {
        if let Some(member) = network.services.iter().find(|member| member.service_id == service.id) {
            add_line(text, "Address", &format!("{} in {}", member.address, network.name));
        }
    }
    add_ports(container, text);
    for rule in service.spec.iter().flat_map(|spec| &spec.allowed_sources) {
        let sources = if rule.sources.is_empty() { "nobody".to_owned() } else { rule.sources.join(", ") };
        let ports = match (rule.first_target, rule.last_target) {
            (1, 65_535) => "all ports".to_owned(),
            (first, last) if first == last => format!("port {first}"),
            (first, last) => format!("ports {first}-{last}"),
        };
        add_line(text, "Allowed", &format!("{sources} for {ports}"));
    }
}

fn add_ports(container: &ContainerSpec, text: &mut String) {
    for port in &container.ports {
        let scope = if PortMode::from_keyword(&port.mode) == Some(PortMode::Ingress) {
            "every node"
        } else {
            "each task's node"
        };
        add_line(
            text,
            "Port",
            &format!("{} -> {}/{} on {scope}", format_published(port), port.target, port.protocol),
        );
    }
}

fn format_published(port: &Port) -> String {
    let number = match (port.published, &port.among) {
        (Some(number), _) => number.to_string(),
        (None, Some(range)) => format!("one of {}-{}", range.first, range.last),
        (None, None) => "any".to_owned(),
    };
    match port.host_ip.as_deref() {
        None | Some("") => number,
        Some(address) if address.contains(':') => format!("[{address}]:{number}"),
        Some(address) => format!("{address}:{number}"),
    }
}
