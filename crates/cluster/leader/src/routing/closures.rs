//! Finds the routes that work now, and that an edit of labels would close. A route with a faulty label
//! answers with 503, and no rollback follows, because its tasks are healthy.

use super::{Routing, builder::is_broken, read_declarations, runs_proxy};
use crate::data_effects::apply_command;
use std::collections::BTreeSet;
use wharf_model::{Service, ServiceName, StackSpec};
use wharf_replicated::{command::Command, state::State};
use wharf_routes::table::RouteTarget;

/// Route that a change closes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedRoute {
    /// Service with its labels, which may be of another stack.
    pub service: ServiceName,
    /// Name of the route.
    pub name: String,
    /// Why it would answer with 503.
    pub reason: String,
}

/// Returns the routes that Wharf's proxies serve, and that answer with 503 after `command`. Only the change
/// of a whole stack counts: Docker's clients update one service after the other, which may close a route in
/// between.
#[must_use]
pub fn list_closed_routes(state: &State, command: &Command) -> Vec<ClosedRoute> {
    let Command::ApplyStack { spec, .. } = command else { return Vec::new() };
    // Deriving the routing table is expensive.
    if !state.services_of(&spec.name).any(|service| changes_route_labels(service, spec))
        || !state.nodes().any(|node| runs_proxy(state, node))
    {
        return Vec::new();
    }
    let Ok(after) = apply_command(state, command) else { return Vec::new() };
    let (old, new) = (Routing::derive(state), Routing::derive(&after));
    let mut lost = BTreeSet::new();
    for (route, source) in old.table.routes.iter().zip(&old.sources) {
        if !is_broken(route) && !old.is_left_to_traefik(source) {
            lost.insert((&route.stack, &route.name));
        }
    }
    for route in new.table.routes.iter().filter(|route| !is_broken(route)) {
        lost.remove(&(&route.stack, &route.name));
    }
    let mut closed = Vec::new();
    for (route, source) in new.table.routes.iter().zip(&new.sources) {
        if let RouteTarget::Broken(reason) = &route.target
            && lost.remove(&(&route.stack, &route.name))
        {
            let (service, name) = (source.service.clone(), route.name.clone());
            closed.push(ClosedRoute { service, name, reason: reason.clone() });
        }
    }
    closed
}

/// Returns whether a service has labels for routes, and `spec` removes it or gives it other labels.
fn changes_route_labels(service: &Service, spec: &StackSpec) -> bool {
    let (name, present) = (&*service.name.service, &service.spec);
    let has_changed = spec.services.get(name).is_none_or(|wanted| {
        wanted.labels != present.labels
            || wanted.template.container.labels != present.template.container.labels
    });
    has_changed && read_declarations(name, present, /* reads_traefik */ true).is_some()
}
