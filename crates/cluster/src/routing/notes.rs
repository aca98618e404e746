//! Notes of a plan about routes: routes that will not work, and ports that the proxies leave to services.

use super::{
    Routing, describe_shadow, entry_points::write_inheritance_notes, publishes_port, read_declarations,
    runs_proxy,
};
use crate::{
    level::Level,
    model::{ServiceName, ServiceSpec, StackSpec},
    state::State,
};
use wharf_routes::{
    labels::{Declarations, read_labels},
    table::RouteTarget,
};

/// Returns the notes for the services of a stack. `after` is the state that the plan predicts.
pub(crate) fn write_notes(after: &State, spec: &StackSpec) -> Vec<(ServiceName, String)> {
    let settings = after.proxy_settings();
    let mut notes = Vec::new();
    let mut is_concerned = false;
    for (name, service) in &spec.services {
        let count_routers = |reads_traefik| {
            read_declarations(name, service, reads_traefik)
                .map_or(0, |found| found.routers.len() + found.barriers.len())
        };
        let ports = [settings.options.http_port, settings.options.https_port];
        let routers = count_routers(true);
        notes.extend(
            describe_network(&spec.name, name, service)
                .map(|note| (ServiceName::new(&spec.name, name), note)),
        );
        is_concerned |= routers > 0
            || ports.iter().any(|port| publishes_port(&service.template.container, *port).is_some());
        let labels = [&service.template.container.labels, &service.labels];
        let note = match routers {
            0 if service.mode.is_job() && read_labels(name, labels, true).gets_requests() => {
                "its labels for routes have no effect, because it is a job".to_owned()
            }
            0 => continue,
            _ if after.level() < Level::FIFTH => {
                format!("Wharf serves routes only from feature level {} on", Level::FIFTH)
            }
            _ if settings.ignores_traefik_labels && routers > count_routers(false) => {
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
    if is_concerned {
        let routing = Routing::derive(after);
        notes.extend(describe_routes(&routing, &spec.name));
        notes.extend(write_inheritance_notes(after, &routing, &spec.name));
    }
    notes
}

/// Returns a note if a label names a network that the service is not in.
fn describe_network(stack: &str, name: &str, service: &ServiceSpec) -> Option<String> {
    let wanted = read_declarations(name, service, true).filter(Declarations::gets_requests)?.network?;
    let container = &service.template.container;
    let is_wanted = |known: &String| *known == wanted || *known == format!("{stack}_{wanted}");
    (!container.networks.is_empty() && !container.networks.keys().any(is_wanted)).then(|| {
        format!("it is not in network {wanted:.80}, which its labels name, so proxies use another one")
    })
}

fn describe_routes(routing: &Routing, stack: &str) -> Vec<(ServiceName, String)> {
    let routes = || routing.table.routes.iter().zip(&routing.sources);
    let mut notes = Vec::new();
    for ((route, source), shadow) in
        routes().zip(routing.find_shadows()).filter(|((route, _), _)| route.stack == stack)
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
        // A barrier can stand before several routes.
        let note = (source.service.clone(), note);
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    let first_with_routes =
        routes().find(|(route, _)| route.stack == stack).map(|(_, source)| &source.service);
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
