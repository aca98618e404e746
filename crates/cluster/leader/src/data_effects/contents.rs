//! Finds the paths at which a service no longer finds what it has written, and the data that stays behind.

use super::{
    DataEffect, EffectKind,
    uses::{Comparison, Use, count_most_tasks, list_services, normalize_path},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{DataId, DataRecord, Mount, MountKind, NoticeKind, Service, ServiceName, Slot};

/// Uses after the change, arranged for the questions of this module.
struct LaterUses<'a> {
    /// Uses by service and root.
    by_root: BTreeMap<(&'a ServiceName, &'a str), Vec<&'a Use>>,
    /// Roots that a service begins to write.
    taken_over: BTreeSet<&'a str>,
}

impl<'a> LaterUses<'a> {
    fn new(comparison: &'a Comparison<'a>) -> Self {
        let had: BTreeSet<(&ServiceName, &str)> =
            comparison.past.iter().map(|used| (&used.service, &*used.root)).collect();
        let mut later = LaterUses { by_root: BTreeMap::new(), taken_over: BTreeSet::new() };
        for used in comparison.wanted.values() {
            later.by_root.entry((&used.service, &*used.root)).or_default().push(used);
            if used.is_writable && !had.contains(&(&used.service, &*used.root)) {
                later.taken_over.insert(&*used.root);
            }
        }
        later
    }

    /// Returns the mounts with which `service` has the data of `past`.
    fn list_continuations(&self, past: &'a Use, service: &'a Service) -> Vec<&'a Use> {
        let uses = self.by_root.get(&(&service.name, &*past.root)).into_iter().flatten().copied();
        uses.filter(|used| used.place == past.place).collect()
    }
}

pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let mut effects = list_unkept_writes(comparison);
    effects.extend(comparison.wanted.values().filter_map(|used| find_earlier_data(comparison, used)));
    if comparison.past.is_empty() {
        return effects;
    }
    let later = LaterUses::new(comparison);
    for past in &comparison.past {
        effects.extend(match comparison.after.service_named(&past.service) {
            Some(service) => compare_path(comparison, &later, past, service),
            None => find_left_data(comparison, &later, past),
        });
        effects.extend(find_covering_mount(comparison, past));
    }
    effects
}

pub(super) fn list_deciding_images(comparison: &Comparison<'_>) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for service in list_services(comparison.after, comparison.stack) {
        let container = &service.spec.template.container;
        let previous = comparison.before.service_named(&service.name);
        let past = comparison.list_past_of(&service.name);
        let is_changed = previous
            .map(|previous| &previous.spec.template.container)
            .is_none_or(|old| old.image != container.image || old.mounts != container.mounts);
        let unkept = previous.filter(|previous| is_changed && has_unkept_writes(comparison, previous));
        if is_changed && (!past.is_empty() || unkept.is_some()) {
            images.insert(container.image.clone());
            images.extend(past.iter().map(|used| used.image.to_string()));
            images.extend(unkept.map(|previous| previous.spec.template.container.image.clone()));
        }
    }
    // A service may get another name and another image at once.
    for past in &comparison.past {
        if let Some(successor) = comparison.find_successor(&past.service) {
            images.extend([past.image.to_string(), successor.spec.template.container.image.clone()]);
        }
    }
    images
}

