//! Finds the services that would get a new image only because its tag has moved, although data was written
//! with the present one. A new version of a database may not read that data, or may convert it for good.
//!
//! As on a Docker host, the services of a stack that name the same tag get the same image. Otherwise a
//! migration or a worker could run ahead of its application.

use crate::{
    command::Command,
    event::Event,
    handlers::derive_events,
    image_updates::find_policy,
    model::{PullPolicy, ServiceName, ServiceSpec, StackSpec},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the images that services should keep because of data, by their names within the stack.
#[must_use]
pub fn list_data_images(state: &State, spec: &StackSpec) -> BTreeMap<String, String> {
    let command = Command::ApplyStack { spec: spec.clone(), expected_version: None };
    // The plan reports why a spec is rejected.
    let events = derive_events(state, &command).unwrap_or_default();
    let mut users_by_image: BTreeMap<&String, Vec<(&String, &ServiceSpec)>> = BTreeMap::new();
    for (name, user) in &spec.services {
        users_by_image.entry(&user.template.container.image).or_default().push((name, user));
    }
    let mut decided = BTreeSet::new();
    let mut kept = BTreeMap::new();
    for event in &events {
        let Event::ServiceUpdated { id, spec: updated, .. } = event else { continue };
        let Some(service) = state.service(*id) else { continue };
        if !has_only_new_digest(&service.spec, updated) || !service.writes_data(service.template_version) {
            continue;
        }
        let present = &service.spec.template.container.image;
        let newer = &updated.template.container.image;
        let Some(users) = users_by_image.get(newer) else { continue };
        // Many services may share an image, and one decision covers all of them.
        if !decided.insert((present, newer)) || users.iter().any(|(_, user)| follows_tag(state, user)) {
            continue;
        }
        for &(name, _) in users {
            // A service that has another image of this tag must not be taken back to an older one.
            let existing = state.service_named(&ServiceName::new(&spec.name, name));
            let own = existing.map(|existing| &existing.spec.template.container.image);
            if own.is_none_or(|own| own == present) {
                kept.insert(name.clone(), present.clone());
            }
        }
    }
    kept
}

/// Returns whether the containers of two specs differ in the digest of their image, and in nothing else.
fn has_only_new_digest(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let present = &before.template.container.image;
    let is_moved = match (present.split_once('@'), after.template.container.image.split_once('@')) {
        (Some((name, digest)), Some((new_name, new_digest))) => name == new_name && digest != new_digest,
        _ => false,
    };
    if !is_moved {
        return false;
    }
    let mut template = after.template.clone();
    template.container.image.clone_from(present);
    template.has_same_settings(&before.template)
}

/// Returns whether the keys of a service ask for the newest image of its tag.
fn follows_tag(state: &State, spec: &ServiceSpec) -> bool {
    spec.template.container.pull_policy == PullPolicy::Always || find_policy(state, spec).is_some()
}
