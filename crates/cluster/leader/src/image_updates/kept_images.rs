//! Keeps `wharf apply` from undoing automatic image updates, and from bypassing their conditions.
//!
//! Clients pin each tag to its present digest. So an unchanged Compose file can name an older version than
//! the service runs, an image that has failed, or an image that still waits for its minimum age. In these
//! cases, the file's image is replaced with the running image before the stack is planned.
//!
//! The *companions* of a service are the services that get each new image together with it. A *one-shot* job
//! runs once for each of its versions, such as a database migration.

use super::list_volumes_to_back_up;
use std::collections::BTreeMap;
use wharf_model::{
    Condition, DataId, DataRecord, ImageParts, ImagePolicy, Rollout, RolloutState, Service, ServiceName,
    ServiceSpec, StackSpec,
};
use wharf_replicated::{
    state::{State, dependency::is_one_shot},
    update_policy::{find_policy, list_companions},
};
use wharf_units::CommandLine;

/// Messages for the user's plan, each with its service.
type Notes = Vec<(ServiceName, String)>;

/// Change of an image that the file asks for, and that is not made.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RefusedChange {
    running_image: String,
    file_image: String,
}

/// Services that keep their image for a reason of their own.
type Keepers<'a> = BTreeMap<RefusedChange, Vec<&'a Service>>;

/// Replaces images in `spec` with the running ones, where the file's image would be a step back or come too
/// early. This concerns only services with automatic updates, and their jobs. `spec` must be a whole stack,
/// whose image names include their registries. Returns notes for the plan.
pub fn keep_followed_images(state: &State, spec: &mut StackSpec) -> Vec<(ServiceName, String)> {
    let mut notes = Vec::new();
    let jobs = list_following_jobs(state, spec);
    let keepers = keep_images_with_reason(state, spec, &jobs, &mut notes);
    keep_images_of_companions(state, spec, &jobs, &keepers, &mut notes);
    // Each job gets the image of the service that waits for it.
    for (job, server) in jobs {
        let image = spec.services.get(&server).map(|server| server.template.container.image.clone());
        if let Some((wanted, image)) = spec.services.get_mut(&job).zip(image) {
            wanted.template.container.image = image;
        }
    }
    keep_versions_of_data(state, spec, &mut notes);
    notes
}

/// Gives a service that is created, as after a `down` or a rename, the version to which automatic updates
/// have brought its data. Its migrations get that version too.
fn keep_versions_of_data(state: &State, spec: &mut StackSpec, notes: &mut Notes) {
    let mut images = BTreeMap::new();
    for (name, wanted) in &spec.services {
        let service = ServiceName::new(&spec.name, name);
        let policy = find_policy(state, wanted).filter(|policy| !policy.report_only);
        let Some(range) = policy.and_then(|policy| policy.find_range()) else { continue };
        if state.service_named(&service).is_some() {
            continue;
        }
        let image = &wanted.template.container.image;
        let Some(written) = find_written_image(state, spec, &service, wanted) else { continue };
        if !range.is_successor(ImageParts::split(image).tag, ImageParts::split(written).tag) {
            continue;
        }
        let awaited = wanted.depends_on.iter().filter(|(_, needed)| needed.condition == Condition::Completed);
        let has_image =
            |job: &&String| spec.services.get(*job).is_some_and(|job| job.template.container.image == *image);
        let jobs = awaited.map(|(job, _)| job).filter(has_image);
        images.extend(jobs.chain([name]).map(|name| (name.clone(), written)));
        let command = CommandLine::wharf(["update", &service.to_string(), "--image", image.as_str()]);
        let note = format!(
            "it gets version {}, because that is in its range and has written its data; to take the image of the \
             file: {command}",
            ImageParts::split(written).tag
        );
        notes.push((service, note));
    }
    for (name, image) in images {
        if let Some(wanted) = spec.services.get_mut(&name) {
            image.clone_into(&mut wanted.template.container.image);
        }
    }
}

/// Returns the last image of the repository of `wanted` that has written the data of a new service. That may
/// be an image volume which still has the name of a service that `spec` no longer has.
fn find_written_image<'a>(
    state: &'a State,
    spec: &StackSpec,
    service: &ServiceName,
    wanted: &ServiceSpec,
) -> Option<&'a str> {
    let mounted = state.list_writable_data(service, wanted, &[wanted]);
    let own = mounted.keys().filter_map(|data| state.find_data(data));
    let is_left = |data: &DataId| {
        let mount = state.volume(data.as_str()).and_then(|volume| volume.image_mount.as_deref());
        mount.is_some_and(|mount| !spec.services.contains_key(&*mount.service.service))
    };
    let left = state.list_data_written_by(&spec.name).filter(|(data, _)| is_left(data));
    let image = &wanted.template.container.image;
    let writers = own.chain(left.map(|(_, record)| record)).flat_map(DataRecord::list_writers);
    let writers = writers.filter(|writer| !writer.is_run() && state.is_same_repository(&writer.image, image));
    writers.max_by_key(|writer| writer.task).map(|writer| &*writer.image)
}

