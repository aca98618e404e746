//! Effects of reports about the paths that only a task's image declares.
//!
//! A written path becomes a volume of the task's slot, on the task's node. This is part of the task's report,
//! so the volume exists as soon as the end of the task is known. That matters for programs that write only
//! when they stop.
//!
//! A node chooses only the paths. Slot, node and name follow from its task, and a name is never that of an
//! existing volume.

use crate::{
    command::{ImageVolumeReport, TaskReport},
    event::Event,
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    ContainerSpec, DesiredState, ImageMount, ImageVolumeScope, MAX_IMAGE_VOLUMES, Service, Slot, Task,
    find_image_volume_name,
    ids::{NodeId, TaskId},
};

/// Returns the effects of accepted reports, which are among `events`.
pub(super) fn record(state: &State, events: &[Event]) -> Vec<Event> {
    let mut last_reports: BTreeMap<TaskId, &ImageVolumeReport> = BTreeMap::new();
    for event in events {
        if let Event::TaskReported { report } = event
            && let Some(volumes) = report.image_volumes.as_deref()
        {
            last_reports.insert(report.task, volumes);
        }
    }
    let mut recorded = Vec::new();
    let mut new_names = BTreeSet::new();
    // Only one task changes the volumes of a slot. The oldest comes first, because it has the older data.
    let mut changed_slots = BTreeSet::new();
    for (id, report) in last_reports {
        let Some(reporter) = state.task(id).and_then(|task| Reporter::new(state, task)) else { continue };
        let slot = (reporter.service.name.clone(), reporter.task.slot);
        if changed_slots.contains(&slot) {
            continue;
        }
        let mut own = reporter.record_undeclared(report);
        own.extend(reporter.record_written(report, &mut new_names));
        if !own.is_empty() {
            changed_slots.insert(slot);
        }
        recorded.extend(own);
    }
    recorded
}

/// Returns whether the report of a running task has news about its image volumes.
pub(super) fn has_changes(state: &State, task: &Task, report: &TaskReport) -> bool {
    let Some(volumes) = report.image_volumes.as_deref() else { return false };
    !task.status.has_image_volumes
        || task.status.has_unkept_writes != volumes.has_unkept_writes
        || Reporter::new(state, task)
            .is_some_and(|reporter| !reporter.record_written(volumes, &mut BTreeSet::new()).is_empty())
}

/// Task that a report is about.
struct Reporter<'a> {
    state: &'a State,
    task: &'a Task,
    service: &'a Service,
    container: &'a ContainerSpec,
    node: NodeId,
}

impl<'a> Reporter<'a> {
    fn new(state: &'a State, task: &'a Task) -> Option<Self> {
        let service = state.service(task.service)?;
        let container = &state.template_of(task)?.container;
        Some(Reporter { state, task, service, container, node: task.node? })
    }

    /// Frees the tasks with this task's image from the volumes that the image does not declare.
    fn record_undeclared(&self, report: &ImageVolumeReport) -> Vec<Event> {
        // A volume remembers only one such image, which should be the current one.
        if self.container.image != self.service.spec.template.container.image {
            return Vec::new();
        }
        let mut events = Vec::new();
        for (name, mount) in self.service.list_task_image_volumes(self.task) {
            if report.undeclared.contains(&mount.path) {
                let mount =
                    ImageMount { absent_from: Some(self.container.image.clone()), ..(**mount).clone() };
                events.push(Event::ImageMountChanged { name: name.clone(), mount: Some(Arc::new(mount)) });
            }
        }
        events
    }

    /// Creates the volumes of the written paths that have none. `new_names` are the volumes that this command
    /// has created so far.
    fn record_written(&self, report: &ImageVolumeReport, new_names: &mut BTreeSet<Arc<str>>) -> Vec<Event> {
        let mut events = Vec::new();
        if report.written.is_empty() || !self.may_get_volumes() {
            return events;
        }
        let known = Vec::from_iter(self.service.image_volumes.get(&self.task.slot).into_iter().flatten());
        let mut count = known.len();
        for path in report.written.iter().filter(|path| self.container.keeps_image_path(path)) {
            let earlier = known.iter().find(|(_, mount)| mount.path == *path);
            if count >= MAX_IMAGE_VOLUMES
                || earlier.is_some_and(|(_, mount)| mount.applies_to(self.container))
            {
                continue;
            }
            let Some(name) = self.choose_name(path, new_names) else { continue };
            // The tag of an image has come to declare the path again, and the task has started without the
            // earlier volume. That one stays as an ordinary volume.
            if let Some((earlier, _)) = earlier {
                events.push(Event::ImageMountChanged { name: Arc::clone(earlier), mount: None });
            }
            let mount = ImageMount {
                service: self.service.name.clone(),
                slot: self.task.slot,
                path: path.clone(),
                first_task: self.task.id,
                absent_from: None,
                former_services: BTreeSet::new(),
                was_disposable: false,
            };
            let stack = Some(self.service.name.stack.clone());
            let spec = self.state.create_volume_spec(stack.as_deref(), &name);
            events.push(Event::VolumeRecorded { name: name.clone(), stack, spec });
            events.push(Event::VolumePlaced { name: name.clone(), node: self.node });
            events.push(Event::ImageMountChanged { name: name.clone(), mount: Some(Arc::new(mount)) });
            new_names.insert(name);
            count += 1;
        }
        if !events.is_empty() {
            events.extend(self.stop_tasks_without_data());
        }
        events
    }

