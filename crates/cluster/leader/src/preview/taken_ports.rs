//! Predicts which routes of other stacks a command takes a port of the proxies from. A command that leaves
//! them no proxy is refused, and a plan warns if they lose only some nodes.
//!
//! The states before and after the command are compared, so a stack that has the port already takes nothing.
//! Only the leader checks this before it proposes a command, so the rule needs no feature level.

use super::simulation::{SimulatedServices, execute, run_until_stable};
use crate::routing::{PortOwner, Routing, certificates::list_entrances, is_traefik, publishes_port};
use std::collections::BTreeSet;
use wharf_model::{
    NodeState, PortMode, RUN_STACK, Service, ServiceName, ServiceSpec,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    command::Command,
    state::{Rejection, State},
};
use wharf_routes::{control::Entrance, table::RouteTarget};

/// Largest number of routes or nodes that a message names.
const MAX_NAMED: usize = 10;

/// Port that a service takes from the proxies of some nodes, although routes of other stacks need it.
struct TakenPort {
    service: ServiceName,
    port: u16,
    /// Nodes whose proxies lose the port.
    nodes: BTreeSet<NodeId>,
    /// True if no proxy keeps it.
    ends_routes: bool,
    /// Stack and description of each route.
    routes: BTreeSet<(String, String)>,
}

/// Checks that a command leaves a proxy to the routes of other stacks. The error names those routes that
/// `rights` may read.
///
/// # Errors
/// When one of its services would take a port that such a route needs from all proxies.
pub fn check_taken_ports(state: &State, rights: &Rights, command: &Command) -> Result<(), Rejection> {
    let mut taken = predict_taken_ports(state, command);
    taken.retain(|taken| taken.ends_routes);
    let Some(first) = taken.first() else { return Ok(()) };
    let ports = Vec::from_iter(taken.iter().map(|taken| taken.port.to_string())).join(" and ");
    let routes: BTreeSet<(String, String)> =
        taken.iter().flat_map(|taken| taken.routes.iter().cloned()).collect();
    Err(Rejection::Precondition(format!(
        "service {} would take port {ports} from all of Wharf's proxies, which ends the routes of other stacks: {}. Give it \
         a route instead of the port (x-wharf-route: HOST:PORT), publish another port, publish it with mode: host on a node \
         that these routes do not need, or move the proxies (wharf proxy set --http-port 8080 --https-port 8443)",
        first.service,
        describe_routes(&routes, rights)
    )))
}

/// Returns a warning for each port that a command takes from the proxies of some nodes.
#[must_use]
pub fn describe_taken_ports(state: &State, rights: &Rights, command: &Command) -> Vec<(ServiceName, String)> {
    let describe = |taken: TakenPort| {
        let nodes = Vec::from_iter(taken.nodes.iter().take(MAX_NAMED).map(|node| state.node_name(*node)));
        let text = format!(
            "it takes port {} from Wharf's proxy on {}, so only the other nodes serve these routes: {}",
            taken.port,
            join_names(nodes, taken.nodes.len()),
            describe_routes(&taken.routes, rights)
        );
        (taken.service, text)
    };
    predict_taken_ports(state, command).into_iter().map(describe).collect()
}

fn describe_routes(routes: &BTreeSet<(String, String)>, rights: &Rights) -> String {
    let readable = routes.iter().filter(|(stack, _)| rights.allows(Action::Read, stack));
    let names = Vec::from_iter(readable.take(MAX_NAMED).map(|(_, name)| name.clone()));
    if names.is_empty() {
        return format!("{} that you may not read", routes.len());
    }
    join_names(names, routes.len())
}

/// Joins the first names of `total` things, and counts the others.
fn join_names(mut names: Vec<String>, total: usize) -> String {
    if total > names.len() {
        names.push(format!("and {} more", total - names.len()));
    }
    names.join(", ")
}

fn predict_taken_ports(state: &State, command: &Command) -> Vec<TakenPort> {
    let names = list_publishers(state, command);
    if names.is_empty() {
        return Vec::new();
    }
    let old = Routing::derive(state);
    if list_entrances(state, &old).is_empty() {
        return Vec::new();
    }
    // If the command is rejected, the state machine gives the reason.
    let Ok(after) = simulate_command(state, command, &names) else { return Vec::new() };
    let services: Vec<&Service> =
        names.iter().filter_map(|name| after.service_named(name)).map(|service| &**service).collect();
    let mut new = Routing::derive(&after);
    // A standalone container publishes its ports on every node when it starts, which is no command.
    for service in services.iter().filter(|service| service.is_standalone()) {
        for (_, port) in list_entrance_ports(state) {
            if publishes_port(&service.spec.template.container, port) == Some(PortMode::Ingress) {
                let is_traefik = is_traefik(&service.spec);
                new.port_owners.push(PortOwner {
                    port,
                    service: service.name.clone(),
                    nodes: None,
                    is_traefik,
                });
            }
        }
    }
    let mut taken = Vec::new();
    for (entrance, port) in list_entrance_ports(state) {
        let remaining = list_listening_nodes(&after, &new, entrance);
        let nodes = &list_listening_nodes(state, &old, entrance) - &remaining;
        let owner = nodes
            .iter()
            .filter_map(|node| new.find_port_owner(port, *node))
            .find_map(|owner| services.iter().find(|service| service.name == *owner));
        let Some(owner) = owner else { continue };
        let routes = list_foreign_routes(&new, owner, entrance);
        if !routes.is_empty() {
            let ends_routes = remaining.is_empty();
            taken.push(TakenPort { service: owner.name.clone(), port, nodes, ends_routes, routes });
        }
    }
    taken
}

