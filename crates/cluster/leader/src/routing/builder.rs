//! Builds the routing table from the labels of all services.
//!
//! 1. `read_services` parses the labels, and adds what routers inherit from Traefik's entry points.
//! 2. Backends and routers are grouped by stack and name, because these names are local to a stack.
//! 3. Each router becomes a route, the highest priority first. A router with an error becomes a *broken*
//!    route, which answers with 503 and so does not let its requests fall through to another route.
//! 4. `barriers` inserts broken routes for the routers that were left out, because their labels are invalid
//!    or their stack has no permit.
//!
//! A *router* matches requests, a *middleware* changes or rejects them, and a *backend* answers them.

use super::{
    Input, RouteSource, Routing, barriers,
    entry_points::Inheritance,
    helpers::Needed,
    list_declaring_services,
    middlewares::Middlewares,
    read_declarations,
    versions::{VersionRoutes, read_versions},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{Protocol, Service, ids::ServiceId, local_name::local_name};
use wharf_replicated::{
    access::{find_service_owner, has_limited_routes, is_of_admin, may_have_router},
    state::State,
};
use wharf_routes::{
    labels::{Declarations, FileDeclarations, Receiver, Router, Tls, Unusable},
    step::Step,
    table::{Backend, Pool, Port, Route, RouteTarget, VersionPort},
};

/// Service with what its labels declare.
pub(super) struct Labelled<'a> {
    /// Stack that owns the service.
    pub(super) stack: &'a str,
    pub(super) service: &'a Arc<Service>,
    pub(super) declared: Declarations,
    /// For each router by its name, the middlewares that it inherits from the entry points in Traefik's
    /// files.
    inherited: BTreeMap<String, Vec<String>>,
    /// Template versions whose tasks may have other ports.
    versions: Vec<VersionRoutes>,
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
    let file = FileDeclarations::read(&state.proxy_settings().traefik_file);
    let labelled = read_services(state, &file, &mut routing);
    let backends = group_backends(&labelled);
    let middlewares = Middlewares::new(state, &labelled, &file, &backends);
    routing.add_default_handshake(&file);
    let definitions = Definitions { state, file: &file, backends: &backends, middlewares: &middlewares };
    for (router, owners) in group_routers(&labelled) {
        definitions.add_route(&mut routing, router, &owners);
    }
    barriers::insert_barriers(state, &mut routing, &labelled);
    routing
}

/// Returns the services whose labels declare anything, and records them as inputs of `routing`.
fn read_services<'a>(state: &'a State, file: &FileDeclarations, routing: &mut Routing) -> Vec<Labelled<'a>> {
    let cluster_reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let inheritance = Inheritance::new(state, file, routing);
    let mut labelled = Vec::new();
    for service in list_declaring_services(state) {
        // A standalone container has routes only while it runs, so the routes also depend on its task.
        let input = if service.is_standalone() { Input::SpecAndTasks } else { Input::Spec };
        routing.inputs.insert(service.id, input);
        // A Traefik in the service's stack may read only the labels of services with `traefik.enable=true`.
        let reads_traefik = cluster_reads_traefik && inheritance.is_enabled(service);
        let declared = read_declarations(local_name(&service.name.service), &service.spec, reads_traefik);
        let Some(mut declared) = declared else { continue };
        let stack = find_service_owner(&service.name, &service.spec);
        // As with Traefik, a stopped container has no routes. Its middlewares stay, so that no other stack's
        // take their place.
        if state.is_stopped_container(service) {
            declared.routers.clear();
            declared.barriers.clear();
            declared.backends.clear();
        }
        let mut inherited = BTreeMap::new();
        for router in &mut declared.routers {
            let own_domain_count = router.domains.len();
            // This appends the certificate domains of the entry points to `router.domains`.
            let middlewares = inheritance.complete(service, router);
            inherited.entry(router.name.clone()).or_insert_with(Vec::new).extend(middlewares);
            // If the stack needs a permit for these inherited domains and has none, they are dropped again.
            // The router then gets certificates for its own names.
            let has_inherited_domains = router.domains.len() > own_domain_count;
            if has_inherited_domains
                && has_limited_routes(&service.spec)
                && !may_have_router(state, stack, router)
            {
                router.domains.truncate(own_domain_count);
            }
        }
        let versions = read_versions(service, reads_traefik);
        let mut owner = Labelled { stack, service, declared, inherited, versions };
        barriers::bar_unpermitted(state, &mut owner);
        labelled.push(owner);
    }
    labelled
}