/// Returns the effect on `service`, which has had `past` under this name or an earlier one.
fn compare_path<'a>(
    comparison: &Comparison<'_>,
    later: &LaterUses<'a>,
    past: &'a Use,
    service: &'a Service,
) -> Option<DataEffect> {
    // A slot that is scaled away finds its data when it returns.
    if let (Some(Slot::Replica(number)), Some(most)) = (past.slot, count_most_tasks(service))
        && number > most.max(1)
    {
        return None;
    }
    let container = &service.spec.template.container;
    let target = past.target.clone();
    let create = |kind, is_shown_by_file| {
        Some(DataEffect { is_shown_by_file, ..DataEffect::new(&service.name, &past.data, kind) })
    };
    let declared = comparison.find_declared(&container.image);
    let continuations = later.list_continuations(past, service);
    if let Some(found) = comparison.find_wanted(&service.name, &past.target, past.slot) {
        if found.place != past.place {
            // Whoever has filled the other volume knows of the data, unless another service has filled it.
            let is_foreign = |other: &Use| other.data == found.data && other.service != past.service;
            let is_shown = past.is_in_file
                || (comparison.before.may_be_written(&found.data) && !comparison.past.iter().any(is_foreign));
            return create(EffectKind::OtherData { target, replacement: Some(found.data.clone()) }, is_shown);
        }
        if *past.image == *container.image || continuations.iter().any(|used| used.target != target) {
            return None;
        }
        if declared.is_none() && !found.is_in_file {
            return create(EffectKind::UnreadImage { target }, false);
        }
        return find_moved_volume(comparison, past, found);
    }
    let is_declared = declared.as_ref().map(|paths| paths.contains(&target));
    if !continuations.is_empty() {
        if is_declared == Some(true) && !container.is_disposable(&target) {
            return create(EffectKind::OtherData { target, replacement: None }, true);
        }
        // The mount has another target now. That is harmless if the image or the service already knows it.
        let earlier = comparison.list_past_of(&past.service);
        let is_known = |used: &&Use| {
            declared.as_ref().is_some_and(|paths| paths.contains(&used.target))
                || earlier.iter().any(|old| old.target == used.target && old.root == used.root)
        };
        if continuations.iter().any(is_known) {
            return None;
        }
        let new_target = continuations.first()?.target.clone();
        return create(EffectKind::OtherTarget { target, new_target }, true);
    }
    if container.has_mount_at(&target) {
        return create(EffectKind::OtherData { target, replacement: None }, true);
    }
    if !past.is_in_file && !container.is_disposable(&target) {
        let kind = if is_declared == Some(false) {
            EffectKind::VolumeMoved {
                target,
                new_target: list_new_paths(comparison, past, service).pop_first(),
            }
        } else {
            EffectKind::OtherData { target, replacement: None }
        };
        return create(kind, false);
    }
    // A service may hand its data to another one, but its own image may still expect it.
    if later.taken_over.contains(&*past.root) && is_declared != Some(true) {
        None
    } else if comparison.index_writers().contains_key(&past.root) {
        create(EffectKind::OtherData { target, replacement: None }, true)
    } else {
        create(EffectKind::LeftBehind { target }, true)
    }
}

/// Returns an effect if the mount `found` stays where `past` was, but its program looks elsewhere now, or its
/// image hides a part of it.
fn find_moved_volume(comparison: &Comparison<'_>, past: &Use, found: &Use) -> Option<DataEffect> {
    let has_moved = comparison.find_declared(&past.image)?.contains(&past.target)
        && !comparison.find_declared(&found.image)?.contains(&past.target);
    let mut new_paths =
        list_new_paths(comparison, past, comparison.after.service_named(&found.service)?).into_iter();
    let kind = if has_moved {
        EffectKind::VolumeMoved { target: past.target.clone(), new_target: Some(new_paths.next()?) }
    } else {
        EffectKind::VolumeCovers { target: new_paths.find(|path| is_within(path, &past.target))? }
    };
    Some(DataEffect { is_shown_by_file: false, ..DataEffect::new(&found.service, &past.data, kind) })
}

/// Returns an effect if a service keeps the data of `past`, but a new mount hides a directory within it.
fn find_covering_mount(comparison: &Comparison<'_>, past: &Use) -> Option<DataEffect> {
    let name = comparison.successors.get(&past.service).unwrap_or(&past.service);
    comparison.find_wanted(name, &past.target, past.slot).filter(|found| found.place == past.place)?;
    let container = &comparison.after.service_named(name)?.spec.template.container;
    container.list_mounts_within(&past.target).find_map(|mount| {
        let target = normalize_path(&mount.target);
        let cover = comparison.find_wanted(name, &target, past.slot);
        let hidden = format!("{}{}", past.place, target.strip_prefix(&*past.target)?);
        if cover.is_some_and(|cover| *cover.place == *hidden)
            || may_have_settings(comparison, mount, cover)
            || was_covered(comparison, past, &target)
        {
            return None;
        }
        let kind = EffectKind::MountCovers { target, cover: cover.map(|cover| cover.data.clone()) };
        Some(DataEffect::new(name, &past.data, kind))
    })
}

/// Returns whether a mount looks like settings, which are mounted in order to replace what is there. Only its
/// node knows whether a path is a single file.
fn may_have_settings(comparison: &Comparison<'_>, mount: &Mount, cover: Option<&Use>) -> bool {
    if matches!(mount.kind, MountKind::Tmpfs { .. } | MountKind::Volume { subpath: None, .. }) {
        return false;
    }
    let Some(cover) = cover else { return true };
    let directory = comparison.after.volume(cover.data.as_str()).and_then(|own| own.spec.directory.as_ref());
    Path::new(&mount.target).extension().is_some()
        || directory.is_some_and(|directory| directory.is_file)
        || (mount.read_only && !comparison.before.may_be_written(&cover.data))
}

/// Returns whether another mount has kept the service from writing to `target` in the data of `past`.
fn was_covered(comparison: &Comparison<'_>, past: &Use, target: &str) -> bool {
    let covers = |path: &str| is_within(target, path) && !is_within(&past.target, path);
    let has_mount = if let Some(earlier) = comparison.before.service_named(&past.service) {
        earlier.spec.template.container.mounts.iter().any(|mount| covers(&mount.target))
    } else {
        let writers = comparison.before.find_data(&past.data).into_iter().flat_map(DataRecord::list_writers);
        let last = writers.filter(|writer| Some(writer.task) == past.recorded_task);
        last.flat_map(|writer| &writer.inner_mounts).any(|path| covers(path))
    };
    has_mount
        || comparison.list_past_of(&past.service).iter().any(|old| covers(&old.target))
        || comparison.find_declared(&past.image).is_some_and(|paths| paths.iter().any(|path| covers(path)))
}

