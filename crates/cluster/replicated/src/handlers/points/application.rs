//! Finds the *application* of a point: the services of a stack that can write to its data, themselves or
//! through others. Also finds who else can.

use crate::state::{
    State,
    dependency::{has_finished, is_one_shot},
    read_declarations,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DataId, Mode, NetworkDriver, NetworkMode, NodeState, RestorePoint, ReturnObstacle, Service, ServiceName,
    ServiceSpec, Stack,
};

/// Names of services within their stack.
pub(crate) type Names<'a> = BTreeSet<&'a str>;

/// The services of a stack.
pub(crate) struct Graph<'a> {
    state: &'a State,
    pub(super) services: BTreeMap<&'a str, &'a Service>,
}

impl<'a> Graph<'a> {
    pub(crate) fn new(state: &'a State, stack: &str) -> Self {
        let declared = state.services_of(stack).filter(|service| !service.is_run());
        Graph { state, services: declared.map(|service| (&*service.name.service, &**service)).collect() }
    }

    /// Returns the services with these names.
    pub(crate) fn list(&self, names: &Names<'_>) -> Vec<&'a Service> {
        names.iter().filter_map(|name| self.services.get(*name).copied()).collect()
    }

    /// Returns the names of the services that meet a condition.
    pub(crate) fn select(&self, is_selected: impl Fn(&'a Service) -> bool) -> Names<'a> {
        self.services.iter().filter(|(_, service)| is_selected(service)).map(|(name, _)| *name).collect()
    }

    /// Returns `names` with all that they depend on.
    pub(crate) fn add_dependencies(&self, names: &Names<'a>) -> Names<'a> {
        self.follow(names, |service| service.spec.depends_on.keys().map(String::as_str).collect())
    }

    /// Returns `names` with all that depend on them.
    pub(super) fn add_dependents(&self, names: &Names<'a>) -> Names<'a> {
        let state = self.state;
        self.follow(names, |service| {
            state.dependents_of(&service.name).map(|other| &*other.name.service).collect()
        })
    }

    fn follow(&self, names: &Names<'a>, list_next: impl Fn(&'a Service) -> Vec<&'a str>) -> Names<'a> {
        let mut found = Names::new();
        let mut unexamined = Vec::from_iter(names.iter().copied());
        while let Some(name) = unexamined.pop() {
            if let Some(service) = self.services.get(name).copied()
                && found.insert(name)
            {
                unexamined.extend(list_next(service));
            }
        }
        found
    }

    /// Returns the application around the `renewed` services and their `data`.
    ///
    /// Many files leave out `depends_on`. So it also has the services in the same networks that serve no
    /// client, such as workers. The others may be applications of their own, and get no outage.
    pub(crate) fn find_application(&self, renewed: &Names<'a>, data: &BTreeSet<DataId>) -> Names<'a> {
        let mut core = self.select(|service| mounts_any(self.state, service, data));
        core.extend(renewed);
        let mut members = self.add_dependencies(renewed);
        members.extend(self.add_dependents(&core));
        let entries = self.select(|service| is_entry(&service.spec));
        let serving = self.add_dependencies(&entries.difference(&members).copied().collect());
        let networks = list_networks(&self.list(&members));
        let workers = self.select(|service| {
            let container = &service.spec.template.container;
            !serving.contains(&*service.name.service)
                && (container.exec_in.is_some() || shares_network(service, &networks))
        });
        members.extend(workers);
        members
    }

    /// Returns a service that clients can reach while a quiet `point` is closed, and that can reach the data.
    fn find_reachable(&self, point: &RestorePoint) -> Option<&'a str> {
        let running = self.select(|service| runs_while_closed(point, service));
        let networks = list_networks(&self.list(&running));
        let is_exposed = |service: &Service| {
            let name = &*service.name.service;
            // Nothing can close the ports of a task in its node's network, or in that of a plugin.
            let container = &service.spec.template.container;
            let mut own = container.networks.keys().filter_map(|name| self.state.network(name));
            let is_on_host = container.network_mode == NetworkMode::Host
                || own.any(|network| network.spec.driver == NetworkDriver::Cni);
            if running.contains(name) {
                is_on_host || (is_entry(&service.spec) && !point.interrupts(name))
            } else {
                !point.interrupts(name)
                    && can_write(self.state, service)
                    && shares_network(service, &networks)
            }
        };
        self.select(is_exposed).pop_first()
    }
}

fn runs_while_closed(point: &RestorePoint, service: &Service) -> bool {
    let name = &*service.name.service;
    point.services.contains_key(name) || point.dependencies.contains(name)
}

/// Returns whether clients outside of the stack's networks can reach a service.
pub fn is_entry(spec: &ServiceSpec) -> bool {
    let container = &spec.template.container;
    !container.ports.is_empty()
        || container.network_mode == NetworkMode::Host
        || read_declarations("", spec, /* reads_traefik */ true).is_some()
}

/// Returns whether a service has tasks that are to run on, and that nobody has stopped.
pub fn is_server(state: &State, service: &Service) -> bool {
    !service.spec.mode.is_job()
        && service.spec.mode != Mode::Replicated { replicas: 0 }
        && service.stop.is_none()
        && !is_one_shot(state, service)
}

/// Returns whether a service has a task that may run, or can get one without a new release.
pub(super) fn can_run(state: &State, service: &Service) -> bool {
    let is_over = service.removing || (service.is_run() && !service.is_standalone());
    state.tasks_of(service.id).any(|task| !task.is_final())
        || (service.is_run() && state.tasks_of(service.id).next().is_none() && !service.removing)
        || !(is_over || has_finished(state, service))
}

/// Returns whether a service may write before a person starts it. `note_outsiders` records such a start.
fn can_write(state: &State, service: &Service) -> bool {
    can_run(state, service) && !state.is_at_rest(service)
}

pub(super) fn mounts_any(state: &State, service: &Service, data: &BTreeSet<DataId>) -> bool {
    let own = state.list_writable_data(&service.name, &service.spec, &[&service.spec]);
    own.keys().any(|own| data.iter().any(|other| state.is_same_data(own, other)))
}

pub(super) fn list_networks<'a>(services: &[&'a Service]) -> BTreeSet<&'a str> {
    let names = services.iter().flat_map(|service| service.spec.template.container.networks.keys());
    names.map(String::as_str).collect()
}

pub(super) fn shares_network(service: &Service, networks: &BTreeSet<&str>) -> bool {
    service.spec.template.container.networks.keys().any(|name| networks.contains(name.as_str()))
}

/// Returns who could write to the data of a quiet point while it is closed.
pub(super) fn find_other_writer(
    state: &State,
    stack: &Stack,
    point: &RestorePoint,
) -> Option<ReturnObstacle> {
    let reachable = Graph::new(state, &stack.name).find_reachable(point);
    (reachable.map(|name| ReturnObstacle::Reachable(name.to_owned())))
        .or_else(|| find_outsider(state, stack, point).map(ReturnObstacle::Outsider))
}

/// Returns a service of another stack, or a single container, that can write to the data of a point.
pub fn find_outsider(state: &State, stack: &Stack, point: &RestorePoint) -> Option<ServiceName> {
    let own = state.services_of(&stack.name).filter(|service| runs_while_closed(point, service));
    let networks = list_networks(&Vec::from_iter(own.map(|service| &**service)));
    let data = BTreeSet::from_iter(point.list_own_data().map(|entry| entry.data.clone()));
    let has_joined = |service: &Service| {
        let mut joined = state.tasks_of(service.id).flat_map(|task| task.connections.keys());
        joined.any(|name| networks.contains(&**name))
    };
    let mut others =
        state.services().filter(|service| *service.name.stack != *stack.name || service.is_run());
    let found = others.find(|service| {
        let has_access = shares_network(service, &networks)
            || (service.writes_data(service.template_version) && mounts_any(state, service, &data))
            || has_joined(service);
        has_access && can_write(state, service)
    });
    found.map(|service| service.name.clone())
}

/// Returns a service that a quiet point stops, and that may go on running on a node that is down.
pub fn find_lost_task<'a>(state: &'a State, stack: &Stack, point: &RestorePoint) -> Option<&'a str> {
    let is_down = |node| state.node(node).is_none_or(|node| node.status.state == NodeState::Down);
    let mut services = state.services_of(&stack.name).filter(|own| point.interrupts(&own.name.service));
    let found = services.find(|service| {
        state.tasks_of(service.id).any(|task| !task.is_final() && task.node.is_some_and(is_down))
    });
    found.map(|service| &*service.name.service)
}
