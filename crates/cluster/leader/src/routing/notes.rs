//! Writes the notes that a plan shows about the HTTP routes of a stack: routes that will not work, and ports
//! at which the proxies do not listen because a service publishes them.

use super::{
    Routing, certificates::list_entrances, describe_shadow, entry_points::create_inheritance_notes,
    publishes_port, read_declarations, runs_proxy,
};
use wharf_model::{ServiceName, ServiceSpec, StackSpec};
use wharf_replicated::state::State;
use wharf_routes::{
    labels::{Declarations, read_labels},
    table::RouteTarget,
};

/// Returns the notes for the services of a stack, and adds the routes that will not work to `warnings`.
/// `after` is the state that the plan predicts.
pub(crate) fn create_notes(
    after: &State,
    spec: &StackSpec,
    warnings: &mut Vec<(ServiceName, String)>,
) -> Vec<(ServiceName, String)> {
    let settings = after.proxy_settings();
    let mut notes = Vec::new();
    // Deriving the routing table is expensive, so it is only done if the stack has routers or a port of the
    // proxies.
    let mut affects_proxies = false;
    for (name, service) in &spec.services {
        // Barriers are routers with invalid labels. With `reads_traefik` false, only Wharf's own labels
        // count.
        let count_routers = |reads_traefik| {
            read_declarations(name, service, reads_traefik)
                .map_or(0, |found| found.routers.len() + found.barriers.len())
        };
        let ports = [settings.options.http_port, settings.options.https_port];
        let router_count = count_routers(/* reads_traefik */ true);
        if let Some(note) = describe_network(&spec.name, name, service) {
            notes.push((ServiceName::new(&spec.name, name), note));
        }
        affects_proxies |= router_count > 0
            || ports.iter().any(|port| publishes_port(&service.template.container, *port).is_some());
        let labels = [&service.template.container.labels, &service.labels];
        let note = match router_count {
            0 if service.mode.is_job()
                && read_labels(name, labels, /* reads_traefik */ true).gets_requests() =>
            {
                "its labels for routes have no effect, because it is a job".to_owned()
            }
            0 => continue,
            _ if settings.ignores_traefik_labels
                && router_count > count_routers(/* reads_traefik */ false) =>
            {
                "only Traefik reads its labels; to let Wharf serve them: wharf proxy set --traefik-labels on"
                    .to_owned()
            }
            _ if !after.nodes().any(|node| runs_proxy(after, node)) => {
                "no node runs a proxy for its routes; see: wharf proxy show".to_owned()
            }
            _ => continue,
        };
        notes.push((ServiceName::new(&spec.name, name), note));
    }
    if affects_proxies {
        let routing = Routing::derive(after);
        warnings.extend(describe_routes(&routing, &spec.name));
        warnings.extend(describe_unserved_routes(after, &routing, &spec.name));
        notes.extend(describe_port_owners(&routing, &spec.name));
        notes.extend(create_inheritance_notes(after, &routing, &spec.name));
    }
    notes
}

/// Returns a note if a label names a network that the service is not in.
fn describe_network(stack: &str, name: &str, service: &ServiceSpec) -> Option<String> {
    let wanted = read_declarations(name, service, /* reads_traefik */ true)
        .filter(Declarations::gets_requests)?
        .network?;
    let container = &service.template.container;
    let is_wanted = |known: &String| *known == wanted || *known == format!("{stack}_{wanted}");
    (!container.networks.is_empty() && !container.networks.keys().any(is_wanted)).then(|| {
        format!("it is not in network {wanted:.80}, which its labels name, so proxies use another one")
    })
}

/// Returns notes about the routes of a stack that are broken, or that have a *shadow*: an earlier route that
/// gets all their requests.
fn describe_routes(routing: &Routing, stack: &str) -> Vec<(ServiceName, String)> {
    let routes = routing.table.routes.iter().zip(&routing.sources);
    let mut notes = Vec::new();
    for ((route, source), shadow) in
        routes.zip(routing.find_shadows()).filter(|((route, _), _)| route.stack == stack)
    {
        let note = match (&route.target, shadow) {
            (RouteTarget::Broken(reason), _) => {
                format!("route {} will answer with 503: {reason}", route.name)
            }
            (_, Some(shadow)) => {
                format!(
                    "route {} gets no requests: {}",
                    route.name,
                    describe_shadow(shadow, shadow.stack == stack)
                )
            }
            _ => continue,
        };
        // A router with invalid labels can become several broken routes, which would repeat the note.
        let note = (source.service.clone(), note);
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    notes
}

/// Returns a warning for each route of a stack whose port services have taken from all proxies.
fn describe_unserved_routes(after: &State, routing: &Routing, stack: &str) -> Vec<(ServiceName, String)> {
    if routing.port_owners.is_empty() {
        return Vec::new();
    }
    let entrances = list_entrances(after, routing);
    let unserved = routing.table.routes.iter().zip(&routing.sources).filter(|(route, source)| {
        route.stack == stack
            && matches!(route.target, RouteTarget::Tasks(_))
            && !entrances.contains(&routing.find_entrance(route, source))
            && !routing.is_left_to_traefik(source)
    });
    let warnings = unserved.map(|(route, source)| {
        let text = format!("no proxy has the port of route {}; see: wharf proxy show", route.name);
        (source.service.clone(), text)
    });
    warnings.collect()
}

/// Returns a note for each service that takes a port from the proxies. If that service is in another stack,
/// the note goes to the first service of `stack` that has a route.
fn describe_port_owners(routing: &Routing, stack: &str) -> Vec<(ServiceName, String)> {
    let mut routes = routing.table.routes.iter().zip(&routing.sources);
    let first_with_routes = routes.find(|(route, _)| route.stack == stack).map(|(_, source)| &source.service);
    let mut notes = Vec::new();
    for owner in &routing.port_owners {
        let port = owner.port;
        let place = if owner.nodes.is_some() { " on its nodes" } else { "" };
        if *owner.service.stack == *stack {
            notes.push((
                owner.service.clone(),
                format!("it has port {port}{place}, so Wharf's proxy does not listen there"),
            ));
        } else if let Some(service) = first_with_routes {
            notes.push((
                service.clone(),
                format!("{} has port {port}{place}, so Wharf's proxy does not listen there", owner.service),
            ));
        }
    }
    notes
}