fn list_entrance_ports(state: &State) -> [(Entrance, u16); 2] {
    let options = &state.proxy_settings().options;
    [(Entrance::Http, options.http_port), (Entrance::Https, options.https_port)]
}

/// Returns the services that a command may give a port of the proxies, or more nodes with it.
fn list_publishers(state: &State, command: &Command) -> Vec<ServiceName> {
    let publishes = |spec: &ServiceSpec| {
        let ports = list_entrance_ports(state);
        ports.iter().any(|(_, port)| publishes_port(&spec.template.container, *port).is_some())
    };
    let list_in_stack = |spec: &wharf_model::StackSpec| -> Vec<ServiceName> {
        let publishing = spec.services.iter().filter(|(_, service)| publishes(service));
        publishing.map(|(name, _)| ServiceName::new(&spec.name, name)).collect()
    };
    match command {
        Command::ApplyStack { spec, .. } => list_in_stack(spec),
        Command::RollBack { rollback } => list_in_stack(&rollback.spec),
        Command::ApplyService { service, spec, .. } if publishes(spec) => vec![service.clone()],
        Command::Run { name, spec, .. } if publishes(spec) => vec![ServiceName::new(RUN_STACK, name)],
        Command::ScaleServices { replicas } => {
            let services = replicas.iter().filter_map(|(name, _)| state.service_named(name));
            services.filter(|service| publishes(&service.spec)).map(|service| service.name.clone()).collect()
        }
        // A rollback can take other services of the stack back, too.
        Command::UndoRollout { service, .. } => {
            let ports = list_entrance_ports(state);
            let has_published = |other: &Service| {
                other.templates.values().any(|template| {
                    ports.iter().any(|(_, port)| publishes_port(&template.spec.container, *port).is_some())
                })
            };
            let services = state.services_of(&service.stack).filter(|other| has_published(other));
            services.map(|other| other.name.clone()).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the state after a command. If one of the services `names` publishes a port only on the nodes of
/// its tasks, these tasks are placed, too.
fn simulate_command(state: &State, command: &Command, names: &[ServiceName]) -> Result<State, Rejection> {
    let mut after = state.clone();
    execute(&mut after, state.now(), command.clone())?;
    let mut awaited: BTreeSet<ServiceId> = BTreeSet::new();
    let mut reconciled = BTreeSet::new();
    for service in names.iter().filter_map(|name| after.service_named(name)) {
        let has_host_port = list_entrance_ports(state)
            .iter()
            .any(|(_, port)| publishes_port(&service.spec.template.container, *port) == Some(PortMode::Host));
        if has_host_port {
            awaited.insert(service.id);
            reconciled.insert(service.id);
            // Its tasks may wait for the other services of its stack.
            let others = after.services_of(&service.name.stack).filter(|other| !other.is_run());
            reconciled.extend(others.map(|other| other.id));
        }
    }
    if !awaited.is_empty() {
        run_until_stable(&mut after, SimulatedServices { reconciled: &reconciled, awaited: &awaited })?;
    }
    Ok(after)
}

/// Returns the nodes that are not down, and whose proxies listen at an entrance.
fn list_listening_nodes(state: &State, routing: &Routing, entrance: Entrance) -> BTreeSet<NodeId> {
    let nodes = state.nodes().filter(|node| {
        node.status.state != NodeState::Down
            && routing.list_ports(state, node).iter().any(|(other, _)| *other == entrance)
    });
    nodes.map(|node| node.id).collect()
}

/// Returns stack and description of the routes that need an entrance, and do not belong to the stack of
/// `owner`.
fn list_foreign_routes(routing: &Routing, owner: &Service, entrance: Entrance) -> BTreeSet<(String, String)> {
    let stack = find_service_owner(&owner.name, &owner.spec);
    let mut routes = BTreeSet::new();
    for (route, source) in routing.table.routes.iter().zip(&routing.sources) {
        // Containers without a project share one stack, but nothing else.
        let is_own = if stack == RUN_STACK { source.service == owner.name } else { route.stack == stack };
        if !is_own
            && matches!(route.target, RouteTarget::Tasks(_))
            && routing.find_entrance(route, source) == entrance
            && !routing.is_left_to_traefik(source)
        {
            let hosts = route.rule.list_hosts();
            let name = hosts.first().copied().unwrap_or(route.name.as_str());
            routes.insert((route.stack.clone(), format!("{name} of {}", source.service)));
        }
    }
    routes
}