    /// Returns whether the task's directories may become volumes now. The node repeats its report until then.
    fn may_get_volumes(&self) -> bool {
        let (state, task) = (self.state, self.task);
        // While a service is scaled down to one replica, its other slots still have tasks.
        let has_other_replicas = || {
            matches!(task.slot, Slot::Replica(_))
                && state.tasks_of(task.service).any(|other| other.slot != task.slot && other.is_wanted())
        };
        // Such a successor would have to stop, and would never be replaced.
        let has_irreplaceable_successor =
            || self.list_others().into_iter().any(|other| other.id > task.id && state.is_last_attempt(other));
        // An untrusted node must not get back a slot that already runs elsewhere, by inventing a path.
        let is_doubtful = || {
            let runs_elsewhere =
                |other: &Task| other.id > task.id && other.node != task.node && other.status.has_started();
            state.node(self.node).is_some_and(|node| !state.is_trusted(node))
                && self.list_others().into_iter().any(runs_elsewhere)
        };
        state.find_image_volume_scope(self.service) == ImageVolumeScope::Cluster
            && task.moving.is_none()
            && !is_doubtful()
            && !has_other_replicas()
            && !has_irreplaceable_successor()
    }

    /// Returns the name for the volume of a path. If the usual name is taken, it gets the task's id as a
    /// suffix.
    fn choose_name(&self, path: &str, new_names: &BTreeSet<Arc<str>>) -> Option<Arc<str>> {
        let state = self.state;
        let usual = find_image_volume_name(&self.service.name, path, &self.task.slot.to_string())?;
        // An update has added the path to the service's mounts. The node gives the data to that volume.
        if state.volume(&usual).is_some() && state.services_using_volume(&usual).contains(&self.service.name)
        {
            return None;
        }
        let is_free = |name: &String| {
            state.volume(name).is_none()
                && !new_names.contains(name.as_str())
                && state
                    .node(self.node)
                    .is_some_and(|node| !node.volumes.to_delete.contains_key(name.as_str()))
        };
        // Another service may mount the name, and not have created its volume yet.
        let is_reserved = state.services_using_volume(&usual).iter().any(|user| *user != self.service.name);
        // As for other volumes, the name `shop_eu_db_data-1` belongs to `shop_eu` rather than to `shop`.
        // Otherwise, the path in an image could choose a name that the other stack is going to mount.
        let is_of_other_stack = usual
            .match_indices('_')
            .any(|(end, _)| end > self.service.name.stack.len() && state.stack(&usual[..end]).is_some());
        if is_free(&usual) && !is_reserved && !is_of_other_stack {
            return Some(usual.into());
        }
        Some(format!("{usual}.{}", self.task.id)).filter(is_free).map(Arc::from)
    }

    /// Returns the other tasks of the slot that may still start or continue.
    fn list_others(&self) -> Vec<&'a Task> {
        let state = self.state;
        let services = state.list_namesakes(&self.service.name);
        let tasks = services.flat_map(|service| state.slot_tasks(service.id, self.task.slot));
        let others = tasks.filter(|other| other.id != self.task.id && !other.is_final());
        others.filter(|other| other.desired <= DesiredState::Running).map(|other| &**other).collect()
    }

    /// Stops the tasks of the slot that would run without the new volumes: successors that may have started
    /// or are on another node, and lost tasks. The orchestrator then creates a task that has the data.
    fn stop_tasks_without_data(&self) -> Vec<Event> {
        let mut stopped = Vec::new();
        for other in self.list_others() {
            let is_prepared = other.desired == DesiredState::Ready;
            let can_get_data = is_prepared && other.node.is_none_or(|node| node == self.node);
            if other.lost || (other.id > self.task.id && !can_get_data) {
                // Only the desired state `Ready` proves that a single attempt is unused, so its record goes.
                let is_removed = is_prepared && self.state.is_single_attempt(other);
                stopped
                    .push((other.id, if is_removed { DesiredState::Remove } else { DesiredState::Shutdown }));
            }
        }
        // This command omits what does not apply, and is never rejected.
        super::set_desired(&stopped).derive_events(self.state).unwrap_or_default()
    }
}
