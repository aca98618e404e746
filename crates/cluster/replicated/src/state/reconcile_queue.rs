//! Queue of the services that a leader has to reconcile, because of events or because their time has come.
//! This way, a leader with a million tasks does not check all of them after each event.
//!
//! Services can depend on each other (`depends_on`). A service starts after its dependencies and stops before
//! them. So when it starts, its dependents may continue, and when it stops, its dependencies may.

use super::{NodeLoad, State};
use crate::event::Event;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DesiredState, Service, ServiceName, Task,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};

/// Services to reconcile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All services.
    All,
    /// These services.
    Services(BTreeSet<ServiceId>),
}

/// Services to reconcile now or later.
#[derive(Clone, Debug, Default)]
pub struct ReconcileQueue {
    /// True if all services have to be reconciled now.
    pub(crate) all: bool,
    /// True if all global services have to be reconciled now, because a node has changed.
    all_global: bool,
    /// True if a writer may have left its data, so that the services with waiting tasks have to be
    /// reconciled.
    all_waiting: bool,
    /// True if the scheduler has to run. This is never reset: the leader's scheduler has a `ReconcileQueue`
    /// of its own, uses only this field of it, and replaces the queue after each run.
    pub(crate) needs_scheduling: bool,
    /// Services to reconcile now.
    pub(crate) services: BTreeSet<ServiceId>,
    /// Services to reconcile at a later time.
    pub(super) later: BTreeMap<ServiceId, Timestamp>,
}

impl ReconcileQueue {
    /// Creates a queue with all services, for a new leader or after restoring a snapshot.
    #[must_use]
    pub fn with_all_services() -> Self {
        ReconcileQueue { all: true, needs_scheduling: true, ..ReconcileQueue::default() }
    }

    /// Adds the services that `event` affects. The event has just been applied to `state`.
    ///
    /// After a task's record was deleted, the state does not tell which service it belonged to. That service
    /// needs no further reconciliation, because the reconciliation that deletes the last tasks of a removed
    /// service also deletes the service.
    pub fn add_event(&mut self, state: &State, event: &Event) {
        event.find_domain().wake(self, state, event);
    }

