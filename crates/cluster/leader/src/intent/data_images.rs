//! Finds the services that would get another image only because its tag has moved, although their data was
//! written with the earlier one. A new version of a database may not read that data, or may convert it for
//! good.
//!
//! As on a Docker host, the services of a stack that name the same tag get the same image. Otherwise a
//! migration or a worker could run ahead of its application.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{DataId, DataRecord, DataWriter, PullPolicy, ServiceName, ServiceSpec, StackSpec};
use wharf_replicated::{
    access::is_pushed_to_cluster, command::Command, handlers::derive_events, state::State,
    update_policy::find_policy,
};

/// Returns the images that services should keep because of data, by their names within the stack.
#[must_use]
pub fn list_data_images(state: &State, spec: &StackSpec) -> BTreeMap<String, String> {
    if !may_have_data(state, spec) {
        return BTreeMap::new();
    }
    let command = Command::ApplyStack { spec: spec.clone(), expected_version: None };
    // The plan reports why a spec is rejected.
    let Ok(events) = derive_events(state, &command) else { return BTreeMap::new() };
    // Only this state shows which data follows a renamed service.
    let after = state.with_events(&events);
    let following = spec.services.values().filter(|wanted| follows_tag(state, wanted));
    let followed: BTreeSet<&str> = following.map(get_image).collect();
    let present_writers = index_present_writers(state, &spec.name);
    let mut kept = BTreeMap::new();
    let mut kept_by_tag = BTreeMap::new();
    for (name, wanted) in spec.services.iter().filter(|(_, wanted)| !followed.contains(get_image(wanted))) {
        let service = ServiceName::new(&spec.name, name);
        let Some(applied) = after.service_named(&service) else { continue };
        let image = get_image(wanted);
        let mounted = after.list_writable_data(&service, &applied.spec, &[&applied.spec]);
        let earlier = find_earlier_image(state, &service, &mounted, &present_writers, image);
        if let Some(earlier) =
            earlier.filter(|earlier| !state.is_same_build(earlier, image) && earlier.contains('@'))
        {
            kept.insert(name.clone(), earlier.to_owned());
            kept_by_tag.entry(image).or_insert(earlier);
        }
    }
    for (name, wanted) in &spec.services {
        let Some(earlier) = kept_by_tag.get(get_image(wanted)) else { continue };
        // A service that has another image of this tag must not be taken back to an older one.
        let own = find_present_image(state, &ServiceName::new(&spec.name, name));
        if own.is_none_or(|own| state.is_same_build(own, earlier)) {
            kept.entry(name.clone()).or_insert_with(|| (*earlier).to_owned());
        }
    }
    kept
}

/// Returns whether a service of the stack may mount data before or after the change.
fn may_have_data(state: &State, spec: &StackSpec) -> bool {
    let has_mounts = |spec: &ServiceSpec| !spec.template.container.mounts.is_empty();
    let mut image_mounts = state.volumes().filter_map(|volume| volume.image_mount.as_deref());
    spec.services.values().any(has_mounts)
        || state.services_of(&spec.name).any(|service| has_mounts(&service.spec))
        || image_mounts.any(|mount| *mount.service.stack == *spec.name)
}

/// Returns the image with the tag of `wanted` that belongs to the data which a service is going to write.
fn find_earlier_image<'a>(
    state: &'a State,
    name: &ServiceName,
    mounted: &BTreeMap<DataId, Arc<str>>,
    present_writers: &BTreeMap<DataId, BTreeSet<&'a str>>,
    wanted: &str,
) -> Option<&'a str> {
    let present =
        state.service_named(name).filter(|present| state.is_same_tag(get_image(&present.spec), wanted));
    let own_image = present.map(|present| get_image(&present.spec));
    let mut own_data = present
        .map(|present| state.list_writable_data(name, &present.spec, &[&present.spec]))
        .unwrap_or_default();
    own_data.retain(|data, _| state.may_be_written(data));
    // A present spec comes first, because a user may have chosen it since the last write.
    if mounted.keys().any(|data| own_data.contains_key(data)) {
        return own_image;
    }
    let written = Vec::from_iter(mounted.keys().filter(|data| state.may_be_written(data)));
    let others = written.iter().filter_map(|data| present_writers.get(*data)).flatten();
    let of_data = others.copied().find(|other| state.is_same_tag(other, wanted)).or_else(|| {
        // A run may have copied the service's present data there.
        let is_copy = |record: &DataRecord| {
            !own_data.is_empty() && record.list_writers().last().is_some_and(DataWriter::is_run)
        };
        let records = written.iter().filter_map(|data| state.find_data(data));
        let originals = records.filter(|record| !is_copy(record));
        let writers = originals.filter_map(|record| find_recorded_writer(state, record, wanted));
        // The service may also get a volume that it has stopped writing long ago.
        writers.max_by_key(|writer| writer.task).map(|writer| &*writer.image)
    });
    // Data of an unknown image may be such a copy too.
    if written.is_empty() && own_data.is_empty() { None } else { of_data.or(own_image) }
}

/// Returns the images of the services of a stack, by the data that they can write.
fn index_present_writers<'a>(state: &'a State, stack: &str) -> BTreeMap<DataId, BTreeSet<&'a str>> {
    let mut writers: BTreeMap<DataId, BTreeSet<&str>> = BTreeMap::new();
    for service in state.services_of(stack).filter(|service| !service.is_run()) {
        for data in state.list_writable_data(&service.name, &service.spec, &[&service.spec]).into_keys() {
            writers.entry(data).or_default().insert(get_image(&service.spec));
        }
    }
    writers
}

fn find_present_image<'a>(state: &'a State, service: &ServiceName) -> Option<&'a str> {
    state.service_named(service).map(|present| get_image(&present.spec))
}

/// Returns the last writer of the data with the repository of `wanted`, if it has the same tag. Another tag
/// is the user's choice.
fn find_recorded_writer<'a>(state: &State, record: &'a DataRecord, wanted: &str) -> Option<&'a DataWriter> {
    let mut writers = record.list_writers().iter().filter(|writer| !writer.is_run());
    let last = writers.rfind(|writer| state.is_same_repository(&writer.image, wanted))?;
    state.is_same_tag(&last.image, wanted).then_some(last)
}

fn get_image(spec: &ServiceSpec) -> &str {
    &spec.template.container.image
}

/// Returns whether the image of a service is the user's own, or its keys ask for the newest one of its tag.
fn follows_tag(state: &State, spec: &ServiceSpec) -> bool {
    spec.rollback_hints.is_built
        || is_pushed_to_cluster(state, get_image(spec))
        || spec.template.container.pull_policy == PullPolicy::Always
        || find_policy(state, spec).is_some()
}
