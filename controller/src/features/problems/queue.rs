//! Work queue of the search for problems: the parts of the cluster that have to be examined again.
//!
//! `observe` maps each event to the parts that it affects, so that a leader with a million tasks does not
//! examine everything. A part can also have a timer, for problems that appear as time passes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use crate::replica::Change;
use wharf_cluster::{
    event::Event,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
    state::{NodeLoad, State},
};

/// Part of the cluster whose problems are found together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Controllers,
    /// All that agents report in their sessions.
    Measurements,
    /// The certificates and the DNS records of host names.
    Certificates,
    Node(NodeId),
    Service(ServiceId),
    /// The routes with one name: `STACK/NAME`.
    Route(String),
    Volume(Arc<str>),
    Source(Arc<str>),
    Target(Arc<str>),
}

/// Parts to examine now or later.
#[derive(Debug)]
pub(super) struct Queue {
    /// True if events were missed, or none were seen yet.
    pub(super) needs_all: bool,
    /// True if a node has changed, so that global services and the causes of problems may be different.
    pub(super) has_node_changed: bool,
    /// Parts in the order of their examination. It is first in, first out, so that a part that changes all
    /// the time cannot starve the others.
    order: VecDeque<Part>,
    /// The parts in `order`, to avoid duplicates.
    waiting: BTreeSet<Part>,
    /// Times of later examinations, and the same by time.
    later: BTreeMap<Part, Timestamp>,
    timers: BTreeSet<(Timestamp, Part)>,
}

impl Default for Queue {
    fn default() -> Self {
        Queue {
            needs_all: true,
            has_node_changed: false,
            order: VecDeque::new(),
            waiting: BTreeSet::new(),
            later: BTreeMap::new(),
            timers: BTreeSet::new(),
        }
    }
}

impl Queue {
    /// Adds the parts that a change concerns. `state` includes the change.
    pub(super) fn observe(&mut self, state: &State, change: &Change) {
        match change {
            Change::Resync => self.needs_all = true,
            Change::Batch(batch) => batch.events.iter().for_each(|event| self.add_event(state, event)),
        }
    }

    fn add_event(&mut self, state: &State, event: &Event) {
        match event {
            Event::ServiceCreated { id, .. }
            | Event::ServiceUpdated { id, .. }
            | Event::ServiceScaled { id, .. }
            | Event::ServiceRenamed { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::ServiceRemoved { id }
            | Event::RolloutChanged { id, .. }
            | Event::RollbackAccepted { id }
            | Event::ExecutionRecorded { id, .. }
            | Event::UnplacedExplained { id, .. }
            | Event::ImageHistoryChanged { id, .. }
            | Event::TaskCreated { service: id, .. } => self.add_service(state, *id),
            Event::TaskPending { id }
            | Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. } => self.add_service_of(state, *id),
            Event::TaskReported { report } => self.add_service_of(state, report.task),
            Event::NodeRegistered { node } => self.add_node(state, node.id),
            Event::NodeRemoved { node }
            | Event::NodeRenamed { node, .. }
            | Event::NodeDescribed { node, .. }
            | Event::NodeStateChanged { node, .. }
            | Event::AvailabilityChanged { node, .. }
            | Event::NodeLabelled { node, .. } => self.add_node(state, *node),
            Event::VolumeRecorded { name, .. }
            | Event::VolumePlaced { name, .. }
            | Event::VolumeUnplaced { name, .. }
            | Event::VolumeUsed { name, .. }
            | Event::StandbyChanged { name, .. }
            | Event::VolumeRemoving { name }
            | Event::VolumeRemoved { name }
            | Event::BackupRecorded { name, .. }
            | Event::RepositoryChecked { name, .. }
            | Event::BackupsPaused { name, .. } => self.add(Part::Volume(name.clone())),
            Event::VolumeConflictsChanged { name, .. } | Event::VolumeDeletionRequested { name, .. } => {
                self.add(Part::Volume(name.clone()));
            }
            Event::VolumesReported { held: Some(held), .. } => {
                let is_directory = |name: &&Arc<str>| {
                    state.volume(name).is_some_and(|volume| volume.spec.directory.is_some())
                };
                held.iter().filter(is_directory).for_each(|name| self.add(Part::Volume(name.clone())));
            }
            Event::DirectoryAssigned { key, .. } => {
                // The service that writes to the directory.
                if let Some(service) = state.service_named(&key.service) {
                    self.add(Part::Service(service.id));
                }
                // Services that only read directories may already run on another node.
                for service in state.services_of(&key.service.stack) {
                    if service.spec.template.container.list_read_directories().next().is_some() {
                        self.add(Part::Service(service.id));
                    }
                }
            }
            // The backups of a volume end when its stack no longer declares it.
            Event::StackUpdated { stack, volumes } => {
                self.add_volumes_of(state, stack);
                volumes.keys().for_each(|name| self.add(Part::Volume(name.as_str().into())));
            }
            Event::StackRemoved { stack } => self.add_volumes_of(state, stack),
            Event::ProxyRecordStored { .. } | Event::SiteCertificateRemoved { .. } => {
                self.add(Part::Certificates);
            }
            Event::SourceRecorded { source } => self.add(Part::Source(source.name.clone())),
            Event::SourceRemoved { name } => self.add(Part::Source(name.clone())),
            Event::TargetRecorded { target } => self.add(Part::Target(target.spec.name.clone())),
            Event::TargetRemoved { name } => self.add(Part::Target(name.clone())),
            _ => {}
        }
    }

