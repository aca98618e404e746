//! Keeps `wharf apply` from undoing automatic image updates, and from bypassing their conditions.
//!
//! Clients pin each tag to its present digest. So an unchanged Compose file can name an older version than
//! the service runs, an image that has failed, or an image that still waits for its minimum age. In these
//! cases, the file's image is replaced with the running image before the stack is planned.

use super::{companions::list_companions, find_policy, list_volumes_to_back_up};
use crate::{
    model::{ImageParts, ImagePolicy, Rollout, RolloutState, Service, ServiceName, StackSpec},
    state::{State, dependency::is_one_shot},
};
use std::collections::BTreeMap;

/// Gives the services of a whole stack that follow new images their present ones, where the images of `spec`
/// would be a step back or come too early. The names must have their registries. Returns notes for the plan.
pub fn keep_followed_images(state: &State, spec: &mut StackSpec) -> Vec<(ServiceName, String)> {
    let mut notes = Vec::new();
    let jobs = list_following_jobs(state, spec);
    // First pass: services with their own reason to keep their image, by the running image and the file's
    // image.
    let mut keepers: BTreeMap<(String, String), Vec<&Service>> = BTreeMap::new();
    for (name, wanted) in &mut spec.services {
        let Some(policy) = find_policy(state, wanted) else { continue };
        let unset =
            wanted.image_policy.as_mut().filter(|own| own.file_tag.is_empty() && own.find_range().is_some());
        if let Some(own) = unset {
            ImageParts::split(&wanted.template.container.image).tag.clone_into(&mut own.file_tag);
        }
        let found = state.service_named(&ServiceName::new(&spec.name, name));
        let Some(service) = found else { continue };
        if jobs.contains_key(name) {
            continue;
        }
        let current = &service.spec.template.container.image;
        let image = &mut wanted.template.container.image;
        let Some(reason) = find_reason(state, service, &policy, image) else { continue };
        let name = &service.name;
        let note = format!(
            "it keeps its image, because {reason}; to take that of the file: wharf update {name} --image {image}"
        );
        notes.push((name.clone(), note));
        keepers.entry((current.clone(), image.clone())).or_default().push(service);
        image.clone_from(current);
    }
    // Second pass: the companions of these services keep their image, too.
    for (name, wanted) in spec.services.iter_mut().filter(|(name, _)| !jobs.contains_key(*name)) {
        let found = state.service_named(&ServiceName::new(&spec.name, name));
        let Some(service) = found else { continue };
        if find_policy(state, wanted).is_none() {
            continue;
        }
        let current = &service.spec.template.container.image;
        let image = &mut wanted.template.container.image;
        let Some(keepers) = keepers.get(&(current.clone(), image.clone())) else { continue };
        let has_as_companion =
            |keeper: &&&Service| list_companions(state, keeper).iter().any(|other| other.id == service.id);
        let Some(keeper) = keepers.iter().find(has_as_companion) else { continue };
        notes.push((
            service.name.clone(),
            format!("it keeps its image, because it changes together with {}", keeper.name),
        ));
        image.clone_from(current);
    }
    // Third pass: each job gets the image of the service that waits for it.
    for (job, server) in jobs {
        let image = spec.services.get(&server).map(|server| server.template.container.image.clone());
        if let Some((wanted, image)) = spec.services.get_mut(&job).zip(image) {
            wanted.template.container.image = image;
        }
    }
    notes
}

/// Returns the jobs that have to keep the image of a service that waits for them, each with this service.
/// They have the same image in `spec`.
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

/// Returns why a service does not get the image of its file.
fn find_reason(state: &State, service: &Service, policy: &ImagePolicy, image: &str) -> Option<&'static str> {
    let history = &service.image_history;
    let current = ImageParts::split(&service.spec.template.container.image);
    let wanted = ImageParts::split(image);
    if current == wanted || current.repository != wanted.repository || undoes_failed_change(service, image) {
        return None;
    }
    if current.tag != wanted.tag {
        let is_ahead = policy.find_range().is_some_and(|range| range.is_successor(wanted.tag, current.tag));
        // If the file has brought the present version, it has changed, and its user wants to go back.
        let is_of_file = history.installed.is_none()
            && service.spec.image_policy.as_ref().is_some_and(|known| known.file_tag == current.tag);
        return (is_ahead && !is_of_file).then_some("it follows a range and has a higher version");
    }
    // The cluster has changed nothing, so applying the file remains the way to a new image.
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
    } else if wanted.digest.is_none() || image == history.declared {
        Some("it follows its tag")
    } else {
        has_conditions().then_some("a new one first needs its age, its window or a backup")
    }
}

/// Returns whether `image` is the one from before a change by a user that has not completed.
fn undoes_failed_change(service: &Service, image: &str) -> bool {
    let is_open = |rollout: &&Rollout| matches!(rollout.state, RolloutState::Updating | RolloutState::Paused);
    let before =
        service.rollout.as_ref().filter(is_open).and_then(|rollout| service.templates.get(&rollout.from));
    service.image_history.installed.is_none()
        && before.is_some_and(|template| template.spec.container.image == image)
}
