//! Addresses at which people reach a service: its routes and its published ports.

use std::net::IpAddr;

use maud::{Markup, html};
use wharf_model::{NodeState, PortMode, TaskState, keywords::Keyword};
use wharf_proto::v1::{Kind, Node, Port, Route, Service, Task};

use crate::api::{Result, Visitor, list_request};

/// Largest number of addresses of one service on a page.
const MAX_ADDRESSES: usize = 4;
/// Ports of programs that no browser can open: SSH, mail, DNS, databases and queues.
const OTHER_PROTOCOLS: [u32; 16] =
    [22, 25, 53, 143, 465, 587, 993, 1433, 1883, 3306, 5432, 5672, 6379, 9092, 11211, 27017];

#[derive(Debug, PartialEq, Eq)]
struct Address {
    text: String,
    /// `None` if a browser cannot open it.
    url: Option<String>,
    /// True if it only sends its visitors to another address. Such addresses come last.
    redirects: bool,
}

/// Objects from which the addresses of services follow.
pub(crate) struct Addresses<'a> {
    pub(crate) routes: &'a [Route],
    /// Nodes of the cluster, from [`load_publishers`].
    pub(crate) nodes: &'a [Node],
    pub(crate) tasks: &'a [Task],
}

impl Addresses<'_> {
    pub(crate) fn render(&self, service: &Service) -> Markup {
        render_addresses(&self.list(service))
    }

    /// Renders the first addresses of several services.
    pub(crate) fn render_all(&self, services: &[&Service]) -> Markup {
        let mut all = Vec::from_iter(services.iter().flat_map(|service| self.list(service)));
        all.sort_by_key(|address| address.redirects);
        render_addresses(&all)
    }

    fn list(&self, service: &Service) -> Vec<Address> {
        let routes = self.routes.iter().filter(|route| route.service == service.name && !route.unusable);
        let mut addresses: Vec<Address> = routes.flat_map(list_route_addresses).collect();
        // Every node has the ports of the mode `ingress`, so the address of any node is enough.
        let ingress_ports =
            || list_ports(service).iter().filter(|port| port.mode == PortMode::Ingress.keyword());
        for port in ingress_ports() {
            if let Some(host) = self.find_node_address(/* id */ None)
                && let Some(published) = port.published
            {
                addresses.push(describe_port(host, port.host_ip(), (published, port.target), &port.protocol));
            }
        }
        // Other ports are only open on the node of each task.
        let is_running =
            |task: &&Task| task.service_id == service.id && task.state() == Some(TaskState::Running);
        for task in self.tasks.iter().filter(is_running).take(MAX_ADDRESSES + 1) {
            let Some(host) = self.find_node_address(Some(&task.node_id)) else { continue };
            for port in &task.ports {
                let is_ingress = ingress_ports().any(|ingress| ingress.published == Some(port.published));
                if !is_ingress {
                    addresses.push(describe_port(
                        host,
                        &port.host_ip,
                        (port.published, port.target),
                        &port.protocol,
                    ));
                }
            }
        }
        addresses.sort_by_key(|address| address.redirects);
        remove_duplicates(addresses)
    }

    /// Returns the address of the ready node with this id, or without an id of the first ready node.
    fn find_node_address(&self, id: Option<&str>) -> Option<&str> {
        let mut ready = self.nodes.iter().filter(|node| node.state() == Some(NodeState::Ready));
        let node = ready.find(|node| id.is_none_or(|id| node.id == id))?;
        Some(&node.description.as_ref()?.address)
    }
}

/// Keeps one address for each text, and at most one more than a page shows. A route and its redirect from
/// HTTP have the same text. The HTTPS URL wins, because it sorts after the HTTP URL.
fn remove_duplicates(addresses: Vec<Address>) -> Vec<Address> {
    let mut distinct: Vec<Address> = Vec::new();
    for address in addresses {
        match distinct.iter().position(|known| known.text == address.text) {
            Some(index) if address.url > distinct[index].url => distinct[index] = address,
            None if distinct.len() <= MAX_ADDRESSES => distinct.push(address),
            _ => {}
        }
    }
    distinct
}

/// Returns all nodes, for the addresses of published ports. If no service publishes a port, skips the
/// request, which is expensive in a large cluster.
pub(crate) async fn load_publishers(visitor: &Visitor, services: &[Service]) -> Result<Vec<Node>> {
    if services.iter().all(|service| list_ports(service).is_empty()) {
        Ok(Vec::new())
    } else {
        visitor.get(list_request(Kind::Node)).await
    }
}

fn list_ports(service: &Service) -> &[Port] {
    let container = service.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
    container.map(|container| container.ports.as_slice()).unwrap_or_default()
}

pub(crate) fn render_route_addresses(route: &Route) -> Markup {
    render_addresses(&list_route_addresses(route))
}

