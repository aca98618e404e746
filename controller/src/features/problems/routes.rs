//! Finds the problems of the reverse proxy's routes: routes that cannot serve requests (`examine`), and
//! routes whose requests fail (`examine_requests`).
//!
//! `RouteIndex` indexes the routing table by route name and by backend service, so that a change of a service
//! causes only its routes to be examined again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::examiner::Examination;
use crate::access::views::listings::describe_route;
use wharf_diagnosis::suspect_update;
use wharf_leader::routing::{Routing, certificates::list_entrances, describe_shadow};
use wharf_model::{
    Activity, NodeState, Service, ServiceName, TaskState,
    ids::{ServiceId, Timestamp},
};
use wharf_problems::{
    Traffic, Work, blame_dependency, describe_lost_proxies, describe_missing_proxy, find_route_errors,
    find_route_problem,
};
use wharf_proto::v1;
use wharf_replicated::state::{State, dependency::is_one_shot};
use wharf_routes::{
    control::Entrance,
    table::{CONSOLE_STACK, Route, RouteTarget},
};

/// Time that a service gets to reconnect after one of its dependencies was replaced.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

/// Routes by their names and services.
#[derive(Default)]
pub(super) struct RouteIndex {
    routing: Arc<Routing>,
    /// Kinds of ports on which the proxies listen, such as HTTP and HTTPS.
    entrances: BTreeSet<Entrance>,
    /// By `STACK/NAME`. One name can have several entries in the routing table.
    by_name: BTreeMap<String, Vec<IndexedRoute>>,
    /// Names of the routes that lead to each service.
    by_service: BTreeMap<ServiceId, BTreeSet<String>>,
    /// Name of the first node with a proxy at an entrance, if all such nodes are down.
    lost_proxies: BTreeMap<Entrance, String>,
}

/// Entry of the routing table.
struct IndexedRoute {
    /// Index in `Routing::table.routes` and `Routing::sources`.
    position: usize,
    /// Explanation for users, if an earlier route gets (shadows) all requests of this route.
    shadow: Option<String>,
}

impl RouteIndex {
    /// Rebuilds the index from the dispatcher's routes. Returns whether they have changed.
    pub(super) fn update(&mut self, state: &State, routing: &Arc<Routing>) -> bool {
        if Arc::ptr_eq(&self.routing, routing) {
            return false;
        }
        let entrances = list_entrances(state, routing);
        // The dispatcher builds a new table after many events that change no route, so compare the contents
        // too.
        let is_same = self.routing == *routing && self.entrances == entrances;
        self.routing = routing.clone();
        self.entrances = entrances;
        if is_same {
            return false;
        }
        self.by_name.clear();
        self.by_service.clear();
        for (position, (route, shadow)) in routing.table.routes.iter().zip(routing.find_shadows()).enumerate()
        {
            let name = format!("{}/{}", route.stack, route.name);
            for service in list_backends(route) {
                self.by_service.entry(service).or_default().insert(name.clone());
            }
            // All users see the same text, so it names the shadowing route only if that belongs to the same
            // stack.
            let shadow = shadow.map(|shadow| describe_shadow(shadow, shadow.stack == route.stack));
            self.by_name.entry(name).or_default().push(IndexedRoute { position, shadow });
        }
        true
    }

    /// Follows a change of the nodes. Returns whether routes have lost their last proxy, or got one back.
    pub(super) fn update_proxies(&mut self, state: &State) -> bool {
        let mut lost: BTreeMap<Entrance, String> = BTreeMap::new();
        let mut served = BTreeSet::new();
        for node in state.nodes() {
            for (entrance, _) in self.routing.list_ports(state, node) {
                if node.status.state == NodeState::Down {
                    lost.entry(entrance).or_insert_with(|| node.name.clone());
                } else {
                    served.insert(entrance);
                }
            }
        }
        let entrances: BTreeSet<Entrance> = served.iter().chain(lost.keys()).copied().collect();
        lost.retain(|entrance, _| !served.contains(entrance));
        let has_changed = self.lost_proxies != lost || self.entrances != entrances;
        self.entrances = entrances;
        self.lost_proxies = lost;
        has_changed
    }

    /// Returns the problem of a route if no proxy on a node that is up listens at its entrance.
    fn find_proxy_problem(&self, view: &v1::Route, entrance: Entrance) -> Option<v1::Problem> {
        if self.entrances.contains(&entrance) {
            return self.lost_proxies.get(&entrance).map(|node| describe_lost_proxies(view, node));
        }
        let options = &self.routing.table.options;
        let port = if entrance == Entrance::Https { options.https_port } else { options.http_port };
        let owner = self.routing.port_owners.iter().find(|owner| owner.port == port);
        let owner = owner.map(|owner| owner.service.to_string());
        Some(describe_missing_proxy(view, port, owner.as_deref()))
    }