fn group_backends<'a>(labelled: &'a [Labelled<'a>]) -> Backends<'a> {
    let mut backends = Backends::new();
    for owner in labelled {
        for name in owner.declared.backends.keys() {
            backends.entry((owner.stack, name)).or_default().push(owner);
        }
    }
    backends
}

/// Returns all routers, the highest priority first. Equal routers of one stack are merged: the containers
/// that Docker Compose creates for one service have equal routers, and share their requests.
fn group_routers<'a>(labelled: &'a [Labelled<'a>]) -> Vec<SharedRouter<'a>> {
    let mut routers: BTreeMap<(&str, &str), Vec<SharedRouter<'_>>> = BTreeMap::new();
    for owner in labelled {
        for router in &owner.declared.routers {
            let same_name = routers.entry((owner.stack, &router.name)).or_default();
            match same_name.iter_mut().find(|(other, _)| *other == router) {
                Some((_, owners)) => owners.push(owner),
                None => same_name.push((router, vec![owner])),
            }
        }
    }
    let mut routers: Vec<_> = routers.into_values().flatten().collect();
    routers.sort_by_key(|(router, owners)| {
        (Reverse(router.priority), owners.first().map(|owner| owner.service.id))
    });
    routers
}

/// Everything that a router can refer to.
struct Definitions<'a, 'b> {
    state: &'a State,
    file: &'a FileDeclarations,
    backends: &'a Backends<'a>,
    middlewares: &'b Middlewares<'a>,
}

impl<'a> Definitions<'a, '_> {
    /// Appends the route of a router that the services in `owners` declare.
    fn add_route(&self, routing: &mut Routing, router: &'a Router, owners: &[&'a Labelled<'a>]) {
        let Some(&first) = owners.first() else { return };
        // A stack can have services of admins and of non-admin users. An admin's route needs no permit. So
        // the users' services may only answer its requests or define its middlewares if the stack has the
        // permits for the route, which means that the users could have declared it themselves.
        let trusts_users = may_have_router(self.state, first.stack, router);
        let mut helpers = BTreeSet::new();
        let parts = self.find_target(routing, router, first, owners, trusts_users).and_then(|target| {
            routing.add_handshake(self.file, router)?;
            let steps = self.list_steps(routing, router, first, trusts_users, &mut helpers)?;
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

    /// Returns the steps that a proxy applies to the requests of a router: its redirect to HTTPS, its
    /// inherited middlewares, and its own middlewares. Adds the services that these need to `helpers`.
    fn list_steps(
        &self,
        routing: &mut Routing,
        router: &'a Router,
        first: &'a Labelled<'a>,
        trusts_users: bool,
        helpers: &mut Needed,
    ) -> Result<Vec<Step>, Unusable> {
        // A router without `choices` is declared in Wharf's short form of labels, which inherits nothing.
        let inherited = match first.inherited.get(&router.name) {
            Some(names) if router.choices.is_some() => names.as_slice(),
            _ => &[],
        };
        let mut steps = self.middlewares.resolve(
            routing,
            first,
            trusts_users,
            inherited,
            &router.middlewares,
            helpers,
        )?;
        // Port 0 turns HTTPS off, so a redirect would lead nowhere.
        if router.redirects && routing.table.options.https_port != 0 {
            steps.insert(
                0,
                Step::RedirectScheme { scheme: "https".to_owned(), port: None, is_permanent: true },
            );
        }
        Ok(steps)
    }

    /// Returns who answers the requests of a router. `first` is the first of its `owners`.
    fn find_target(
        &self,
        routing: &mut Routing,
        router: &Router,
        first: &Labelled<'_>,
        owners: &[&Labelled<'_>],
        trusts_users: bool,
    ) -> Result<RouteTarget, Unusable> {
        match &router.receiver {
            Receiver::Nobody => Ok(RouteTarget::Nobody),
            Receiver::Broken(reason) => Err(Unusable(reason.clone())),
            Receiver::Own(port) => {
                let pool = Pool { port: port.map_or(Port::Lowest(None), Port::Fixed), ..Pool::default() };
                let name = local_name(&first.service.name.service).to_owned();
                let target =
                    routing.add_tasks(self.state, Backend { name, pool, ..Backend::default() }, owners)?;
                Ok(add_version_ports(target, router, owners))
            }
            Receiver::Named(name) => {
                let mut backend_owners =
                    self.backends.get(&(first.stack, name.as_str())).cloned().unwrap_or_default();
                backend_owners.retain(|owner| {
                    trusts_users || is_of_admin(owner.service) || owner.service.id == first.service.id
                });
                let Some(backend) =
                    backend_owners.first().and_then(|owner| owner.declared.backends.get(name))
                else {
                    return Err(Unusable(format!(
                        "no label of stack {} begins with traefik.http.services.{name}",
                        first.stack
                    )));
                };
                let target = routing.add_tasks(self.state, backend.clone()?, &backend_owners)?;
                Ok(add_version_ports(target, router, &backend_owners))
            }
        }
    }
}

/// Adds the ports that other versions of the services in `owners` have for the requests of a router.
fn add_version_ports(mut target: RouteTarget, router: &Router, owners: &[&Labelled<'_>]) -> RouteTarget {
    if let RouteTarget::Tasks(backend) = &mut target {
        let pool = &mut backend.pool;
        for owner in owners {
            let service = owner.service.id.0;
            for routes in &owner.versions {
                // A service in the network of another one is reached at that one's tasks, and is not in the
                // pool.
                if let Some(port) = routes.find_port(router)
                    && port != pool.port
                    && pool.services.contains(&service)
                {
                    pool.version_ports.push(VersionPort { service, version: routes.version, port });
                }
            }
        }
    }
    target
}

impl Routing {
    /// Returns a target that sends the requests of `backend` to the tasks of the services in `owners`. Also
    /// records in the table how proxies reach these tasks.
    pub(super) fn add_tasks(
        &mut self,
        state: &State,
        mut backend: Backend,
        owners: &[&Labelled<'_>],
    ) -> Result<RouteTarget, Unusable> {
        for owner in owners {
            let id = self.add_reach(state, owner.service, owner.declared.network.as_deref())?;
            backend.pool.services.push(id);
            // Requests of uptime monitors must not wake a service that is scaled to zero, so the proxies need
            // to know whether it is asleep.
            if let Some(rule) = &owner.declared.monitor {
                backend.monitor.get_or_insert_with(|| rule.clone());
                self.monitored.insert(ServiceId(id));
                let is_asleep = state.service(ServiceId(id)).is_some_and(|service| service.spec.is_asleep());
                if is_asleep {
                    self.table.asleep.insert(id);
                }
            }
            // The labels name no port, so the backend uses the lowest TCP port that any of its services
            // declares.
            if let Port::Lowest(lowest) = &mut backend.pool.port {
                let ports = owner
                    .service
                    .spec
                    .template
                    .container
                    .ports
                    .iter()
                    .filter(|port| port.protocol == Protocol::Tcp);
                *lowest =
                    ports.map(|port| port.target).chain(owner.declared.exposed_port).chain(*lowest).min();
            }
        }
        Ok(RouteTarget::Tasks(Box::new(backend)))
    }
}
