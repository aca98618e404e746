//! The routing table of the built-in HTTP reverse proxies. As in Traefik, labels of services declare
//! *routers*, which match requests, *middlewares*, which change or reject them, and *backends*, which answer
//! them.
//!
//! The table is not stored. The leader derives it from the labels, so a corrected rule needs no feature
//! level, and a rollback restores the routes.
//!
//! * `builder`: joins the labels of all services to one table; `middlewares`: finds the middlewares that a
//!   route names
//! * `helpers`: the services and files that middlewares need; `entry_points`, `handshakes`: what routers get
//!   from Traefik's options and files
//! * `barriers`: keep the requests of unreadable routers closed; `shadows`: routes that get no requests
//! * `reach`: the network in which proxies reach a service; `ports`: the ports that services leave to the
//!   proxies
//! * `versions`: the ports of the tasks that an update has not replaced yet; `drain`: their time to finish
//! * `updates`: what a plan says about updates that would fail requests; `closures`: the working routes that
//!   a change would close; `host_routes`: the tunnels to tasks with the network of their node;
//!   `plain_routes`: the routes that get no such tunnel
//! * `console`: the route of the console's host name; [`addresses`]: the DNS records of host names
//! * [`certificates`]: the certificates that routes need; `notes`: what a plan says about routes

pub mod addresses;
mod barriers;
mod builder;
pub mod certificates;
mod closures;
mod console;
mod drain;
mod entry_points;
mod handshakes;
mod helpers;
mod host_routes;
mod middlewares;
mod notes;
mod plain_routes;
mod ports;
mod reach;
mod shadows;
mod updates;
mod versions;

pub use closures::{ClosedRoute, list_closed_routes};
pub use drain::{find_drain_time, find_network_owner, must_hold_requests};
pub use host_routes::HostRoutes;
pub(crate) use notes::create_notes;
pub use plain_routes::{PlainPath, find_plain_path, has_host_route, list_task_nodes};
pub use ports::{PortOwner, runs_proxy};
pub(crate) use ports::{is_traefik, publishes_port};
pub use reach::needs_ingress;
pub use shadows::describe_shadow;
pub(crate) use updates::warn_about_update;
pub use versions::list_route_ports;
pub use wharf_replicated::state::{list_declaring_services, read_declarations};

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    FileKind, INGRESS_NETWORK, ProxyRecord, ServiceName, ServiceSpec, Task,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{command::Command, event::Event, state::State};
use wharf_routes::{
    labels::{Router, has_route_labels},
    table::{Reach, Table},
};

/// Routes of a cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Routing {
    /// Routing table for the proxies.
    pub table: Table,
    /// Origin of each route, in the order of `table.routes`.
    pub sources: Vec<RouteSource>,
    /// Services that publish the HTTP or HTTPS port of the proxies.
    pub port_owners: Vec<PortOwner>,
    /// Kind, name and version of the secrets and configs that the table names.
    pub files: BTreeSet<(FileKind, String, String)>,
    /// Ports that nodes open for the proxies of other nodes.
    pub host_routes: HostRoutes,
    /// Networks that nodes with a proxy have to be in.
    networks: BTreeSet<Arc<str>>,
    /// Services whose changes make the routes outdated.
    inputs: BTreeMap<ServiceId, Input>,
    /// Services whose labels have a rule for the requests of uptime monitors. Only for these services does
    /// the table say whether they are asleep (scaled to zero until a request arrives).
    monitored: BTreeSet<ServiceId>,
}

/// Part of a service on which the routes depend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Input {
    #[default]
    Spec,
    SpecAndTasks,
}

/// Origin of a route.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteSource {
    /// Service with the labels.
    pub service: ServiceName,
    /// Declaration from the labels.
    pub router: Router,
    /// Services that define the route's middlewares, or that these middlewares need, each with its stack.
    pub helpers: BTreeSet<(String, ServiceName)>,
}

impl Routing {
    /// Derives the routes of a state.
    #[must_use]
    pub fn derive(state: &State) -> Routing {
        let mut routing = builder::build(state);
        routing.add_console(state);
        if !routing.table.routes.is_empty() {
            routing.port_owners = ports::find_owners(state, &mut routing);
            routing.add_host_routes(state);
        }
        routing
    }

