//! Lists for `wharf doctor` and `wharf upgrade` which published ports are open, and to whom.

use crate::{
    client::{Client, list_request},
    failure::{Failure, Result},
};
use wharf_model::{
    FIREWALL_TOPIC, ServiceName,
    exposure::{DatabaseHints, list_exposures},
};
use wharf_proto::{
    Invalid,
    convert::{convert_port, parse_allowed_sources},
    v1::{Kind, Node, Service},
};
use wharf_units::text::clean_output_line;

/// Returns a line for each published port, and for each service that uses the ports of its nodes directly.
///
/// # Errors
/// If the request fails.
pub(super) async fn describe_open_ports(client: &Client) -> Result<Vec<String>> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let mut lines = Vec::new();
    for service in services.iter().filter(|service| !service.removing) {
        let described = describe_service(service).map_err(|error| {
            Failure::failed(format!("cannot read the ports of {}: {error}", service.name))
        })?;
        lines.extend(described.iter().map(|line| clean_output_line(line)));
    }
    Ok(lines)
}

fn describe_service(service: &Service) -> std::result::Result<Vec<String>, Invalid> {
    let (Some(spec), Ok(name)) = (&service.spec, service.name.parse::<ServiceName>()) else {
        return Ok(Vec::new());
    };
    let Some(container) = spec.template.as_ref().and_then(|template| template.container.as_ref()) else {
        return Ok(Vec::new());
    };
    if container.network_mode == "host" {
        return Ok(vec![format!(
            "open: {name}: it listens on each task's node itself, so that node's firewall decides"
        )]);
    }
    let ports =
        container.ports.iter().cloned().map(convert_port).collect::<std::result::Result<Vec<_>, _>>()?;
    let open_databases =
        service.open_database_ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect();
    let name_of_image = container.lifecycle.as_ref().map(|lifecycle| lifecycle.image_name.as_str());
    let image = name_of_image.filter(|name| !name.is_empty()).unwrap_or(&container.image);
    let hints = DatabaseHints::new(image, &container.environment);
    let exposures =
        list_exposures(&ports, &hints, &parse_allowed_sources(&spec.allowed_sources)?, &open_databases);
    Ok(exposures.iter().map(|exposure| format!("open: {name}: {exposure}")).collect())
}

/// Returns a line for each service and node with ports that stay open only because they were open before.
///
/// # Errors
/// If a request fails.
pub(super) async fn describe_inherited_ports(client: &Client) -> Result<Vec<String>> {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
    let nodes: Vec<Node> = client.list(&list_request(Kind::Node)).await?;
    let of_services = services.iter().filter(|service| !service.removing).flat_map(|service| {
        service.open_database_ports.iter().map(move |port| {
            format!(
                "service {}: its database port {port} is open to everybody. Name its clients with x-wharf-allow or \
                 the label wharf.allow, or stop publishing it",
                service.name
            )
        })
    });
    let of_nodes = nodes.iter().filter_map(|node| {
        Some(format!("node {}: {}", node.name, node.description.as_ref()?.limitations.get(FIREWALL_TOPIC)?))
    });
    Ok(of_services.chain(of_nodes).map(|line| clean_output_line(&line)).collect())
}