    /// Returns whether [`ReconcileQueue::take_scope`] would return any service.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.all
            || self.all_global
            || self.all_waiting
            || !self.services.is_empty()
            || self.next_wake().is_some_and(|earliest| earliest <= now)
    }

    /// Returns the earliest time for which a reconciliation was requested.
    #[must_use]
    pub fn next_wake(&self) -> Option<Timestamp> {
        self.later.values().min().copied()
    }

    /// Removes the services to reconcile now from the queue and returns them.
    pub fn take_scope(&mut self, state: &State, now: Timestamp) -> Scope {
        if self.all {
            // `later` is dropped too, because reconciling all services requests these times again.
            *self = ReconcileQueue { needs_scheduling: self.needs_scheduling, ..ReconcileQueue::default() };
            return Scope::All;
        }
        let mut services = std::mem::take(&mut self.services);
        if std::mem::take(&mut self.all_global) {
            let all_global = state.services().filter(|service| service.spec.mode.is_global());
            services.extend(all_global.map(|service| service.id));
        }
        if std::mem::take(&mut self.all_waiting) {
            let has_waiting_writer = |service: &&Arc<Service>| {
                let is_waiting = |task: &Arc<Task>| task.is_wanted() && task.desired == DesiredState::Ready;
                // The task that waits may have an earlier version than its service.
                let mut versions = service.templates.keys();
                versions.any(|version| service.writes_data(*version))
                    && state.tasks_of(service.id).any(is_waiting)
            };
            services.extend(state.services().filter(has_waiting_writer).map(|service| service.id));
        }
        let due = self.later.iter().filter(|(_, at)| **at <= now).map(|(service, _)| *service);
        services.extend(due);
        self.later.retain(|service, _| !services.contains(service));
        Scope::Services(services)
    }

    /// Returns whether the scheduler has to run.
    #[must_use]
    pub fn needs_scheduling(&self) -> bool {
        self.needs_scheduling
    }

    /// Adds the service of a task, and those whose namespaces it uses, which may wait for its budget.
    pub(crate) fn add_service_of(&mut self, state: &State, id: TaskId) {
        let Some(task) = state.task(id) else { return };
        self.services.insert(task.service);
        let Some(service) = state.service(task.service) else { return };
        let mut unexamined = state.list_namespace_services(service);
        let mut owners = BTreeSet::new();
        while let Some(owner) = unexamined.pop() {
            if owners.insert(owner.id) {
                self.needs_scheduling |= !owner.unplaced.is_empty();
                unexamined.extend(state.list_namespace_services(owner));
            }
        }
        self.services.extend(owners);
    }

    /// Adds the services that may wait for data which a task of the service `id` leaves.
    pub(crate) fn add_data_successors(&mut self, state: &State, id: ServiceId) {
        self.all_waiting |= state.service(id).is_some_and(|service| service.may_leave_data());
    }

    /// Adds the dependencies of a task's service that may stop next, and the successors to its data. Called
    /// when the task is stopping or has ended.
    pub(crate) fn add_stoppable_dependencies(&mut self, state: &State, id: TaskId) {
        let Some(task) = state.task(id) else { return };
        self.add_data_successors(state, task.service);
        let node = task.node.and_then(|node| state.node(node));
        // In a paced drain, the global tasks of the node wait for the end of the others.
        if let Some(load) = node.filter(|node| node.is_paced()).and_then(|node| state.find_load(node.id)) {
            let is_global =
                |id: &ServiceId| state.service(*id).is_some_and(|other| other.spec.mode.is_global());
            self.services.extend(load.services().filter(is_global));
        }
        let Some(service) = state.service(task.service).filter(|service| !service.spec.depends_on.is_empty())
        else {
            return;
        };
        self.add_dependencies_being_removed(state, service);
        // In a stop, and on a node that is drained or shuts down, the dependencies also wait for the end of
        // this task.
        if state.is_stopped(service) || node.is_some_and(|node| node.must_release_tasks()) {
            self.add_dependencies(state, service);
        }
    }

    /// Adds the services that `service` depends on.
    pub(crate) fn add_dependencies(&mut self, state: &State, service: &Service) {
        let names = service.spec.depends_on.keys().map(|name| ServiceName::new(&service.name.stack, name));
        self.services.extend(names.filter_map(|name| Some(state.service_named(&name)?.id)));
    }

    /// Adds the dependencies of `service` that are being removed together with it. They wait for the end of
    /// its tasks.
    fn add_dependencies_being_removed(&mut self, state: &State, service: &Service) {
        if service.removing {
            let names =
                service.spec.depends_on.keys().map(|name| ServiceName::new(&service.name.stack, name));
            self.services.extend(names.flat_map(|name| {
                state.removing_services_named(&name).map(|other| other.id).collect::<Vec<_>>()
            }));
        }
    }

    /// Adds the services that depend on a service, or have an affinity about it. They may wait for its start,
    /// or have to move.
    pub(crate) fn add_dependents(&mut self, state: &State, id: ServiceId) {
        let Some(service) = state.service(id) else { return };
        for dependent in state.dependents_of(&service.name) {
            self.services.insert(dependent.id);
            self.needs_scheduling = true;
        }
        for owner in state.list_affinity_owners(service) {
            self.services.insert(owner);
            self.needs_scheduling = true;
        }
    }

    /// Adds the services whose tasks use the namespaces of a task. These services also depend on the service
    /// of that task.
    pub(crate) fn add_namespace_users(&mut self, state: &State, id: TaskId) {
        if let Some(task) = state.task(id) {
            self.add_dependents(state, task.service);
        }
    }

    /// Adds the services with tasks on a node, and all global services, because the node may need or lose
    /// their tasks.
    pub(crate) fn add_services_on(&mut self, state: &State, id: NodeId) {
        self.all_global = true;
        self.needs_scheduling = true;
        for id in state.find_load(id).into_iter().flat_map(NodeLoad::services) {
            self.services.insert(id);
            self.add_data_successors(state, id);
            if let Some(service) = state.service(id) {
                self.add_dependencies_being_removed(state, service);
            }
        }
    }

    /// Adds a time at which a service is reconciled, unless it has an earlier one.
    pub fn add_later(&mut self, service: ServiceId, at: Timestamp) {
        let earliest = self.later.entry(service).or_insert(at);
        *earliest = (*earliest).min(at);
    }
}