fn is_within(path: &str, outer: &str) -> bool {
    Path::new(path).starts_with(outer)
}

/// Returns the paths that only the new image of `service` declares, and at which it starts empty.
fn list_new_paths(comparison: &Comparison<'_>, past: &Use, service: &Service) -> BTreeSet<Arc<str>> {
    let container = &service.spec.template.container;
    let old = comparison.find_declared(&past.image).unwrap_or_default();
    let mut paths = comparison.find_declared(&container.image).unwrap_or_default();
    paths.retain(|path| {
        !old.contains(path)
            && container.keeps_image_path(path)
            && comparison.find_wanted(&service.name, path, past.slot).is_none()
    });
    paths
}

/// Returns the effect on an earlier use of a service that does not exist after the change.
fn find_left_data<'a>(
    comparison: &Comparison<'a>,
    later: &LaterUses<'a>,
    past: &'a Use,
) -> Option<DataEffect> {
    // A successor may do without a mount, unless its image or its file has a use for it.
    let expects_data = |successor: &&'a Service| {
        let container = &successor.spec.template.container;
        !past.is_in_file
            || container.has_mount_at(&past.target)
            || comparison.find_declared(&container.image).is_some_and(|paths| paths.contains(&past.target))
            || !later.list_continuations(past, successor).is_empty()
    };
    let successor = comparison.find_successor(&past.service).filter(expects_data);
    let effect = successor.and_then(|successor| compare_path(comparison, later, past, successor));
    if past.recorded_task.is_none() && !comparison.index_writers().contains_key(&past.root) {
        let kind = EffectKind::LeftBehind { target: past.target.clone() };
        let is_shown_by_file = effect.is_none_or(|effect| effect.is_shown_by_file);
        return Some(DataEffect { is_shown_by_file, ..DataEffect::new(&past.service, &past.data, kind) });
    }
    let record = comparison.before.find_data(&past.data);
    let is_given_up = record.is_some_and(|record| record.is_dismissed(NoticeKind::LeftBehind));
    effect.filter(|effect| !(is_given_up && matches!(effect.kind, EffectKind::OtherData { .. })))
}

/// Returns an effect if the volume of an image's path comes back, because the path is no longer disposable or
/// covered. If data has covered it, the effect on that data tells.
fn find_earlier_data(comparison: &Comparison<'_>, used: &Use) -> Option<DataEffect> {
    if used.is_in_file {
        return None;
    }
    let before = comparison.before;
    // The volume knows its service also after a rename or a `down`.
    let mount = before.volume(used.data.as_str()).and_then(|volume| volume.image_mount.as_deref());
    let owner = mount.map_or(&used.service, |mount| &mount.service);
    let was_unused = if let Some(previous) = before.service_named(owner) {
        !previous.spec.template.container.keeps_image_path(&used.target)
            && comparison.list_past_of(owner).iter().all(|past| past.target != used.target)
    } else {
        mount?.was_disposable
    };
    let comes_back = was_unused && before.may_be_written(&used.data);
    let kind = EffectKind::EarlierData { target: used.target.clone() };
    comes_back.then(|| DataEffect::new(&used.service, &used.data, kind))
}

/// Returns the effects on what replicas have written to their image's paths. That data is in no volume.
fn list_unkept_writes(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let is_cut_off = |previous: &&Service| {
        let Some(service) = comparison.after.service_named(&previous.name) else { return true };
        let (old, new) = (&previous.spec.template.container, &service.spec.template.container);
        let paths = comparison.find_declared(&old.image).zip(comparison.find_declared(&new.image));
        paths.is_some_and(|(old_paths, new_paths)| {
            let mut written =
                old_paths.iter().filter(|path| !old.has_mount_at(path) && !new.is_disposable(path));
            written.any(|path| !new_paths.contains(path) || new.has_mount_at(path))
        })
    };
    let services = list_services(comparison.before, comparison.stack).into_iter().filter(is_cut_off);
    let effects = services.filter(|previous| has_unkept_writes(comparison, previous)).map(|previous| {
        let pattern = format!("{}_{}_*", previous.name.stack, previous.name.service);
        DataEffect::new(&previous.name, &DataId::Volume(pattern.into()), EffectKind::LeftOnNodes)
    });
    effects.collect()
}

fn has_unkept_writes(comparison: &Comparison<'_>, service: &Service) -> bool {
    comparison.before.tasks_of(service.id).any(|task| task.is_wanted() && task.status.has_unkept_writes)
}
