//! Addresses at which the published ports of a stack are reachable, and ports that nodes cannot publish.

use crate::{
    client::{Client, into_nodes, into_tasks, list_request},
    client_addresses::{HOST_LABEL, format_address, label_connected_node, parse_remote_host},
    failure::{Failure, Result},
    output::print_line,
    steps::follow::list_stack_services,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};
use wharf_model::{NodeState, PortMode, TaskState, keywords::Keyword};
use wharf_proto::v1::{GetRequest, Kind, Node, Port, PublishedPort, Service, Task};

/// Maximum number of addresses that are listed for each port.
const MAX_ADDRESSES: usize = 3;

/// Prints the addresses of a stack's published ports, if it has any.
///
/// # Errors
/// If a request fails, standard output cannot be written, or a program of a node keeps one of the ports.
pub(crate) async fn print_published_ports(client: &Client, stack: &str) -> Result<()> {
    let services = list_stack_services(client, stack).await?;
    if !services.iter().any(|service| published_ports(service).next().is_some()) {
        return Ok(());
    }
    let all_nodes = list_request(Kind::Node);
    let own_tasks = GetRequest { stack: stack.to_owned(), ..list_request(Kind::Task) };
    let (nodes, tasks) = tokio::try_join!(client.get(&all_nodes), client.get(&own_tasks))?;
    let (mut nodes, tasks) = (into_nodes(nodes), into_tasks(tasks));
    reject_taken_ports(&services, &nodes)?;
    // The host through which this client reaches its controller is also a good address for the node on that
    // machine.
    label_connected_node(client, &mut nodes).await;
    let lines = format_ports(&services, &tasks, &nodes);
    if lines.is_empty() {
        return Ok(());
    }
    print_line("Published at:")?;
    lines.iter().try_for_each(|line| print_line(line))
}

/// Checks that all nodes publish the ports of a service.
///
/// # Errors
/// If a request fails, or a program of a node keeps one of the ports.
pub(crate) async fn check_service_ports(client: &Client, stack: &str, name: &str) -> Result<()> {
    let mut services = list_stack_services(client, stack).await?;
    services.retain(|service| service.name == name && published_ports(service).next().is_some());
    if services.is_empty() {
        return Ok(());
    }
    reject_taken_ports(&services, &into_nodes(client.get(&list_request(Kind::Node)).await?))
}

/// Fails if a node cannot publish an ingress port, because another process on that node listens on it.
pub(crate) fn reject_taken_ports(services: &[Service], nodes: &[Node]) -> Result<()> {
    let mut lines = Vec::new();
    for service in services {
        for port in published_ports(service).filter(|port| port.mode == PortMode::Ingress.keyword()) {
            let Some(number) = port.published else { continue };
            let port = format!("{number}/{}", if port.protocol == "udp" { "udp" } else { "tcp" });
            let keeps_port = |node: &&Node| {
                node.state() == Some(NodeState::Ready)
                    && node.description.as_ref().is_some_and(|found| found.taken_ports.contains(&port))
            };
            let names: Vec<&str> = nodes.iter().filter(keeps_port).map(|node| node.name.as_str()).collect();
            if !names.is_empty() {
                let service = &service.name;
                let names = names.join(", ");
                lines.push(format!(
                    "service {service}: another program has port {port} on {names}, and keeps it"
                ));
            }
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{}\nThe tasks run, and other nodes publish the port. Choose another port, use mode: host on nodes where it is free, \
         or stop the program: its node then publishes the port within a minute.",
        lines.join("\n")
    )))
}

/// Returns the published ports of a service, or none if it is being removed.
fn published_ports(service: &Service) -> impl Iterator<Item = &Port> {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    let container = template.and_then(|template| template.container.as_ref());
    let ports = match container {
        Some(container) if !service.removing => &container.ports[..],
        _ => &[],
    };
    ports.iter()
}

/// Returns a line for each published port, with the addresses at which it is reachable.
fn format_ports(services: &[Service], tasks: &[Task], nodes: &[Node]) -> Vec<String> {
    let width = services.iter().map(|service| service.name.len()).max().unwrap_or(0);
    let by_id: BTreeMap<&str, &Node> = nodes.iter().map(|node| (node.id.as_str(), node)).collect();
    let mut lines = Vec::new();
    for service in services {
        for port in published_ports(service) {
            let mut endpoints = list_endpoints(service, port, tasks, nodes, &by_id);
            if endpoints.is_empty() {
                continue;
            }
            // Nodes with a public address in `HOST_LABEL` come first, because the addresses of the others are
            // probably private.
            endpoints.sort_by_key(|&(node, _)| (!node.labels.contains_key(HOST_LABEL), &node.name));
            // A port that is bound to one address of its node is not reachable at the others.
            let host_ip =
                port.host_ip.as_deref().filter(|ip| ip.parse().is_ok_and(|ip: IpAddr| !ip.is_unspecified()));
            let addresses: Vec<String> = endpoints
                .iter()
                .take(MAX_ADDRESSES)
                .map(|(node, published)| match host_ip {
                    // A loopback address is the same on every node, so the node's name is added.
                    Some(ip) if is_loopback(ip) => {
                        format!("{} on {}", format_address(ip, *published), node.name)
                    }
                    Some(ip) => format_address(ip, *published),
                    None => format_address(&node_address(node), *published),
                })
                .collect();
            let more = match endpoints.len() - addresses.len() {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let protocol = if port.protocol == "udp" { "/udp" } else { "" };
            let name = &service.name;
            let target = port.target;
            lines.push(format!("  {name:width$}  {}{more} -> {target}{protocol}", addresses.join(" ")));
        }
    }
    lines
}

/// Returns the nodes on which a port is published, each with the port's number there. A port in the mode
/// `ingress` is published on every ready node, and any other port only on the nodes of the running tasks.
fn list_endpoints<'a>(
    service: &Service,
    port: &Port,
    tasks: &[Task],
    nodes: &'a [Node],
    nodes_by_id: &BTreeMap<&str, &'a Node>,
) -> Vec<(&'a Node, u32)> {
    if port.mode == PortMode::Ingress.keyword() {
        let ready = nodes.iter().filter(|node| node.state() == Some(NodeState::Ready));
        return ready.filter_map(|node| Some((node, port.published?))).collect();
    }
    let running =
        tasks.iter().filter(|task| task.service == service.name && task.state() == Some(TaskState::Running));
    let mut endpoints = Vec::new();
    for task in running {
        let Some(&node) = nodes_by_id.get(task.node_id.as_str()) else { continue };
        endpoints.extend(find_numbers(task, port).into_iter().map(|number| (node, number)));
    }
    endpoints
}

