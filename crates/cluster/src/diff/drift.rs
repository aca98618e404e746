//! Detects drift: the differences between a stack and what its Git source has last applied. Only changes that
//! people have made by hand are reported. Rollbacks, scaling and image updates by the cluster are ignored.

use super::diff_specs;
use crate::{
    model::{Rollout, Service, ServiceSpec, SourceStack},
    state::State,
};

/// Returns how a stack differs from what its source has applied. The texts name settings, and no values.
#[must_use]
pub fn list_changes_by_hand(state: &State, name: &str, stack: &SourceStack) -> Vec<String> {
    let Some(applied) = &stack.services else { return Vec::new() };
    if state.stack(name).is_none() {
        return vec!["the stack was removed".to_owned()];
    }
    let current: Vec<_> = state.services_of(name).collect();
    let is_removed =
        |short_name: &&String| !current.iter().any(|service| *service.name.service == ***short_name);
    let mut changes: Vec<String> =
        applied.keys().filter(is_removed).map(|short_name| format!("{short_name} was removed")).collect();
    for service in current {
        let short_name = &service.name.service;
        match applied.get(&**short_name).map(|applied| list_changed_settings(service, applied)) {
            None => changes.push(format!("{short_name} was added")),
            Some(settings) if settings.is_empty() => {}
            Some(settings) => changes.push(format!("{short_name}: {}", settings.join(", "))),
        }
    }
    changes
}

/// Returns the settings of a service that somebody has changed since it had the spec `applied`.
pub(crate) fn list_changed_settings(service: &Service, applied: &ServiceSpec) -> Vec<String> {
    if *service.spec == *applied {
        return Vec::new();
    }
    let mut current = ServiceSpec { author: applied.author.clone(), ..(*service.spec).clone() };
    // A restart changes no setting, and neither a rollback by the cluster nor a new image of its choice is a
    // change by hand.
    current.template.restarted = applied.template.restarted;
    if service.rollout.as_ref().is_some_and(Rollout::is_automatic_rollback) {
        current.template.clone_from(&applied.template);
        if applied.allowed_sources.is_empty() {
            current.allowed_sources.clone_from(&applied.allowed_sources);
        }
    }
    if current.active_scale().is_some() && applied.scale.is_some() {
        current.mode = applied.mode;
    }
    if service.image_history.installed.is_some() {
        current.template.container.image.clone_from(&applied.template.container.image);
    }
    let mut settings: Vec<String> =
        diff_specs(&service.name.stack, applied, &current).into_iter().map(|found| found.setting).collect();
    settings.dedup();
    settings
}