fn list_route_addresses(route: &Route) -> Vec<Address> {
    let path = find_path(&route.rule);
    let describe = |url: &String| {
        let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        // A host with a wildcard, such as `*.example.org`, is shown without a link.
        let is_plain = |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
        Address {
            text: format!("{}{path}", host.unwrap_or(url)),
            url: host.is_some_and(is_plain).then(|| format!("{url}{path}")),
            redirects: route.redirects,
        }
    };
    route.urls.iter().map(describe).collect()
}

/// Returns the first path that a route's rule requires, such as `/api` for `shop.example.org:8080/api`. The
/// result is empty if the rule has no path, or if a pattern or negation makes the path unsuitable for a link.
fn find_path(rule: &str) -> &str {
    let path = if rule.contains('(') {
        // Traefik's syntax: Host(`a.org`) && PathPrefix(`/api`)
        let path_starts =
            ["Path(`", "PathPrefix(`"].into_iter().filter_map(|call| Some(rule.find(call)? + call.len()));
        path_starts.min().and_then(|start| rule[start..].split('`').next()).unwrap_or_default()
    } else {
        // The short form is `[http://]HOST[:PORT][/PATH]`.
        let without_scheme = rule.rsplit_once("://").map_or(rule, |(_, rest)| rest);
        without_scheme.trim_start_matches(|c| c != '/')
    };
    let is_below_root = path.starts_with('/') && path != "/";
    let has_pattern_or_negation = path.contains('{') || rule.contains('!');
    if is_below_root && !has_pattern_or_negation { path } else { "" }
}

/// Describes a port that is published on the node with the address `node`. `bound` is the address to which
/// the port is limited, or empty for all addresses.
fn describe_port(node: &str, bound: &str, (published, target): (u32, u32), protocol: &str) -> Address {
    let bound = bound.parse::<IpAddr>().ok().filter(|address| !address.is_unspecified());
    let host = bound.map_or_else(|| node.to_owned(), |address| address.to_string());
    let place =
        if host.contains(':') { format!("[{host}]:{published}") } else { format!("{host}:{published}") };
    // A loopback address gets no link, because it would lead to the machine of the browser.
    let is_web = protocol != "udp"
        && !OTHER_PROTOCOLS.contains(&target)
        && !bound.is_some_and(|address| address.is_loopback());
    let scheme = if matches!(target, 443 | 8443) { "https" } else { "http" };
    Address {
        url: is_web.then(|| format!("{scheme}://{place}")),
        text: format!("{place}{}", if protocol == "udp" { "/udp" } else { "" }),
        redirects: false,
    }
}

fn render_addresses(addresses: &[Address]) -> Markup {
    html! {
        @if !addresses.is_empty() {
            ul .addresses {
                @for Address { text, url, .. } in addresses.iter().take(MAX_ADDRESSES) {
                    li {
                        @if let Some(url) = url {
                            a href=(url) target="_blank" rel="noreferrer" { (text) }
                        } @else {
                            (text)
                        }
                    }
                }
                @if addresses.len() > MAX_ADDRESSES { li .muted { "and more" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_browser_can_open_is_a_link() {
        let link_route = |url: &str, rule: &str| {
            let route = Route { urls: vec![url.to_owned()], rule: rule.to_owned(), ..Route::default() };
            list_route_addresses(&route).remove(0).url
        };
        let api = "Host(`a.test`) && (Path(`/api`) || PathPrefix(`/api/`))";
        assert_eq!(link_route("https://a.test:8443", api).unwrap(), "https://a.test:8443/api");
        assert_eq!(link_route("http://a.test", "Host(`a.test`) && !Path(`/x`)").unwrap(), "http://a.test");
        assert_eq!(link_route("http://a.test", "Path(`@b.test`)").unwrap(), "http://a.test");
        assert_eq!(link_route("http://a.test", "http://a.test:80/b/c").unwrap(), "http://a.test/b/c");
        assert_eq!(link_route("https://a.test", "a.test:80").unwrap(), "https://a.test");
        for url in ["https://*.a.test", "javascript:alert(1)", "https://a.test@b.test"] {
            assert_eq!(link_route(url, ""), None, "{url}");
        }
        let link_port = |bound, target, protocol| describe_port("fd00::2", bound, (80, target), protocol).url;
        assert_eq!(link_port("0.0.0.0", 443, "").unwrap(), "https://[fd00::2]:80");
        assert_eq!(link_port("10.0.0.1", 3000, "tcp").unwrap(), "http://10.0.0.1:80");
        assert_eq!(
            [link_port("127.0.0.1", 80, ""), link_port("", 5432, ""), link_port("", 80, "udp")],
            [None, None, None]
        );
    }

    #[test]
    fn a_name_that_redirects_comes_last() {
        let routes = [("https://www.a.test", true), ("https://a.test", false)]
            .map(|(url, redirects)| Route { urls: vec![url.to_owned()], redirects, ..Route::default() });
        let addresses = Addresses { routes: &routes, nodes: &[], tasks: &[] }.list(&Service::default());
        assert_eq!(Vec::from_iter(addresses.iter().map(|address| &*address.text)), ["a.test", "www.a.test"]);
    }
}
