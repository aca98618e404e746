//! Joins the labels of all services to one table of routes. Names of routers and backends belong to their
//! stack.

use super::{
    RouteSource, Routing, barriers, entry_points::Inheritance, list_declaring_services,
    middlewares::Middlewares, read_declarations,
};
use crate::{
    access::{find_service_owner, has_limited_routes, is_of_admin, may_have_router},
    ids::ServiceId,
    model::{Protocol, Service, local_name::local_name},
    state::State,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_routes::{
    labels::{Declarations, FileDeclarations, Receiver, Router, Tls, Unusable},
    step::Step,
    table::{Backend, Pool, Port, Route, RouteTarget},
};

/// Service with what its labels declare.
pub(super) struct Labelled<'a> {
    pub(super) stack: &'a str,
    pub(super) service: &'a Arc<Service>,
    pub(super) found: Declarations,
    /// For each router by its name, the middlewares that it inherits from the entry points in Traefik's
    /// files.
    inherited: BTreeMap<String, Vec<String>>,
}

/// Services that declare each backend, by its stack and name.
pub(super) type Backends<'a> = BTreeMap<(&'a str, &'a str), Vec<&'a Labelled<'a>>>;

/// Router with the services that declare it.
type SharedRouter<'a> = (&'a Router, Vec<&'a Labelled<'a>>);

pub(super) fn is_broken(route: &Route) -> bool {
    matches!(route.target, RouteTarget::Broken(_))
}