    pub(super) fn list_names(&self) -> impl Iterator<Item = &String> {
        self.by_name.keys()
    }

    pub(super) fn list_routes_of(&self, service: ServiceId) -> impl Iterator<Item = &String> {
        self.by_service.get(&service).into_iter().flatten()
    }

    /// Finds the entries of a route name that cannot serve requests: they are invalid or shadowed, have no
    /// healthy task, or have no proxy.
    pub(super) fn examine(&self, state: &State, name: &str, now: Timestamp) -> Examination {
        let mut examination = Examination::default();
        for IndexedRoute { position, shadow } in self.by_name.get(name).into_iter().flatten() {
            let route = &self.routing.table.routes[*position];
            let source = &self.routing.sources[*position];
            let view = describe_route(state, &self.entrances, route, source, shadow.clone(), now);
            let entrance = self.routing.find_entrance(route, source);
            let has_listener = self.entrances.contains(&entrance);
            let services = || list_backends(route).filter_map(|id| state.service(id));
            // A service that is stopped, or scaled to zero while idle (asleep), is expected to have no task.
            let needs_tasks = has_listener
                && services().any(|service| {
                    is_meant_to_run(state, service) && state.activity(service) != Activity::Asleep
                });
            let mut problem = find_route_problem(&view, needs_tasks);
            let needs_proxy = (route.stack == CONSOLE_STACK
                || services().any(|service| is_meant_to_run(state, service)))
                && (has_listener || !self.routing.is_left_to_traefik(source));
            if problem.is_none() && needs_proxy {
                problem = self.find_proxy_problem(&view, entrance);
            }
            // An outage during a rollout is marked as planned work. That does not apply to an unusable route,
            // which only a change of its labels repairs.
            let is_rollout = services()
                .filter_map(|service| service.rollout.as_ref())
                .any(|rollout| rollout.state.is_active());
            let planned = if is_rollout && !view.unusable { Work::Rollout.name() } else { "" };
            if let Some(problem) = problem {
                examination.problems.push(v1::Problem { planned: planned.to_owned(), ..problem });
            }
            examination.tasks += view.tasks as usize;
        }
        examination
    }

    /// Returns a problem if too many recent requests of a route have failed. Returns `None` if the route is
    /// gone, or if users have stopped all its services. `is_listed` tells whether the last list already had
    /// this problem.
    pub(super) fn examine_requests(
        &self,
        state: &State,
        name: &str,
        (counts, outcomes): (&v1::RouteRequests, &v1::RouteOutcomes),
        is_listed: bool,
        now: Timestamp,
    ) -> Option<v1::Problem> {
        let position = self.by_name.get(name)?.first()?.position;
        let route = &self.routing.table.routes[position];
        let source = &self.routing.sources[position];
        let mut traffic = Traffic { counts, outcomes, replaced: 0, is_listed };
        // Most routes have too few failures for a problem. Find that out with a dummy route and no time of
        // replacement, before the expensive scan of the tasks.
        find_route_errors(&v1::Route::default(), traffic, now)?;
        // Failures from before the tasks were replaced start no problem, so `find_route_errors` needs that
        // time.
        let services = list_backends(route).filter_map(|id| state.service(id));
        let wanted = services.filter(|service| is_meant_to_run(state, service));
        traffic.replaced = wanted.map(|service| find_replacement_time(state, service)).min()?.0;
        // If the proxy names a cause, the route's own tasks have failed. Otherwise they may only pass on the
        // errors of a service behind them.
        let passes_on = outcomes.cause.is_empty() || outcomes.is_unanswered;
        let dependencies = if passes_on { list_dependencies(state, route) } else { Vec::new() };
        let (down, up): (Vec<&Service>, Vec<&Service>) =
            dependencies.iter().copied().partition(|service| is_down(state, service));
        let repairs = up.iter().map(|service| find_replacement_time(state, service).plus(RECONNECT_TIME).0);
        traffic.replaced = repairs.fold(traffic.replaced, u64::max);
        let view = describe_route(state, &self.entrances, route, source, /* shadow_reason */ None, now);
        let mut problem = find_route_errors(&view, traffic, now)?;
        problem.dependencies = dependencies.iter().map(|service| service.name.to_string()).collect();
        // The last one is the farthest from the route, so the others may be down because of it.
        if let Some(service) = down.last() {
            blame_outage(&mut problem, state, service);
            return Some(problem);
        }
        // Suggest reverting the last update, unless the last failure was before it. `last_failure` is 0 if
        // unknown.
        let failed_before_update = outcomes.last_failure > 0 && outcomes.last_failure < traffic.replaced;
        if let Some(service) = list_backends(route).find_map(|id| state.service(id))
            && !failed_before_update
        {
            let latest = find_latest_suspect(state, up.iter().copied().chain([&**service]), now);
            let suspect = latest.unwrap_or(service);
            if suspect.id != service.id {
                blame_dependency(&mut problem, &suspect.name.to_string(), "was updated last");
            }
            suspect_update(&mut problem, state, suspect, now);
        }
        Some(problem)
    }
}

