//! Makes image volumes of the anonymous volumes (`- /data`) that a service no longer mounts.
//!
//! Docker Compose gives an anonymous volume to the container's successor by its path, whether the file or the
//! image declares that. Controllers do not know the image's paths, so they assume that it does. Otherwise the
//! next task's node frees the slot from the volume, as after a change of the image.

use crate::{event::Event, state::State};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    ImageMount, MAX_IMAGE_VOLUMES, Mode, RUN_STACK, Service, ServiceSpec, Slot, Volume,
    find_image_volume_name, find_volume_owner, format_slot_volume_name, ids::TaskId, is_declared,
};

/// Returns the events that keep the anonymous volumes of `service` for its slots, if `wanted` has no mount at
/// their paths. Without `wanted`, the service is removed, and a later one of its name gets them.
pub(super) fn keep(state: &State, service: &Service, wanted: Option<&ServiceSpec>) -> Vec<Event> {
    let mut events = Vec::new();
    if !state.follows_compose(service) || service.spec.mode.is_job() {
        return events;
    }
    let mut paths = service.list_anonymous_paths();
    paths.retain(|path| wanted.is_none_or(|wanted| !wanted.template.container.has_mount_at(path)));
    for path in paths.iter().take(MAX_IMAGE_VOLUMES) {
        for slot in list_slots(state, service, path) {
            let name = find_image_volume_name(&service.name, path, &slot.to_string());
            let Some(volume) = name.and_then(|name| state.volume(&name)) else { continue };
            // A rollback returns to the volume that the slot had before the mount.
            let mut known = service.image_volumes.get(&slot).into_iter().flatten();
            if known.any(|(_, mount)| mount.path == *path) || !may_keep(volume, service) {
                continue;
            }
            // A node gives the volume a directory of this task, so the id must never be that of a stranger.
            let users = state.slot_tasks(service.id, slot).filter(|task| {
                state.template_of(task).is_some_and(|template| template.container.has_mount_at(path))
            });
            let mount = ImageMount {
                service: service.name.clone(),
                slot,
                path: path.clone(),
                first_task: users.map(|task| task.id).max().unwrap_or(TaskId(0)),
                absent_from: None,
                former_services: BTreeSet::new(),
                was_disposable: false,
            };
            events.push(Event::ImageMountChanged { name: volume.name.clone(), mount: Some(Arc::new(mount)) });
        }
    }
    events
}

/// Returns the slots that may have a volume at a path, including those that were scaled down.
fn list_slots(state: &State, service: &Service, path: &str) -> BTreeSet<Slot> {
    if matches!(service.spec.mode, Mode::Global) {
        return state.tasks_of(service.id).map(|task| task.slot).collect();
    }
    let prefix = format_slot_volume_name(&service.name.stack, &service.name.service, path, "");
    let numbers = state.volumes().filter_map(|volume| volume.name.strip_prefix(prefix.as_str()));
    numbers.filter_map(|number| number.parse().ok().map(Slot::Replica)).collect()
}

/// Returns whether a volume has been used, and belongs to no other stack. An admin may have mounted such a
/// volume, and nobody checks the permissions for a volume that the file does not name.
fn may_keep(volume: &Volume, service: &Service) -> bool {
    let owner = find_volume_owner(volume);
    let is_free = owner == RUN_STACK && !is_declared(volume.stack.as_deref());
    (is_free || *owner == *service.name.stack)
        && volume.image_mount.is_none()
        && !volume.removing
        && volume.data.is_used()
}
