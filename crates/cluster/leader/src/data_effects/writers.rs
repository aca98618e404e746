//! Finds data that gets a further writer, or another image.

use super::{
    DataEffect, EffectKind,
    containers::find_twin_container,
    earlier_images::is_earlier_image,
    uses::{Comparison, Use, count_most_tasks},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};
use wharf_model::{DataId, DataRecord, DataWriter, ServiceName, Slot, find_program, is_database};
use wharf_replicated::{directories::list_outer_paths, state::State};

/// Largest number of other writers that are named for a new one, which keeps the cost linear.
const MAX_OTHER_WRITERS: usize = 16;

/// Uses of the stack's services before the change.
struct Predecessors<'a> {
    /// Services with the roots that they have written.
    present: BTreeSet<(&'a ServiceName, &'a str)>,
    /// Uses that end with the change, by root.
    ending: BTreeMap<&'a str, Vec<&'a Use>>,
}

impl<'a> Predecessors<'a> {
    fn new(comparison: &'a Comparison<'a>) -> Self {
        let writable = comparison.wanted.values().filter(|used| used.is_writable);
        let continued: BTreeSet<(&ServiceName, &str)> =
            writable.map(|used| (&used.service, &*used.root)).collect();
        let mut predecessors = Predecessors { present: BTreeSet::new(), ending: BTreeMap::new() };
        for used in comparison.past.iter().filter(|used| used.recorded_task.is_none()) {
            predecessors.present.insert((&used.service, &*used.root));
            if !continued.contains(&(&used.service, &*used.root)) {
                predecessors.ending.entry(&*used.root).or_default().push(used);
            }
        }
        predecessors
    }

    /// Removes and returns the ending use that `used` replaces: one of the same program, or else at the same
    /// path.
    fn take_replaced(&mut self, used: &Use) -> Option<&'a Use> {
        let ending = self.ending.get_mut(&*used.root)?;
        let same_program = ending.iter().position(|old| is_same_program(&old.image, &used.image));
        let index = same_program.or_else(|| ending.iter().position(|old| old.target == used.target))?;
        Some(ending.swap_remove(index))
    }
}

pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let (before, after) = (comparison.before, comparison.after);
    let mut predecessors = Predecessors::new(comparison);
    let mut effects = Vec::new();
    for used in comparison.wanted.values().filter(|used| used.is_writable) {
        effects.extend(find_more_tasks(comparison, used));
        let (earlier_image, is_new_writer) = if predecessors.present.contains(&(&used.service, &*used.root)) {
            let image = comparison.list_past_of(&used.service).first().map(|past| past.image.clone());
            (image, !has_tasks(before, &used.service))
        } else if before.may_be_written(&used.data) || predecessors.ending.contains_key(&*used.root) {
            effects.extend(find_takeover(comparison, used));
            let replaced = predecessors.take_replaced(used);
            let is_rename = replaced.is_some_and(|old| {
                is_same_program(&old.image, &used.image) && has_tasks(before, &old.service)
            });
            (
                replaced.map(|old| old.image.clone()).or_else(|| find_recorded_image(comparison, used)),
                !is_rename,
            )
        } else if matches!(used.data, DataId::Path(_)) {
            // A directory around or within written data has no record of its own.
            (None, !has_mounted(before, used))
        } else {
            // A container's server may be about to write the volume for the first time.
            if !has_mounted(before, used) || !has_tasks(before, &used.service) {
                effects.extend(find_container_writer(after, used));
            }
            continue;
        };
        if let Some(earlier) = earlier_image.filter(|earlier| !is_same_image(earlier, &used.image)) {
            let is_shown_by_file = !is_earlier_image(comparison, used, &earlier);
            let kind = EffectKind::AnotherImage { before: earlier, after: used.image.clone() };
            effects.push(DataEffect { is_shown_by_file, ..DataEffect::new(&used.service, &used.data, kind) });
        }
        if is_new_writer && has_tasks(after, &used.service) {
            for other in list_other_writers(comparison, used) {
                let is_shown_by_file = !is_second_database(comparison, used, &other);
                let effect = DataEffect::new(&used.service, &used.data, EffectKind::AnotherWriter { other });
                effects.push(DataEffect { is_shown_by_file, ..effect });
            }
            effects.extend(find_container_writer(after, used));
        }
    }
    effects
}

/// Returns an effect if a single container runs the same database server on the data of `used`.
fn find_container_writer(after: &State, used: &Use) -> Option<DataEffect> {
    let service = after.service_named(&used.service).filter(|_| has_tasks(after, &used.service))?;
    let other = find_twin_container(after, service, &used.data)?;
    let effect = DataEffect::new(&used.service, &used.data, EffectKind::AnotherWriter { other });
    Some(DataEffect { is_shown_by_file: false, ..effect })
}

/// Returns whether two names are one image. A build is named after its service, and keeps its digest when
/// that is renamed.
fn is_same_image(first: &str, second: &str) -> bool {
    let digests = first.split_once('@').zip(second.split_once('@'));
    first == second || digests.is_some_and(|((_, first), (_, second))| first == second)
}

fn is_same_program(first: &str, second: &str) -> bool {
    find_program(first) == find_program(second) || is_same_image(first, second)
}

/// Returns whether a service exists, and is not scaled to zero for good.
fn has_tasks(state: &State, name: &ServiceName) -> bool {
    state.service_named(name).is_some_and(|service| count_most_tasks(service) != Some(0))
}

