//! Finds the ports at which the tasks of a service's other versions get the requests of a route. During an
//! update, old tasks still listen at the port that the route had with their version.

use super::read_declarations;
use std::collections::BTreeSet;
use wharf_model::{Protocol, Service, TaskTemplate, local_name::local_name};
use wharf_replicated::state::route_labels::select_route_labels;
use wharf_routes::{
    labels::{Declarations, Receiver, Router, read_labels},
    table::Port,
};

/// Routes of a template version whose labels or ports differ from the service's present ones.
pub(super) struct VersionRoutes {
    pub(super) version: u64,
    declared: Declarations,
    /// Lowest TCP port that the version declares.
    lowest_port: Option<u16>,
}

/// Returns the versions of a service whose tasks may have other ports than its labels name.
pub(super) fn read_versions(service: &Service, reads_traefik: bool) -> Vec<VersionRoutes> {
    let present = &service.spec.template;
    let present_labels = select_route_labels(&service.spec.labels);
    let container_labels = select_route_labels(&present.container.labels);
    let read_version = |version: u64| {
        // Tasks that an update does not replace follow the current version.
        let is_current = service.has_equivalent_templates(version, service.template_version);
        let template =
            service.templates.get(if is_current { &service.template_version } else { &version })?;
        let labels = if template.route_labels.is_empty() { &present_labels } else { &template.route_labels };
        let container = &template.spec.container;
        let lowest_port = find_lowest_port(&template.spec);
        if *labels == present_labels
            && lowest_port == find_lowest_port(present)
            && select_route_labels(&container.labels) == container_labels
        {
            return None;
        }
        let declared =
            read_labels(local_name(&service.name.service), [&container.labels, labels], reads_traefik);
        let lowest_port = lowest_port.into_iter().chain(declared.exposed_port).min();
        Some(VersionRoutes { version, declared, lowest_port })
    };
    service.templates.keys().copied().filter_map(read_version).collect()
}

/// Returns the ports to which the routes of a service lead. `None` stands for the port of its image.
#[must_use]
pub fn list_route_ports(service: &Service) -> BTreeSet<Option<u16>> {
    let Some(routes) = VersionRoutes::read_current(service, /* reads_traefik */ true) else {
        return BTreeSet::new();
    };
    let ports = routes.declared.routers.iter().filter_map(|router| routes.find_port(router));
    ports
        .map(|port| match port {
            Port::Fixed(port) => Some(port),
            Port::Lowest(declared) => declared,
        })
        .collect()
}

fn find_lowest_port(template: &TaskTemplate) -> Option<u16> {
    let ports = template.container.ports.iter();
    ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target).min()
}

impl VersionRoutes {
    /// Returns the routes of the current version of a service, if it declares any.
    pub(super) fn read_current(service: &Service, reads_traefik: bool) -> Option<Self> {
        let declared = read_declarations(local_name(&service.name.service), &service.spec, reads_traefik)?;
        let lowest_port =
            find_lowest_port(&service.spec.template).into_iter().chain(declared.exposed_port).min();
        Some(VersionRoutes { version: service.template_version, declared, lowest_port })
    }

    /// Returns the first router that has another port in `old`.
    pub(super) fn find_changed_router(&self, old: &VersionRoutes) -> Option<&Router> {
        self.declared.routers.iter().find(|router| {
            old.find_port(router).zip(self.find_port(router)).is_some_and(|(before, now)| before != now)
        })
    }

    /// Returns the port that this version had for the requests of a router, if it had such a route.
    pub(super) fn find_port(&self, router: &Router) -> Option<Port> {
        // The name alone does not identify a route. The short form numbers its routes, so a new entry in the
        // list would lead the visitors of one host to the port of another.
        let same_rule = self.declared.routers.iter().filter(|old| old.rule == router.rule);
        let old = same_rule.min_by_key(|old| old.name != router.name);
        let port = match (old.map(|old| &old.receiver), &router.receiver) {
            (Some(Receiver::Own(port)), _) => port.map_or(Port::Lowest(None), Port::Fixed),
            (Some(Receiver::Named(name)), _) | (None, Receiver::Named(name)) => {
                self.declared.backends.get(name)?.as_ref().ok()?.pool.port
            }
            _ => return None,
        };
        Some(if matches!(port, Port::Lowest(_)) { Port::Lowest(self.lowest_port) } else { port })
    }
}
