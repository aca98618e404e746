//! Work queue of the search for problems: the parts of the cluster that have to be examined again.
//!
//! `observe` maps each event to the parts that it affects, so that a leader with a million tasks does not
//! examine everything. A part can also have a timer, for problems that appear as time passes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use super::splits::concerns_stack;
use crate::replica::Change;
use wharf_model::{
    DataId, DataObservation,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    event::Event,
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
    /// All data that the default backups leave out.
    UnsavedData,
    Node(NodeId),
    Service(ServiceId),
    /// The services of a stack that belong together.
    Stack(Arc<str>),
    /// The routes with one name: `STACK/NAME`.
    Route(String),
    Volume(Arc<str>),
    /// A volume or a path whose data may be missing.
    Data(DataId),
    /// A Git repository that a stack follows.
    Source(Arc<str>),
    /// A notification channel.
    Target(Arc<str>),
}

/// Parts to examine now or later.
#[derive(Debug)]
pub(super) struct Queue {
    /// True if all parts have to be examined, because events were missed or the term has just begun.
    /// `Examiner::fill_queue` acts on this flag and the next one, and clears them.
    pub(super) needs_all: bool,
    /// True if a node has changed, so that global services and the causes of problems may be different.
    pub(super) has_node_changed: bool,
    /// Parts in the order of their examination. It is first in, first out, so that a part that changes all
    /// the time cannot starve the others.
    order: VecDeque<Part>,
    /// The parts in `order`, to avoid duplicates.
    waiting: BTreeSet<Part>,
    /// Time of the next examination of each part that has a timer.
    due_times: BTreeMap<Part, Timestamp>,
    /// The same timers, sorted by time.
    timers: BTreeSet<(Timestamp, Part)>,
}

impl Default for Queue {
    fn default() -> Self {
        Queue {
            needs_all: true,
            has_node_changed: false,
            order: VecDeque::new(),
            waiting: BTreeSet::new(),
            due_times: BTreeMap::new(),
            timers: BTreeSet::new(),
        }
    }
}

impl Queue {
    /// Adds the parts that a change concerns. `state` includes the change.
    pub(super) fn observe(&mut self, state: &State, change: &Change) {
        match change {
            Change::Resync => self.needs_all = true,
            Change::Batch(batch) => {
                for event in &batch.events {
                    self.add_event(state, event);
                }
            }
        }
    }

