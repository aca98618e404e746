//! Finds the objects that a change of the state may have affected, so that a watch need not compare all of them.

use std::collections::BTreeSet;

use super::Selection;
use crate::replica::Change as StateChange;
use wharf_cluster::{
    event::Event,
    ids::{ServiceId, TaskId},
    state::State,
};
use wharf_proto::v1::Kind;

/// Objects that a change may have affected.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Affected {
    /// True if any of the selected objects may have changed.
    pub(super) everything: bool,
    /// Ids of tasks or services, if only these may have changed.
    pub(super) ids: BTreeSet<u64>,
}

impl Affected {
    /// Adds the selected objects that `change` may have affected. `state` includes the change.
    pub(super) fn add(&mut self, selection: &Selection, change: &StateChange, state: &State) {
        // Without a batch of events, it is unknown what has changed.
        let StateChange::Batch(batch) = change else {
            self.everything = true;
            return;
        };
        for event in batch.events.iter().filter(|event| selection.includes_event(state, event)) {
            match selection.kind {
                Kind::Task => self.add_tasks(event, state),
                Kind::Service => self.add_services(event, state),
                Kind::Unspecified => {}
                Kind::Stack | Kind::Event | Kind::Node => self.everything = true,
                Kind::Secret | Kind::Config | Kind::Volume | Kind::Network => self.everything = true,
                Kind::Registry => {
                    self.everything |=
                        matches!(event, Event::RegistryRecorded { .. } | Event::RegistryRemoved { .. });
                }
                Kind::Controller => {
                    self.everything |= matches!(
                        event,
                        Event::ControllerRecorded { .. }
                            | Event::ControllerRemoved { .. }
                            | Event::LevelRaised { .. }
                    );
                }
            }
        }
    }

    fn add_tasks(&mut self, event: &Event, state: &State) {
        match event {
            Event::TaskCreated { service, slot, .. } => {
                self.ids.extend(state.slot_tasks(*service, *slot).map(|task| task.id.0));
            }
            Event::TaskPending { id }
            | Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. }
            | Event::TaskRemoved { id } => self.add_slot(*id, state),
            Event::TaskReported { report } => self.add_slot(report.task, state),
            // The message of a waiting task has the progress of its volumes.
            Event::CsiVolumeChanged { name, .. } => {
                self.ids.extend(state.tasks_using_volume(name).map(|task| task.id.0));
            }
            Event::ServiceRenamed { id, .. } => self.ids.extend(state.tasks_of(*id).map(|task| task.id.0)),
            Event::UnplacedExplained { id, .. } => {
                let waiting = state.unplaced_tasks().filter(|task| task.service == *id);
                self.ids.extend(waiting.map(|task| task.id.0));
            }
            // Clients get the state of a task's node together with the task.
            Event::NodeStateChanged { node, .. } => {
                self.ids.extend(state.load(*node).tasks.iter().map(|task| task.0));
            }
            // This also covers renamed nodes: a node gets a new name only together with the removal of another one.
            Event::NodeRemoved { .. } => self.everything = true,
            _ => {}
        }
    }

    /// Adds a task and the other tasks of its slot: when a newer task replaces an ended one, the ended one disappears from
    /// the selected objects, unless the request includes old tasks. If the task was removed, the others are unaffected,
    /// because the newest tasks of a slot are kept.
    fn add_slot(&mut self, id: TaskId, state: &State) {
        self.ids.insert(id.0);
        if let Some(task) = state.task(id) {
            self.ids.extend(state.slot_tasks(task.service, task.slot).map(|other| other.id.0));
        }
    }

    fn add_services(&mut self, event: &Event, state: &State) {
        match event {
            Event::ServiceCreated { id, .. }
            | Event::ServiceUpdated { id, .. }
            | Event::ServiceRenamed { id, .. }
            | Event::ServiceRemoving { id, .. }
            | Event::ServiceRemoved { id }
            | Event::RolloutChanged { id, .. }
            | Event::ExecutionRecorded { id, .. }
            | Event::UnplacedExplained { id, .. }
            | Event::TaskCreated { service: id, .. } => self.add_service(*id, state),
            Event::TaskPending { id }
            | Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. } => self.add_service_of(*id, state),
            Event::TaskReported { report } => self.add_service_of(report.task, state),
            // The service of a removed task is unknown. It matters only for jobs, which count their completed tasks. A
            // run (the service of a single container, as of `wharf run`) keeps its only task until it is removed itself.
            Event::TaskRemoved { .. } => {
                let jobs = state.services().filter(|service| service.spec.mode.is_job());
                self.ids
                    .extend(jobs.filter(|service| service.spec.run.is_none()).map(|service| service.id.0));
            }
            // Global services depend on the nodes.
            Event::NodeRegistered { .. }
            | Event::NodeRemoved { .. }
            | Event::NodeRenamed { .. }
            | Event::NodeDescribed { .. }
            | Event::NodeStateChanged { .. }
            | Event::AvailabilityChanged { .. }
            | Event::NodeLabelled { .. } => self.everything = true,
            _ => {}
        }
    }

    fn add_service_of(&mut self, task: TaskId, state: &State) {
        if let Some(task) = state.task(task) {
            self.add_service(task.service, state);
        }
    }

    /// Adds a service and those that wait for it.
    fn add_service(&mut self, id: ServiceId, state: &State) {
        self.ids.insert(id.0);
        if let Some(service) = state.service(id) {
            self.ids.extend(state.dependents_of(&service.name).map(|dependent| dependent.id.0));
        }
    }
}