/// Returns the numbers under which a task's node publishes a port of the service.
///
/// Tasks do not report which port of the service a number belongs to. So if the service leaves the choice of
/// the number to the node, the result can include the numbers of other ports with the same target.
fn find_numbers(task: &Task, port: &Port) -> BTreeSet<u32> {
    let may_have_number = |number: u32| match (port.published, &port.among) {
        (Some(published), _) => number == published,
        (None, Some(range)) => (range.first..=range.last).contains(&number),
        (None, None) => true,
    };
    let has_same_protocol =
        |published: &&PublishedPort| (published.protocol == "udp") == (port.protocol == "udp");
    let mut found: Vec<&PublishedPort> = task.ports.iter().collect();
    found.retain(|published| published.target == port.target && may_have_number(published.published));
    // Below feature level 4, tasks do not report protocols. So the protocol only filters if some port matches
    // it.
    if found.iter().any(has_same_protocol) {
        found.retain(has_same_protocol);
    }
    found.into_iter().map(|published| published.published).collect()
}

fn is_loopback(address: &str) -> bool {
    address.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Returns the address at which clients reach a node, or its name if it has not reported an address.
fn node_address(node: &Node) -> String {
    let reported = node.description.as_ref().map(|description| &description.address);
    let own = reported.filter(|address| !address.is_empty()).unwrap_or(&node.name);
    node.labels.get(HOST_LABEL).and_then(|host| parse_remote_host(host)).unwrap_or_else(|| own.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{ContainerSpec, NodeDescription, ServiceSpec, TaskTemplate};

    /// Returns the node `node-NUMBER`. Only the second one has an IPv6 address.
    fn node(number: usize, state: &str) -> Node {
        let address = if number == 2 { "fd00::2".to_owned() } else { format!("10.0.0.{number}") };
        Node {
            id: format!("n{number}"),
            name: format!("node-{number}"),
            state: state.to_owned(),
            description: Some(NodeDescription { address, ..NodeDescription::default() }),
            ..Node::default()
        }
    }

    fn service(name: &str, port: Port) -> Service {
        let container = ContainerSpec { ports: vec![port], ..ContainerSpec::default() };
        let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
        let spec = ServiceSpec { template: Some(template), ..ServiceSpec::default() };
        Service { name: name.to_owned(), spec: Some(spec), ..Service::default() }
    }

    fn port(mode: &str, published: Option<u32>) -> Port {
        Port { target: 80, published, mode: mode.to_owned(), ..Port::default() }
    }

    #[test]
    fn ports_are_listed_with_the_addresses_of_ready_nodes() {
        let nodes: Vec<Node> = [(1, "ready"), (2, "ready"), (3, "down"), (4, "ready"), (5, "ready")]
            .map(|(n, state)| node(n, state))
            .into();
        let task = Task {
            service: "shop/admin".to_owned(),
            node_id: "n2".to_owned(),
            state: "running".to_owned(),
            ports: vec![PublishedPort { published: 32_768, target: 80, ..PublishedPort::default() }],
            ..Task::default()
        };
        let local =
            Port { host_ip: Some("127.0.0.1".to_owned()), protocol: "udp".to_owned(), ..port("host", None) };
        let services = [
            service("shop/web", port("ingress", Some(8080))),
            service("shop/admin", port("host", None)),
            service("shop/db", port("host", Some(5432))),
        ];
        // Node 3 is down. `shop/db` has no line, because none of its tasks runs.
        let expected = [
            "  shop/web    10.0.0.1:8080 [fd00::2]:8080 10.0.0.4:8080 and 1 more -> 80",
            "  shop/admin  [fd00::2]:32768 -> 80",
        ];
        assert_eq!(format_ports(&services, std::slice::from_ref(&task), &nodes), expected);
        let local = [service("shop/admin", local)];
        assert_eq!(
            format_ports(&local, &[task], &nodes),
            ["  shop/admin  127.0.0.1:32768 on node-2 -> 80/udp"]
        );
    }

    #[test]
    fn each_port_has_only_its_own_addresses() {
        let published = |number, protocol: &str| PublishedPort {
            published: number,
            target: 80,
            protocol: protocol.to_owned(),
            ..PublishedPort::default()
        };
        let ports = vec![published(28_000, "tcp"), published(28_001, "udp"), published(8080, "tcp")];
        let task = Task { ports, ..Task::default() };
        let find = |published, protocol: &str| {
            let port = Port { protocol: protocol.to_owned(), ..port("host", published) };
            find_numbers(&task, &port).into_iter().collect::<Vec<_>>()
        };
        assert_eq!(find(None, "udp"), [28_001]);
        assert_eq!(find(Some(8080), ""), [8080]);
        assert_eq!(find(Some(9090), "tcp"), [0; 0]);
    }
}