    fn add_event(&mut self, state: &State, event: &Event) {
        if state.find_default_backups().is_some() && concerns_unsaved_data(event) {
            self.add(Part::UnsavedData);
        }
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
            Event::ServiceSwitched { id, .. } => self.add_switched_service(state, *id),
            Event::TaskReported { report } => self.add_service_of(state, report.task),
            Event::NodeRegistered { node } => self.add_node(state, node.id),
            Event::NodeRemoved { node }
            | Event::NodeRenamed { node, .. }
            | Event::NodeCopiesSet { node, .. }
            | Event::NodeDescribed { node, .. }
            | Event::NodeStateChanged { node, .. }
            | Event::AvailabilityChanged { node, .. }
            | Event::NodeLabelled { node, .. } => self.add_node(state, *node),
            Event::VolumeRecorded { name, .. }
            | Event::VolumePlaced { name, .. }
            | Event::VolumeUnplaced { name, .. }
            | Event::VolumeUsed { name, .. }
            | Event::VolumeMissing { name, .. }
            | Event::VolumeFound { name, .. }
            | Event::VolumeCopiesReported { name, .. }
            | Event::StandbyChanged { name, .. }
            | Event::VolumeRemoving { name }
            | Event::VolumeRemoved { name }
            | Event::BackupRecorded { name, .. }
            | Event::RepositoryChecked { name, .. }
            | Event::BackupsPaused { name, .. } => self.add(Part::Volume(name.clone())),
            Event::PathMeasured { path, .. } => {
                for volume in state.volumes().filter(|volume| volume.find_represented_path() == Some(&**path))
                {
                    self.add(Part::Volume(volume.name.clone()));
                }
            }
            Event::VolumeUndeleted { volume } => self.add(Part::Volume(volume.name.clone())),
            Event::DataObserved {
                data,
                observation: DataObservation::Missing(_) | DataObservation::Returned,
                ..
            }
            | Event::DataAccepted { data, .. } => {
                self.add(Part::Data(data.clone()));
                if let DataId::Volume(name) = data {
                    self.add(Part::Volume(name.clone()));
                }
            }
            Event::VolumeConflictsChanged { name, .. } | Event::VolumeDeletionRequested { name, .. } => {
                self.add(Part::Volume(name.clone()));
            }
            // A node reports the volumes of which it has data. For a directory of a project (a relative mount
            // such as `./data`), this can show that the data is on several nodes.
            Event::VolumesReported { held: Some(held), .. } => {
                for name in held.iter() {
                    if state.volume(name).is_some_and(|volume| volume.spec.directory.is_some()) {
                        self.add(Part::Volume(name.clone()));
                    }
                }
            }
            // A bind-mounted directory has been assigned to a node.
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
                self.add_volumes_with_backups(state, stack);
                for name in volumes.keys() {
                    self.add(Part::Volume(name.as_str().into()));
                }
            }
            Event::FileStored { kind, name, .. } => {
                for user in state.services_using_file(*kind, name) {
                    if let Some(service) = state.service_named(&user) {
                        self.add(Part::Service(service.id));
                    }
                }
            }
            Event::ReleaseAccepted { stack, .. } => {
                state.services_of(stack).for_each(|service| self.add_service(state, service.id));
            }
            Event::PointChanged { stack, .. } => {
                state.services_of(stack).for_each(|service| self.add_service(state, service.id));
                self.add(Part::Stack(stack.clone()));
            }
            Event::ReleaseEnded { stack, .. } => self.add(Part::Stack(stack.clone())),
            Event::StackRemoved { stack } => self.add_volumes_with_backups(state, stack),
            Event::ProxyRecordStored { .. } | Event::SiteCertificateRemoved { .. } => {
                self.add(Part::Certificates);
            }
            // The problem of a lost node tells about its volumes.
            Event::StandbyPromoted { from, .. } => self.add(Part::Node(*from)),
            Event::PlainPeersAdded { node, peers } | Event::PlainPeersRemoved { node, peers } => {
                self.add_node(state, *node);
                peers.iter().for_each(|peer| self.add(Part::Node(*peer)));
            }
            Event::AdoptionRecorded { adoption } => self.add(Part::Node(adoption.node)),
            Event::AdoptionEnded { node, .. } => self.add(Part::Node(*node)),
            Event::ClusterActivated
            | Event::ClusterRepositorySet { .. }
            | Event::PrivateRangesSet { .. }
            | Event::LevelRaised { .. } => {
                self.needs_all = true;
            }
            Event::SourceRecorded { source } => self.add(Part::Source(source.name.clone())),
            Event::SourceRemoved { name } => self.add(Part::Source(name.clone())),
            Event::TargetRecorded { target } => self.add(Part::Target(target.spec.name.clone())),
            Event::TargetRemoved { name } => self.add(Part::Target(name.clone())),
            _ => {}
        }
    }

    /// Also adds what may wait for the start: the dependents, and the commits of a source.
    fn add_switched_service(&mut self, state: &State, id: ServiceId) {
        self.add_service(state, id);
        let Some(service) = state.service(id) else { return };
        for dependent in state.dependents_of(&service.name) {
            self.add_service(state, dependent.id);
        }
        if let Some(source) = state.find_source_of(&service.name.stack) {
            self.add(Part::Source(source.name.clone()));
        }
    }

    fn add_service_of(&mut self, state: &State, task: TaskId) {
        if let Some(task) = state.task(task) {
            self.add_service(state, task.service);
        }
    }

    /// Adds a service, the services that wait for it, and its stack if the service can split it.
    fn add_service(&mut self, state: &State, id: ServiceId) {
        if planted_bugs::is_active(Bug::ServiceEventsIgnored) {
            return;
        }
        self.add(Part::Service(id));
        let Some(service) = state.service(id) else { return };
        if concerns_stack(state, service) {
            self.add(Part::Stack(service.name.stack.clone()));
        }
        for dependent in state.dependents_of(&service.name) {
            self.add(Part::Service(dependent.id));
        }
    }

    /// Adds a node, the services that have tasks on it, and the nodes that it cannot reach.
    fn add_node(&mut self, state: &State, id: NodeId) {
        self.has_node_changed = true;
        self.add(Part::Node(id));
        for service in state.find_load(id).into_iter().flat_map(NodeLoad::services) {
            self.add(Part::Service(service));
        }
        // A broken network path is reported for only one of its two nodes, and this change can move it to the
        // other.
        let Some(node) = state.node(id) else { return };
        for other in &node.description.unreached_nodes {
            self.add(Part::Node(*other));
        }
    }

    fn add_volumes_with_backups(&mut self, state: &State, stack: &str) {
        for volume in state.volumes() {
            if (volume.spec.backup.is_some() || state.find_default_backups().is_some())
                && volume.stack.as_deref() == Some(stack)
            {
                self.add(Part::Volume(volume.name.clone()));
            }
        }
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
        if let Some(previous) = self.due_times.remove(part) {
            self.timers.remove(&(previous, part.clone()));
        }
        if let Some(time) = time {
            self.due_times.insert(part.clone(), time);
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
        let part = self.order.pop_front()?;
        self.waiting.remove(&part);
        Some(part)
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

/// Returns whether an event is a usual cause or remedy of data without backups. A timer covers the others.
fn concerns_unsaved_data(event: &Event) -> bool {
    matches!(
        event,
        Event::NoticeDismissed { .. }
            | Event::PathMeasured { .. }
            | Event::StackUpdated { .. }
            | Event::StackRemoved { .. }
            | Event::VolumeRecorded { .. }
    )
}
