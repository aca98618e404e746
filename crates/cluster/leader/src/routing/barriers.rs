//! Fails closed when a router is left out of the table, because its labels are invalid or its stack lacks a
//! permit.
//!
//! Suppose a router protects `example.org/admin` with a password, and a broader router serves all of
//! `example.org`. Without the first router, the second would serve `/admin` to everybody. So a *barrier* is
//! inserted right before the broader route: a broken route, which answers with an error, for the requests
//! that both routers match. It takes only requests that would have passed without their protection, and needs
//! no port or certificate.

use super::{RouteSource, Routing, builder::Labelled};
use std::collections::BTreeSet;
use wharf_replicated::{
    access::{has_limited_routes, may_have_router},
    state::State,
};
use wharf_routes::{
    labels::{Receiver, Router, Tls},
    rule::Rule,
    table::{Route, RouteTarget},
};

/// Largest number of exact barriers before one route. If the route needs more, one further barrier takes all
/// its requests.
const MAX_BARRIERS: usize = 8;

/// Router that is left out.
struct Barrier<'a> {
    /// Service whose labels declare the router.
    owner: &'a Labelled<'a>,
    router: &'a Router,
    /// Why the router is left out.
    reason: &'a str,
    /// True if the barrier also closes routes of other stacks. That needs a rule that is limited to hosts, or
    /// one mistake would close all sites of the cluster. The stack must also be allowed to use these hosts.
    concerns_others: bool,
}

impl Barrier<'_> {
    /// Returns whether `route` would get requests that were meant for this router.
    fn precedes(&self, route: &Route, source: &RouteSource) -> bool {
        let is_in_scope = self.concerns_others || self.owner.stack == route.stack;
        let shares_scheme = (self.router.serves_http && route.serves_http)
            || (self.router.tls != Tls::Off && route.serves_https);
        let would_come_first = is_in_scope && shares_scheme && self.router.priority > source.router.priority;
        would_come_first
            && matches!(route.target, RouteTarget::Tasks(_))
            && self.router.rule.shares_host(&route.rule)
    }

    /// Returns the broken route that goes before `route`. With `closes_whole_route`, it takes all requests of
    /// `route`, and otherwise only the requests that this router matches too.
    fn close(&self, route: &Route, closes_whole_route: bool) -> (Route, RouteSource) {
        let Barrier { owner, router, reason, .. } = self;
        let own_rule = (!closes_whole_route).then(|| router.rule.clone());
        let closed = Route {
            stack: owner.stack.to_owned(),
            name: router.name.clone(),
            rule: Rule::All([route.rule.clone()].into_iter().chain(own_rule).collect()),
            serves_http: route.serves_http && (closes_whole_route || router.serves_http),
            serves_https: route.serves_https && (closes_whole_route || router.tls != Tls::Off),
            steps: Vec::new(),
            target: RouteTarget::Broken((*reason).to_owned()),
        };
        // Certificates are ordered for the host names of a route's source. The barrier needs none, so its
        // source gets an empty rule and no domains.
        let router = Router { rule: Rule::Any(Vec::new()), domains: Vec::new(), ..Router::clone(router) };
        (closed, RouteSource { service: owner.service.name.clone(), router, helpers: BTreeSet::new() })
    }
}

/// Turns each router of a service into a barrier if its stack has no permit for the router's hosts.
pub(super) fn bar_unpermitted(state: &State, labelled: &mut Labelled<'_>) {
    let Labelled { stack, service, declared, .. } = labelled;
    if has_limited_routes(&service.spec) {
        let unpermitted = declared.routers.extract_if(.., |router| !may_have_router(state, stack, router));
        let reason = format!("stack {stack} has no permit for one of its hosts; see: wharf permit ls");
        declared.barriers.extend(
            unpermitted.map(|router| Router { receiver: Receiver::Broken(reason.clone()), ..router }),
        );
    }
}

/// Inserts the barriers of all services into the table, each directly before the routes that it closes.
pub(super) fn insert_barriers(state: &State, routing: &mut Routing, labelled: &[Labelled<'_>]) {
    let mut barriers: Vec<Barrier<'_>> = Vec::new();
    for owner in labelled {
        for router in &owner.declared.barriers {
            let Receiver::Broken(reason) = &router.receiver else { continue };
            let concerns_others = router.rule.find_host_limit().is_some()
                && (!has_limited_routes(&owner.service.spec) || may_have_router(state, owner.stack, router));
            // The containers that Docker Compose creates for one service have equal routers.
            if !barriers.iter().any(|known| known.owner.stack == owner.stack && known.router == router) {
                barriers.push(Barrier { owner, router, reason, concerns_others });
            }
        }
    }
    let routes = std::mem::take(&mut routing.table.routes);
    let sources = std::mem::take(&mut routing.sources);
    let mut all = Vec::with_capacity(routes.len());
    for (route, source) in routes.into_iter().zip(sources) {
        let preceding = barriers.iter().filter(|barrier| barrier.precedes(&route, &source));
        for (index, barrier) in preceding.take(MAX_BARRIERS + 1).enumerate() {
            let closes_whole_route = index == MAX_BARRIERS;
            all.push(barrier.close(&route, closes_whole_route));
        }
        all.push((route, source));
    }
    (routing.table.routes, routing.sources) = all.into_iter().unzip();
}
