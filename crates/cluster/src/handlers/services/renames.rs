//! Gives a renamed service the volumes that are named after it: those of its image's paths, and its anonymous
//! volumes (`- /data`).
//!
//! A volume keeps its name, under which nodes and backups have its data. Its `ImageMount` says whose it is.

use super::anonymous_volumes;
use crate::{
    event::Event,
    level::Level,
    model::{
        ImageMount, ImageParts, MountKind, Service, ServiceName, Slot, StackSpec, format_slot_volume_name,
    },
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

/// End of the name of an anonymous volume in a template.
const SLOT_PLACEHOLDER: &str = "{{.Task.Slot}}";

/// Volume of a slot, with its name.
type SlotVolume = (Arc<str>, Arc<ImageMount>);

/// Returns the services that `spec` renames, by their new names. A rename is plain if one service goes and one
/// comes with an image of the same repository. The repository of a built image has the name of its service,
/// so the same digest counts too.
fn find_renames<'a>(state: &'a State, spec: &StackSpec) -> BTreeMap<ServiceName, &'a Service> {
    let mut renames = BTreeMap::new();
    if state.level() < Level::IMAGE_VOLUME_HEIRS {
        return renames;
    }
    let is_removed = |service: &&Arc<Service>| {
        !spec.services.contains_key(&*service.name.service)
            && !service.is_run()
            && !service.spec.mode.is_job()
            && state.follows_compose(service)
    };
    let removed = Vec::from_iter(state.services_of(&spec.name).filter(is_removed));
    let mut taken = BTreeSet::new();
    let keys: [fn(&str) -> Option<&str>; 2] =
        [|image| Some(ImageParts::split(image).repository), |image| ImageParts::split(image).digest];
    for find_key in keys {
        let mut groups: BTreeMap<&str, (Vec<&'a Service>, Vec<ServiceName>)> = BTreeMap::new();
        for service in removed.iter().copied().filter(|service| !taken.contains(&service.id)) {
            if let Some(key) = find_key(&service.spec.template.container.image) {
                groups.entry(key).or_default().0.push(service);
            }
        }
        for (short_name, wanted) in spec.services.iter().filter(|(_, wanted)| !wanted.mode.is_job()) {
            let Some(key) = find_key(&wanted.template.container.image) else { continue };
            let Some((_, added)) = groups.get_mut(key) else { continue };
            let name = ServiceName::new(&spec.name, short_name);
            if state.service_named(&name).is_none() && !renames.contains_key(&name) {
                added.push(name);
            }
        }
        for (old, new) in groups.into_values() {
            if let ([old], [new]) = (&old[..], &new[..]) {
                taken.insert(old.id);
                renames.insert(new.clone(), *old);
            }
        }
    }
    renames
}

/// Returns the volumes that go from `old` to the service `new`. If an earlier service with the new name has
/// left a volume at the same path, that one wins: the user has returned to its name.
fn list_inherited(state: &State, old: &Service, new: &ServiceName) -> Vec<SlotVolume> {
    let own: BTreeSet<(Slot, &str)> =
        state.list_image_mounts_of(new).map(|(_, mount)| (mount.slot, mount.path.as_str())).collect();
    let of_image = state.list_image_mounts_of(&old.name).map(|(name, mount)| (name.clone(), mount.clone()));
    let anonymous =
        anonymous_volumes::keep(state, old, /* wanted */ None).into_iter().filter_map(|event| match event {
            Event::ImageMountChanged { name, mount } => Some((name, mount?)),
            _ => None,
        });
    of_image.chain(anonymous).filter(|(_, mount)| !own.contains(&(mount.slot, mount.path.as_str()))).collect()
}

/// Returns the events that give the services which `spec` renames their volumes.
pub(super) fn move_volumes(state: &State, spec: &StackSpec) -> Vec<Event> {
    let mut events = Vec::new();
    for (new, old) in find_renames(state, spec) {
        for (name, mount) in list_inherited(state, old, &new) {
            let stopping = mount.former_services.iter().copied().filter(|id| state.service(*id).is_some());
            let former_services = stopping.chain(state.list_namesakes(&old.name).map(|old| old.id)).collect();
            let mount = ImageMount { service: new.clone(), former_services, ..(*mount).clone() };
            events.push(Event::ImageMountChanged { name, mount: Some(Arc::new(mount)) });
        }
    }
    events
}

impl State {
    /// Gives the anonymous mounts of `spec` the names of the volumes that their services have. A client
    /// derives these names from the present name of a service. A second call changes nothing.
    pub fn name_anonymous_volumes(&self, spec: &mut StackSpec) {
        if self.level() < Level::IMAGE_VOLUME_HEIRS {
            return;
        }
        let renames = find_renames(self, spec);
        let mut names: BTreeMap<String, String> = BTreeMap::new();
        for (short_name, wanted) in &spec.services {
            for mount in &wanted.template.container.mounts {
                let usual = format_slot_volume_name(&spec.name, short_name, &mount.target, SLOT_PLACEHOLDER);
                if mount.volume_name() != Some(usual.as_str()) {
                    continue;
                }
                let service = ServiceName::new(&spec.name, short_name);
                let old = renames.get(&service).copied();
                if let Some(prefix) = choose_prefix(self, &service, old, &mount.target) {
                    names.insert(usual, prefix + SLOT_PLACEHOLDER);
                }
            }
        }
        // Other services have the same mounts through `volumes_from`.
        for mount in spec.services.values_mut().flat_map(|wanted| &mut wanted.template.container.mounts) {
            if let MountKind::Volume { name: Some(name), .. } = &mut mount.kind
                && let Some(chosen) = names.get(name.as_str())
            {
                name.clone_from(chosen);
            }
        }
    }
}

/// Returns the name of a service's anonymous volumes at `path`, without the slot. With `None`, it is the usual
/// one. `old` is the service before its rename.
fn choose_prefix(state: &State, service: &ServiceName, old: Option<&Service>, path: &str) -> Option<String> {
    let is_at_path = |mount: &ImageMount| Path::new(&mount.path) == Path::new(path);
    let own = state.list_image_mounts_of(service).map(|(name, mount)| (name.clone(), mount.clone()));
    let inherited = old.into_iter().flat_map(|old| list_inherited(state, old, service));
    let known = own.chain(inherited).filter(|(_, mount)| is_at_path(mount)).find_map(|(name, mount)| {
        Some(format!("{}-", name.strip_suffix(format!("-{}", mount.slot).as_str())?))
    });
    if known.is_some() {
        return known;
    }
    // The usual volumes may have gone to a renamed service. A newcomer with the old name must not share them.
    let usual = format_slot_volume_name(&service.stack, &service.service, path, "");
    let spare = format_slot_volume_name(&service.stack, &format!("{}.2", service.service), path, "");
    let mut mounts =
        state.list_volumes_with_prefix(&usual).filter_map(|volume| volume.image_mount.as_deref());
    let is_taken = mounts.any(|mount| is_at_path(mount) && mount.service != *service);
    (is_taken || state.list_volumes_with_prefix(&spare).next().is_some()).then_some(spare)
}
