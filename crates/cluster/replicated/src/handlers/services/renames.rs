//! Gives a renamed service the volumes that are named after it: those of its image's paths, and its anonymous
//! volumes (`- /data`).
//!
//! A volume keeps its name, under which nodes and backups have its data. Its `ImageMount` says whose it is.

use super::anonymous_volumes;
use crate::{event::Event, state::State};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{
    ContainerSpec, ImageMount, ImageParts, MountKind, Service, ServiceName, Slot, StackSpec,
    format_slot_volume_name, level::Level,
};

/// End of the name of an anonymous volume in a template.
const SLOT_PLACEHOLDER: &str = "{{.Task.Slot}}";

/// Volume of a slot, with its name.
type SlotVolume = (Arc<str>, Arc<ImageMount>);

/// Removed and added services that resemble each other.
type Candidates<'a> = (Vec<&'a ServiceName>, Vec<ServiceName>);
/// Command, variables and mount targets, which tell the services of one image apart.
type Settings<'a> = (Option<&'a [String]>, &'a BTreeMap<String, String>, BTreeSet<&'a str>);

fn select_settings(container: &ContainerSpec) -> Settings<'_> {
    let targets = container.mounts.iter().map(|mount| mount.target.as_str()).collect();
    (container.command.as_deref(), &container.environment, targets)
}

/// Returns the services that `spec` no longer has, each with its image. After `wharf down`, these are the
/// ones that have left volumes.
fn list_removed<'a>(state: &'a State, spec: &StackSpec) -> BTreeMap<&'a ServiceName, &'a str> {
    let mut removed = BTreeMap::new();
    if state.stack(&spec.name).is_some() {
        let is_server = |service: &&Arc<Service>| {
            !service.is_run() && !service.spec.mode.is_job() && state.follows_compose(service)
        };
        for service in state.services_of(&spec.name).filter(is_server) {
            removed.insert(&service.name, service.spec.template.container.image.as_str());
        }
    } else {
        for (data, record) in state.list_data_written_by(&spec.name) {
            let mount = state.volume(data.as_str()).and_then(|volume| volume.image_mount.as_deref());
            if let Some((mount, writer)) = mount.zip(record.find_last_writer()) {
                removed.insert(&mount.service, &*writer.image);
            }
        }
    }
    removed.retain(|name, _| *name.stack == *spec.name && !spec.services.contains_key(&*name.service));
    removed
}

/// Returns the earlier names of the services that `spec` renames, by their new names. A rename is plain if
/// one service goes and one comes with an image of the same repository. The repository of a built image has
/// the name of its service, so the same digest counts too. Among several, the same settings decide.
fn find_renames<'a>(state: &'a State, spec: &StackSpec) -> BTreeMap<ServiceName, &'a ServiceName> {
    let mut renames = BTreeMap::new();
    if state.level() < Level::IMAGE_VOLUME_HEIRS {
        return renames;
    }
    let mut removed = list_removed(state, spec);
    if removed.is_empty() {
        return renames;
    }
    let keys: [fn(&str) -> Option<&str>; 2] =
        [|image| Some(ImageParts::split(image).repository), |image| ImageParts::split(image).digest];
    for (needs_settings, find_key) in [true, false].into_iter().flat_map(|needs| keys.map(|key| (needs, key)))
    {
        let mut groups: BTreeMap<(&str, Option<Settings<'_>>), Candidates<'a>> = BTreeMap::new();
        for (&name, &image) in &removed {
            let present = if needs_settings { state.service_named(name) } else { None };
            let settings = present.map(|present| select_settings(&present.spec.template.container));
            if let Some(key) = find_key(image) {
                groups.entry((key, settings)).or_default().0.push(name);
            }
        }
        for (short_name, wanted) in spec.services.iter().filter(|(_, wanted)| !wanted.mode.is_job()) {
            let container = &wanted.template.container;
            let name = ServiceName::new(&spec.name, short_name);
            if state.service_named(&name).is_none()
                && !renames.contains_key(&name)
                && let Some(key) = find_key(&container.image)
            {
                let settings = needs_settings.then(|| select_settings(container));
                groups.entry((key, settings)).or_default().1.push(name);
            }
        }
        for (old, new) in groups.into_values() {
            if let ([old], [new]) = (&old[..], &new[..]) {
                removed.remove(*old);
                renames.insert(new.clone(), *old);
            }
        }
    }
    renames
}

