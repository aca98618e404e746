//! Decides on which nodes and ports the proxies listen. If a service publishes the HTTP or HTTPS port of the
//! proxies, that service owns the port on the nodes that publish it, and the proxies there stop listening on
//! it.

use super::{Input, RouteSource, Routing, builder::is_broken};
use std::collections::BTreeSet;
use wharf_model::{ContainerSpec, Node, PortMode, Protocol, ServiceName, ServiceSpec, ids::NodeId};
use wharf_replicated::state::State;
use wharf_routes::{control::Entrance, labels::Tls, table::Route};

/// Service that publishes a port of the proxies.
#[derive(Clone, Debug, PartialEq)]
pub struct PortOwner {
    /// The port.
    pub port: u16,
    /// The service.
    pub service: ServiceName,
    /// Nodes on which it has the port; `None` for all.
    pub nodes: Option<BTreeSet<NodeId>>,
    /// True if the service is a Traefik, which serves the routes of Traefik's labels itself.
    pub is_traefik: bool,
}

/// Returns whether a service runs Traefik. Only the image's own name counts, not `traefik/whoami`.
pub(crate) fn is_traefik(spec: &ServiceSpec) -> bool {
    let name = spec.template.container.image.rsplit('/').next().unwrap_or_default();
    name.split([':', '@']).next().is_some_and(|name| name.contains("traefik"))
}

/// Returns whether a node runs a proxy while there are routes.
///
/// A proxy has the private keys of all routes, and its request counts drive autoscaling. So only trusted
/// nodes run one, unless an admin selects the nodes by a label (`KEY` or `KEY=VALUE`). A rootless agent runs
/// none, because it cannot open the ports of its machine. Neither does an agent that only supports the host
/// network.
#[must_use]
pub fn runs_proxy(state: &State, node: &Node) -> bool {
    let selector = &state.proxy_settings().node_label;
    let is_selected = match selector.split_once('=') {
        Some((key, value)) => node.labels.get(key).is_some_and(|found| found == value),
        None if selector.is_empty() => state.is_trusted(node),
        None => node.labels.contains_key(selector),
    };
    is_selected && !node.description.is_rootless() && !node.description.host_network_only
}

/// Returns the mode in which a container publishes a TCP port, if it does.
pub(crate) fn publishes_port(container: &ContainerSpec, port: u16) -> Option<PortMode> {
    container
        .published_ports()
        .find(|(number, protocol, _)| *number == port && *protocol == Protocol::Tcp)
        .map(|(.., mode)| mode)
}

/// Returns the services that publish a port of the proxies. Adds the services that may do so to the inputs of
/// `routing`, the services whose changes make the routes outdated.
pub(super) fn find_owners(state: &State, routing: &mut Routing) -> Vec<PortOwner> {
    let options = &state.proxy_settings().options;
    let mut routes = routing.table.routes.iter().zip(&routing.sources);
    let has_own_routes = routes.any(|(route, source)| !is_broken(route) && source.router.choices.is_none());
    let mut owners = Vec::new();
    for (service, port) in
        state.services().flat_map(|service| [(service, options.http_port), (service, options.https_port)])
    {
        // Tasks of older templates keep their ports until they have stopped.
        if !service
            .templates
            .values()
            .any(|template| publishes_port(&template.spec.container, port).is_some())
        {
            continue;
        }
        routing.inputs.insert(service.id, Input::SpecAndTasks);
        let tasks = state.tasks_of(service.id).filter(|task| !task.is_final());
        let tasks = tasks.filter(|task| {
            state.template_of(task).and_then(|found| publishes_port(&found.container, port))
                == Some(PortMode::Host)
        });
        let nodes: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect();
        // A service takes the port on all nodes in two cases:
        //
        // * It publishes the port on all nodes.
        // * It is a stack's own Traefik, and can serve all routes. Otherwise, Wharf's proxies would serve the
        //   same host names on the other nodes. An admin who selects the proxy nodes by a label wants exactly
        //   that, so this case does not apply then.
        let is_traefik = is_traefik(&service.spec);
        let is_in_stack_file = !service.is_run()
            && !service.removing
            && publishes_port(&service.spec.template.container, port).is_some();
        let replaces_proxies =
            is_traefik && is_in_stack_file && !has_own_routes && state.proxy_settings().node_label.is_empty();
        let is_everywhere =
            state.publishing_service(port, Protocol::Tcp) == Some(service.id) || replaces_proxies;
        if is_everywhere || !nodes.is_empty() {
            owners.push(PortOwner {
                port,
                service: service.name.clone(),
                nodes: (!is_everywhere).then_some(nodes),
                is_traefik,
            });
        }
    }
    owners
}

impl Routing {
    /// Returns the ports at which the proxy of a node listens. Port 0 in the options turns a port off.
    #[must_use]
    pub fn list_ports(&self, state: &State, node: &Node) -> Vec<(Entrance, u16)> {
        if self.table.routes.is_empty() || !runs_proxy(state, node) {
            return Vec::new();
        }
        let options = &self.table.options;
        let mut ports = vec![(Entrance::Http, options.http_port), (Entrance::Https, options.https_port)];
        ports.retain(|(_, port)| *port != 0 && self.find_port_owner(*port, node.id).is_none());
        ports
    }

    /// Returns the entrance without which a route is of no use. A redirect to HTTPS is of no use alone, and
    /// browsers do not trust the certificate of a route that does not ask for HTTPS.
    #[must_use]
    pub fn find_entrance(&self, route: &Route, source: &RouteSource) -> Entrance {
        let options = &self.table.options;
        let has_http = route.serves_http && options.http_port != 0;
        let asks_for_https = source.router.redirects || source.router.tls == Tls::Public;
        if route.serves_https && (!has_http || (asks_for_https && options.https_port != 0)) {
            Entrance::Https
        } else {
            Entrance::Http
        }
    }

    /// Returns whether a route needs no proxy of Wharf, because a Traefik that reads its labels has the port.
    #[must_use]
    pub fn is_left_to_traefik(&self, source: &RouteSource) -> bool {
        // Only the routers of Traefik's labels have `choices`.
        source.router.choices.is_some() && self.port_owners.iter().any(|owner| owner.is_traefik)
    }

    /// Returns the service that has a port of the proxies on a node.
    #[must_use]
    pub fn find_port_owner(&self, port: u16, node: NodeId) -> Option<&ServiceName> {
        let mut owners = self.port_owners.iter().filter(|owner| owner.port == port);
        owners
            .find(|owner| owner.nodes.as_ref().is_none_or(|nodes| nodes.contains(&node)))
            .map(|owner| &owner.service)
    }
}