    fn add_service_of(&mut self, state: &State, task: TaskId) {
        if let Some(task) = state.task(task) {
            self.add_service(state, task.service);
        }
    }

    /// Adds a service and the services that wait for it.
    fn add_service(&mut self, state: &State, id: ServiceId) {
        self.add(Part::Service(id));
        let dependents = state.service(id).into_iter().flat_map(|service| state.dependents_of(&service.name));
        dependents.for_each(|dependent| self.add(Part::Service(dependent.id)));
    }

    fn add_node(&mut self, state: &State, id: NodeId) {
        self.has_node_changed = true;
        self.add(Part::Node(id));
        let services = state.find_load(id).into_iter().flat_map(NodeLoad::services);
        services.for_each(|service| self.add(Part::Service(service)));
        // A broken network path is reported for only one of its two nodes, and this change can move it to the
        // other.
        let others = state.node(id).into_iter().flat_map(|node| &node.description.unreached_nodes);
        others.for_each(|other| self.add(Part::Node(*other)));
    }

    fn add_volumes_of(&mut self, state: &State, stack: &str) {
        let own = state
            .volumes()
            .filter(|volume| volume.spec.backup.is_some() && volume.stack.as_deref() == Some(stack));
        own.for_each(|volume| self.add(Part::Volume(volume.name.clone())));
    }

    /// Adds a part, unless it waits already. Nodes come first, because they cause the problems of others.
    pub(super) fn add(&mut self, part: Part) {
        if self.waiting.insert(part.clone()) {
            match part {
                Part::Node(_) => self.order.push_front(part),
                _ => self.order.push_back(part),
            }
        }
    }

    /// Replaces the time of a part's next examination.
    pub(super) fn set_timer(&mut self, part: &Part, time: Option<Timestamp>) {
        if let Some(previous) = self.later.remove(part) {
            self.timers.remove(&(previous, part.clone()));
        }
        if let Some(time) = time {
            self.later.insert(part.clone(), time);
            self.timers.insert((time, part.clone()));
        }
    }

    /// Adds the parts whose time has come.
    pub(super) fn add_due(&mut self, now: Timestamp) {
        while let Some((_, part)) = self.timers.first().filter(|(time, _)| *time <= now).cloned() {
            self.set_timer(&part, None);
            self.add(part);
        }
    }

    pub(super) fn take_next(&mut self) -> Option<Part> {
        self.order.pop_front().inspect(|part| _ = self.waiting.remove(part))
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}
