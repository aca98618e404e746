//! Finds the paths at which a service no longer finds what it has written, and the data that stays behind.

use super::{
    DataEffect, EffectKind,
    uses::{Comparison, Use, count_most_tasks, find_program, list_services},
};
use crate::model::{DataId, NoticeKind, Service, ServiceName, Slot};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

/// Uses after the change, arranged for the questions of this module.
struct Successors<'a> {
    /// Uses by service and root.
    by_root: BTreeMap<(&'a ServiceName, &'a str), Vec<&'a Use>>,
    /// Roots that a service begins to write.
    taken_over: BTreeSet<&'a str>,
    /// Uses with which a service begins to write, by root and path.
    heirs: BTreeMap<(&'a str, &'a str), &'a Use>,
    /// Servers without a past, by the program of their image.
    new_programs: BTreeMap<&'a str, &'a ServiceName>,
    /// Their uses of unwritten data, by path.
    new_targets: BTreeMap<&'a str, &'a Use>,
}

impl<'a> Successors<'a> {
    fn new(comparison: &'a Comparison<'a>) -> Self {
        let is_new = |name: &ServiceName| {
            comparison.before.service_named(name).is_none() && comparison.list_past_of(name).is_empty()
        };
        let had: BTreeSet<(&ServiceName, &str)> =
            comparison.past.iter().map(|used| (&used.service, &*used.root)).collect();
        let mut successors = Successors {
            by_root: BTreeMap::new(),
            taken_over: BTreeSet::new(),
            heirs: BTreeMap::new(),
            new_programs: BTreeMap::new(),
            new_targets: BTreeMap::new(),
        };
        for used in comparison.wanted.values() {
            successors.by_root.entry((&used.service, &*used.root)).or_default().push(used);
            if used.is_writable && !had.contains(&(&used.service, &*used.root)) {
                successors.taken_over.insert(&*used.root);
                successors.heirs.insert((&*used.root, &*used.target), used);
            }
            if used.is_writable && is_new(&used.service) && !comparison.before.may_be_written(&used.data) {
                successors.new_targets.insert(&*used.target, used);
            }
        }
        for service in list_services(comparison.after, comparison.stack) {
            if is_new(&service.name) && !service.spec.mode.is_job() {
                successors
                    .new_programs
                    .insert(find_program(&service.spec.template.container.image), &service.name);
            }
        }
        successors
    }

    /// Returns the mounts with which the service of `past` still has that data.
    fn list_continuations(&self, past: &'a Use) -> Vec<&'a Use> {
        let uses = self.by_root.get(&(&past.service, &*past.root)).into_iter().flatten().copied();
        uses.filter(|used| past.is_continued_by(used)).collect()
    }
}

pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let mut effects = list_unkept_writes(comparison);
    if comparison.past.is_empty() {
        return effects;
    }
    let successors = Successors::new(comparison);
    for past in &comparison.past {
        effects.extend(match comparison.after.service_named(&past.service) {
            Some(service) => compare_path(comparison, &successors, past, service),
            None => find_left_data(comparison, &successors, past),
        });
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
    let successors = Successors::new(comparison);
    for past in comparison.past.iter().filter(|past| comparison.after.service_named(&past.service).is_none())
    {
        if let Some(heir) =
            successors.heirs.get(&(&*past.root, &*past.target)).filter(|heir| heir.image != past.image)
        {
            images.extend([past.image.to_string(), heir.image.to_string()]);
        }
    }
    images
}

/// Returns the effect on an earlier use of a service that exists after the change.
fn compare_path<'a>(
    comparison: &Comparison<'_>,
    successors: &Successors<'a>,
    past: &'a Use,
    service: &Service,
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
        Some(DataEffect { is_shown_by_file, ..DataEffect::new(&past.service, &past.data, kind) })
    };
    let declared = comparison.find_declared(&container.image);
    let continuations = successors.list_continuations(past);
    if let Some(found) = comparison.find_wanted(&past.service, &past.target, past.slot) {
        if !past.is_continued_by(found) {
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
            return create(EffectKind::UnreadImage { target }, true);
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
    if successors.taken_over.contains(&*past.root) && is_declared != Some(true) {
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
fn find_left_data(
    comparison: &Comparison<'_>,
    successors: &Successors<'_>,
    past: &Use,
) -> Option<DataEffect> {
    let before = comparison.before;
    let is_removed_now = before.service_named(&past.service).is_some();
    // A plan has named this data when its service went, but not what has changed since a `down`.
    let was_named = !is_removed_now && before.stack(comparison.stack).is_some();
    let target = past.target.clone();
    let program = find_program(&past.image);
    let may_succeed = |used: &&&Use| !was_named || find_program(&used.image) == program;
    if let Some(heir) = successors.heirs.get(&(&*past.root, &*past.target)).filter(may_succeed) {
        return find_moved_volume(comparison, past, heir);
    }
    // The same program under another name looks for the data at its image's path, which no file shows.
    let namesake = successors.new_programs.get(program).filter(|_| !past.is_in_file);
    let effect = if is_removed_now {
        DataEffect::new(&past.service, &past.data, EffectKind::LeftBehind { target })
    } else if before.find_data(&past.data)?.is_dismissed(NoticeKind::LeftBehind) {
        return None;
    } else {
        let at_target = successors.new_targets.get(&*past.target).filter(may_succeed);
        let service = namesake.copied().or(at_target.map(|used| &used.service))?;
        let replacement = at_target.filter(|used| used.service == *service).map(|used| used.data.clone());
        DataEffect::new(service, &past.data, EffectKind::OtherData { target, replacement })
    };
    if let Some(writers) = comparison.index_writers().get(&past.root) {
        // Others go on with the data, such as a job for dumps. A renamed service may still start without it.
        let renamed = *successors.new_targets.get(&*past.target)?;
        let is_cut_off = !was_named
            && find_program(&renamed.image) == program
            && writers.iter().all(|writer| writer.target != past.target);
        let kind =
            EffectKind::OtherData { target: past.target.clone(), replacement: Some(renamed.data.clone()) };
        return is_cut_off.then(|| DataEffect::new(&renamed.service, &past.data, kind));
    }
    Some(DataEffect { is_shown_by_file: was_named || namesake.is_none(), ..effect })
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
