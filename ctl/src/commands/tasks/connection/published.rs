//! Finds the published port that a connection has gone to, and compares its `x-wharf-allow` with the sender.

use super::{find_container, join};
use crate::{
    client::{Client, into_tasks, list_request},
    failure::Result,
};
use std::net::IpAddr;
use wharf_model::{AddressRange, PortMode, Protocol, keywords::Keyword};
use wharf_proto::{
    convert::parse_allowed_sources,
    v1::{GetRequest, Kind, Node, ProbedConnection, Service, Task},
};

/// Port of a node that belongs to a service which the user may read.
pub(super) struct PublishedPort {
    service: String,
    node: String,
    /// Addresses that may connect; `None` if the service sets no limit.
    limit: Option<Vec<AddressRange>>,
    /// Address of the task as that node sees it.
    sender: Option<IpAddr>,
}

fn parse_address(node: &Node) -> Option<IpAddr> {
    node.description.as_ref()?.address.parse().ok()
}

fn is_tcp(protocol: &str) -> bool {
    Protocol::from_keyword(protocol) != Some(Protocol::Udp)
}

/// Returns the container's port behind a port that a service publishes on every node.
fn find_ingress_target(service: &Service, port: u32) -> Option<u32> {
    let mut ports = find_container(service)?.ports.iter();
    let found = ports.find(|own| {
        own.published == Some(port)
            && is_tcp(&own.protocol)
            && PortMode::from_keyword(&own.mode) == Some(PortMode::Ingress)
    });
    found.map(|found| found.target)
}

impl PublishedPort {
    /// Returns the port that `task` has tried, if the address is a node's, and one of `services` publishes
    /// it.
    pub(super) async fn find(
        client: &Client,
        services: &[Service],
        task: &Task,
        attempt: &ProbedConnection,
        port: u32,
    ) -> Result<Option<Self>> {
        let Ok(address) = attempt.address.parse::<IpAddr>() else { return Ok(None) };
        let nodes: Vec<Node> = client.list(&list_request(Kind::Node)).await?;
        // In a container, a loopback address is not the node's.
        let is_addressed = |node: &&Node| !address.is_loopback() && parse_address(node) == Some(address);
        let Some(node) = nodes.iter().find(is_addressed) else { return Ok(None) };
        let request = GetRequest { node: node.name.clone(), ..list_request(Kind::Task) };
        let tasks = into_tasks(client.get(&request).await?);
        // A port of a task takes precedence over one of every node.
        let of_task = tasks.iter().filter(|other| other.is_starting_or_running()).find_map(|other| {
            let found = other.ports.iter().find(|own| {
                let is_elsewhere =
                    own.host_ip.parse::<IpAddr>().is_ok_and(|at| at != address && !at.is_unspecified());
                own.published == port && is_tcp(&own.protocol) && !is_elsewhere
            })?;
            Some((services.iter().find(|service| service.name == other.service)?, found.target))
        });
        let of_service =
            || services.iter().find_map(|service| Some((service, find_ingress_target(service, port)?)));
        // Packets get the address of their node only when they leave it.
        let sender = if node.name == task.node {
            attempt.source_address.parse().ok()
        } else {
            nodes.iter().find(|own| own.name == task.node).and_then(parse_address)
        };
        Ok(of_task.or_else(of_service).and_then(|(service, target)| {
            let allowed = parse_allowed_sources(&service.spec.as_ref()?.allowed_sources).ok()?;
            let limit = allowed.find_limit(u16::try_from(target).ok()?);
            Some(PublishedPort { service: service.name.clone(), node: node.name.clone(), limit, sender })
        }))
    }

    /// Returns the rule of the port, with the address that it is compared with.
    pub(super) fn describe_rule(&self) -> String {
        let PublishedPort { service, node, limit, sender } = self;
        let rule = match limit {
            None => format!("{service} publishes the port on {node}, without a limit for tasks"),
            Some(ranges) => format!(
                "{service} publishes the port on {node}, and its x-wharf-allow admits: {}",
                join(ranges)
            ),
        };
        match sender.filter(|_| limit.is_some()) {
            Some(sender) => format!("{rule}; the task connects from {sender}"),
            None => rule,
        }
    }

    /// Returns why the port has not answered, unless the sender's address is unknown.
    pub(super) fn explain_silence(&self) -> Option<String> {
        let PublishedPort { service, node, limit, .. } = self;
        if let Some(ranges) = limit {
            let sender = self.sender?;
            if !ranges.iter().any(|range| range.contains(sender)) {
                return Some(format!(
                    "x-wharf-allow of {service} does not admit {sender}, so {node} drops the packets; list one \
                     network under networks: of both services and call {service} by its name, or add the address"
                ));
            }
        }
        Some(format!(
            "{service} admits the task, but its port on {node} does not answer; check that the service runs, \
             and the firewall of {node}"
        ))
    }
}