    /// Returns whether the routes, or the nodes that serve them, may be different after an event.
    #[must_use]
    pub fn is_affected_by(&self, state: &State, event: &Event) -> bool {
        let has_routes = !self.table.routes.is_empty();
        match event {
            Event::ServiceCreated { id, spec, .. }
            | Event::ServiceUpdated { id, spec, .. }
            | Event::ServiceRenamed { id, spec, .. } => self.is_affected_by_spec(*id, spec),
            Event::ServiceRemoving { id, .. }
            | Event::ServiceRemoved { id }
            | Event::ServiceSwitched { id, .. } => self.inputs.contains_key(id),
            Event::PointChanged { stack, .. } | Event::ReleaseBegan { stack, .. } => {
                state.services_of(stack).any(|service| self.inputs.contains_key(&service.id))
            }
            Event::ServiceScaled { id, .. } => self.monitored.contains(id),
            Event::TaskReported { report } => self.depends_on_task(state.task(report.task)),
            Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. } => self.depends_on_task(state.task(*id)),
            // These events can change which nodes run a proxy.
            Event::NodeRegistered { .. }
            | Event::NodeRemoved { .. }
            | Event::NodeLabelled { .. }
            | Event::NodeDescribed { .. } => has_routes,
            // Services in the host network are reached at the addresses of their nodes, unless these are
            // down.
            Event::NodeStateChanged { .. } => {
                self.table.services.values().any(|reach| matches!(reach, Reach::Nodes(_)))
            }
            Event::NodeSubnetAssigned { name, .. } => {
                **name == *INGRESS_NETWORK && self.networks.contains(name)
            }
            // These events can change the permits for host names.
            Event::AccessStored { .. } | Event::AccessRemoved { .. } | Event::SourceRemoved { .. } => {
                !self.inputs.is_empty()
            }
            // A source is a Git repository from which stacks are deployed. With more than one stack, it has
            // previews (stacks for branches). The host names that previews get without a permit depend on the
            // author of their source.
            Event::SourceRecorded { source } => source.stacks.len() > 1 && !self.inputs.is_empty(),
            Event::LevelRaised { .. } | Event::ProxyRecordStored { record: ProxyRecord::Settings(_) } => true,
            _ => false,
        }
    }

    /// Returns whether the routes may be different when the service `id` gets this spec.
    fn is_affected_by_spec(&self, id: ServiceId, spec: &ServiceSpec) -> bool {
        let container = &spec.template.container;
        let declares_routes = || {
            has_route_labels([&container.labels, &spec.labels])
                || entry_points::read_traefik_options(spec).is_some()
        };
        if self.inputs.contains_key(&id) || declares_routes() {
            return true;
        }
        let options = &self.table.options;
        let publishes = |port| publishes_port(container, port).is_some();
        if !self.table.routes.is_empty() && (publishes(options.http_port) || publishes(options.https_port)) {
            return true;
        }
        // A route may be broken because its middleware calls a service that is missing, and this may be that
        // service. Middlewares never call a container that was created at the Docker socket of a node.
        let has_broken_route = self.table.routes.iter().any(builder::is_broken);
        has_broken_route && !spec.run.is_some_and(|run| run.created_by_node_user)
    }

    fn depends_on_task(&self, task: Option<&Arc<Task>>) -> bool {
        task.is_some_and(|task| self.inputs.get(&task.service) == Some(&Input::SpecAndTasks))
    }

    /// Returns the networks of routes that a node is not in.
    pub fn list_missing_networks<'a>(
        &'a self,
        state: &'a State,
        node: NodeId,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        self.networks
            .iter()
            .filter(move |name| state.network(name).is_some_and(|network| !network.nodes.contains_key(&node)))
    }

    /// Returns the commands that add nodes with a proxy to the networks of routes.
    #[must_use]
    pub fn extend_networks(&self, state: &State) -> Vec<Command> {
        let serving: Vec<_> = state
            .nodes()
            .filter(|node| !self.list_ports(state, node).is_empty())
            .map(|node| node.id)
            .collect();
        let commands = self.networks.iter().map(|name| {
            let is_member =
                |node: &NodeId| state.network(name).is_some_and(|network| network.nodes.contains_key(node));
            let nodes = serving.iter().copied().filter(|node| !is_member(node)).collect();
            Command::ExtendNetwork { name: name.to_string(), nodes }
        });
        // Each command is tried on the state. It is dropped if it would change nothing, or would be rejected,
        // for example because the network has no free subnet.
        commands
            .filter(|command| {
                wharf_replicated::handlers::derive_events(state, command)
                    .is_ok_and(|events| !events.is_empty())
            })
            .collect()
    }
}