/// Returns the routes of a state, without the owners of ports.
pub(super) fn build(state: &State) -> Routing {
    let mut routing = Routing::default();
    routing.table.options = state.proxy_settings().options.clone();
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let file = FileDeclarations::read(&state.proxy_settings().traefik_file);
    let inheritance = Inheritance::new(state, &file, &mut routing);
    let mut labelled = Vec::new();
    for service in list_declaring_services(state) {
        routing.inputs.insert(service.id, service.is_standalone());
        let reads_traefik = reads_traefik && inheritance.is_enabled(service);
        let found = read_declarations(local_name(&service.name.service), &service.spec, reads_traefik);
        let (Some(mut found), stack) = (found, find_service_owner(&service.name, &service.spec)) else {
            continue;
        };
        // As with Traefik, a stopped container has no routes. Its middlewares stay, so that no other stack's
        // take their place.
        if state.is_stopped_container(service) {
            found.routers.clear();
            found.barriers.clear();
            found.backends.clear();
        }
        let mut inherited = BTreeMap::new();
        for router in &mut found.routers {
            let own_domains = router.domains.len();
            inherited
                .entry(router.name.clone())
                .or_insert_with(Vec::new)
                .extend(inheritance.complete(service, router));
            let is_allowed =
                |router: &Router| !has_limited_routes(&service.spec) || may_have_router(state, stack, router);
            // Without a permit for the domains of its entry point, a router gets certificates for its own
            // names.
            if router.domains.len() > own_domains && !is_allowed(router) {
                router.domains.truncate(own_domains);
            }
        }
        let mut owner = Labelled { stack, service, found, inherited };
        barriers::bar_unpermitted(state, &mut owner);
        labelled.push(owner);
    }
    let mut backends = Backends::new();
    // The containers that Docker Compose creates for one service have equal routers, and share their
    // requests.
    let mut routers: BTreeMap<(&str, &str), Vec<SharedRouter<'_>>> = BTreeMap::new();
    for owner in &labelled {
        owner
            .found
            .backends
            .keys()
            .for_each(|name| backends.entry((owner.stack, name)).or_default().push(owner));
        for router in &owner.found.routers {
            let same_name = routers.entry((owner.stack, &router.name)).or_default();
            match same_name.iter_mut().find(|(other, _)| *other == router) {
                Some((_, owners)) => owners.push(owner),
                None => same_name.push((router, vec![owner])),
            }
        }
    }
    let middlewares = Middlewares::new(state, &labelled, &file, &backends);
    routing.add_default_handshake(&file);
    let mut routers: Vec<_> = routers.into_values().flatten().collect();
    routers.sort_by_key(|(router, owners)| {
        (Reverse(router.priority), owners.first().map(|owner| owner.service.id))
    });
    for (router, owners) in routers {
        let Some(first) = owners.first() else { continue };
        // An admin's route needs no permits, so users must not get its requests or choose its middlewares
        // without them.
        let trusts_users = may_have_router(state, first.stack, router);
        let target = match &router.receiver {
            Receiver::Nobody => Ok(RouteTarget::Nobody),
            Receiver::Broken(reason) => Err(Unusable(reason.clone())),
            Receiver::Own(port) => {
                let pool = Pool { port: port.map_or(Port::Lowest(None), Port::Fixed), ..Pool::default() };
                let name = local_name(&first.service.name.service).to_owned();
                routing.add_tasks(state, Backend { name, pool, ..Backend::default() }, &owners)
            }
            Receiver::Named(name) => {
                let mut owners = backends.get(&(first.stack, name.as_str())).cloned().unwrap_or_default();
                owners.retain(|owner| {
                    trusts_users || is_of_admin(owner.service) || owner.service.id == first.service.id
                });
                let declared = owners.first().and_then(|owner| owner.found.backends.get(name)).cloned();
                let missing = || {
                    Err(Unusable(format!(
                        "no label of stack {} begins with traefik.http.services.{name}",
                        first.stack
                    )))
                };
                declared
                    .unwrap_or_else(missing)
                    .and_then(|backend| routing.add_tasks(state, backend, &owners))
            }
        };
        let mut helpers = BTreeSet::new();
        let parts = target.and_then(|target| {
            routing.add_handshake(&file, router)?;
            let inherited = first
                .inherited
                .get(&router.name)
                .filter(|_| router.choices.is_some())
                .map_or(&[][..], Vec::as_slice);
            let mut steps = middlewares.resolve(
                &mut routing,
                first,
                trusts_users,
                [inherited, &router.middlewares],
                &mut helpers,
            )?;
            if router.redirects && routing.table.options.https_port != 0 {
                steps.insert(
                    0,
                    Step::RedirectScheme { scheme: "https".to_owned(), port: None, is_permanent: true },
                );
            }
            Ok((steps, target))
        });
        let (steps, target) = parts.unwrap_or_else(|reason| (Vec::new(), RouteTarget::Broken(reason.0)));
        routing.table.routes.push(Route {
            stack: first.stack.to_owned(),
            name: router.name.clone(),
            rule: router.rule.clone(),
            serves_http: router.serves_http,
            serves_https: router.tls != Tls::Off,
            steps,
            target,
        });
        routing.sources.push(RouteSource {
            service: first.service.name.clone(),
            router: router.clone(),
            helpers,
        });
    }
    barriers::insert_barriers(state, &mut routing, &labelled);
    routing
}

impl Routing {
    /// Returns a backend with the tasks of some services.
    pub(super) fn add_tasks(
        &mut self,
        state: &State,
        mut backend: Backend,
        owners: &[&Labelled<'_>],
    ) -> Result<RouteTarget, Unusable> {
        for owner in owners {
            let id = self.add_reach(state, owner.service, owner.found.network.as_deref())?;
            backend.pool.services.push(id);
            if let Some(rule) = &owner.found.monitor {
                backend.monitor.get_or_insert_with(|| rule.clone());
                self.monitored.insert(ServiceId(id));
                let is_asleep = state.service(ServiceId(id)).is_some_and(|service| service.spec.is_asleep());
                self.table.asleep.extend(is_asleep.then_some(id));
            }
            if let Port::Lowest(lowest) = &mut backend.pool.port {
                let ports = owner
                    .service
                    .spec
                    .template
                    .container
                    .ports
                    .iter()
                    .filter(|port| port.protocol == Protocol::Tcp);
                *lowest = ports.map(|port| port.target).chain(owner.found.exposed_port).chain(*lowest).min();
            }
        }
        Ok(RouteTarget::Tasks(Box::new(backend)))
    }
}