/// Returns the volumes that go from `old` to the service `new`. If an earlier service with the new name has
/// left a volume at the same path, that one wins: the user has returned to its name. So does one that a node
/// has found, because the state may be older than the rename.
fn list_inherited(state: &State, old: &ServiceName, new: &ServiceName) -> Vec<SlotVolume> {
    let own: BTreeSet<(Slot, &str)> =
        state.list_image_mounts_of(new).map(|(_, mount)| (mount.slot, mount.path.as_str())).collect();
    let of_image = state.list_image_mounts_of(old).map(|(name, mount)| (name.clone(), mount.clone()));
    let kept =
        state.service_named(old).map(|old| anonymous_volumes::keep(state, old, /* wanted */ None));
    let anonymous = kept.into_iter().flatten().filter_map(|event| match event {
        Event::ImageMountChanged { name, mount } => Some((name, mount?)),
        _ => None,
    });
    let has_own = |mount: &ImageMount| {
        let usual = format_slot_volume_name(&new.stack, &new.service, &mount.path, &mount.slot.to_string());
        own.contains(&(mount.slot, mount.path.as_str()))
            || state.volume(&usual).is_some_and(|volume| volume.found && volume.image_mount.is_none())
    };
    of_image.chain(anonymous).filter(|(_, mount)| !has_own(mount)).collect()
}

/// Returns the events that record which volumes a service does without when it is removed. The plan of its
/// successor has no spec left that could tell.
pub(super) fn record_disposable_paths(state: &State, removed: &Service) -> Vec<Event> {
    let events = state.list_image_mounts_of(&removed.name).filter_map(|(name, mount)| {
        let was_disposable = removed.spec.template.container.is_disposable(&mount.path);
        (was_disposable != mount.was_disposable).then(|| Event::ImageMountChanged {
            name: name.clone(),
            mount: Some(Arc::new(ImageMount { was_disposable, ..(**mount).clone() })),
        })
    });
    events.collect()
}

/// Returns the events that give the services which `spec` renames their volumes.
pub(super) fn move_volumes(state: &State, spec: &StackSpec) -> Vec<Event> {
    let mut events = Vec::new();
    for (new, old) in find_renames(state, spec) {
        for (name, mount) in list_inherited(state, old, &new) {
            let stopping = mount.former_services.iter().copied().filter(|id| state.service(*id).is_some());
            let former_services = stopping.chain(state.list_namesakes(old).map(|old| old.id)).collect();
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
        for (short_name, wanted) in &mut spec.services {
            let service = ServiceName::new(&spec.name, short_name);
            // The spec of a service whose profile is inactive comes from the state, and has its names
            // already.
            let is_own = |name: &str| {
                let prefix = name.trim_end_matches(SLOT_PLACEHOLDER);
                self.list_image_mounts_of(&service)
                    .any(|(own, mount)| **own == format!("{prefix}{}", mount.slot))
            };
            for mount in &mut wanted.template.container.mounts {
                if let MountKind::Volume { name: Some(name), .. } = &mut mount.kind
                    && let Some(chosen) = names.get(name.as_str())
                    && !is_own(name)
                {
                    name.clone_from(chosen);
                }
            }
        }
    }
}

/// Returns the name of a service's anonymous volumes at `path`, without the slot. With `None`, it is the
/// usual one. `old` is the name of the service before its rename.
fn choose_prefix(
    state: &State,
    service: &ServiceName,
    old: Option<&ServiceName>,
    path: &str,
) -> Option<String> {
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