/// Returns the servers on which the services of a route depend, also through others, the nearest first.
fn list_dependencies<'a>(state: &'a State, route: &Route) -> Vec<&'a Service> {
    let mut found: Vec<&Service> =
        list_backends(route).filter_map(|id| state.service(id)).map(|service| &**service).collect();
    let backends = found.len();
    let mut next = 0;
    while let Some(service) = found.get(next).copied() {
        next += 1;
        for name in service.spec.depends_on.keys() {
            if let Some(other) = state.service_named(&ServiceName::new(&service.name.stack, name))
                && !found.iter().any(|known| known.id == other.id)
            {
                found.push(other);
            }
        }
    }
    // After a rollback, the newest task of a migration may be the one that has failed.
    let is_server = |service: &&Service| {
        !service.spec.mode.is_job() && !is_one_shot(state, service) && !has_completed(state, service)
    };
    found.into_iter().skip(backends).filter(is_server).collect()
}

/// Returns whether the newest task of a service has ended with success, as a migration does.
fn has_completed(state: &State, service: &Service) -> bool {
    let newest = state.tasks_of(service.id).max_by_key(|task| task.id);
    newest.is_some_and(|task| task.status.state == TaskState::Complete)
}

/// Returns whether a service that should run has no healthy task on a node that answers.
fn is_down(state: &State, service: &Service) -> bool {
    let mut healthy =
        state.tasks_of(service.id).filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    let is_ready = |id| state.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    is_meant_to_run(state, service)
        && state.activity(service) != Activity::Asleep
        && !healthy.any(|task| task.node.is_some_and(is_ready))
}

/// Explains the errors of a route with a dependency that is down, and names its lost node or its rollout.
fn blame_outage(problem: &mut v1::Problem, state: &State, service: &Service) {
    blame_dependency(problem, &service.name.to_string(), "has no healthy task");
    let mut nodes =
        state.tasks_of(service.id).filter(|task| !task.is_final()).filter_map(|task| state.node(task.node?));
    if let Some(node) = nodes.find(|node| node.status.state != NodeState::Ready) {
        problem.node.clone_from(&node.name);
    } else if service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active()) {
        Work::Rollout.name().clone_into(&mut problem.planned);
    }
}

/// Returns the service that was updated last, of those whose update may have caused a problem.
fn find_latest_suspect<'a>(
    state: &State,
    services: impl Iterator<Item = &'a Service>,
    now: Timestamp,
) -> Option<&'a Service> {
    let suspects = services.filter(|service| {
        let mut trial = v1::Problem::default();
        suspect_update(&mut trial, state, service, now);
        !trial.remedies.is_empty()
    });
    suspects.max_by_key(|service| service.rollout.as_ref().map(|rollout| rollout.since))
}

/// Returns the time at which a service was last replaced completely. It is the latest of:
///
/// * the last change of its settings, such as the port of a route, unless it is scaled by its load;
/// * the end of its last rollout;
/// * the start of its oldest running task. This is ignored for a service that is scaled to zero while idle,
///   because waking up repairs nothing.
fn find_replacement_time(state: &State, service: &Service) -> Timestamp {
    let rollout = service.rollout.as_ref().filter(|rollout| !rollout.state.is_active());
    let running =
        state.tasks_of(service.id).filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    let oldest = if service.spec.can_sleep() { None } else { running.map(|task| task.status.since).min() };
    let changed = if service.spec.scale.is_some() { service.created } else { service.updated };
    [rollout.map(|rollout| rollout.since), oldest].into_iter().flatten().fold(changed, Timestamp::max)
}

fn list_backends(route: &Route) -> impl Iterator<Item = ServiceId> {
    let backend = if let RouteTarget::Tasks(backend) = &route.target { Some(backend) } else { None };
    backend.into_iter().flat_map(|backend| &backend.pool.services).map(|id| ServiceId(*id))
}

/// Returns false if a user has stopped the service, or if it is a standalone container that is not active.
fn is_meant_to_run(state: &State, service: &Service) -> bool {
    if service.is_standalone() {
        let mut containers = state.tasks_of(service.id).filter_map(|task| task.status.container.as_ref());
        return containers.any(|container| container.phase.is_active());
    }
    state.activity(service).is_wanted()
}