/// Returns whether the service of `used` has that writable mount in `state`, written or not.
fn has_mounted(state: &State, used: &Use) -> bool {
    state.service_named(&used.service).is_some_and(|service| {
        let container = &service.spec.template.container;
        let mounts = state.list_data_mounts(&service.name, container, used.slot.unwrap_or(Slot::Replica(1)));
        mounts.iter().any(|mount| mount.is_writable && mount.data == used.data)
    })
}

fn list_recorded<'a>(comparison: &Comparison<'a>, used: &Use) -> &'a [DataWriter] {
    comparison.before.find_data(&used.data).map(DataRecord::list_writers).unwrap_or_default()
}

/// Returns an effect if another stack has last written the data, and does not write it now. It may only be
/// stopped, while this one is meant as a copy for tests.
fn find_takeover(comparison: &Comparison<'_>, used: &Use) -> Option<DataEffect> {
    let other =
        &comparison.before.find_data(&used.data)?.find_last_writer().filter(|last| !last.is_run())?.service;
    let is_written = || {
        let mut writers = comparison.index_writers().get(&used.root).into_iter().flatten();
        writers
            .any(|writer| writer.service.stack == other.stack && has_tasks(comparison.after, &writer.service))
    };
    (other.stack != used.service.stack && !is_written())
        .then(|| DataEffect::new(&used.service, &used.data, EffectKind::TakenOver { other: other.clone() }))
}

/// Returns the image with which a service, or one that it follows, has last written the data. Services that
/// still exist, under any name, only share the data.
fn find_recorded_image(comparison: &Comparison<'_>, used: &Use) -> Option<Arc<str>> {
    let is_candidate = |writer: &&DataWriter| {
        writer.service == used.service
            || (!writer.is_run()
                && comparison.after.service_named(&writer.service).is_none()
                && comparison.successors.get(&writer.service).is_none_or(|name| *name == used.service))
    };
    let candidates = Vec::from_iter(list_recorded(comparison, used).iter().filter(is_candidate));
    let is_same =
        |writer: &&&DataWriter| writer.service == used.service || is_same_program(&writer.image, &used.image);
    let same = candidates.iter().rfind(is_same);
    let writer = same.or_else(|| candidates.iter().rfind(|writer| *writer.target == *used.target))?;
    Some(writer.image.clone())
}

/// Returns the services beside which `used` begins to write.
fn list_other_writers(comparison: &Comparison<'_>, used: &Use) -> BTreeSet<ServiceName> {
    let recorded = list_recorded(comparison, used);
    // The short names also fit after the stack was renamed.
    let is_same = |writer: &DataWriter, name: &ServiceName| {
        writer.service.service == name.service || comparison.successors.get(&writer.service) == Some(name)
    };
    // A job is in the record only once it has run on written data.
    let has_written =
        |name: &ServiceName| recorded.iter().any(|writer| is_same(writer, name)) || comparison.is_job(name);
    // Services that start together, as after a `down`, share what they have shared before.
    let has_shared = |other: &ServiceName| {
        !has_tasks(comparison.before, other)
            && (recorded.is_empty() || (has_written(other) && has_written(&used.service)))
    };
    let writers = comparison.index_writers();
    let outer = list_outer_paths(&used.root).filter_map(|root| writers.get(root));
    let prefix: Arc<str> = format!("{}/", used.root).into();
    let inner = writers.range(prefix.clone()..).take_while(|(root, _)| root.starts_with(&*prefix));
    let place = Path::new(&*used.place);
    let others = outer.chain(inner.map(|(_, uses)| uses)).flatten().filter(|other| {
        let other_place = Path::new(&*other.place);
        other.service != used.service
            && (place.starts_with(other_place) || other_place.starts_with(place))
            && has_tasks(comparison.after, &other.service)
            && !has_shared(&other.service)
            && comparison.before.may_be_written(&other.data)
    });
    others.take(MAX_OTHER_WRITERS).map(|other| other.service.clone()).collect()
}

/// Returns whether `used` and the service `other` are servers of one database, with the same files.
fn is_second_database(comparison: &Comparison<'_>, used: &Use, other: &ServiceName) -> bool {
    // Another stack may have its own directory of this name on another node.
    let is_same_data = other.stack == used.service.stack || matches!(used.data, DataId::Volume(_));
    let is_twin = |writer: &Use| {
        writer.service == *other
            && writer.place == used.place
            && writer.target == used.target
            && is_same_program(&writer.image, &used.image)
    };
    is_database(&used.image)
        && is_same_data
        && !comparison.is_job(&used.service)
        && !comparison.is_job(other)
        && comparison.index_writers().get(&used.root).is_some_and(|writers| writers.iter().any(is_twin))
}

/// Returns an effect if several tasks begin to write what one task has had for itself.
fn find_more_tasks(comparison: &Comparison<'_>, used: &Use) -> Option<DataEffect> {
    let service = comparison.after.service_named(&used.service)?;
    let tasks = count_most_tasks(service).filter(|tasks| *tasks > 1 && used.slot.is_none())?;
    let previous =
        comparison.before.service_named(&used.service).and_then(|previous| count_most_tasks(previous));
    let is_shown_by_file = !is_database(&used.image);
    let is_new = if !is_shown_by_file {
        // Two servers also damage what they have only just created.
        previous.is_none_or(|previous| previous <= 1) || !has_mounted(comparison.before, used)
    } else if service.spec.active_scale().is_some() {
        // Autoscaling adds its tasks without a plan, so this is the last plan before the data is shared.
        previous.is_none_or(|previous| previous <= 1)
    } else {
        previous == Some(1) && comparison.before.may_be_written(&used.data)
    };
    let effect = DataEffect::new(&used.service, &used.data, EffectKind::MoreTasks { tasks });
    is_new.then_some(DataEffect { is_shown_by_file, ..effect })
}