/// Keeps the running image of each service for which `find_reason` finds a reason, except for `jobs`. Returns
/// these services.
fn keep_images_with_reason<'a>(
    state: &'a State,
    spec: &mut StackSpec,
    jobs: &BTreeMap<String, String>,
    notes: &mut Notes,
) -> Keepers<'a> {
    let mut keepers = Keepers::new();
    for (name, wanted) in &mut spec.services {
        let Some(policy) = find_policy(state, wanted) else { continue };
        record_file_tag(wanted);
        let Some(service) = state.service_named(&ServiceName::new(&spec.name, name)) else { continue };
        if jobs.contains_key(name) {
            continue;
        }
        let current = &service.spec.template.container.image;
        let image = &mut wanted.template.container.image;
        let Some(reason) = find_reason(state, service, &policy, image) else { continue };
        let name = &service.name;
        let command = CommandLine::wharf(["update", &name.to_string(), "--image", image.as_str()]);
        let note = format!("it keeps its image, because {reason}; to take that of the file: {command}");
        notes.push((name.clone(), note));
        let change = RefusedChange { running_image: current.clone(), file_image: image.clone() };
        keepers.entry(change).or_default().push(service);
        image.clone_from(current);
    }
    keepers
}

/// Stores the file's tag in the policy of a service that follows a range of versions, before its image may be
/// replaced. At the next apply, `find_reason` uses it to tell whether the running version came from the file.
fn record_file_tag(spec: &mut ServiceSpec) {
    if let Some(policy) = &mut spec.image_policy
        && policy.file_tag.is_empty()
        && policy.find_range().is_some()
    {
        ImageParts::split(&spec.template.container.image).tag.clone_into(&mut policy.file_tag);
    }
}

/// Keeps the running image of each companion of `keepers` for which the file asks for the same change, except
/// for `jobs`.
fn keep_images_of_companions(
    state: &State,
    spec: &mut StackSpec,
    jobs: &BTreeMap<String, String>,
    keepers: &Keepers<'_>,
    notes: &mut Notes,
) {
    for (name, wanted) in spec.services.iter_mut().filter(|(name, _)| !jobs.contains_key(*name)) {
        let Some(service) = state.service_named(&ServiceName::new(&spec.name, name)) else { continue };
        if find_policy(state, wanted).is_none() {
            continue;
        }
        let current = &service.spec.template.container.image;
        let image = &mut wanted.template.container.image;
        let change = RefusedChange { running_image: current.clone(), file_image: image.clone() };
        let Some(with_same_change) = keepers.get(&change) else { continue };
        let has_as_companion =
            |keeper: &&&Service| list_companions(state, keeper).iter().any(|other| other.id == service.id);
        let Some(keeper) = with_same_change.iter().find(has_as_companion) else { continue };
        notes.push((
            service.name.clone(),
            format!("it keeps its image, because it changes together with {}", keeper.name),
        ));
        image.clone_from(current);
    }
}

/// Returns the one-shot jobs that a service with automatic updates waits for, and that have the same image as
/// that service in `spec`. The map leads from the name of the job to the name of the service.
fn list_following_jobs(state: &State, spec: &StackSpec) -> BTreeMap<String, String> {
    let mut jobs = BTreeMap::new();
    for (name, wanted) in spec.services.iter().filter(|(_, wanted)| find_policy(state, wanted).is_some()) {
        let found = state.service_named(&ServiceName::new(&spec.name, name));
        let Some(service) = found.filter(|service| !is_one_shot(state, service)) else { continue };
        let needed = state.list_needed_services(service).into_iter().filter_map(|id| state.service(id));
        for job in needed.filter(|job| job.name.stack == service.name.stack && is_one_shot(state, job)) {
            let in_file = spec.services.get(&*job.name.service);
            if in_file.is_some_and(|job| job.template.container.image == wanted.template.container.image) {
                jobs.insert(job.name.service.to_string(), name.clone());
            }
        }
    }
    jobs
}

/// Returns why a service keeps its running image, or `None` if it gets `image`, which its file names.
///
/// In the history, `installed` is the last automatic update since a user chose an image, and `declared` is
/// that choice.
fn find_reason(state: &State, service: &Service, policy: &ImagePolicy, image: &str) -> Option<&'static str> {
    let history = &service.image_history;
    let running = &service.spec.template.container.image;
    if state.is_same_build(running, image)
        || !state.is_same_repository(running, image)
        || undoes_failed_change(state, service, image)
    {
        return None;
    }
    let (current, wanted) = (ImageParts::split(running), ImageParts::split(image));
    if current.tag != wanted.tag {
        let runs_higher_version =
            policy.find_range().is_some_and(|range| range.is_successor(wanted.tag, current.tag));
        // If the running version came from the file, a user has edited the file to go back, which is allowed.
        let came_from_file = history.installed.is_none()
            && service.spec.image_policy.as_ref().is_some_and(|known| known.file_tag == current.tag);
        return (runs_higher_version && !came_from_file)
            .then_some("it follows a range and has a higher version");
    }
    // From here on, only the digests differ. If the cluster only reports new images and has installed none,
    // applying the file remains the way to get one.
    if policy.report_only && history.installed.is_none() {
        return None;
    }
    let has_conditions = || {
        !policy.min_age.is_zero()
            || !policy.window.is_empty()
            || !list_volumes_to_back_up(state, service).is_empty()
    };
    if history.skips(image) {
        Some("it has left the other one before")
    } else if wanted.digest.is_none() || state.is_same_build(image, &history.declared) {
        Some("it follows its tag")
    } else {
        has_conditions().then_some("a new one first needs its age, its window or a backup")
    }
}

/// Returns whether the service had `image` before a user's change whose rollout is still running or paused.
/// The file may always return to that image.
fn undoes_failed_change(state: &State, service: &Service, image: &str) -> bool {
    let is_open = |rollout: &&Rollout| matches!(rollout.state, RolloutState::Updating | RolloutState::Paused);
    let before =
        service.rollout.as_ref().filter(is_open).and_then(|rollout| service.templates.get(&rollout.from));
    service.image_history.installed.is_none()
        && before.is_some_and(|template| state.is_same_build(&template.spec.container.image, image))
}
