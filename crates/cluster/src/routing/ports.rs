//! Decides on which nodes and ports the proxies listen. If a service publishes the HTTP or HTTPS port of the
//! proxies, for example its own Traefik, that service owns the port, and the proxies stop listening on it.

use super::{Input, Routing};
use crate::{
    ids::{NodeId, ServiceId},
    model::{ContainerSpec, Node, PortMode, Protocol, ServiceName},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_routes::control::Entrance;

/// Service that publishes a port of the proxies.
#[derive(Clone, Debug, PartialEq)]
pub struct PortOwner {
    /// The port.
    pub port: u16,
    /// The service.
    pub service: ServiceName,
    /// Nodes on which it has the port; `None` for all.
    pub nodes: Option<BTreeSet<NodeId>>,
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

/// Returns the services that publish a port of the proxies. Adds the services that may do so to `inputs`, the
/// services whose changes make the routes outdated.
pub(super) fn find_owners(state: &State, inputs: &mut BTreeMap<ServiceId, Input>) -> Vec<PortOwner> {
    let options = &state.proxy_settings().options;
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
        inputs.insert(service.id, Input::SpecAndTasks);
        let tasks = state.tasks_of(service.id).filter(|task| !task.is_final());
        let tasks = tasks.filter(|task| {
            state.template_of(task).and_then(|found| publishes_port(&found.container, port))
                == Some(PortMode::Host)
        });
        let nodes: BTreeSet<NodeId> = tasks.filter_map(|task| task.node).collect();
        // A service takes the port on all nodes in two cases:
        //
        // * It publishes the port on all nodes.
        // * A stack's file declares the port in any mode, as for its own Traefik. Otherwise, Wharf's proxies
        //   would serve the same host names on the other nodes. An admin who selects the proxy nodes by a
        //   label wants exactly that, so this case does not apply then.
        let is_in_stack_file = !service.is_run()
            && !service.removing
            && publishes_port(&service.spec.template.container, port).is_some();
        let is_everywhere = state.publishing_service(port, Protocol::Tcp) == Some(service.id)
            || (is_in_stack_file && state.proxy_settings().node_label.is_empty());
        if is_everywhere || !nodes.is_empty() {
            owners.push(PortOwner {
                port,
                service: service.name.clone(),
                nodes: (!is_everywhere).then_some(nodes),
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

    /// Returns the service that has a port of the proxies on a node.
    #[must_use]
    pub fn find_port_owner(&self, port: u16, node: NodeId) -> Option<&ServiceName> {
        let mut owners = self.port_owners.iter().filter(|owner| owner.port == port);
        owners
            .find(|owner| owner.nodes.as_ref().is_none_or(|nodes| nodes.contains(&node)))
            .map(|owner| &owner.service)
    }
}
