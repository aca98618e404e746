//! Gives a slot the volume that has the usual name of one of its image volumes, but belongs to no slot: a
//! user has restored it, or a node has reported it to a new or restored cluster.
//!
//! Controllers do not know the image's paths, so they assume that it declares the one in the name. Otherwise
//! the task's node frees the slot from the volume, as after a change of the image.

use crate::{access::check_late_volume, event::Event, feasibility::Candidate, state::State};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DesiredState, ImageMount, ImageVolumeScope, MAX_IMAGE_VOLUMES, Service, Task, Volume,
    ids::{NodeId, TaskId},
    level::Level,
};

impl State {
    /// Returns whether the placement of a task would give its slot volumes instead of a node.
    pub fn has_waiting_volumes(&self, task: TaskId) -> bool {
        let Some(task) = self.task(task) else { return false };
        self.template_of(task).is_some_and(|template| {
            !take(self, task, Candidate { template, service: task.service, slot: task.slot }).is_empty()
        })
    }
}

/// Returns the events that give the slot of `task`, which is about to be placed, the volumes that wait for
/// it. If there are any, the task needs another decision about its node.
pub(super) fn take(state: &State, task: &Task, candidate: Candidate<'_>) -> Vec<Event> {
    let mut events = Vec::new();
    let Some(service) = state.service(task.service) else { return events };
    if state.level() < Level::IMAGE_VOLUME_HEIRS
        || state.find_image_volume_scope(service) != ImageVolumeScope::Cluster
    {
        return events;
    }
    let stack = &service.name.stack;
    let known = service.image_volumes.get(&task.slot).map_or(0, std::collections::BTreeMap::len);
    let named = state.list_volumes_with_prefix(&format!("{stack}_{}_", service.name.service));
    let waiting = named.filter_map(|volume| Some((volume, find_path(state, service, candidate, volume)?)));
    let live = state.slot_tasks(task.service, task.slot).filter(|other| !other.is_final());
    let live_nodes = BTreeSet::from_iter(live.filter_map(|other| other.node));
    for (volume, path) in waiting.take(MAX_IMAGE_VOLUMES.saturating_sub(known)) {
        let name = volume.name.clone();
        if volume.stack.is_none() {
            let spec =
                if volume.found { state.create_volume_spec(Some(stack), &name) } else { volume.spec.clone() };
            events.push(Event::VolumeRecorded { name: name.clone(), stack: Some(stack.clone()), spec });
        }
        // After a restore of the state, a task that runs may have the volume already. One on another node
        // has to go on without it.
        let holders = list_holders(state, volume);
        let is_shared_with_earlier = live_nodes.is_empty() || (holders.len() == 1 && holders == live_nodes);
        if is_shared_with_earlier && !volume.data.has_home() {
            events.extend(
                live_nodes.iter().map(|node| Event::VolumePlaced { name: name.clone(), node: *node }),
            );
        }
        let mount = ImageMount {
            service: service.name.clone(),
            slot: task.slot,
            path,
            first_task: if is_shared_with_earlier { TaskId(0) } else { task.id },
            absent_from: None,
            former_services: BTreeSet::new(),
            was_disposable: false,
        };
        events.push(Event::ImageMountChanged { name, mount: Some(Arc::new(mount)) });
    }
    // The task was to start beside its predecessor. The orchestrator replaces it with one that waits.
    if !events.is_empty() && task.desired == DesiredState::Running && !live_nodes.is_empty() {
        let removal = [(task.id, DesiredState::Remove)];
        events.extend(super::set_desired(&removal).derive_events(state).unwrap_or_default());
    }
    events
}

/// Returns the path at which `candidate` gets `volume`, if that waits for its slot.
fn find_path(state: &State, service: &Service, candidate: Candidate<'_>, volume: &Volume) -> Option<String> {
    if volume.image_mount.is_some() || volume.removing || volume.spec.directory.is_some() {
        return None;
    }
    let (owner, path, slot) = state.parse_image_volume_name(&volume.name)?;
    let mut known = service.image_volumes.get(&candidate.slot).into_iter().flatten();
    let is_wanted = owner.id == service.id
        && slot == candidate.slot.to_string()
        && candidate.template.container.keeps_image_path(&path)
        && !known.any(|(_, mount)| mount.path == path)
        // The slot had other replicas beside it until now, and has newer data in a directory of its own.
        && !state.slot_tasks(service.id, candidate.slot).any(|task| task.status.has_unkept_writes);
    let is_free = || {
        volume.stack.as_ref().is_none_or(|stack| *stack == service.name.stack)
            && check_late_volume(state, candidate, &volume.name).is_ok()
            && state.services_using_volume(&volume.name).is_empty()
    };
    (is_wanted && !list_holders(state, volume).is_empty() && is_free()).then_some(path)
}

/// Returns the nodes with the data of a volume. The report of an untrusted node alone is no data, so it
/// cannot tie a slot to that node.
fn list_holders(state: &State, volume: &Volume) -> BTreeSet<NodeId> {
    if volume.data.has_home() {
        return volume.data.list_homes().collect();
    }
    state.nodes_with_relevant_data(&volume.name).map(|node| node.id).collect()
}
